"""A clip's frames. Every scorer gets them here, from the clip's own file, so a job and `clipmill score` agree."""

import math
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from functools import cached_property
from typing import Any, Self

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.clips.clean_range import CleanRange
from curation.clips.delivery import Box
from curation.errors import CannotDecode
from curation.video.clip_file import probed
from curation.video.frames import FilmFrames, fitted, jpeg
from curation.video.info import VideoInfo
from curation.video.views import SAMPLED_FPS, SMALL_PX, THUMBNAIL_PX, Views, keeping, usual_views

Images = NDArray[np.uint8]
Timed = tuple[Images, NDArray[np.float64]]
"""(N, H, W, 3) RGB frames, and their times in seconds from the clip's start."""

_MAX_RUN_FRAMES = 2400  # 22 MB
_MAX_SAMPLED = 120  # bounds the memory of clips longer than a minute
_PREVIEW_OFF_S = 0.55  # how far from the middle of its clip a thumbnail may be


class ClipFrames:
    """The frames of one MP4 file: upright, with square pixels, and numbered from 0.

    `decode` fills the attributes in one pass; see `curation.video.views`. Gray frames are (N, H, W). `rgb` needs no
    `decode`, and gives the same frames with and without it. All methods raise CannotDecode.

    Attributes:
        sampled, rows, columns: gray frames at 2 fps, and some of their lines at full resolution.
        numbers: those of `sampled`.
        run: consecutive tiny gray frames. A very long clip has only its middle.
        edges_s: when each frame of the clip starts, and when the last one ends.
    """

    sampled: Images
    numbers: NDArray[np.int64]
    rows: Images
    columns: Images
    run: Images
    edges_s: NDArray[np.float64]

    def __init__(self, data: bytes | memoryview, start_s: float = 0.0, known: Views | None = None) -> None:
        """Decode nothing yet.

        Args:
            start_s: where it starts in its source video, from whose start the frames at 2 fps count.
            known: views that this process has made already, of frames whose packets were copied into the clip.
        """
        self.data, self._start_s, self._views = bytes(data), start_s, known or {}
        self._is_decoded = False
        self._error: CannotDecode | None = None
        self._cache: dict[Hashable, Any] = {}

    def decode(self) -> Self:
        """Decode the clip, unless that has been done or has failed."""
        if self._error is not None:
            raise self._error
        if not self._is_decoded:
            try:
                self._decode()
            except CannotDecode as error:
                self._error = error
                raise
        return self

    def _decode(self) -> None:
        with probed(self.data) as info:
            wanted = self._wanted(info)
            views = _completed(self._views, info, wanted)
        self.edges_s, self._size = np.append(info.times_s, info.duration_s), info.display_size
        self.numbers = np.array(list(views["sampled"]))
        self.sampled, self.run = _stacked(views["sampled"].values()), _stacked(views["run"].values())
        self.rows, self.columns = map(_stacked, zip(*views["lines"].values(), strict=True))
        self._small = _stacked(views["small"].values()), info.times_s[list(views["small"])]
        self._views, self._is_decoded = {"preview": views["preview"]}, True

    def _wanted(self, info: VideoInfo) -> dict[str, Collection[int]]:
        wanted = usual_views(self._start_s + np.append(info.times_s, info.duration_s))
        grid = sorted(wanted["small"] if len(wanted["small"]) > 1 else {0, info.frames - 1})
        sampled = set(grid[:: math.ceil(len(grid) / _MAX_SAMPLED)])
        run = range(max(0, (info.frames - _MAX_RUN_FRAMES) // 2), info.frames)[:_MAX_RUN_FRAMES]
        return wanted | {"small": set(grid), "sampled": sampled, "lines": sampled, "run": run}

    @property
    def frames(self) -> Images:
        """`sampled`, by the name that `ClipInput.luma` gives it."""
        return self.sampled

    @property
    def count(self) -> int:
        """How many frames the clip has."""
        return len(self.edges_s) - 1

    @property
    def has_whole_run(self) -> bool:
        """Whether `run` holds every frame of the clip."""
        return len(self.run) == self.count

    @property
    def in_run(self) -> range:
        """The numbers of the frames of `run`."""
        return range((self.count - len(self.run)) // 2, self.count)[: len(self.run)]

    def cached[T](self, key: Hashable, compute: Callable[[], T]) -> T:
        """Return what several scorers derive from these frames, computed once."""
        if key not in self._cache:
            self._cache[key] = compute()
        found: T = self._cache[key]
        return found

    def gray(self, numbers: Iterable[int]) -> Images:
        """Decode the frames with these numbers, like those of `sampled`. A number past the end means the last one."""
        with probed(self.data) as info:
            wanted = {"sampled": {min(int(number), info.frames - 1) for number in numbers}}
            return _stacked(_completed({}, info, wanted)["sampled"].values())

    def rough_key_frames(self, short_side: int) -> Timed:
        """Return the first, middle and last of `sampled` as RGB, in the video's shape and never enlarged."""
        self.decode()
        places, size = [0, len(self.sampled) // 2, -1], fitted(self._size, min(short_side, *self.sampled.shape[1:]))
        images = [cv2.cvtColor(cv2.resize(self.sampled[place], size), cv2.COLOR_GRAY2RGB) for place in places]
        return np.stack(images), self.edges_s[self.numbers[places]]

    def colored_key_frames(self, short_side: int, box: Box | None, trim: CleanRange | None) -> Timed:
        """Return `rough_key_frames` of a part of the clip, with the colors of the small frames.

        As in a video, color has about half the resolution of brightness. This spares a second decode.
        """
        self.decode()
        numbers = [number for number in self.numbers if trim is None or trim.start <= number < trim.end]
        size = fitted(self._size, min(short_side, *self.sampled.shape[1:]))
        if not numbers or (box and min(box.size) * size[0] / self._size[0] < min(SMALL_PX, *box.size)):
            return self.rgb(None, short_side, box, trim)
        numbers = [numbers[0], numbers[len(numbers) // 2], numbers[-1]]
        small, small_times_s = self._small
        images = []
        for number in numbers:
            gray = self.sampled[np.searchsorted(self.numbers, number)]
            image = _colored(gray, small[np.searchsorted(small_times_s, self.edges_s[number])], size)
            images.append(box.cut(image, self._size) if box else image)
        return np.stack(images), self.edges_s[numbers]

    def rgb(
        self,
        fps: float | None,
        short_side: int,
        box: Box | None = None,
        trim: CleanRange | None = None,
        threads: int = 1,
    ) -> Timed:
        """Return frames at a rate, or without one the first, middle and last frame. They are never enlarged.

        Args:
            box, trim: take only this part of the clip. `short_side` is that of the box.
        """
        if fps is None:  # several models look at these
            return self.cached((short_side, box, trim), lambda: self._decode_rgb(None, short_side, box, trim, threads))
        if fps == SAMPLED_FPS and short_side <= SMALL_PX and self._is_in_small(short_side, box):
            return self._from_small(short_side, box, trim)
        return self._decode_rgb(fps, short_side, box, trim, threads)

    def thumbnail(self, trim: CleanRange | None = None) -> bytes:
        """Return a JPEG of a frame near the middle of the clip, or of `trim`."""
        if self._is_decoded:
            shown = trim or CleanRange(0, self.count, 0.0, self.edges_s[-1])
            for number, preview in self._views["preview"].items():
                is_near = abs(self.edges_s[number] - (shown.start_s + shown.end_s) / 2) <= _PREVIEW_OFF_S
                if is_near and shown.start <= number < shown.end:
                    return bytes(preview)
        with probed(self.data) as info:
            middle = (trim.start + trim.end) // 2 if trim else (info.frames - 1) // 2
            for _, image in FilmFrames(info).full([info.pts[middle]], short_side_px=THUMBNAIL_PX):
                return jpeg(image)
        raise CannotDecode("no_frames", "its middle frame cannot be decoded")

    @cached_property
    def _size(self) -> tuple[int, int]:
        with probed(self.data) as info:
            return info.display_size

    @cached_property
    def _small(self) -> Timed:
        with probed(self.data) as info:
            small = _completed({}, info, {"small": self._wanted(info)["small"]})["small"]
        return _stacked(small.values()), info.times_s[list(small)]

    def _is_in_small(self, short_side: int, box: Box | None) -> bool:
        """Whether the small frames have enough pixels inside the box."""
        if box is None:
            return True
        return min(box.size) * min(1, SMALL_PX / min(self._size)) >= min(short_side, *box.size)

    def _from_small(self, short_side: int, box: Box | None, trim: CleanRange | None) -> Timed:
        images, times_s = self._small
        if trim:
            is_inside = (times_s.round(6) >= trim.start_s) & (times_s.round(6) < trim.end_s)
            images, times_s = images[is_inside], times_s[is_inside]
        if not len(images):
            return self._decode_rgb(None, short_side, box, trim)
        if box is None:
            return np.stack([reduced(image, short_side) for image in images]), times_s
        parts, size = (box.cut(image, self._size) for image in images), fitted(box.size, short_side)
        return np.stack([cv2.resize(part, size, interpolation=cv2.INTER_AREA) for part in parts]), times_s

    def _decode_rgb(
        self, fps: float | None, short_side: int, box: Box | None, trim: CleanRange | None, threads: int = 1
    ) -> Timed:
        with probed(self.data) as info:
            video, images = FilmFrames(info, threads=threads), {}
            shown = range(info.frames)[trim.start : trim.end] if trim else range(info.frames)
            if fps is None and shown:
                numbers = [shown[0], shown[(len(shown) - 1) // 2], shown[-1]]
            else:
                numbers = [number for number in video.grid_numbers(fps or 1).tolist() if number in shown]
            for number, frame in video.at(numbers):
                if box is None:
                    images[number] = video.shrunk(frame, fitted(info.display_size, short_side))
                else:
                    images[number] = reduced(box.cut(video.upright(frame), info.display_size), short_side)
        numbers = [number for number in numbers if number in images]
        return _stacked(map(images.__getitem__, numbers)), info.times_s[numbers]


def reduced(image: Images, short_side: int) -> Images:
    """Return an image with at most this short side."""
    size = fitted((image.shape[1], image.shape[0]), short_side)
    return np.asarray(cv2.resize(image, size, interpolation=cv2.INTER_AREA), np.uint8)


def _colored(gray: Images, small: Images, size: tuple[int, int]) -> Images:
    """Return a small RGB image at `size`, with the fine detail of a gray one. That holds for every color space."""
    coarse = cv2.resize(gray, small.shape[1::-1], interpolation=cv2.INTER_AREA)
    detail = cv2.resize(gray, size).astype(np.int16) - cv2.resize(coarse, size)
    return np.asarray((cv2.resize(small, size) + detail[..., None]).clip(0, 255), np.uint8)


def _completed(known: Views, info: VideoInfo, wanted: Mapping[str, Collection[int]]) -> Views:
    """Return the wanted views in order. Those that are not known are decoded, in one pass."""
    video = FilmFrames(info)
    keep = keeping(video, wanted, known)
    missing = [number for name in wanted for number in wanted[name] if number not in known.setdefault(name, {})]
    for number, frame in video.at(missing):
        keep(number, frame)
    if video.damaged:  # where shot detection has skipped the frame
        raise CannotDecode("damaged_frames", f"the clip is damaged at {info.times_s[min(video.damaged)]:.1f} s")
    return {name: {n: known[name][n] for n in sorted(wanted[name]) if n in known[name]} for name in wanted}


def _stacked(images: Iterable[Images]) -> Images:
    if not (listed := list(images)):
        raise CannotDecode("no_frames", "no frame of the clip can be decoded")
    return np.stack(listed)

"""Decode chosen frames of a video, with as little work as they need. Nothing is kept."""

from collections.abc import Callable, Iterator, Sequence

import cv2
import numpy as np
from av.video.frame import VideoFrame
from numpy.typing import ArrayLike

from curation.video.color import Color, to_rgb
from curation.video.decode import SKIPS, Skip, decode
from curation.video.fields import cadence, fields
from curation.video.info import VideoInfo
from curation.video.raw_frames import eight_bits, shrunk, stored_planes
from curation.video.telecine import Weaver

Observer = Callable[[int, VideoFrame], None]

# Kr and Kb of the YCbCr matrices by ffmpeg's colour-space number; BT.601 where a film does not say, as swscale does.
_LUMA_WEIGHTS = {1: (0.2126, 0.0722), 9: (0.2627, 0.0593), 10: (0.2627, 0.0593), 7: (0.212, 0.087)}


class FilmFrames:
    """Passes over one video. Those for shot detection leave out the frames of telecined film that repeat an image.

    Attributes:
        observers: see every decoded frame, with its number.
        decoded_frames: frames that came out of the decoder so far.
        damaged: numbers of those that were found to be damaged; see `smeared_ranges` for all that they spoil.
        decoded_sizes: the width and height of each, by number.
    """

    def __init__(self, info: VideoInfo, *, threads: int = 1, observers: Sequence[Observer] = ()) -> None:
        self.info, self.threads, self.observers = info, threads, observers
        self.decoded_frames = 0
        self.damaged: set[int] = set()
        self.decoded_sizes: dict[int, tuple[int, int]] = {}

    def grid(self, rate_fps: float) -> np.ndarray:
        """Return the pts of `grid_numbers`."""
        return np.asarray(self.info.pts[self.grid_numbers(rate_fps)])

    def grid_numbers(self, rate_fps: float) -> np.ndarray:
        """Return the numbers of the frames nearest to k / rate_fps seconds. The grids of 1, 2 and 4 fps nest."""
        times = self.info.times_s
        before = np.floor(times * rate_fps)  # only the ticks beside frames: a gap may hold billions
        ticks = np.union1d(before, np.minimum(before + 1, np.floor(times[-1] * rate_fps + 0.5))) / rate_fps
        return np.unique(self.nearest_indices(times, ticks))

    def at(self, numbers: ArrayLike, *, loop_filter: bool = True) -> Iterator[tuple[int, VideoFrame]]:
        """Yield these frames in order. Frames that they do not refer to are not decoded."""
        numbers = np.unique(np.asarray(numbers, np.int64))
        skip, wanted = least(self.info), set(numbers.tolist())
        skip[numbers] = SKIPS.index("nothing")
        for number, frame in self._decode(numbers, complete(self.info, skip), loop_filter=loop_filter):
            if number in wanted:
                yield number, frame

    def full(self, pts: Sequence[int], *, short_side_px: int | None = None) -> Iterator[tuple[int, np.ndarray]]:
        """Yield the pts and the `upright` image of the frames nearest to `pts`, in order."""
        for number, frame in self.at(self.nearest_indices(self.info.pts, np.asarray(pts, np.int64))):
            yield int(self.info.pts[number]), self.upright(frame, short_side_px)

    def every(self) -> Iterator[tuple[int, VideoFrame]]:
        """For shot detection: yield every frame."""
        for number, frame in self._decode(np.arange(self.info.frames), "nothing", loop_filter=True):
            if not self._is_needless(number):
                yield number, frame

    def stream(self, *, size: tuple[int, int]) -> Iterator[tuple[int, np.ndarray]]:
        """`every`, as `shrunk` images."""
        return ((number, self.shrunk(frame, size)) for number, frame in self.every())

    def draft(self, skip: np.ndarray) -> Iterator[tuple[int, VideoFrame]]:
        """For shot detection: yield all frames but those that `skip`, in positions in SKIPS, lets the decoder omit."""
        for number, frame in self._decode(np.arange(len(skip)), complete(self.info, skip), loop_filter=False):
            if not self._is_needless(number):
                yield number, frame

    def exact(self, numbers: np.ndarray) -> Iterator[tuple[int, VideoFrame]]:
        """For shot detection: `at`, without the loop filter."""
        for number, frame in self.at(numbers, loop_filter=False):
            if not self._is_needless(number):
                yield number, frame

    def _decode(
        self, numbers: np.ndarray, skip: Skip | np.ndarray, *, loop_filter: bool
    ) -> Iterator[tuple[int, VideoFrame]]:
        """Frames; of telecined film, their pictures."""
        first, found, needed = fields(self.info).telecined, cadence(self.info), numbers
        weaver = None if first is None else Weaver(first)
        if found is not None:
            before = numbers[found.split[numbers]] - 1
            needed = np.union1d(numbers, before)
            if isinstance(skip, np.ndarray):
                skip = skip.copy()
                skip[before] = SKIPS.index("nothing")
                skip = complete(self.info, skip)
        frames = decode(
            self.info, needed, skip=skip, loop_filter=loop_filter, threads=self.threads, damaged=self.damaged
        )
        for number, frame in frames:
            self.decoded_frames += 1
            self.decoded_sizes[number] = frame.width, frame.height
            if weaver is not None and found is not None:
                frame = weaver.push(number, frame, split=bool(found.split[number]))
            for observer in self.observers:
                observer(number, frame)
            yield number, frame

    def _is_needless(self, number: int) -> bool:
        found = cadence(self.info)
        return found is not None and bool(found.needless[number])

    @staticmethod
    def nearest_indices(sorted_values: np.ndarray, wanted: np.ndarray) -> np.ndarray:
        right = np.clip(np.searchsorted(sorted_values, wanted), 1, max(1, len(sorted_values) - 1))
        if len(sorted_values) == 1:
            return np.zeros(len(wanted), dtype=np.int64)
        closer_left = wanted - sorted_values[right - 1] <= sorted_values[right] - wanted
        return right - closer_left

    def upright(self, frame: VideoFrame, short_side_px: int | None = None) -> np.ndarray:
        """Return a frame as it is shown, in RGB (H, W, 3), with at most this short side."""
        width, height = fitted(self.info.display_size, short_side_px)
        if self.info.rotation in (90, 270):
            width, height = height, width
        return turned(to_rgb(frame, width, height, accurate=False), self.info)

    def shrunk(self, frame: VideoFrame, size: tuple[int, int]) -> np.ndarray:
        """`upright`, at a small size (width, height). Planes are shrunk before they become RGB: faster than swscale."""
        width, height = size
        if self.info.rotation in (90, 270):
            width, height = height, width
        stored = stored_planes(frame)
        if stored is None or Color.of(frame).tone_mapping != "none":
            rgb = to_rgb(frame, width, height, accurate=False)
        else:
            planes = [eight_bits(shrunk(plane, (width, height)), stored[1]) for plane in stored[0]]
            rgb = cv2.transform(cv2.merge(planes), _rgb_matrix(frame))
        return turned(rgb, self.info)


def least(info: VideoInfo) -> np.ndarray:
    """Positions in SKIPS, one per frame: as little as can be decoded. See `complete` for what is wanted besides."""
    return np.full(info.frames, SKIPS.index("bidir" if info.b_frames_optional else "nonref"), np.int8)


def complete(info: VideoInfo, skip: np.ndarray) -> np.ndarray:
    """`skip` with all that the B-frames to be decoded may refer to: B-frames beside them, and before them.

    The decoder makes up for references that were skipped. What it made up stays among the references of the B-frames
    that follow until as many others have been decoded as it keeps.
    """
    bidir, nonref = SKIPS.index("bidir"), SKIPS.index("nonref")
    between = np.searchsorted(info.anchors, np.arange(info.frames))  # two anchors
    decoded = np.zeros(len(info.anchors) + 1, bool)
    decoded[between[skip < bidir]] = True
    ahead = np.concatenate([decoded, np.zeros(info.references_kept, bool)])
    needed: np.ndarray = np.any(np.lib.stride_tricks.sliding_window_view(ahead, info.references_kept + 1), axis=1)
    return np.where(needed[between], np.minimum(skip, nonref), skip)


def jpeg(picture: np.ndarray) -> bytes:
    """An RGB picture as JPEG."""
    encoded = cv2.imencode(".jpg", cv2.cvtColor(picture, cv2.COLOR_RGB2BGR), [cv2.IMWRITE_JPEG_QUALITY, 85])[1]
    return encoded.tobytes()


def _rgb_matrix(frame: VideoFrame) -> np.ndarray:
    """3x4 matrix from (Y, Cb, Cr, 1) to RGB, as the frame's colour space and range say."""
    kr, kb = _LUMA_WEIGHTS.get(int(frame.colorspace), (0.299, 0.114))
    kg = 1.0 - kr - kb
    full = int(frame.color_range) == 2 or frame.format.name.startswith("yuvj")
    luma, chroma, black = (1.0, 1.0, 0.0) if full else (255.0 / 219.0, 255.0 / 224.0, 16.0)
    red, blue = 2 * (1 - kr) * chroma, 2 * (1 - kb) * chroma
    rows = np.array([[luma, 0, red], [luma, -blue * kb / kg, -red * kr / kg], [luma, blue, 0]])
    return np.column_stack([rows, -rows @ (black, 128.0, 128.0)]).astype(np.float32)


def turned(image: np.ndarray, info: VideoInfo) -> np.ndarray:
    """A stored picture as it is shown."""
    image = image[::-1] if info.flipped else image
    return np.ascontiguousarray(np.rot90(image, -info.rotation // 90))


def fitted(size: tuple[int, int], short_side_px: int | None) -> tuple[int, int]:
    """(width, height) with the short side at most `short_side_px`, aspect kept."""
    width, height = size
    if short_side_px is None or min(width, height) <= short_side_px:
        return width, height
    scale = short_side_px / min(width, height)
    return max(1, round(width * scale)), max(1, round(height * scale))

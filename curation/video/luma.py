"""Luma frames for the crop and quality scores, collected from decoding passes that run anyway."""

import math
from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple

import cv2
import numpy as np
from av.video.frame import VideoFrame
from numpy.typing import NDArray

from curation.video.color import gray_levels
from curation.video.frames import FilmFrames, _fit, _turned
from curation.video.info import VideoInfo
from curation.video.raw_frames import eight_bits, stored_planes

_DETAIL_PX = 512 * 288  # the text detector finds letters of 3 % of the height; at 384x216 it misses them
_SOURCE_FRAMES = 48
_DETAIL_FRAMES = 120  # bounds the memory of clips longer than a minute
_KEPT_BYTES = 352 << 20  # ten minutes at 30 fps; the rest of a longer video does not stay in memory
KEPT_UP_TO_S = 900  # of a longer video, memory would hold only a small part, so it holds none of its ranges
MAX_RUN_FRAMES = 2400  # 22 MB
_LINES = 24  # rows and columns of a 2 fps frame; at 1080p they add a sixth to `_KEPT_BYTES`
_FULL_RANGE = np.clip((np.arange(256) - 16) * 255 / 219, 0, 255).round().astype(np.uint8)


class Timing(NamedTuple):
    """The numbers of a clip's 2 fps frames among all its frames, and when each of all starts and the last one ends."""

    numbers: NDArray[np.int64]
    edges_s: NDArray[np.float64]


class SourceLuma:
    """Frames spread over a whole source, and what its clips will need, so that they need no second decode.

    Attributes:
        spread: the first frame that was decoded of each stretch, by the stretch's number.
        detail, run, lines: as in `ClipLuma`, by frame number, from the source's start until `_KEPT_BYTES` are held.
    """

    def __init__(self, info: VideoInfo, grid_pts: np.ndarray | None = None) -> None:
        """`grid_pts`: of the 2 fps frames, if the pass decodes every frame. Without it nothing is kept for clips."""
        self._info, self._size = info, _detail_size(info)
        self._stride = max(round(info.nominal_rate / 2), math.ceil(info.frames / _SOURCE_FRAMES))
        self._on_grid = set() if grid_pts is None else set(np.searchsorted(info.pts, grid_pts).tolist())
        self._room = 0 if grid_pts is None else _KEPT_BYTES
        self.spread: dict[int, NDArray[np.uint8]] = {}
        self.detail: dict[int, NDArray[np.uint8]] = {}
        self.run: dict[int, NDArray[np.uint8]] = {}
        self.lines: dict[int, NDArray[np.uint8]] = {}

    def see(self, number: int, frame: VideoFrame) -> None:
        """Call it with every decoded frame."""
        stretch = number // self._stride
        is_first = stretch not in self.spread
        if is_first:
            self.spread[stretch] = _luma(frame, self._info, self._size)
        if self._room > 0:
            self.run[number] = _luma(frame, self._info, _run_size(self._size))
            self._room -= self.run[number].nbytes
            if number in self._on_grid:
                self.detail[number] = self.spread[stretch] if is_first else _luma(frame, self._info, self._size)
                self._room -= self.detail[number].nbytes
                self.lines[number] = _lines(frame, self._info)

    def frames(self) -> NDArray[np.uint8]:
        """(N, H, W) those of `spread`, in order."""
        return _stacked(self.spread)

    @property
    def kept(self) -> dict[str, dict[int, NDArray[np.uint8]]]:
        """As `FilmFrames.kept`."""
        return {"detail": self.detail, "run": self.run, "lines": self.lines}


def frames_kept(info: VideoInfo, grid_fps: float) -> int:
    """Of how many frames from the start a `SourceLuma` has room for all that the clips need."""
    if info.duration_s > KEPT_UP_TO_S:
        return 0
    size = _detail_size(info)
    held = np.arange(1, info.frames + 1) * math.prod(_run_size(size)) + (info.times_s * grid_fps + 2) * math.prod(size)
    return int(np.searchsorted(held, _KEPT_BYTES))


class ClipLuma:
    """A clip's 2 fps frames in detail, and a run of all its frames at a quarter of the size.

    The run of a very long clip is `MAX_RUN_FRAMES` from its middle.

    Attributes:
        wanted: numbers of the frames that must still be decoded.
    """

    def __init__(
        self, info: VideoInfo, shown: np.ndarray, grid_pts: np.ndarray, source: SourceLuma | None = None
    ) -> None:
        """`shown`: numbers of the source's frames that the clip shows. `source` gives up what it has of them."""
        grid = np.searchsorted(info.pts, grid_pts) if len(grid_pts) > 1 else shown[[0, -1]]
        self._info, self._size, self._shown = info, _detail_size(info), shown
        self._on_grid = set(grid[:: math.ceil(len(grid) / _DETAIL_FRAMES)].tolist())
        self._in_run = set(shown[max(0, (len(shown) - MAX_RUN_FRAMES) // 2) :][:MAX_RUN_FRAMES].tolist())
        self._detail = _taken(source.detail, self._on_grid) if source else {}
        self._lines = _taken(source.lines, self._on_grid) if source else {}
        self._run = _taken(source.run, self._in_run) if source else {}
        self.wanted = (self._on_grid - self._detail.keys()) | (self._in_run - self._run.keys())

    def see(self, number: int, frame: VideoFrame) -> None:
        """Call it with every decoded frame."""
        if number not in self.wanted:  # the decoder may have made up its references
            return
        if number in self._on_grid:
            self._detail[number] = _luma(frame, self._info, self._size)
            self._lines[number] = _lines(frame, self._info)
        if number in self._in_run:
            self._run[number] = _luma(frame, self._info, _run_size(self._size))

    def frames(self) -> tuple[NDArray[np.uint8], NDArray[np.uint8]]:
        """The 2 fps frames and the run, each (N, H, W)."""
        return _stacked(self._detail), _stacked(self._run)

    def lines(self) -> tuple[NDArray[np.uint8], NDArray[np.uint8]]:
        """Return evenly spaced rows (N, few, W) and columns (N, H, few) of the 2 fps frames, at full resolution."""
        width = self._info.height if self._info.rotation in (90, 270) else self._info.width
        both = _stacked(self._lines)
        return both[..., :width], both[..., width:].mT

    def timing(self) -> Timing:
        """When the frames of `frames` are shown."""
        edges_s = np.append(self._info.times_s, self._info.duration_s)[np.append(self._shown, self._shown[-1] + 1)]
        return Timing(self.numbers_of(sorted(self._detail)), edges_s - edges_s[0])

    def numbers_of(self, source_frames: Sequence[int]) -> NDArray[np.int64]:
        """The numbers in the clip of these frames of its source."""
        return np.searchsorted(self._shown, source_frames)

    def key_frames(self) -> list[NDArray[np.uint8]]:
        """The first, middle and last of the 2 fps frames as grey RGB, in the video's shape and never enlarged."""
        numbers, size = sorted(self._detail), _fit(self._info.display_size, min(self._size))
        chosen = (numbers[0], numbers[len(numbers) // 2], numbers[-1]) if numbers else ()
        return [cv2.cvtColor(cv2.resize(self._detail[number], size), cv2.COLOR_GRAY2RGB) for number in chosen]


def collecting(frames: FilmFrames, clips: Sequence[ClipLuma]) -> AbstractContextManager[None]:
    """A block in which one `frames.prefetch` fills the clips in."""
    return frames.observed([clip.see for clip in clips], (number for clip in clips for number in clip.wanted))


def _taken(frames: dict[int, NDArray[np.uint8]], numbers: set[int]) -> dict[int, NDArray[np.uint8]]:
    return {number: frames.pop(number) for number in numbers if number in frames}


def _run_size(detail: tuple[int, int]) -> tuple[int, int]:
    return detail[0] // 4, detail[1] // 4


def _stacked(frames: dict[int, NDArray[np.uint8]]) -> NDArray[np.uint8]:
    return np.stack([frames[key] for key in sorted(frames)]) if frames else np.zeros((0, 0, 0), np.uint8)


def _detail_size(info: VideoInfo) -> tuple[int, int]:
    """The same area for every video, so that thresholds hold for all; in the text detector's steps of 32."""
    aspect = min(max(info.display_size[0] / info.display_size[1], 1 / 6), 6)
    height = math.sqrt(_DETAIL_PX / aspect)
    return 32 * round(height * aspect / 32), 32 * round(height / 32)


def _lines(frame: VideoFrame, info: VideoInfo) -> NDArray[np.uint8]:
    """Return some rows of the upright frame, each followed by a column."""
    stored = stored_planes(frame)
    if stored is None or (frame.width, frame.height) != (info.width, info.height):
        stored = [frame.to_ndarray(format="gray", width=info.width, height=info.height)], 0
    (plane, *_), extra_bits = stored
    upright = np.rot90(plane[::-1] if info.flipped else plane, -info.rotation // 90)  # `_turned` would copy it all
    rows, columns = ((2 * np.arange(_LINES) + 1) * side // (2 * _LINES) for side in upright.shape)
    return eight_bits(np.hstack([upright[rows], upright[:, columns].T]), extra_bits)


def _luma(frame: VideoFrame, info: VideoInfo, size: tuple[int, int]) -> NDArray[np.uint8]:
    """Upright and full-range, at `size` (width, height)."""
    width, height = size[::-1] if info.rotation in (90, 270) else size
    stored = stored_planes(frame)
    if stored is None:
        return _turned(frame.to_ndarray(format="gray", width=width, height=height, interpolation="AREA"), info)
    plane = stored[0][0]
    if plane.shape[1] > 2 * width:  # 16 samples a pixel: the cost does not grow with the resolution
        plane = cv2.resize(plane, (2 * width, 2 * height))
    plane = eight_bits(cv2.resize(plane, (width, height)), stored[1])
    full = int(frame.color_range) == 2 or frame.format.name.startswith("yuvj")
    plane = plane if full else cv2.LUT(plane, _FULL_RANGE)
    levels = gray_levels(int(frame.color_trc))
    return _turned(plane if levels is None else cv2.LUT(plane, levels), info)

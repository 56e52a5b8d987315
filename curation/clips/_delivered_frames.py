"""The frames of a delivery, from one pass of the decoder: upright, cropped, without repeats, at the wanted size."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from fractions import Fraction

import cv2
import numpy as np
from av.video.frame import VideoFrame
from av.video.reformatter import ColorRange, VideoReformatter

from curation.clips.delivery import Box, Delivery
from curation.errors import CannotDecode
from curation.plural import plural
from curation.video.color import BT601, BT709, Color, is_yuv, to_sdr
from curation.video.decode import SKIPS, decode
from curation.video.info import VideoInfo
from curation.video.raw_frames import Filter
from curation.video.repeats import find_repeats, frame_changes, frames_to_keep

_TURNS = {0: [], 90: [("transpose", "clock")], 180: [("hflip", ""), ("vflip", "")], 270: [("transpose", "cclock")]}
_HELD_BYTES = 384 << 20  # of frames that wait while the repeats are found: 21 s of 832x480 at 30 fps
_LUMA_PX = 160  # longer side of the images in which repeats are found
_LIKE_BT601 = (2, 5, BT601)  # no tag, BT.470 BG, SMPTE 170M
_OTHER_MATRICES = {BT709: "bt709", 4: "fcc", 7: "smpte240m", 9: "bt2020nc"}  # that FFmpeg's colorspace filter takes

Conversion = Callable[[VideoFrame], VideoFrame]


class DeliveredFrames:
    """The frames of a clip that a delivery uses, counted from 0, each passed through `convert`.

    Repeats that the job has not noted are only known once all frames were seen. The frames wait in memory for that;
    only a clip that is too large for this is decoded a second time.

    Attributes:
        timing: the clip's `VideoInfo` with the times of these frames.
        has_repeats: whether repeats were dropped for even motion, which leaves gaps in `timing`.
    """

    def __init__(self, info: VideoInfo, delivery: Delivery, convert: Conversion) -> None:
        self._info, self._convert = info, convert
        self._box = delivery.box if delivery.is_cropped else None
        self._held: dict[int, VideoFrame] = {}
        span = delivery.span
        first, end = (span.start, span.start + span.frames) if span else (0, info.frames)
        needed = max(end, delivery.stored.frames if delivery.is_cropped or delivery.distinct else 0)
        if needed > info.frames:
            raise CannotDecode(
                "undecodable", f"only {info.frames} of the clip's {plural(needed, 'frame')} can be decoded"
            )
        self._numbers = np.arange(first, end)
        edges = np.append(info.pts, info.end_pts)
        self.timing = replace(info, pts=edges[first:end], end_pts=int(edges[end]))
        self.has_repeats = False
        if delivery.distinct:
            count, rate = delivery.distinct.frames, Fraction(delivery.distinct.rate_fps).limit_denominator(1001)
            kept = np.flatnonzero([delivery.distinct_mask >> number & 1 for number in range(first, end)])
            if not len(kept) == count == delivery.distinct_mask.bit_count():  # not noted, or scored again since
                kept = frames_to_keep(self._changes(), count)
            self._numbers = self._numbers[kept]
            self.timing = at_rate(info, rate, count)
        elif delivery.format.even_motion:
            self._numbers = self._numbers[~find_repeats(self._changes(), float(info.nominal_rate))]
            self.has_repeats = len(self._numbers) < end - first
            self.timing = replace(self.timing, pts=info.pts[self._numbers])

    def at(self, places: np.ndarray) -> Iterator[VideoFrame]:
        """The frames at these places, which never fall; one that is wanted twice comes twice."""
        wanted, times = np.unique(self._numbers[places], return_counts=True)
        if self._held:
            frames: Iterator[VideoFrame] = (self._held[number] for number in wanted.tolist())
        else:
            frames = map(self._convert, self._upright(wanted))
        for frame, count in zip(frames, times.tolist(), strict=True):
            yield from [frame] * count

    def _changes(self) -> np.ndarray:
        """How much each frame differs from the one before it."""
        return frame_changes(self._lumas())

    def _lumas(self) -> Iterator[np.ndarray]:
        scaler, fits = VideoReformatter(), True
        for number, frame in zip(self._numbers.tolist(), self._upright(self._numbers), strict=True):
            scale = min(1.0, _LUMA_PX / max(frame.width, frame.height))
            width, height = max(1, round(frame.width * scale)), max(1, round(frame.height * scale))
            yield scaler.reformat(frame, width, height, "gray", interpolation="AREA", threads=1).to_ndarray()
            if fits:
                converted = self._convert(frame)
                fits = sum(abs(plane.buffer_size) for plane in converted.planes) * len(self._numbers) <= _HELD_BYTES
                self._held[number] = converted
        if not fits:
            self._held.clear()

    def _upright(self, numbers: np.ndarray) -> Iterator[VideoFrame]:
        """Exactly these frames of the stored clip, with square pixels, inside the box."""
        info = self._info
        steps = [("vflip", "")] if info.flipped else []
        steps += _TURNS[info.rotation]
        turned = _Filters(steps if self._box is None else [*steps, _crop(self._box)])
        width = round(info.width * info.sample_aspect_ratio)
        wanted, found = set(numbers.tolist()), 0
        # Frame 0 is always decoded: 4:4:4 video of old x264 versions comes out corrupt if the decoder starts later.
        for number, frame in decode(info, np.union1d([0], numbers), skip=_skips(info, numbers)):
            if number in wanted:
                if number != numbers[found]:
                    break
                found += 1
                yield turned(frame.reformat(width, info.height, interpolation="BICUBIC", threads=1))
        if found < len(numbers):
            raise CannotDecode("undecodable", f"frame {numbers[found]} of the clip cannot be decoded")


class ToFormat:
    """Brings a cropped frame to the delivery's size and colors. It stays in YUV unless it is tone-mapped.

    Clips at a model's rate are BT.601 at every size: what readers take that do not look at the tags.
    """

    def __init__(self, delivery: Delivery) -> None:
        self._delivery = delivery
        self._scaler = VideoReformatter()
        self._middle: _Filters | None = None
        self._to_bt601: _Filters | None = None

    def __call__(self, frame: VideoFrame) -> VideoFrame:
        delivery = self._delivery
        whole = Box(0, 0, frame.width, frame.height).even()
        size = delivery.format.size or whole.size
        self._middle = self._middle or _Filters([_crop(whole.middle(size) if delivery.format.size else whole)])
        frame = self._middle(frame)
        color = Color.of(frame)
        odd_matrix = delivery.format.fps and color.colorspace not in (*_LIKE_BT601, *_OTHER_MATRICES)
        if color.tone_mapping != "none" or not is_yuv(frame.format.name) or odd_matrix:
            frame = to_sdr(frame, *size)
        elif delivery.is_converted:
            levels = ColorRange.MPEG if delivery.format.fps else None
            frame = self._scaler.reformat(
                frame, *size, "yuv420p", dst_color_range=levels, interpolation="BICUBIC", threads=1
            )
        if delivery.format.fps:
            return self._as_bt601(frame)
        Color.of(frame).over(Color(BT601)).tag(frame)  # untagged SD may be as high as HD once it is upright
        return frame

    def _as_bt601(self, frame: VideoFrame) -> VideoFrame:
        """Not with the scaler, which goes by way of 8-bit RGB and comes out two levels darker."""
        if matrix := _OTHER_MATRICES.get(int(frame.colorspace)):
            options = f"iall=bt709:all=bt709:ispace={matrix}:space=smpte170m:irange=tv:range=tv:fast=1"
            self._to_bt601 = self._to_bt601 or _Filters([("colorspace", options)])
            frame = self._to_bt601(frame)
        Color(BT601, ColorRange.MPEG).tag(frame)
        return frame


def at_rate(info: VideoInfo, rate: Fraction, frames: int) -> VideoInfo:
    """`info` with the times of so many evenly spaced frames."""
    return replace(info, pts=np.arange(frames), end_pts=frames, time_base=1 / rate, nominal_rate=rate)


class _Filters:
    """FFmpeg filters (name, options) one after the other, for frames that are like the first."""

    def __init__(self, steps: list[tuple[str, str]]) -> None:
        self._steps = steps
        self._opened: list[Filter] = []

    def __call__(self, frame: VideoFrame) -> VideoFrame:
        for number, step in enumerate(self._steps):
            if number == len(self._opened):
                self._opened.append(Filter(frame, *step))
            (frame,) = self._opened[number].push(frame)
        return frame


def _crop(box: Box) -> tuple[str, str]:
    return "crop", f"{box.width}:{box.height}:{box.left}:{box.top}"


def _skips(info: VideoInfo, numbers: np.ndarray) -> np.ndarray:
    """What the decoder may leave out. In H.264, frames that nothing refers to have no effect on any other."""
    skips = np.full(info.frames, SKIPS.index("nonref" if info.codec == "h264" else "nothing"))
    skips[numbers] = SKIPS.index("nothing")
    return skips


# ----------------------------------------------------------------------------------------------------------------------
# Frame rate conversion without judder: frames at exactly even times, interpolated along the optical flow.
#
# Taking the nearest frame turns an even pan at 24 fps into steps of 1, 2, 1, 2 frames at 16. A video that was converted
# that way before (24 in 30 fps) holds repeated frames; these are dropped first. Quality and cost are measured by
# `tests.benchmarks.encoding.even_motion`.

_SMOOTH = 12  # frames on each side: two periods of the slowest common cadence (25 in 30)
_SNAP = 0.05  # of a frame interval: this close, the real frame is better than an interpolated one
_FLOW_PX = 480  # longer side at which the flow is estimated


def even_frames(source: DeliveredFrames, wanted_s: list[np.ndarray]) -> Iterator[VideoFrame]:
    """Frames at exactly the times of each piece, from frames in 8-bit 4:2:0."""
    times_s = _captured_s(source.timing.times_s) if source.has_repeats else source.timing.times_s
    places = np.maximum.accumulate(np.concatenate([positions(times_s, each) for each in wanted_s]))
    needed = np.union1d(np.floor(places), np.ceil(places)).astype(int)
    decoded = zip(needed.tolist(), source.at(needed), strict=True)
    at, after = next(decoded)
    before = after
    for place in places.tolist():
        while at < place:
            before, (at, after) = after, next(decoded)
        yield after if at == place else _between(before, after, place % 1)


def _captured_s(times_s: np.ndarray) -> np.ndarray:
    """When the frames were captured. An earlier conversion rounded each time to its grid; an average undoes that."""
    window = np.hanning(2 * _SMOOTH + 1)
    padded = np.pad(times_s, _SMOOTH, mode="reflect", reflect_type="odd")
    smooth = np.convolve(padded, window / window.sum(), "valid")
    interval = np.diff(times_s).min(initial=np.inf)
    return np.clip(smooth, times_s - interval, times_s + interval)


def _between(before: VideoFrame, after: VideoFrame, fraction: float) -> VideoFrame:
    """In YUV throughout: by way of RGB, the new frames would be darker than the real ones around them."""
    planes = (each.to_ndarray(format="yuv444p", threads=1) for each in (before, after))
    first, second = (cv2.merge(list(each)) for each in planes)
    made = np.stack(cv2.split(interpolate(first, second, fraction)))
    frame = VideoFrame.from_ndarray(made, "yuv444p").reformat(format="yuv420p", threads=1)
    Color.of(after).tag(frame)
    return frame


def positions(times_s: np.ndarray, wanted_s: np.ndarray) -> np.ndarray:
    """Where each wanted time lies among the frames, as a fractional index; whole where real frames are even already."""
    exact = np.interp(wanted_s, times_s, np.arange(len(times_s)))
    nearest = np.rint(exact)
    steps = np.diff(times_s[nearest.astype(int)])
    if not len(steps) or np.ptp(steps) <= 2 * _SNAP * steps.mean():
        return nearest
    return np.where(np.abs(exact - nearest) < _SNAP, nearest, exact)


def interpolate(before: np.ndarray, after: np.ndarray, fraction: float) -> np.ndarray:
    """The image (height, width, 3; luma first) at `fraction` of the time between two: both warped, and blended."""
    height, width = before.shape[:2]
    scale = min(1.0, _FLOW_PX / max(width, height))
    small = max(64, round(width * scale)), max(64, round(height * scale))  # DIS needs room for its pyramid
    a, b = (cv2.resize(cv2.extractChannel(each, 0), small, interpolation=cv2.INTER_AREA) for each in (before, after))
    return cv2.addWeighted(
        _warped(before, a, b, fraction), 1 - fraction, _warped(after, b, a, 1 - fraction), fraction, 0
    )


def _warped(frame: np.ndarray, grey: np.ndarray, other: np.ndarray, fraction: float) -> np.ndarray:
    """The frame, moved by `fraction` of the flow from its grey copy to another."""
    height, width = frame.shape[:2]
    flow = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM).calc(grey, other, None)  # type: ignore[call-overload]
    flow *= fraction * np.array([width / grey.shape[1], height / grey.shape[0]], np.float32)
    flow = cv2.resize(flow, (width, height))
    x, y = np.meshgrid(np.arange(width, dtype=np.float32), np.arange(height, dtype=np.float32), sparse=True)
    # The flow is known where a pixel starts, not where it arrives: one fixed-point step inverts it.
    flow = cv2.remap(flow, x - flow[..., 0], y - flow[..., 1], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    return cv2.remap(frame, x - flow[..., 0], y - flow[..., 1], cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)

"""Repair the timestamps that a container gives."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from fractions import Fraction
from typing import NamedTuple

import av
import numpy as np
from av.stream import Stream
from numpy.typing import NDArray

# ----------------------------------------------------------------------------------------------------------------------
# Timestamps that do not run evenly: gaps, and clocks that restart.

_RESTART_S = 0.5  # timestamps that go back further have restarted
_GAP_S, _GAP_FRAMES = 0.5, 8  # a gap is longer than both: phones drop a few frames, and slides last for seconds


def usual_step(pts: NDArray[np.int64]) -> int:
    """The median time from one frame to the next; needs two frames."""
    return int(np.median(np.diff(pts)))


def is_gap(steps: NDArray[np.int64], usual: int, time_base: Fraction) -> NDArray[np.bool_]:
    """Whether these times between frames are interruptions of the video."""
    return steps > max(float(_GAP_S / time_base), _GAP_FRAMES * usual)


@dataclass
class _Clock:
    """Follows the decoding times of one stream."""

    back: int
    latest: list[int] = field(default_factory=list)  # the last two times: one alone may be damaged

    def goes_back(self, dts: int) -> bool:
        return len(self.latest) == 2 and dts < min(self.latest) - self.back

    def see(self, dts: int) -> None:
        self.latest = [*self.latest[-1:], dts]


def continued(packets: Iterable[av.Packet], video: Stream, restarts: list[int]) -> Iterator[av.Packet]:
    """The packets, with the times after each restart of the video's clock shifted to follow those before it.

    Other streams are shifted with the video, by their position in the file, and so stay in sync. The new time of the
    first video packet after each restart is added to `restarts`.
    """
    tick = video.time_base or Fraction(1)
    clock = _Clock(round(_RESTART_S / tick))
    shown: list[int] = []  # the latest presentation times; frames are reordered by no more than 16
    shifts = [(-1, 0)]  # (position in the file, ticks of the video) of each part
    positions: dict[int, int] = {}  # by stream: packets that a parser split off have none of their own
    for packet in packets:
        if packet.dts is None and packet.pts is None:
            yield packet
            continue
        if packet.pos is not None:
            positions[packet.stream_index] = packet.pos
        position = positions.get(packet.stream_index, 0)
        if packet.stream_index != video.index:
            if len(shifts) > 1:
                ticks = next(ticks for start, ticks in reversed(shifts) if start <= position)
                _shift(packet, round(ticks * tick / packet.time_base))
            yield packet
            continue
        at = packet.pts if packet.pts is not None else packet.dts
        assert at is not None
        if packet.dts is not None:
            if clock.goes_back(packet.dts):
                restarts.append(_end(shown))
                shifts.append((position, restarts[-1] - at))
                clock.latest = []
            clock.see(packet.dts)
        if len(shifts) > 1 and at + shifts[-1][1] < restarts[-1]:
            continue  # shown before the first packet of its part, so it refers to frames that were not recorded
        _shift(packet, shifts[-1][1])
        shown = [*shown[-16:], at + shifts[-1][1]]
        yield packet


def _end(shown: list[int]) -> int:
    times = np.unique(shown)
    return int(times[-1]) + (usual_step(times) if len(times) > 1 else 1)


def _shift(packet: av.Packet, ticks: int) -> None:
    if ticks and packet.pts is not None:
        packet.pts += ticks
    if ticks and packet.dts is not None:
        packet.dts += ticks


# ----------------------------------------------------------------------------------------------------------------------
# Recover the exact frame times of a video whose container has rounded them.
#
# Matroska, WebM and FLV count milliseconds, so frames of 24 fps are 41 or 42 ms apart, also after a remux to MP4.

_MILLISECOND = Fraction(1, 1000)
_NTSC = Fraction(1000, 1001)
_LEAST_TIMESCALE = 10_000  # as FFmpeg's MP4 muxer chooses it, so that its files keep their clock
_LATEST_S = 1e10  # a later time is damaged, and could overflow on a finer clock
_MOST_FPS = 250  # above this, too many rates fit times in milliseconds
# Joined recordings shift the times now and then. 23.976 fps, taken for 24, would need a shift every 24 frames.
_FRAMES_PER_SHIFT, _MOST_SHIFTS = 100, 64


class FrameTimes(NamedTuple):
    """When a video's frames are shown. `edges` has the pts of each, and then the end of the last."""

    edges: NDArray[np.int64]
    time_base: Fraction


def find_rate(times: FrameTimes, stated: Fraction) -> Fraction | None:
    """Return the rate that all frames keep to but for rounding, or None. Frames may be missing."""
    steps = np.diff(times.edges[:-1])
    if len(steps) < 2 or np.abs(times.edges * float(times.time_base)).max() > _LATEST_S:
        return None
    measured = 1 / float(steps[steps < 1.5 * np.median(steps)].mean() * times.time_base)
    whole = {Fraction(round(measured)), Fraction(round(stated))}
    standard = sorted([*whole, *(rate * _NTSC for rate in whole)], key=lambda rate: abs(rate - stated))
    runs = {}
    for rate in [*standard, stated.limit_denominator(1001)]:  # Matroska states 59.94 fps as 19001/317
        if 0 < rate <= _MOST_FPS and (starts := _run_starts(times, rate)):
            runs[rate] = len(starts)
    return min(runs, key=runs.__getitem__, default=None)


def exact_times(times: FrameTimes, rate: Fraction) -> FrameTimes:
    """Return the same frames at exactly this rate, on a clock that depends only on the rate."""
    timescale = rate.numerator
    while timescale < _LEAST_TIMESCALE:
        timescale *= 2
    rescaled = np.rint(times.edges * float(times.time_base * timescale)).astype(np.int64)
    even = _slots(times, rate) * int(timescale / rate)
    edges = rescaled.copy()
    for start in _run_starts(times, rate):
        edges[start:] = rescaled[start] + even[start:] - even[start]
    last = rescaled[-1] - rescaled[-2]
    if abs(last - (edges[-1] - edges[-2])) > timescale * _MILLISECOND + 1:  # the last frame has a duration of its own
        edges[-1] = edges[-2] + max(1, last)
    return FrameTimes(edges, Fraction(1, timescale))


def _slots(times: FrameTimes, rate: Fraction) -> NDArray[np.int64]:
    """Count the frame periods from the first edge to each."""
    periods = np.rint(np.diff(times.edges) * float(times.time_base * rate)).astype(np.int64)
    return np.append(0, np.cumsum(np.maximum(periods, 1)))


def _run_starts(times: FrameTimes, rate: Fraction) -> list[int]:
    """Return the first frame of each run that keeps to the rate, or nothing if there are too many."""
    pts = times.edges[:-1] - times.edges[0]
    steps = np.diff(pts)
    if (steps * float(times.time_base) < 3 * float(_MILLISECOND)).any():  # moved, such frames could change places
        return []
    rounding, shifts = min(times.time_base, _MILLISECOND), 0
    if int(np.gcd.reduce(steps)) * times.time_base % _MILLISECOND == 0:
        rounding, shifts = _MILLISECOND, min(len(pts) // _FRAMES_PER_SHIFT, _MOST_SHIFTS)
    errors_s = pts * float(times.time_base) - _slots(times, rate)[:-1] / float(rate)
    starts = [0]
    for _ in range(shifts + 1):
        ahead = errors_s[starts[-1] :]
        is_off = np.maximum.accumulate(ahead) - np.minimum.accumulate(ahead) > float(rounding) + 1e-9
        if not is_off.any():
            return starts
        starts.append(starts[-1] + int(is_off.argmax()))
    return []

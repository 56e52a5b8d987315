"""Timestamps that do not run evenly: gaps, and clocks that restart."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from fractions import Fraction

import av
import numpy as np
from av.stream import Stream
from numpy.typing import NDArray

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

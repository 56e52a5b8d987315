"""Packets whose times are not in the order in which their frames are shown, and the times that they should have.

AVI stores no presentation times, and neither does a raw stream, so B-frames get theirs in decoding order; a remux keeps
the mistake. Slice headers raise the suspicion, at almost no cost. The decoder decides: the n-th frame that it gives out
takes the n-th time, as in a player.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain

import av
import numpy as np
from av.video.codeccontext import VideoCodecContext
from numpy.typing import NDArray

from curation.video._format import DECODER_LIMIT
from curation.video.bitstream.headers import Counter, Headers
from curation.video.bitstream.nal_units import PARAMETER_SETS

NO_TIME = np.iinfo(np.int64).min
"""Among corrected times: the packet keeps what it has."""
_ENOUGH = 4  # frames of a GOP that are rightly timed before their predecessor; the rest of it is not read


class OrderCheck:
    """Follows the packets of one stream in decoding order."""

    def __init__(self, context: VideoCodecContext) -> None:
        self._codec, self._may_reorder = context.codec.canonical_name, bool(context.has_b_frames)
        self._headers = Headers(self._codec, context.extradata)
        self._time: int | None = None
        self._order: Counter | None = None
        self._times_reorder = self._has_counts = self._contradicted = False
        self._confirmed = 0

    @property
    def suspect(self) -> bool:
        """Whether the times may be wrong."""
        if self._has_counts:
            return self._contradicted
        return self._may_reorder and not self._times_reorder

    def see(self, packet: av.Packet, time: int) -> None:
        """Take note of the next packet."""
        time_before, order_before = self._time, self._order
        self._time, self._order = time, None
        goes_back = time_before is not None and time < time_before
        self._times_reorder |= goes_back
        if packet.is_keyframe:
            self._confirmed, order_before = 0, None  # the count may start again
        if self._contradicted or self._confirmed == _ENOUGH or self._codec not in PARAMETER_SETS:
            return
        header = self._headers.read(bytes(packet))
        if header is None or header.order is None:
            self._confirmed = _ENOUGH
            return
        self._order, self._has_counts = header.order, True
        if order_before is not None:
            self._contradicted = header.order.is_before(order_before) != goes_back
            self._confirmed += goes_back


def corrected_times(
    context: VideoCodecContext, packets: Iterable[av.Packet], *, only_dts: bool = False
) -> NDArray[np.int64] | None:
    """The pts that each packet with data should have, or None if they have them. Decodes and uses up all of them.

    `only_dts`: the container stores decoding times alone, so any other time is the demuxer's guess.
    """
    context.thread_count = 1
    context.options = {**context.options, **DECODER_LIMIT, "skip_loop_filter": "all"}
    times, decoding_times, shown = list[int](), list[int](), list[int]()
    for packet in chain(_with_data(packets), [None]):
        if packet is not None:
            time = packet.pts if packet.pts is not None else packet.dts
            times.append(NO_TIME if time is None or packet.is_discard else time)
            decoding_times.append(NO_TIME if packet.dts is None else packet.dts)
            packet.pts = len(times) - 1  # its frame comes out with this number
        with suppress(av.error.FFmpegError):  # a damaged packet
            shown += [frame.pts for frame in context.decode(packet) if frame.pts is not None]
    stored = np.array(times, dtype=np.int64)
    shown = [number for number in shown if stored[number] != NO_TIME]
    if (np.diff(stored[shown]) >= 0).all():
        return None
    timed = np.flatnonzero(stored != NO_TIME)
    # Times that a demuxer guessed may collide, where the decoding times do not.
    candidates = stored[timed], np.array(decoding_times, dtype=np.int64)[timed]
    slots = max(candidates[::-1] if only_dts else candidates, key=lambda each: len(np.unique(each[each != NO_TIME])))
    stored[timed[np.argsort(_places(shown, len(stored))[timed], kind="stable")]] = np.sort(slots)
    return stored


def retimed(packets: Iterable[av.Packet], video_index: int, times: NDArray[np.int64] | None) -> Iterator[av.Packet]:
    """A file's packets from its start, those of the video with the times that `corrected_times` gave."""
    upcoming = iter([] if times is None else times.tolist())
    for packet in packets:
        if packet.size and packet.stream_index == video_index and (time := next(upcoming, NO_TIME)) != NO_TIME:
            packet.pts = time
        yield packet


def _with_data(packets: Iterable[av.Packet]) -> Iterator[av.Packet]:
    with suppress(av.error.FFmpegError):  # the file breaks off
        yield from (packet for packet in packets if packet.size)


def _places(shown: list[int], count: int) -> NDArray[np.float64]:
    """Per packet, a number that sorts it into display order.

    One that gave no frame goes just before the last that did: that is where the leading frames of an open GOP belong.
    """
    places = np.full(count, np.nan)
    places[shown] = np.arange(len(shown))
    latest = -1.0
    for number, place in enumerate(places.tolist()):
        if np.isnan(place):
            places[number] = latest - 0.5
        else:
            latest = place
    return places

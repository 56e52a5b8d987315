"""Which packets must be decoded to see a set of frames, and the pass that decodes them and nothing else.

A film is read once, forwards. Packets of GOPs with nothing wanted are never sent to the decoder, and inside a GOP
decoding stops after the last wanted frame. Measured on 720p H.264 (one core): demuxing 1200 times real time, key
frames alone 240, skipping non-reference frames 19, everything 10; an exact seek per sample is 4 times slower than
decoding everything, so there is none.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Any, Literal

import av
import numpy as np
from av.container import InputContainer
from av.video.codeccontext import VideoCodecContext
from av.video.frame import VideoFrame
from av.video.stream import VideoStream

from curation.errors import CannotDecode
from curation.video._format import DECODER_LIMIT
from curation.video.bitstream.vp9 import without_loop_filter
from curation.video.color import interpreted
from curation.video.crop import Cropper
from curation.video.damage import DamageWatch
from curation.video.info import VideoInfo
from curation.video.probe import open_again, packets_of

Skip = Literal["nothing", "nonref", "bidir", "nonkey"]
SKIPS: tuple[Skip, ...] = ("nothing", "nonref", "bidir", "nonkey")  # each leaves out more than the one before
_SKIP_FRAME: tuple[Literal["DEFAULT", "NONREF", "BIDIR", "NONKEY"], ...] = ("DEFAULT", "NONREF", "BIDIR", "NONKEY")
_SKIPS_ALIKE = ("libdav1d",)  # decoders that ask once, when they are opened, what to leave out
# Demuxing past this many packets costs more than a seek to the next key frame (mp4 and Matroska; other containers
# seek by guessing, so there the packets are read through).
_SEEK_OVER_PACKETS = 48
_INDEXED_CONTAINERS = ("mov", "matroska")
_ALPHA_DECODERS = {"vp8": "libvpx", "vp9": "libvpx-vp9"}  # FFmpeg's own ignore the alpha channel


def decode_ranges(info: VideoInfo, wanted: np.ndarray) -> list[tuple[int, int]]:
    """Ranges of decoding order that yield the frames `wanted` (frame numbers), each starting at a key frame.

    A frame shown before its GOP's key frame (a leading picture of an open GOP) also needs the GOP before.
    With intra refresh, a range starts at the last recovery point from which its first frame is whole.
    """
    wanted = np.unique(np.asarray(wanted, dtype=np.int64))
    if len(wanted) == 0:
        return []
    keys = [(key, key) for key in np.flatnonzero(info.keyframe).tolist()]
    refreshes = [point for point in info.recovery_points if point[0] > 0]  # one at frame 0 may be behind an edit list
    entries, first_whole = np.array(sorted([*keys, *refreshes]), dtype=np.int64).reshape(-1, 2).T
    entry_ranks = np.append(0, info.decode_rank[entries])  # before the first entry, decoding starts at the first packet
    ranks = info.decode_rank[wanted]
    whole_by_then = np.searchsorted(np.maximum.accumulate(first_whole), wanted, side="right")
    stored_before = np.searchsorted(np.maximum.accumulate(entry_ranks), ranks, side="right") - 1
    starts, stops = entry_ranks[np.minimum(whole_by_then, stored_before)], ranks + 1
    merged: list[tuple[int, int]] = []
    for start, stop in sorted(zip(starts.tolist(), stops.tolist(), strict=True)):
        if merged and start < merged[-1][1]:
            merged[-1] = (merged[-1][0], max(merged[-1][1], stop))
        elif merged and start == merged[-1][1]:
            merged[-1] = (merged[-1][0], stop)
        else:
            merged.append((start, stop))
    # A decoder that meets another format discards the frames that it still holds, unless it is drained first.
    changes = info.decode_rank[[first for first, _ in info.format_runs[1:]]].tolist()
    edges = ([start, *(rank for rank in changes if start < rank < stop), stop] for start, stop in merged)
    return [pair for each in edges for pair in pairwise(each)]


def decode(
    info: VideoInfo,
    wanted: np.ndarray | None = None,
    *,
    skip: Skip | np.ndarray = "nothing",
    loop_filter: bool = True,
    threads: int = 1,
    damaged: set[int] | None = None,
) -> Iterator[tuple[int, VideoFrame]]:
    """Decode in one forward pass; yields (frame number, frame) in presentation order.

    Frames are cropped as the container says. They carry the color tags that players use for them, and transparent
    ones are shown over black.
    Yields every frame that the needed packets give, wanted or not, so that a caller may keep the neighbours; a
    wanted frame is missing only if it is damaged, or if `skip` leaves it out.

    Args:
        wanted: frame numbers to reach; all when None.
        skip: frames that the decoder leaves out ("nonref": those that no other frame refers to; "bidir": all B-frames,
            which the film's other frames must not refer to). Or an array with what applies to each frame of the film,
            as positions in SKIPS. Of AV1 the least of what is asked for is left out, all over the film.
        loop_filter: False leaves out deblocking: faster, and good enough for small pictures.
        threads: decoder threads; 0 lets the decoder choose.
        damaged: gets the numbers of the frames that are found to be damaged.

    Raises:
        CannotDecode: the file cannot be opened. Damaged packets are passed over.
    """
    numbers = np.arange(info.frames) if wanted is None else np.asarray(wanted, dtype=np.int64)
    ranges = decode_ranges(info, numbers)
    if not ranges:
        return
    container, stream = open_again(info)
    with container:
        if stream.codec_context is None:
            raise CannotDecode("unknown_codec", f"{info.path}: no decoder for its video stream")
        context = open_decoder(info, stream, threads, finds_damage=damaged is not None)
        levels = np.full(info.frames, SKIPS.index(skip)) if isinstance(skip, str) else skip
        if context.codec.name in _SKIPS_ALIKE:
            by_rank = np.argsort(info.decode_rank)
            levels = np.full(info.frames, min(levels[by_rank[start:stop]].min() for start, stop in ranges))
        if not loop_filter:
            context.options = {**context.options, "skip_loop_filter": "all"}
        watch = None if damaged is None else DamageWatch(info, numbers, stream.codec_context.extradata, damaged)
        yield from _feed(info, container, stream, context, ranges, levels, loop_filter, watch)


def open_decoder(
    info: VideoInfo, stream: VideoStream, threads: int, *, finds_damage: bool = False
) -> VideoCodecContext:
    """The stream's decoder, not yet opened."""
    context: Any = stream.codec_context
    if info.side_alpha and info.codec in _ALPHA_DECODERS:
        context = av.CodecContext.create(_ALPHA_DECODERS[info.codec], "r")
    elif finds_damage and info.codec == "vp9" and info.pixel_format == "yuv420p":
        context = av.CodecContext.create("libvpx-vp9", "r")  # FFmpeg's own reports no damage in the image's data
    context.options = {**context.options, **DECODER_LIMIT, **info.decoder_options}
    context.thread_count = threads
    context.thread_type = "AUTO" if threads != 1 else "SLICE"
    return context


def can_seek(info: VideoInfo) -> bool:
    """Whether a seek to a keyframe gives the same packets as reading up to it."""
    # A seek would miss what `packets_of` carries along: shifted or corrected times, new parameter sets, and
    # the frames of packed MPEG-4.
    carries = info.restarts or info.format_runs or info.corrected_times is not None or info.codec == "mpeg4"
    return info.container.split(",")[0] in _INDEXED_CONTAINERS and not carries


def _feed(
    info: VideoInfo,
    container: InputContainer,
    stream: VideoStream,
    context: VideoCodecContext,
    ranges: list[tuple[int, int]],
    levels: np.ndarray,
    loop_filter: bool,
    watch: DamageWatch | None,
) -> Iterator[tuple[int, VideoFrame]]:
    number_of = dict(zip(info.pts.tolist(), range(info.frames), strict=True))
    ranks = info.decode_rank.tolist()
    skips = [_SKIP_FRAME[level] for level in levels.tolist()]
    by_rank = np.argsort(info.decode_rank)
    unfiltered = not loop_filter and info.codec == "vp9" and not info.side_alpha
    given = -1  # the last frame that was given out
    cropped = Cropper(info.crop)

    def numbered(frames: list[VideoFrame]) -> Iterator[tuple[int, VideoFrame]]:
        nonlocal given
        for frame in frames:
            at = frame.pts if frame.pts is not None else frame.dts
            number = number_of.get(at) if at is not None else None
            if number is not None and number != given:  # else the second of two frames with one time
                given = number
                if watch:
                    watch.decoded(number, frame)
                shown = cropped(frame)
                yield number, shown if shown.is_corrupt else interpreted(shown, info.at_frame(number).color)

    def sent(packet: av.Packet | None, number: int | None = None) -> list[VideoFrame]:
        frames = None
        with suppress(av.error.FFmpegError):  # a damaged packet; the decoder resumes at the next usable one
            frames = context.decode(_unfiltered(packet) if packet is not None and unfiltered else packet)
        if watch and packet is not None and number is not None and number != given:
            watch.sent(number, packet, is_skipped=bool(levels[number]), is_refused=frames is None)
        return frames or []

    at_rank = -1  # of the last packet read
    packets = packets_of(container, stream, times=info.corrected_times)
    for start, stop in ranges:
        if info.packets is not None:
            packets = map(info.packets.__getitem__, range(start, len(info.packets)))  # none comes before its rank
        elif can_seek(info) and start - at_rank > _SEEK_OVER_PACKETS:
            try:
                container.seek(int(info.pts[by_rank[start]]), stream=stream, backward=True)
                packets = packets_of(container, stream)
            except av.error.FFmpegError:
                pass  # read on instead
        active = False
        try:
            for packet in packets:
                if packet.size == 0:
                    break
                at = packet.pts if packet.pts is not None else packet.dts
                number = number_of.get(at) if at is not None else None
                if number is None:
                    # Before the first frame there is what an edit list hides, its key frame for instance.
                    if active or start == 0 > at_rank:
                        if watch and not active:
                            watch.hidden_packet_sent()
                        yield from numbered(sent(packet))
                    continue
                at_rank = ranks[number]
                if not active and at_rank == start:
                    active = True
                if active:
                    context.skip_frame = skips[number]
                    yield from numbered(sent(packet, number))
                if at_rank >= stop - 1:
                    break
        except av.error.FFmpegError:
            pass  # the container breaks off here: what was read before it stands
        yield from numbered(sent(None))
        context.flush_buffers()
        if watch:
            watch.flushed()


def _unfiltered(packet: av.Packet) -> av.Packet:
    """A copy: the packet may be kept, for passes that want the filter."""
    data = without_loop_filter(bytes(packet))
    changed = av.Packet(len(data))  # one made from bytes lacks the padding that decoders read into
    changed.update(data)
    changed.pts, changed.dts, changed.time_base = packet.pts, packet.dts, packet.time_base
    return changed

"""Cuts clips out of a film in one forward pass: packets are copied, decoded, or passed over.

What happens to each packet is known beforehand, from the packet index and the layouts: its frame belongs to at most one
clip, it is copied or not, and it must be decoded if a frame to re-encode depends on it. Nothing is decoded twice, no
decoded frame is kept, and no clip outlives its being handed out: memory is one clip, whatever the film's length.

In MPEG-TS, FFmpeg can mark a packet as damaged where two HLS segments meet. Such a clip is copied if it decodes without
an error.

In videos that were joined without re-encoding, decoding never starts at a keyframe that does not repeat its part's
parameter sets. Except in the mode `keyframe`, a clip whose frames do not all decode is tried once more from 1,000
frames earlier, and is kept if the decoder reports no damage.
"""

import itertools
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

import av
import numpy as np
from av.container import InputContainer

from curation.clips._edge_decoder import EdgeDecoder, Frames
from curation.clips.assemble import ClipError, Job
from curation.clips.clip import MODES, ClipFailure, ClipSpan, EncodedClip, Mode
from curation.clips.encode import keeps_pixels, whole_clip_codec
from curation.clips.layout import Layout, exact_layout, keyframe_layout, smart_layout
from curation.clips.plan import SPLICED_CODECS, entry_frames
from curation.clips.sound import Sound, SoundReader
from curation.clips.telecined import Pictures, telecined_pictures
from curation.video.decode import can_seek, open_decoder
from curation.video.fields import combed_part, is_interlaced
from curation.video.info import VideoInfo
from curation.video.probe import open_with_audio, packets_of

_LEAST_COPIED, _LEAST_COPIED_HEVC = 0.25, 0.5  # fraction of a clip's frames; x265 is slower than libvpx
_SEEK_OVER_FRAMES = 2000  # reading fewer takes no time worth saving
_RUN_UP_FRAMES = 1000  # of a second try: several GOPs, and little enough for a video with many damaged clips
_SOUND_LAG_S = 5  # sound that lies this far behind its picture in the file is given up


def cut_clips(
    info: VideoInfo,
    spans: Sequence[ClipSpan],
    *,
    mode: Mode = "smart",
    threads: int = 1,
    is_encoded_again: bool = False,
) -> Iterator[EncodedClip | ClipFailure]:
    """Clips of `spans` in order, each as soon as it is complete. One failing leaves the others alone.

    Args:
        spans: as `plan` gives them: ascending and disjoint.
        threads: of the decoder. The clips' bytes do not depend on it.
        is_encoded_again: an export will encode these clips again, so their edges get a cheaper motion search.

    Raises:
        ValueError: an unknown mode, or spans that overlap or leave the film.
        CannotDecode: the file cannot be opened any more.
    """
    if mode not in MODES:
        raise ValueError(f"no clipping mode is called {mode!r}; known: {', '.join(MODES)}")
    for span, after in itertools.zip_longest(spans, spans[1:]):
        end = info.frames if after is None else after.start_frame
        if not 0 <= span.start_frame < span.end_frame <= end:
            raise ValueError(f"clip spans must be ascending, disjoint and inside the video, got {span} before {after}")
    # The stream's header fits only some packets, mp4 would drop the alpha, or most readers would ignore the crop.
    if info.format_runs or info.side_alpha or info.crop:
        mode = "exact"
    if not spans:
        return
    pictures = telecined_pictures(info, spans) if mode != "keyframe" else None
    if info.interlaced != is_interlaced(info):  # else what is remembered about this very index still holds
        info = replace(info, interlaced=is_interlaced(info))
    order = _Order(info, spans, mode, threads, pictures, is_encoded_again)
    first = _Pass(order)
    for index, clip in enumerate(first.run()):
        if isinstance(clip, ClipFailure) and mode != "keyframe":
            was_spliced = bool(first.layouts[index].copied) and first.broken is None
            clip = _tried_again(order.only(index), clip, was_spliced=was_spliced)
        yield clip


class _Order(NamedTuple):
    """What a pass is to cut. See `cut_clips`."""

    info: VideoInfo
    spans: Sequence[ClipSpan]
    mode: Mode
    threads: int
    pictures: Pictures | None
    is_encoded_again: bool = False

    def only(self, index: int) -> _Order:
        """Return the order to encode all of one clip, which works where anything does."""
        pictures = self.pictures and replace(self.pictures, spans=[self.pictures.spans[index]])
        return _Order(self.info, [self.spans[index]], "exact", self.threads, pictures)


def _tried_again(order: _Order, failure: ClipFailure, *, was_spliced: bool) -> EncodedClip | ClipFailure:
    """Return a clip whose first cut has failed, or why it stays lost."""
    # The stream's packets may not go together with ours, or not with a decoder that begins at a keyframe.
    clip = next(_Pass(order).run()) if was_spliced else failure
    if isinstance(clip, EncodedClip) or clip.reason != "missing_frames":
        return clip
    # Its keyframe may not decode alone. But after damage a decoder smears the frames that follow.
    keyframe = order.info.keyframe.copy()
    keyframe[max(1, clip.span.start_frame - _RUN_UP_FRAMES) : clip.span.end_frame] = False
    with_run_up = _Pass(order._replace(info=replace(order.info, keyframe=keyframe)))
    again = next(with_run_up.run())
    return again if isinstance(again, EncodedClip) and not with_run_up.decoder.has_met_damage else clip


def _layouts(info: VideoInfo, spans: Sequence[ClipSpan], mode: Mode) -> list[Layout]:
    # Copied packets would stay combed, or need decoder options that a reader of the clip does not have.
    if mode == "exact" or (mode == "smart" and (info.interlaced or info.decoder_options)):
        return [exact_layout(span.start_frame, span.end_frame) for span in spans]
    entries = entry_frames(info)
    if mode == "keyframe":
        return [keyframe_layout(span, info, entries) for span in spans]
    can_splice = info.codec in SPLICED_CODECS and keeps_pixels(info)
    layouts = [smart_layout(span, info, entries, can_splice) for span in spans]
    if whole_clip_codec(info) == info.codec:
        return layouts
    # The film's encoder (libvpx, x265) is slower than the one of whole clips: with little to copy, copying costs more.
    least = _LEAST_COPIED_HEVC if info.codec == "hevc" else _LEAST_COPIED
    return [
        each if each.copied >= least * (each.end - each.start) else exact_layout(each.start, each.end)
        for each in layouts
    ]


def _layouts_of(order: _Order) -> list[Layout]:
    """`_layouts`, but a smart cut copies nothing of a clip that is combed."""
    info, pictures, layouts = order.info, order.pictures, _layouts(order.info, order.spans, order.mode)
    for index, span in enumerate(order.spans if info.combed and order.mode == "smart" else ()):
        is_woven = pictures is not None and pictures.first is not None and pictures.spans[index] is not None
        if is_woven or combed_part(info, span.start_frame, span.end_frame).interlaced:
            layouts[index] = exact_layout(span.start_frame, span.end_frame)
    return layouts


class _Pass:
    """One forward pass, which hands each packet and each decoded frame to the `Job` of its clip.

    Attributes:
        broken: why the file could not be read to its end.
    """

    def __init__(self, order: _Order) -> None:
        self._order, self.layouts = order, _layouts_of(order)
        self._copied_by = np.full(order.info.frames, -1, dtype=np.int32)  # span that copies the frame's packet
        self._encoded_by = np.full(order.info.frames, -1, dtype=np.int32)  # span that re-encodes the frame
        for index, layout in enumerate(self.layouts):
            self._copied_by[layout.copy_start : layout.copy_end] = index
            for start, end in layout.encoded if order.mode != "keyframe" else ():  # that mode refuses such a clip
                self._encoded_by[start:end] = index
        self._open: deque[Job] = deque()
        self._unopened = deque(range(len(order.spans)))
        self.broken: str | None = None

    def run(self) -> Iterator[EncodedClip | ClipFailure]:
        info = self._order.info
        container, self._stream, audio = open_with_audio(info)
        with container:
            self._sound = None if audio is None else SoundReader(audio)
            codec = open_decoder(info, self._stream, self._order.threads)
            self.decoder = EdgeDecoder(info, codec, self._encoded_by >= 0, self._order.pictures)
            self._open_jobs(0)
            try:
                yield from self._read(container)
            except av.error.FFmpegError as error:
                self.broken = f"{info.path}: the file is damaged ({error})"
            if self._open:
                self._encode(self.decoder.drain())
            while self._open:
                yield self._finish(self._open.popleft())
                self._open_jobs(info.frames)

    def _read(self, container: InputContainer) -> Iterator[EncodedClip | ClipFailure]:
        """Read packets until all clips are finished, or the file ends."""
        streams = [self._stream] if self._sound is None else [self._stream, self._sound.stream]
        after_unlisted = False  # a copy that left such a packet out, or took it, would be wrong
        self._seek(container)
        for packet in packets_of(container, *streams, times=self._order.info.corrected_times):
            if packet.size and self._sound is not None and packet.stream_index != self._stream.index:
                self._sound.take(packet)
            elif packet.size:
                number, at = self.decoder.number_of(packet), packet.dts if packet.dts is not None else packet.pts
                self._open_jobs(number or 0)
                self._encode(self.decoder.take(packet))
                if number is not None and (job := self._job(self._copied_by[number])):
                    job.copy(number, packet, after_unlisted=after_unlisted)
                after_unlisted = number is None
                while self._open and self._is_due(self._open[0], number, at):
                    job = self._open.popleft()
                    yield self._finish(job)
                    self._open_jobs(job.span.end_frame)
                if not self._open:
                    return

    def _seek(self, container: InputContainer) -> None:
        """Pass over a long stretch before the first clip, where the container's index allows it."""
        info, first = self._order.info, self._order.spans[0].start_frame
        if self.decoder.ranges:
            first = min(first, int(np.argmax(info.decode_rank >= self.decoder.ranges[0][0])))
        keys = np.flatnonzero(info.keyframe & (info.times_s < info.times_s[first] - 2 * _SOUND_LAG_S))
        if not (can_seek(info) and len(keys) and keys[-1] > _SEEK_OVER_FRAMES):
            return
        at = int(info.pts[keys[-1]])
        with suppress(av.error.FFmpegError):
            container.seek(at, stream=self._stream)
            reached = next(container.demux(self._stream)).pts
            container.seek(at if reached is not None and reached <= at else int(info.pts[0]), stream=self._stream)

    def _open_jobs(self, frame: int) -> None:
        """Start the clips that begin at or before `frame`, and always the next one."""
        order, pictures = self._order, self._order.pictures
        while self._unopened and (not self._open or order.spans[self._unopened[0]].start_frame <= frame):
            index = self._unopened.popleft()
            info, span, given = order.info, order.spans[index], None
            if pictures is not None and (timed := pictures.spans[index]) is not None:
                info, span, given = pictures.info, timed, pictures.given
            info = combed_part(info.at_frame(span.start_frame), span.start_frame, span.end_frame)
            parts = info.exact, span.exact(info), self.layouts[index], index, self._stream, given
            self._open.append(Job(*parts, is_encoded_again=order.is_encoded_again))

    def _job(self, index: int) -> Job | None:
        return next((job for job in self._open if job.index == index), None)

    def _encode(self, frames: Frames) -> None:
        for number, frame in frames:
            if self._encoded_by[number] >= 0:
                self._open_jobs(number)
                if job := self._job(self._encoded_by[number]):
                    job.encode(number, frame)

    def _is_due(self, job: Job, number: int | None, at: int | None) -> bool:
        """Whether nothing more will be added to a clip, after the packet of this frame and with this dts."""
        info = self._order.info
        if not job.complete:  # then what is missing stays missing
            is_passed = number is not None and info.decode_rank[number] > job.last_rank
            return bool(is_passed) and not self.decoder.may_hold(job.last_rank)
        if self._sound is None or self._sound.has_read_to(job.end_s):
            return True
        return at is not None and at * info.time_base >= job.end_s + _SOUND_LAG_S

    def _finish(self, job: Job) -> EncodedClip | ClipFailure:
        span = self._order.spans[job.index]  # the job's own may count in the times of a film's pictures
        try:
            if self.broken is not None and not job.complete and job.failure is None:
                raise ClipError("corrupt", self.broken)
            clip = job.finish(self._sound_of(job), self._order.mode)
            return replace(clip, span=span, scan=clip.scan if clip.frames == job.span.frames else "detelecined")
        except ClipError as error:
            return ClipFailure(span, error.reason, str(error))
        except (av.error.FFmpegError, ValueError) as error:
            frames = f"frames {span.start_frame} to {span.end_frame}"
            return ClipFailure(span, "cannot_write", f"{self._order.info.path}: {frames} cannot be written ({error})")
        finally:
            if self._sound is not None:
                upcoming = self._open[0].start_s if self._open else job.end_s
                self._sound.forget_before(min(upcoming, job.end_s))

    def _sound_of(self, job: Job) -> Sound | None:
        try:
            return None if self._sound is None else self._sound.between(job.start_s, job.end_s)
        except (av.error.FFmpegError, ValueError) as error:
            job.warn_silent(error)
            return None

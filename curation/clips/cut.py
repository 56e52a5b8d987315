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
from dataclasses import dataclass, replace
from fractions import Fraction

import av
import numpy as np
from av.container import InputContainer
from av.video.frame import VideoFrame

from curation.clips.assemble import ClipError, Job
from curation.clips.clip import MODES, ClipFailure, ClipSpan, EncodedClip, Mode
from curation.clips.encode import keeps_pixels, whole_clip_codec
from curation.clips.layout import Layout, exact_layout, keyframe_layout, smart_layout
from curation.clips.plan import SPLICED_CODECS, entry_frames
from curation.clips.sound import Sound, SoundReader
from curation.video.crop import Cropper
from curation.video.decode import can_seek, decode_ranges, open_decoder
from curation.video.fields import cadence, combed_part, fields, is_interlaced
from curation.video.info import VideoInfo
from curation.video.probe import open_with_audio, packets_of
from curation.video.telecine import CYCLE, Field, Weaver

# ----------------------------------------------------------------------------------------------------------------------
# The pictures of film that was telecined, at their own even rate: which frames give one, and when a clip shows it.
#
# Video holds each picture in two fields and in three in turn. Or its frames are the pictures, and only their times say
# that players should show them so ("soft" telecine, as on DVDs): then nothing but the times is changed.

_FILM_FPS = Fraction(24000, 1001), Fraction(24)
_TICK_S = Fraction(1, 24000)  # a whole number of which lasts a picture at either rate
_EDITS = 2  # in a span, where two frames one after the other may be shown for as long
_MOST_SHIFTED_S = 0.07  # by which a clip may be longer or shorter than its span: two frames of video
_FIELDS_OFF = 0.15  # by which a clock in milliseconds may miss the time of a field


@dataclass(frozen=True, eq=False)
class Pictures:
    """The pictures of a film's spans. Arrays with one entry a frame of the film.

    Attributes:
        info: of the film, with the pictures' times. A frame that gives none has the time of the picture before it.
        spans: the same spans in these times; None for one that was not telecined from beginning to end.
        first: the field that comes first; None where all frames are pictures.
        given: bool, the frame gives a picture to one of these spans.
        split: bool, the second field of that picture is in the frame before.
    """

    info: VideoInfo
    spans: list[ClipSpan | None]
    first: Field | None
    given: np.ndarray
    split: np.ndarray


def telecined_pictures(info: VideoInfo, spans: Sequence[ClipSpan]) -> Pictures | None:
    """The pictures of spans that were telecined; None where none was."""
    found = cadence(info)
    rate = min(_FILM_FPS, key=lambda fps: abs(fps * CYCLE - info.nominal_rate * (CYCLE - 1)))
    lasts = int(1 / rate / _TICK_S)
    times, given, split = np.zeros(info.frames, np.int64), np.zeros(info.frames, bool), np.zeros(info.frames, bool)
    timed: list[ClipSpan | None] = []
    for span in spans:
        part = slice(span.start_frame, span.end_frame)
        if _shown_in_turn(info, span, rate):
            given[part] = True
        elif found is not None and found.holds(span.start_frame, span.end_frame):
            given[part] = found.new[part]
            split[part] = found.new[part] & found.split[part]
        count = int(given[part].sum())
        if not count or abs(count / rate - (span.end_pts - span.start_pts) * info.time_base) > _MOST_SHIFTED_S:
            given[part] = split[part] = False
            timed.append(None)
            continue
        start = round(span.start_pts * info.time_base / _TICK_S)
        times[part] = start + lasts * np.maximum(0, np.cumsum(given[part]) - 1)
        timed.append(replace(span, start_pts=start, end_pts=start + lasts * count))
    if not any(timed):
        return None
    as_film = replace(info.exact, pts=times, time_base=_TICK_S, nominal_rate=rate, interlaced=False, combed=())
    return Pictures(as_film, timed, fields(info).telecined, given, split)


def _shown_in_turn(info: VideoInfo, span: ClipSpan, rate: Fraction) -> bool:
    """Whether the frames are shown for two fields and for three in turn, but for a few."""
    steps = np.diff(info.pts[span.start_frame : span.end_frame]) * float(info.time_base * rate * CYCLE / 2)
    held = np.rint(steps)
    in_turn = np.abs(np.diff(held)) == 1
    return bool(
        len(in_turn)
        and np.abs(steps - held).max() <= _FIELDS_OFF
        and np.isin(held, (2, 3)).all()
        and (~in_turn).sum() <= min(_EDITS, len(in_turn) // 2)
    )


# ----------------------------------------------------------------------------------------------------------------------

_SKIPPING_CODECS = ("h264", "hevc")  # whose decoders may be told by the packet what to leave out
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
    if spans:
        pictures = telecined_pictures(info, spans) if mode != "keyframe" else None
        if info.interlaced != is_interlaced(info):  # else what is remembered about this very index still holds
            info = replace(info, interlaced=is_interlaced(info))
        yield from _Pass(info, spans, mode, threads, pictures, is_encoded_again=is_encoded_again).run()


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


class _Pass:
    """The state of one forward pass."""

    def __init__(
        self,
        info: VideoInfo,
        spans: Sequence[ClipSpan],
        mode: Mode,
        threads: int,
        pictures: Pictures | None = None,
        *,
        is_encoded_again: bool = False,
    ) -> None:
        self.info, self.spans, self.mode, self.threads, self.pictures = info, spans, mode, threads, pictures
        self.is_encoded_again = is_encoded_again
        self.layouts = _layouts(info, spans, mode)
        if info.combed and mode == "smart":
            for index, span in enumerate(spans):
                is_woven = pictures is not None and pictures.first is not None and pictures.spans[index] is not None
                if is_woven or combed_part(info, span.start_frame, span.end_frame).interlaced:
                    self.layouts[index] = exact_layout(span.start_frame, span.end_frame)
        self.copied_by = np.full(info.frames, -1, dtype=np.int32)  # span that copies the frame's packet
        self.encoded_by = np.full(info.frames, -1, dtype=np.int32)  # span that re-encodes the frame
        for index, layout in enumerate(self.layouts):
            self.copied_by[layout.copy_start : layout.copy_end] = index
            for start, end in layout.encoded:
                self.encoded_by[start:end] = index
        if mode == "keyframe":
            self.encoded_by[:] = -1  # what could not be copied is refused, not re-encoded
        self.decoded = self.encoded_by >= 0  # the frame itself, not only what others refer to
        self.weaver = Weaver(pictures.first) if pictures is not None and pictures.first is not None else None
        if pictures is not None:
            self.decoded[:-1] |= self.decoded[1:] & pictures.split[1:]
        # Only from a true keyframe are the frames surely exact, and one pass can afford to start there.
        self.ranges = deque(decode_ranges(replace(info, recovery_points=()), np.flatnonzero(self.decoded)))
        self.number_of = {int(at): number for number, at in enumerate(info.pts)}
        self.open: deque[Job] = deque()
        self.next_span = 0
        self._cropped = Cropper(info.crop)
        self._decoding = False  # the decoder is inside a range
        self.is_second_try = self.has_met_damage = False
        self._begun = False  # a listed packet was read
        self._unlisted = False  # the packet before this one shows no frame of the film

    def run(self) -> Iterator[EncodedClip | ClipFailure]:
        container, stream, audio = open_with_audio(self.info)
        with container:
            self.stream = stream
            self.sound = None if audio is None else SoundReader(audio)
            self.decoder = open_decoder(self.info, stream, self.threads)
            streams = [stream] if self.sound is None else [stream, self.sound.stream]
            broken: str | None = None
            self._open_jobs(0)
            try:
                self._seek(container)
                for packet in packets_of(container, *streams, times=self.info.corrected_times):
                    if packet.size == 0:
                        continue
                    if packet.stream_index != stream.index:
                        assert self.sound is not None
                        self.sound.take(packet)
                        continue
                    self._take(packet)
                    yield from self._finished(packet)
                    if self.next_span == len(self.spans) and not self.open:
                        return
            except av.error.FFmpegError as error:
                broken = f"{self.info.path}: the file is damaged ({error})"
            self._drain()
            while self.open:
                yield self._finish(self.open.popleft(), broken)
                self._open_jobs(self.info.frames)

    def _seek(self, container: InputContainer) -> None:
        """Pass over a long stretch before the first clip, where the container's index allows it."""
        info, first = self.info, self.spans[0].start_frame
        if self.ranges:
            first = min(first, int(np.argmax(info.decode_rank >= self.ranges[0][0])))
        keys = np.flatnonzero(info.keyframe & (info.times_s < info.times_s[first] - 2 * _SOUND_LAG_S))
        if not (can_seek(info) and len(keys) and keys[-1] > _SEEK_OVER_FRAMES):
            return
        at = int(info.pts[keys[-1]])
        with suppress(av.error.FFmpegError):
            container.seek(at, stream=self.stream)
            reached = next(container.demux(self.stream)).pts
            container.seek(at if reached is not None and reached <= at else int(info.pts[0]), stream=self.stream)

    def _open_jobs(self, frame: int) -> None:
        """Start the clips that begin at or before `frame`, and always the next one."""
        while self.next_span < len(self.spans) and (not self.open or self.spans[self.next_span].start_frame <= frame):
            index = self.next_span
            info, span, given = self.info, self.spans[index], None
            if self.pictures is not None and (timed := self.pictures.spans[index]) is not None:
                info, span, given = self.pictures.info, timed, self.pictures.given
            info = combed_part(info.at_frame(span.start_frame), span.start_frame, span.end_frame)
            parts = info.exact, span.exact(info), self.layouts[index], index, self.stream, given
            self.open.append(Job(*parts, is_encoded_again=self.is_encoded_again))
            self.next_span += 1

    def _take(self, packet: av.Packet) -> None:
        """Copy the packet, decode it, both, or neither."""
        at = packet.pts if packet.pts is not None else packet.dts
        number = self.number_of.get(at) if at is not None else None
        if number is None:
            self._take_unlisted(packet)
            return
        rank = int(self.info.decode_rank[number])
        self._open_jobs(number)
        if self.ranges and rank >= self.ranges[0][1]:
            self._drain()  # the packet that ends the range was not in the file
            while self.ranges and rank >= self.ranges[0][1]:
                self.ranges.popleft()
        if self.ranges and self.ranges[0][0] <= rank:
            if self.info.codec in _SKIPPING_CODECS:  # of frames not to encode only those that others refer to
                self.decoder.skip_frame = "DEFAULT" if self.decoded[number] else "NONREF"
            self._decode(packet)
            self._decoding = True
            if rank == self.ranges[0][1] - 1:
                self._drain()
                self.ranges.popleft()
        self._begun = True
        job = self._job(int(self.copied_by[number])) if self.copied_by[number] >= 0 else None
        if job is not None:
            job.copy(number, packet, after_unlisted=self._unlisted)
        self._unlisted = False

    def _take_unlisted(self, packet: av.Packet) -> None:
        """A packet that shows no frame of the film, by its index: hidden by an edit list, or the second of a time.

        The decoder may need it for the frames that follow; a copy that left it out, or took it, would be wrong.
        """
        if self._decoding or (not self._begun and self.ranges and self.ranges[0][0] == 0):
            self._decode(packet)
            self._decoding = True
        self._unlisted = True

    def _job(self, index: int) -> Job | None:
        return next((job for job in self.open if job.index == index), None)

    def _decode(self, packet: av.Packet | None) -> None:
        try:
            frames: list[VideoFrame] = self.decoder.decode(packet)
        except av.error.FFmpegError:
            self.has_met_damage = True
            return  # a damaged packet: the frames that are then missing fail their clips
        self.has_met_damage |= packet is not None and packet.is_corrupt
        for frame in frames:
            self.has_met_damage |= frame.is_corrupt
            at = frame.pts if frame.pts is not None else frame.dts
            number = self.number_of.get(at) if at is not None else None
            if number is None:
                continue
            frame = self._cropped(frame)
            if self.pictures is not None and self.weaver is not None:
                picture = self.weaver.push(number, frame, split=bool(self.pictures.split[number]))
                frame = picture if self.pictures.given[number] else frame
            if self.encoded_by[number] >= 0:
                self._open_jobs(number)
                job = self._job(int(self.encoded_by[number]))
                if job is not None:
                    job.encode(number, frame)

    def _drain(self) -> None:
        """End of a stretch to decode: take the frames that the decoder still holds."""
        if self._decoding:
            self._decode(None)
            self.decoder.flush_buffers()
            self._decoding = False

    def _finished(self, packet: av.Packet) -> Iterator[EncodedClip | ClipFailure]:
        """The clips at the head of the line that nothing more will be added to."""
        at = packet.dts if packet.dts is not None else packet.pts
        shown_at = packet.pts if packet.pts is not None else packet.dts  # now: a clip that is written changes it
        number = self.number_of.get(shown_at) if shown_at is not None else None
        while self.open:
            job = self.open[0]
            if not (job.complete or (number is not None and self._passed(job, number))):
                return
            end_s = job.end_s
            if (
                job.complete
                and self.sound is not None
                and not self.sound.has_read_to(end_s)
                and (at is None or at * self.info.time_base < end_s + _SOUND_LAG_S)
            ):
                return
            self.open.popleft()
            yield self._finish(job, None)
            self._open_jobs(job.span.end_frame)

    def _passed(self, job: Job, number: int) -> bool:
        """Whether the pass, at the packet of a frame, is beyond everything that the clip is made of, so that what is
        missing stays missing.
        """
        rank = int(self.info.decode_rank[number])
        if rank <= job.last_rank:
            return False
        return not (self._decoding and self.ranges and self.ranges[0][0] <= job.last_rank)

    def _finish(self, job: Job, broken: str | None) -> EncodedClip | ClipFailure:
        span = self.spans[job.index]  # the job's own may count in the times of a film's pictures
        try:
            if broken is not None and not job.complete and job.failure is None:
                raise ClipError("corrupt", broken)
            clip = job.finish(self._sound_of(job), self.mode)
            scan = clip.scan if clip.frames == job.span.frames else "detelecined"
            return replace(clip, span=span, scan=scan)
        except (ClipError, av.error.FFmpegError, ValueError) as error:
            pictures = self.pictures and replace(self.pictures, spans=[self.pictures.spans[job.index]])
            if job.layout.copied and self.mode == "smart" and broken is None:
                # This stream's packets do not go together with ours, or not with a decoder that begins at a key frame.
                # Re-encoding the whole clip works where anything does.
                return next(_Pass(self.info, [span], "exact", self.threads, pictures).run())
            if isinstance(error, ClipError):
                if error.reason == "missing_frames" and (again := self._with_run_up(span, pictures)):
                    return again
                return ClipFailure(span, error.reason, str(error))
            frames = f"frames {span.start_frame} to {span.end_frame}"
            return ClipFailure(span, "cannot_write", f"{self.info.path}: {frames} cannot be written ({error})")
        finally:
            if self.sound is not None:
                upcoming = self.open[0].start_s if self.open else job.end_s
                self.sound.forget_before(min(upcoming, job.end_s))

    def _with_run_up(self, span: ClipSpan, pictures: Pictures | None) -> EncodedClip | None:
        """Try a clip again from well before it, since its keyframe may not decode alone.

        After damage a decoder smears the frames that follow, so then the clip stays lost.
        """
        if self.is_second_try or self.mode == "keyframe":
            return None
        keyframe = self.info.keyframe.copy()
        keyframe[max(1, span.start_frame - _RUN_UP_FRAMES) : span.end_frame] = False
        slow = _Pass(replace(self.info, keyframe=keyframe), [span], "exact", self.threads, pictures)
        slow.is_second_try = True
        clip = next(slow.run())
        return clip if isinstance(clip, EncodedClip) and not slow.has_met_damage else None

    def _sound_of(self, job: Job) -> Sound | None:
        try:
            return None if self.sound is None else self.sound.between(job.start_s, job.end_s)
        except (av.error.FFmpegError, ValueError) as error:
            job.warn_silent(error)
            return None

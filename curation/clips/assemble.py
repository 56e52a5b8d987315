"""Puts one clip together: packets copied from the film, pieces re-encoded from its frames, and its sound.

Copied and re-encoded frames carry different parameter sets. In H.264 ours have an id of their own, and the index
(avcC) holds both: every decoder switches between them as the standard says. HEVC encoders cannot choose ids, so there
the sets stand in-band before every key frame (sample entry hev1). VP9 has none. Films stored as Annex B (MPEG-TS) keep
their sets in-band too.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from fractions import Fraction

import av
import numpy as np
from av.video.frame import VideoFrame
from av.video.stream import VideoStream

from curation.clips.check import check_clip
from curation.clips.clip import ClipSpan, EncodedClip
from curation.clips.encode import OUR_SPS_ID, Encoded, PieceEncoder, keeps_to_rate, whole_clip_codec
from curation.clips.layout import Layout
from curation.clips.mp4 import without_user_data
from curation.clips.mux import Sample, VideoTrack, _filtered, encoded_track, write_mp4
from curation.clips.plan import COPIED_CODECS
from curation.clips.quantizer import Quantizers, coarsest_qp_of
from curation.clips.sound import Sound
from curation.video.bitstream import nal_units
from curation.video.bitstream.packed import relabelled
from curation.video.color import BT709
from curation.video.info import VideoInfo
from curation.video.orientation import display_matrix
from curation.video.rational import as_fraction

logger = logging.getLogger(__name__)

_FINEST_QP, _PSNR_DB = 18, 44.0  # a higher PSNR than that of an export, which may encode these frames again
# Motion in quarter pixels saves a seventh of the bytes of web video and adds 0.5 dB. A clip that an export encodes
# again gets the same bytes and PSNR there without it.
_X264_FOR_WEB_VIDEO = {"subq": "2"}
_SEAM_PACKETS = 2  # FFmpeg's parser marks a packet up to so many before the one whose counter restarts


class ClipError(Exception):
    """A clip cannot be made. `reason` is a stable slug."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class Job:
    """A clip in the making."""

    def __init__(
        self,
        info: VideoInfo,
        span: ClipSpan,
        layout: Layout,
        index: int,
        stream: VideoStream,
        given: np.ndarray | None = None,
        *,
        is_encoded_again: bool = False,
    ) -> None:
        """`given`: the frames that are shown, as a bool for each of the film; None where all are."""
        self.info, self.span, self.layout, self.index, self.stream = info, span, layout, index, stream
        self.given, self._is_encoded_again = given, is_encoded_again
        self.codec = info.codec if layout.copied else whole_clip_codec(info)
        self.last_rank = int(info.decode_rank[span.start_frame : span.end_frame].max())
        self._packets: dict[int, av.Packet] = {}  # by frame number, in decoding order
        self.failure: ClipError | None = None  # why the clip cannot be made, known before its end
        self.odd = False  # the copied packets are not what the film's index says, or are damaged
        self._has_seam = False  # a packet is marked as damaged, perhaps only because two HLS segments meet there
        self._pieces: dict[int, list[Encoded]] = {start: [] for start, _ in layout.encoded}
        self._encoder: PieceEncoder | None = None
        self._next = layout.encoded[0][0] if layout.encoded else span.end_frame  # frame to encode next
        self._taken: set[int] = set()  # frames that were encoded
        self._display_matrix: tuple[int, ...] | None = None

    @property
    def start_s(self) -> Fraction:
        return self.span.start_pts * self.info.time_base

    @property
    def end_s(self) -> Fraction:
        return self.span.end_pts * self.info.time_base

    @property
    def complete(self) -> bool:
        """Whether every frame has come."""
        return len(self._packets) == self.layout.copied and self._next == self.span.end_frame

    def copy(self, number: int, packet: av.Packet, *, after_unlisted: bool = False) -> None:
        """Take over the packet of a frame, in decoding order.

        `after_unlisted`: the packet before it is not in the film's index, so the run of packets is not whole.
        """
        self.odd |= number in self._packets or (after_unlisted and bool(self._packets))
        if packet.is_corrupt and _ends_segment(self.info, number):
            self._has_seam = True
        elif packet.is_corrupt:
            self.odd = True
        self._packets[number] = packet

    def encode(self, number: int, frame: VideoFrame) -> None:
        """Re-encode a frame. If one is missing, the clip will fail.

        Frames get their times in the order in which the decoder gives them, as in a player: some files have the right
        timestamps on the wrong packets.
        """
        piece = next((range(a, b) for a, b in self.layout.encoded if a <= self._next < b), range(0))
        if number not in piece or number in self._taken or frame.is_corrupt or self.failure is not None:
            return
        self._taken.add(number)
        try:
            self._encode(self._next, frame)
        except (av.error.FFmpegError, ValueError) as error:  # of the encoder: the film is not to blame
            self.failure = ClipError(
                "cannot_write",
                f"{self.info.path}: frames {self.span.start_frame} to {self.span.end_frame} "
                f"cannot be encoded ({error})",
            )

    def _encode(self, number: int, frame: VideoFrame) -> None:
        start, end = next((a, b) for a, b in self.layout.encoded if a <= number < b)
        if self._encoder is None:
            coarsest = coarsest_qp_of(self.info)
            quantizers = Quantizers(_FINEST_QP, coarsest, _PSNR_DB) if coarsest else None
            splice = self.layout.copied > 0
            sps_id = self._free_id() if splice and self.codec == "h264" else OUR_SPS_ID
            options = _X264_FOR_WEB_VIDEO if coarsest and not self._is_encoded_again else None
            self._encoder = PieceEncoder(
                self.info, self.codec, splice=splice, x264_options=options, quantizers=quantizers, sps_id=sps_id
            )
            self._display_matrix = self._display_matrix or display_matrix(frame)
        if self.given is None or self.given[number]:
            frame.pts = int(self.info.pts[number])
            self._pieces[start] += self._encoder.encode(frame)
        self._next = number + 1
        if self._next == end:
            self._pieces[start] += self._encoder.flush()
            self._encoder = None
            self._next = next((a for a, _ in self.layout.encoded if a >= end), self.span.end_frame)

    def warn_silent(self, error: Exception) -> None:
        """Say that the clip's sound cannot be had, which is no reason to lose its picture."""
        first, end = self.span.start_frame, self.span.end_frame
        logger.warning("%s: the clip of frames %d to %d has no audio (%s)", self.info.path, first, end, error)

    def finish(self, sound: Sound | None, mode: str) -> EncodedClip:
        """The clip, checked.

        Raises:
            ClipError: frames are missing, the codec cannot be copied, or the result is not what was planned.
        """
        info, span, layout = self.info, self.span, self.layout
        if mode == "keyframe" and info.codec not in COPIED_CODECS:
            raise ClipError(
                "cannot_copy_codec", f"{info.path}: {info.codec} is not copied into mp4; cut it with smart or exact"
            )
        if mode == "keyframe" and layout.copied < span.frames:
            raise ClipError(
                "not_at_keyframes",
                f"{info.path}: frames {span.start_frame} to {span.end_frame} cannot be copied whole; "
                'plan the spans with mode="keyframe", or cut them with smart or exact',
            )
        if self.failure is not None:
            raise self.failure
        if not self.complete:
            raise ClipError(
                "missing_frames",
                f"{info.path}: frames from {self._first_missing()} on could not be read "
                f"(clip of frames {span.start_frame} to {span.end_frame})",
            )
        if self.odd:
            raise ClipError(
                "cannot_copy",
                f"{info.path}: packets are marked as damaged, hold several frames, or hide behind an edit list; "
                "cut it with smart or exact",
            )
        track = self._track()
        try:
            data = write_mp4(track, sound)
        except (av.error.FFmpegError, ValueError) as error:
            if sound is None:
                raise
            self.warn_silent(error)
            sound = None
            data = write_mp4(track, None)
        if layout.copied:
            data = without_user_data(data)
            with suppress(av.error.FFmpegError):  # a bitstream that the filter cannot parse keeps the container's tags
                data = retagged(data, info)
                data = with_header_rate(data, info, as_fraction(self.stream.codec_context.framerate))
        # FFmpeg drops the key frame after a splice in HEVC where its count (POC) is that of one of ours that it still
        # holds. A broken link is to forget these, and so FFmpeg does, but too late if its parameter set equals ours.
        spliced = self.codec == "hevc" and layout.start < layout.copy_start < layout.end
        decoded = layout.copy_start - layout.start + 1 if spliced else 1
        problem = check_clip(data, info, span, span.frames if self._has_seam else decoded)
        if problem is not None:
            raise ClipError("check_failed", f"{info.path}: frames {span.start_frame} to {span.end_frame}: {problem}")
        width, height = replace(info, width=track.template.width, height=track.template.height).display_size
        seconds = (span.end_pts - span.start_pts) * info.time_base
        edges = [*info.pts[span.start_frame : span.end_frame].tolist(), span.end_pts]
        copied = edges[layout.copy_end - span.start_frame] - edges[layout.copy_start - span.start_frame]
        frames = span.frames if self.given is None else int(self.given[span.start_frame : span.end_frame].sum())
        return EncodedClip(
            span=span,
            data=data,
            frames=frames,
            width=width,
            height=height,
            rate_fps=float(frames / seconds),
            codec=self.codec,
            has_audio=sound is not None,
            copied_s=float(copied * info.time_base),
            scan="progressive" if not info.interlaced else "interlaced" if layout.copied else "deinterlaced",
            copied=range(layout.copy_start, layout.copy_end),
        )

    def _first_missing(self) -> int:
        there = self._taken | self._packets.keys()
        return next(number for number in range(self.span.start_frame, self.span.end_frame + 1) if number not in there)

    def _track(self) -> VideoTrack:
        if not self.layout.copied:
            return self._encoded_track()
        pieces = [self._pieces.get(self.layout.start, []) if self.layout.copy_start > self.layout.start else []]
        pieces.append(self._pieces.get(self.layout.copy_end, []) if self.layout.end > self.layout.copy_end else [])
        samples = [self._sample(packet, int(self.info.pts[number])) for number, packet in self._packets.items()]
        extradata, tag = self.stream.codec_context.extradata, None
        if self.codec == "mpeg4" and extradata is not None:
            extradata = relabelled(extradata)
        if self.codec in nal_units.PARAMETER_SETS:
            extradata, tag = self._spliced(pieces, samples)
        made = [[self._sample(_packet(each.data), each.pts, each.key) for each in piece] for piece in pieces]
        return self._video_track(self.stream, [*made[0], *samples, *made[1]], extradata, tag)

    def _encoded_track(self) -> VideoTrack:
        piece = self._pieces[self.layout.start]
        track = encoded_track(self.codec, piece, self.info.time_base, self.span.start_pts, self.span.end_pts)
        return self._video_track(track.template, track.samples, track.extradata, track.tag)

    def _video_track(
        self, template: VideoStream, samples: Sequence[Sample], extradata: bytes | None, tag: str | None
    ) -> VideoTrack:
        return VideoTrack(
            template=template,
            samples=samples,
            time_base=self.info.time_base,
            end_pts=self.span.end_pts - self.span.start_pts,
            sample_aspect_ratio=self.info.sample_aspect_ratio,
            extradata=extradata,
            tag=tag,
            display_matrix=self._display_matrix,
            color=self.info.color if self.layout.copied else None,
        )

    def _sample(self, packet: av.Packet, pts: int, key: bool | None = None) -> Sample:
        return Sample(packet, pts - self.span.start_pts, packet.is_keyframe if key is None else key)

    def _spliced(self, pieces: list[list[Encoded]], samples: list[Sample]) -> tuple[bytes | None, str | None]:
        """Make copied samples and pieces of H.264 or HEVC agree; gives extradata and sample entry."""
        codec, extradata = self.codec, self.stream.codec_context.extradata
        size = nal_units.length_size(codec, extradata)
        if not any(pieces):
            if codec == "hevc":
                return None, "hvc1" if size and self.stream.codec_context.codec_tag == "hvc1" else "hev1"
            return None, "avc1" if size else "avc3"
        film_sets = nal_units.parameter_sets(codec, extradata)
        our_sets: list[bytes] = []
        in_band = codec == "hevc" or size is None
        for piece in pieces:
            for index, each in enumerate(piece):
                nals = nal_units.undecorated(codec, nal_units.split(each.data, None))
                sets = nal_units.parameter_sets(codec, nal_units.join(nals, None))
                our_sets += [nal for nal in sets if nal not in our_sets]
                kept = nals if in_band else [nal for nal in nals if nal not in sets]
                piece[index] = Encoded(nal_units.join(kept, size), each.pts, each.key)
        if codec == "h264":
            return self._both_sets(film_sets, our_sets, size)
        self._sets_in_band(samples, film_sets, size, after_splice=bool(pieces[0]))
        return None, "hev1"

    def _free_id(self) -> int:
        """Return the highest ID that the film's H.264 parameter sets do not use, if there is one."""
        used = _h264_ids(nal_units.parameter_sets("h264", self.stream.codec_context.extradata))
        return max(set(range(OUR_SPS_ID + 1)) - used, default=OUR_SPS_ID)

    def _both_sets(self, film: list[bytes], ours: list[bytes], size: int | None) -> tuple[bytes, str]:
        if self._free_id() in _h264_ids(film) or not film:
            raise ClipError("cannot_splice", f"{self.info.path}: it leaves no parameter set ID for re-encoded frames")
        if any(nal_units.may_be_lossless(nal) for nal in film if nal_units.nal_type("h264", nal) == nal_units.H264_SPS):
            # FFmpeg decodes what follows ours otherwise than alone, without an error.
            raise ClipError("cannot_splice", f"{self.info.path}: lossless frames cannot follow re-encoded ones")
        if size is None:
            return nal_units.join([*film, *ours], None), "avc3"
        return nal_units.avcc([*film, *ours], size), "avc1"

    def _sets_in_band(self, samples: list[Sample], film: list[bytes], size: int | None, *, after_splice: bool) -> None:
        """Put the film's parameter sets before every copied key frame that comes without them."""
        types = nal_units.PARAMETER_SETS["hevc"]
        for index, sample in enumerate(samples):
            if not sample.key:
                continue
            nals = nal_units.split(bytes(sample.packet), size)
            if index == 0 and after_splice:
                nals = nal_units.cra_as_bla(nals)
            if not all(any(nal_units.nal_type("hevc", nal) == kind for nal in nals) for kind in types):
                nals = [*film, *(nal for nal in nals if nal_units.nal_type("hevc", nal) not in types)]
            sample.packet = _packet(nal_units.join(nals, size))


def _h264_ids(sets: list[bytes]) -> set[int]:
    ids = {nal_units.sps_id(nal) for nal in sets if nal_units.nal_type("h264", nal) == nal_units.H264_SPS}
    return ids | {nal_units.pps_id(nal) for nal in sets if nal_units.nal_type("h264", nal) == nal_units.H264_PPS}


def _ends_segment(info: VideoInfo, number: int) -> bool:
    """Return whether a keyframe follows this frame's packet in MPEG-TS, whose counters may restart in each segment."""
    packets_to_keys = info.decode_rank[info.keyframe] - info.decode_rank[number]
    return info.container == "mpegts" and bool(((packets_to_keys > 0) & (packets_to_keys <= _SEAM_PACKETS)).any())


def _packet(data: bytes) -> av.Packet:
    return av.Packet(data)


# ----------------------------------------------------------------------------------------------------------------------
# Write color tags into the bitstream of a copied clip, without re-encoding it.
#
# The decoders of HEVC, VP9 and AV1 ignore the container's tags. Without this, readers take BT.601 for untagged HD.

_FILTERS = {
    "hevc": "hevc_metadata=matrix_coefficients={0}:colour_primaries={2}:transfer_characteristics={3}",
    "av1": "av1_metadata=matrix_coefficients={0}:color_primaries={2}:transfer_characteristics={3}",
    "vp9": "vp9_metadata=color_space={matrix}",
}
_VP9_MATRICES = {BT709: "bt709", 9: "bt2020"}


def retagged(data: bytes, info: VideoInfo) -> bytes:
    """A clip with packets of `info`, stating the matrix that players use where its bitstream states another or none."""
    color = info.color
    if color is None or info.codec not in _FILTERS or str(color.colorspace) == info.color_space:
        return data
    if color.colorspace not in _VP9_MATRICES:
        return data
    description = _FILTERS[info.codec].format(*color, matrix=_VP9_MATRICES[color.colorspace])
    return _filtered(data, info.time_base, description)


_NO_RATE_FPS = 1000  # from here on, FFmpeg takes a header's rate for a time base


def with_header_rate(data: bytes, info: VideoInfo, stated_fps: Fraction) -> bytes:
    """Return a clip in H.264 whose header states a frame rate, where the source's has only its time base.

    Without one, FFmpeg 5 gives reordered frames no duration, and torchcodec then answers a time with the next frame.
    """
    if info.codec != "h264" or stated_fps < _NO_RATE_FPS:
        return data
    rate = info.nominal_rate
    if not keeps_to_rate(info):
        rate = 1 / (int(np.diff(np.unique(info.pts)).min()) * info.time_base)
    fields_a_second = 2 * rate.limit_denominator(1001)
    return _filtered(data, info.time_base, f"h264_metadata=tick_rate={fields_a_second}")

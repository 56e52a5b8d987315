"""Carries out a `Delivery`: the stored clip is decoded once, and what is delivered is encoded at most once.

Encoded files are H.264. Those at a model's rate have no B-frames unless they are compact, because a reader must reorder
frames to count them right.
"""

import io
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from fractions import Fraction
from itertools import islice, zip_longest

import av
import numpy as np
from av.container import InputContainer
from av.video.frame import VideoFrame
from numpy.typing import NDArray

from curation.clips._delivered_frames import DeliveredFrames, ToFormat, at_rate, even_frames
from curation.clips.clip import ClipSpan, EncodedClip, Stretch
from curation.clips.cut import _layouts, cut_clips
from curation.clips.delivery import HEADER_CODECS, Box, Delivery, Size
from curation.clips.encode import Encoded, PieceEncoder
from curation.clips.mp4 import has_display_transform, plain_copy, without_user_data
from curation.clips.mux import _filtered, encoded_track, write_mp4
from curation.clips.quantizer import Quantizers
from curation.clips.sound import Sound, SoundReader
from curation.errors import CannotDecode
from curation.video.clip_file import probed
from curation.video.color import Color, to_rgb
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo
from curation.video.opening import open_video
from curation.video.raw_frames import stored_planes

# g: loaders seek into clips. With subq=1, ultrafast gives about the bytes and the PSNR of veryfast in less time.
_X264 = {"qp": "17", "bf": "0", "g": "60", "subq": "1"}
# Almost without loss, because a trainer learns what an encoder leaves behind.
_AT_MODEL_RATE = {"crf": "12", "partitions": "i4x4,i8x8"}
# Measured by tests/benchmarks/encoding/stored_bytes.py.
_COMPACT = {"preset": "veryfast", "qp": "22", "bf": "3", "g": "60"}
# B-frames save as many bytes as subq=1 in less time, and a loader skips those that it does not need.
_LIKE_SOURCE = {"g": "60"}
_FINEST_QP, _PSNR_DB = 16, 43.5  # with B-frames, QP 16 is as good as `_X264`


def render(data: bytes, delivery: Delivery) -> bytes:
    """The mp4 of a delivery of at most one piece, from that of the stored clip. Raises CannotDecode."""
    (made,) = render_pieces(data, delivery)
    return made


def render_pieces(data: bytes, delivery: Delivery) -> Iterator[bytes]:
    """An mp4 for each piece of the delivery, or one for all of it. Raises CannotDecode."""
    if delivery.is_stored and (made := plain_copy(data)):
        yield made
        return
    with _opened(data) as info:
        if delivery.may_be_copied and (made := copied(data, info, delivery)):
            yield without_user_data(made)
        else:
            yield from _encoded_pieces(info, delivery)


def stream_of(data: bytes) -> tuple[str, Size]:
    """Return the codec of a rendered clip, and the size of its frames before its header crops them."""
    with av.open(io.BytesIO(data), "r") as clip:
        decoder = clip.streams.video[0].codec_context
        decoder.thread_count = 1
        decoder.decode(next(clip.demux(video=0)))
        return decoder.name, (decoder.coded_width, decoder.coded_height)


def render_frames(
    data: bytes, delivery: Delivery, fps: float | None = None, short_side_px: int | None = None
) -> NDArray[np.uint8]:
    """The frames of a delivery without a format, as RGB (frames, height, width, 3). Nothing is encoded.

    Args:
        fps: only the frames nearest to this rate.
        short_side_px: scale down to this.

    Raises:
        CannotDecode: the clip, or a frame of it that is wanted, cannot be decoded.
    """

    def as_rgb(frame: VideoFrame) -> VideoFrame:
        scale = min(1.0, (short_side_px or np.inf) / min(frame.width, frame.height))
        width, height = max(1, round(frame.width * scale)), max(1, round(frame.height * scale))
        return VideoFrame.from_ndarray(to_rgb(frame, width, height), "rgb24")

    with _opened(data) as info:
        frames = DeliveredFrames(info, delivery, as_rgb)
        pts = frames.timing.pts
        wanted = pts if fps is None else FilmFrames(frames.timing).grid(fps)
        images = [frame.to_ndarray() for frame in frames.at(np.searchsorted(pts, wanted))]
    return np.stack(images, dtype=np.uint8)


@contextmanager
def _opened(data: bytes) -> Iterator[VideoInfo]:
    try:
        with probed(data) as info:
            yield info
    except av.FFmpegError as error:
        raise CannotDecode("undecodable", f"the clip cannot be converted: {error}") from None


def _encoded_pieces(info: VideoInfo, delivery: Delivery) -> Iterator[bytes]:
    source = DeliveredFrames(info, delivery, ToFormat(delivery))
    fps = delivery.format.fps
    pieces = delivery.pieces or (
        Stretch(0, delivery.frames if fps or delivery.format.frames else source.timing.frames),
    )
    places = [np.arange(each.start, each.start + each.frames) for each in pieces]
    if fps is None:
        timing, frames = source.timing, source.at(np.concatenate(places))
    else:
        timing, frames = at_rate(info, Fraction(fps), places[-1][-1] + 1), _resampled(source, places, delivery)
    edges = np.append(timing.pts, timing.end_pts) - timing.pts[0]
    options = _X264 | (_AT_MODEL_RATE if fps else {})
    if delivery.format.quality == "compact":
        options = _COMPACT
    quantizers = None
    if delivery.coarsest_qp and info.bit_depth == 8:
        options, quantizers = _LIKE_SOURCE, Quantizers(_FINEST_QP, delivery.coarsest_qp, _PSNR_DB)
    # The frames are upright already, and carry their own color tags.
    timing = replace(timing, sample_aspect_ratio=Fraction(1), interlaced=False, color=None)
    with open_video(info.path)[0] as container:
        audio = _Audio(container, info, delivery)
        for piece in pieces:
            times = edges[piece.start : piece.start + piece.frames + 1].tolist()
            encoder = PieceEncoder(timing, "h264", splice=False, x264_options=options, quantizers=quantizers)
            packets: list[Encoded] = []
            for frame, pts in zip(islice(frames, piece.frames), times, strict=False):
                frame.pts = pts
                packets += encoder.encode(frame)
            track = encoded_track("h264", packets + encoder.flush(), timing.time_base, times[0], times[-1])
            yield write_mp4(track, audio.between(times[0] * timing.time_base, times[-1] * timing.time_base))


def _resampled(source: DeliveredFrames, places: list[np.ndarray], delivery: Delivery) -> Iterator[VideoFrame]:
    """Frames at the format's rate. Each shows what was on the screen in the middle of its time, so that neither a
    variable rate nor rounded timestamps shift anything, and a clip that has the wanted rate keeps every frame."""
    fps = delivery.rate_fps
    if delivery.format.even_motion:
        return even_frames(source, [each / fps for each in places])
    middles_s = (np.concatenate(places) + 0.5) / fps
    return source.at(np.searchsorted(source.timing.times_s, middles_s, side="right") - 1)


class _Audio:
    """The audio of a delivery. That of a whole clip is copied; a part of it is cut to the sample, and encoded."""

    def __init__(self, container: InputContainer, info: VideoInfo, delivery: Delivery) -> None:
        self._is_whole = not (delivery.span or delivery.pieces or delivery.format.fps)
        self._start_s = int(info.pts[delivery.span.start if delivery.span else 0]) * info.time_base
        self._reader: SoundReader | None = None
        self._packets: list[av.Packet] = []
        if info.audio and delivery.format.audio == "keep":
            self._reader = SoundReader(container.streams.audio[0])
            self._packets = [packet for packet in container.demux(self._reader.stream) if packet.size]
            for packet in self._packets:
                self._reader.take(packet)

    def between(self, start_s: Fraction, end_s: Fraction) -> Sound | None:
        """For this time of the delivered clip."""
        found = None
        if self._reader is not None and self._is_whole:
            start = round(self._start_s / self._reader.base)
            found = Sound(self._reader.stream, [(each, (each.pts or 0) - start) for each in self._packets])
        elif self._reader is not None:
            # Filled, because musubi-tuner stops at audio that ends 25 ms before the frames.
            found = self._reader.samples(self._start_s + start_s, self._start_s + end_s, fill=True)
        return found


# ----------------------------------------------------------------------------------------------------------------------
# Trims and crops a stored clip without encoding it again.
#
# A trim is a smart cut, which encodes only the frames before the first keyframe and after the last whole run of
# packets. A crop changes the offsets in the headers of H.264 or HEVC, which decoders know because 1080p is coded as
# 1088 rows. That is a choice: the pixels stay in the file, and GPU decoders may ignore the offsets.

_MACROBLOCK_PX = 16
# In other formats, FFmpeg fails with "Internal bug" on some offsets, and which ones depends on its build.
_WITH_LEFT_OFFSET = ("yuv420p", "yuvj420p")


def copied(data: bytes, info: VideoInfo, delivery: Delivery) -> bytes | None:
    """Return the mp4 of a delivery that `may_be_copied`, or None if this clip must be encoded after all."""
    if (info.color or Color()).tone_mapping != "none" or info.frames < delivery.stored.frames:
        return None
    if has_display_transform(data) or (delivery.is_cropped and info.codec not in HEADER_CODECS):
        return None
    if delivery.box.left and info.pixel_format not in _WITH_LEFT_OFFSET:
        return None
    if delivery.span:
        clip = _cut(info, delivery.span)
        if clip is None or (not delivery.is_cropped and (clip.width, clip.height) != delivery.size):
            return None
        data = clip.data
    return _cropped(data, info, delivery.box) if delivery.is_cropped else data


def _cut(info: VideoInfo, frames: Stretch) -> EncodedClip | None:
    """Return these frames as a clip, unless none of them can be copied."""
    start, end = frames.start, frames.start + frames.frames
    if end > info.frames:
        return None
    # The edges of a stored clip have headers of their own, which may spell out what the source's leave unsaid.
    shapes = {(run.width, run.height, run.pixel_format, run.sample_aspect_ratio or 1) for _, run in info.format_runs}
    if len(shapes) == 1:
        info = replace(info, format_runs=())
    edges = np.append(info.pts, info.end_pts)
    span = ClipSpan(int(edges[start]), int(edges[end]), start, end, shot=0)
    if not _layouts(info, [span], "smart")[0].copied:
        return None
    (clip,) = cut_clips(info, [span])
    return clip if isinstance(clip, EncodedClip) and clip.copied_s and clip.frames == frames.frames else None


def _cropped(data: bytes, info: VideoInfo, box: Box) -> bytes | None:
    """Return the clip with this box in its headers, if it then decodes to exactly those pixels."""
    options = f"crop_left={box.left}:crop_top={box.top}"
    if info.codec == "hevc":  # the headers of one clip can pad its frames differently, so the filter works that out
        options += f":width={box.width}:height={box.height}"
    else:
        coded_width, coded_height = (side + -side % _MACROBLOCK_PX for side in (info.width, info.height))
        options += f":crop_right={coded_width - box.left - box.width}:crop_bottom={coded_height - box.top - box.height}"
    try:
        made = _filtered(data, info.time_base, f"{info.codec}_metadata={options}", box.size)
        # A clip may have several headers, each from a keyframe on, and any of them may have offsets already.
        for whole, part in zip_longest(_keyframe_lumas(data), _keyframe_lumas(made)):
            if whole is None or not np.array_equal(box.cut(whole, (info.width, info.height)), part):
                return None
    except av.FFmpegError, ValueError:  # the filter is stricter than a decoder
        return None
    return made


def _keyframe_lumas(data: bytes) -> Iterator[np.ndarray]:
    """Decode each keyframe alone. Raises ValueError for one that gives no frame in YUV."""
    with av.open(io.BytesIO(data), "r") as clip:
        stream = clip.streams.video[0]
        decoder = stream.codec_context
        decoder.thread_count = 1
        for packet in clip.demux(stream):
            if packet.is_keyframe:
                (frame,) = *decoder.decode(packet), *decoder.decode(None)
                decoder.flush_buffers()
                if (planes := stored_planes(frame)) is None:
                    raise ValueError(f"no planes of {frame.format.name}")
                yield planes[0][0]

"""Re-encoding of a run of frames so that the result can stand beside copied packets of the same film.
It is the only encoder of clips: `render` uses it for what is exported.

Settings were chosen for fidelity first, then speed (`python -m tests.benchmarks.encoding.encoders`). x264 has a
constant quantizer: a rate factor costs a second motion search, and gives the fastest scenes the worst quality.
x265's ultrafast is 1.8 times as fast as its superfast, at 0.3 to 1 dB less for the same bytes. One thread per encoder,
so that the bytes do not depend on the machine.

H.264 and HEVC share one colour sample between two columns, and mostly two rows, so their pictures have even sides. A
film of another codec may have odd ones: then its last column or row is left out, and no other pixel is touched.
"""

import functools
from collections.abc import Mapping
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import av
import cv2
import numpy as np
from av.codec.context import Flags
from av.filter import Graph
from av.video.codeccontext import VideoCodecContext
from av.video.format import VideoFormat
from av.video.frame import PictureType, VideoFrame
from av.video.reformatter import ColorRange

from curation.clips.quantizer import Quantizers, coarsest_qp_of
from curation.video.color import BT709, Color, interpreted, is_yuv, to_yuv
from curation.video.fields import Deinterlacer
from curation.video.info import VideoInfo
from curation.video.raw_frames import stored_planes

# H.264 parameter sets of re-encoded frames carry this id, so that both sets of a smart clip can be active in turn
# without one replacing the other. Encoders in use count from 0. A clip that is cut again gets the next lower one.
OUR_SPS_ID = 31

# B-frames are what ultrafast lacks most for its bytes. The option `crf` takes precedence over `qp`.
# mbtree=0: with AVX-512, x264's macroblock tree reads memory that nobody wrote when the width is no multiple of 256,
# and the bytes differ from run to run (found with MALLOC_PERTURB_).
X264_OPTIONS = {"preset": "ultrafast", "qp": "18", "bf": "3"}
X264_PARAMS = "mbtree=0:b-adapt=0:8x8dct=1"
# At a chosen QP, which is coarser. Deblocking keeps dark gradients smooth. With `stitchable` the parameter sets do not
# depend on the QP, so both edges of a clip can share them. CABAC would save an eighth of the bytes, but slow loaders.
_X264_AT_CHOSEN_QP = ":deblock=0,0:partitions=i8x8:stitchable=1"
_CRF, _QP_OF_CRF = 15, 19  # of x265 and libvpx, and the QP at which x264 has no higher PSNR
_VP9_CRF_A_QP = 2
_LEAST_STEP = 0.95  # of a frame's time, which a container may have rounded to milliseconds
_AVX512_SKYLAKE, _AVX512_ICE_LAKE = 256, 262  # OpenCV's CpuFeatures, which its Python module does not name

# By bit depth and chroma sampling (VP9 bitstream specification, section 7.2).
_VP9_PROFILES = {"yuv420p": 0, "yuv422p": 1, "yuv444p": 1, "yuv420p10le": 2, "yuv422p10le": 3, "yuv444p10le": 3}
_X264_PROFILES = {"Constrained Baseline": "baseline", "Baseline": "baseline", "Main": "main"}


@dataclass(frozen=True)
class Encoded:
    """One encoded frame in decoding order."""

    data: bytes  # Annex B for H.264 and HEVC
    pts: int
    key: bool


def output_codec(codec: str) -> str:
    """The codec that whole clips are re-encoded to: the film's own where clips play everywhere, else H.264."""
    return codec if codec in ("h264", "hevc") else "h264"


def whole_clip_codec(info: VideoInfo) -> str:
    """Return `output_codec`, but H.264 for web video in 8-bit HEVC: x265 takes 5 to 10 times as long as x264."""
    if info.bit_depth == 8 and coarsest_qp_of(info):
        return "h264"
    return output_codec(info.codec)


_LIBRARIES = {"h264": "libx264", "hevc": "libx265", "vp9": "libvpx-vp9"}


def keeps_pixels(info: VideoInfo) -> bool:
    """Whether the film's codec can be re-encoded in the film's own pixel format, as a splice needs."""
    return info.codec in _LIBRARIES and info.pixel_format in _pixel_formats(_LIBRARIES[info.codec])


@functools.cache
def _pixel_formats(library: str) -> tuple[str, ...]:
    return tuple(each.name for each in av.Codec(library, "w").video_formats or ())


class PieceEncoder:
    """Encodes consecutive frames of one film; the first is a key frame that needs nothing before it.

    Args:
        codec: "h264", "hevc" or "vp9".
        splice: the piece stands beside copied packets, so it keeps to the profile and reordering of the film.
        x264_options: replace those of `X264_OPTIONS`.
        quantizers: one of these is chosen for the first frame, and replaces the fixed quality.
        sps_id: of the parameter sets of a splice in H.264.
    """

    def __init__(
        self,
        info: VideoInfo,
        codec: str,
        *,
        splice: bool,
        x264_options: Mapping[str, str] | None = None,
        quantizers: Quantizers | None = None,
        sps_id: int = OUR_SPS_ID,
    ) -> None:
        self._quantizers, self._sps_id = quantizers, sps_id
        self._x264_options = X264_OPTIONS | dict(x264_options or {})
        self.info = info
        self.codec = codec
        self.splice = splice
        self._context: VideoCodecContext | None = None
        self._sides = (1, 1)  # what the picture's width and height must be multiples of
        self._crop = _Crop()
        self._deinterlacer = Deinterlacer(info.combed) if info.interlaced else None

    def encode(self, frame: VideoFrame) -> list[Encoded]:
        """Packets that come out on a frame going in. The frame's pts are units of the film's time base."""
        frames = [frame] if self._deinterlacer is None else self._deinterlacer.push(frame)
        return [packet for each in frames for packet in self._encode(each)]

    def _encode(self, frame: VideoFrame) -> list[Encoded]:
        if not self.splice:  # beside copied packets the tags must stay theirs
            frame = interpreted(frame, self.info.color)
        if self._context is None:
            self._context = self._open(frame)
        context = self._context
        frame = self._crop(frame, self._size(frame))
        if (frame.width, frame.height, frame.format.name) != (context.width, context.height, context.pix_fmt):
            frame = _converted(frame, context)
        frame.pict_type = PictureType.NONE  # else the encoder repeats the film's frame types
        frame.time_base = self.info.time_base
        return self._taken(context.encode(frame))

    def flush(self) -> list[Encoded]:
        """The remaining packets; the encoder is done."""
        last = [] if self._deinterlacer is None else self._deinterlacer.push(None)
        rest = [packet for frame in last for packet in self._encode(frame)]
        if self._context is None:
            return rest
        rest += self._taken(self._context.encode(None))
        self._context = None
        return rest

    def _taken(self, packets: list[av.Packet]) -> list[Encoded]:
        out = []
        for packet in packets:
            assert packet.pts is not None
            out.append(Encoded(bytes(packet), packet.pts, packet.is_keyframe))
        return out

    def _open(self, frame: VideoFrame) -> VideoCodecContext:
        library = _LIBRARIES[self.codec]
        context: Any = av.CodecContext.create(library, "w")
        formats = _pixel_formats(library)
        pixels = frame.format.name
        if pixels not in formats or not (self.splice or is_yuv(pixels)):
            deep = any(component.bits > 8 for component in frame.format.components)
            pixels = "yuv420p10le" if deep and "yuv420p10le" in formats else "yuv420p"
        if self.codec in ("h264", "hevc"):
            encoded = VideoFormat(pixels)
            self._sides = 2 // encoded.chroma_width(2), 2 // encoded.chroma_height(2)
        context.width, context.height = self._size(frame)
        context.pix_fmt = pixels
        context.time_base = self.info.time_base
        context.framerate = self.info.nominal_rate
        context.sample_aspect_ratio = self.info.sample_aspect_ratio
        context.color_primaries = frame.color_primaries
        context.color_trc = frame.color_trc
        if not is_yuv(frame.format.name) and pixels != frame.format.name:
            context.colorspace, context.color_range = BT709, ColorRange.MPEG
        else:
            context.colorspace, context.color_range = frame.colorspace, frame.color_range
        context.thread_count = 1
        context.options = self._settings(frame)
        # Fields of 4:2:0 pictures need an even number of rows each. Which field comes first, each frame says itself.
        if self.codec == "h264" and frame.interlaced_frame and context.height % 4 == 0:
            context.flags |= Flags.interlaced_dct
        context.open()
        return context

    def _size(self, frame: VideoFrame) -> tuple[int, int]:
        """(width, height) of the frame as the encoder takes it."""
        columns, rows = self._sides
        return frame.width // columns * columns, frame.height // rows * rows

    def _chosen_qp(self, frame: VideoFrame) -> int | None:
        """Return None for the fixed quality, which more than 8 bits always get: their gradients are their point."""
        stored = stored_planes(frame)
        if self._quantizers is None or stored is None:
            return None
        (luma, *_), extra_bits = stored
        return None if extra_bits else self._quantizers.choose(luma)

    def _settings(self, frame: VideoFrame) -> dict[str, str]:
        display, light = _hdr10(frame)
        qp = self._chosen_qp(frame)
        coarser = 0 if qp is None else max(0, qp - _QP_OF_CRF)
        if self.codec == "h264":
            params = f"{X264_PARAMS}:open-gop=0:scenecut=0:threads=1:lookahead-threads=1"
            # With force-cfr the header states the frame rate, and the frames keep their times. Without it, FFmpeg 5
            # gives reordered frames no duration, and torchcodec then answers a time with the next frame.
            if keeps_to_rate(self.info):
                params += ":force-cfr=1"
            params += f":mastering-display={display}" * bool(display) + f":cll={light}" * bool(light)
            if self.splice:
                params += f":sps-id={self._sps_id}"
            if qp is not None:
                params += f":qp={qp}{_X264_AT_CHOSEN_QP}"
            if _has_slow_avx512():
                params += ":asm=AVX2"
            options = {**self._x264_options, "x264-params": params}
            if self.splice and self.info.profile in _X264_PROFILES:
                options["profile"] = _X264_PROFILES[self.info.profile]
            if self.splice and _never_reorders(self.info):
                options["bf"] = "0"
            return options
        if self.codec == "hevc":
            params = "open-gop=0:repeat-headers=1:info=0:pools=none:frame-threads=1:log-level=none"
            params += f":master-display={display}" * bool(display) + f":max-cll={light}" * bool(light)
            if self.splice and _never_reorders(self.info):
                params += ":bframes=0"
            return {"preset": "ultrafast", "crf": str(_CRF + coarser), "x265-params": params}
        if self.codec == "vp9":
            # No hidden frames: each packet shows one frame, so pieces can be joined at any packet.
            return {
                "deadline": "realtime",
                "cpu-used": "8",
                "crf": str(_CRF + _VP9_CRF_A_QP * coarser),
                "b": "0",
                "auto-alt-ref": "0",
                "lag-in-frames": "0",
                "profile": str(_VP9_PROFILES.get(self.info.pixel_format, 0)),
            }
        raise ValueError(f"no encoder for {self.codec}")


class _Crop:
    """Leaves out the last columns and rows of frames."""

    def __init__(self) -> None:
        self._graph: Graph | None = None
        self._made_for: tuple[Any, ...] = ()

    def __call__(self, frame: VideoFrame, size: tuple[int, int]) -> VideoFrame:
        if size == (frame.width, frame.height):
            return frame
        if self._made_for != (frame.width, frame.height, frame.format.name, size):
            self._made_for = (frame.width, frame.height, frame.format.name, size)
            self._graph = _crop_graph(frame, size)
        assert self._graph is not None
        self._graph.push(frame)
        cropped = self._graph.pull()
        assert isinstance(cropped, VideoFrame)
        cropped.pts = frame.pts
        return cropped


def _crop_graph(frame: VideoFrame, size: tuple[int, int]) -> Graph:
    graph = Graph()
    source = graph.add_buffer(
        width=frame.width, height=frame.height, format=frame.format, time_base=frame.time_base or Fraction(1)
    )
    crop = graph.add("crop", f"{size[0]}:{size[1]}:0:0:exact=1")
    source.link_to(crop)
    crop.link_to(graph.add("buffersink"))
    graph.configure()
    return graph


def _converted(frame: VideoFrame, context: VideoCodecContext) -> VideoFrame:
    """The frame in the encoder's size and pixel format, with its time."""
    if is_yuv(frame.format.name):
        changed = frame.reformat(context.width, context.height, context.pix_fmt)
    else:
        changed = to_yuv(frame, context.width, context.height, str(context.pix_fmt), Color.of(context))
    changed.pts = frame.pts
    return changed


def _hdr10(frame: VideoFrame) -> tuple[str, str]:
    """HDR10's mastering display and content light level, as x264 and x265 write them; nothing where the film has none.

    The frame carries AVMasteringDisplayMetadata: x and y of red, green, blue and white, then darkest and brightest
    luminance, and whether it holds the ones and the others; and AVContentLightMetadata, two whole numbers.
    """
    mastering: Any = frame.side_data.get("MASTERING_DISPLAY_METADATA")
    level: Any = frame.side_data.get("CONTENT_LIGHT_LEVEL")
    display = light = ""
    if mastering is not None:
        *fractions, has_primaries, has_luminance = np.frombuffer(bytes(mastering), np.int32, 22).tolist()
        if has_primaries and has_luminance:
            values = [Fraction(*each) for each in zip(fractions[::2], fractions[1::2], strict=True)]
            rx, ry, gx, gy, bx, by, wx, wy = (round(50000 * each) for each in values[:8])
            darkest, brightest = (round(10000 * each) for each in values[8:])
            display = f"G({gx},{gy})B({bx},{by})R({rx},{ry})WP({wx},{wy})L({brightest},{darkest})"
    if level is not None:
        light = ",".join(str(each) for each in np.frombuffer(bytes(level), np.uint32, 2).tolist())
    return display, light


def _has_slow_avx512() -> bool:
    """Xeons before Ice Lake lower their clock for it. On a Skylake, x264 wrote the same bytes 13 % faster without."""
    return cv2.checkHardwareSupport(_AVX512_SKYLAKE) and not cv2.checkHardwareSupport(_AVX512_ICE_LAKE)


def keeps_to_rate(info: VideoInfo) -> bool:
    """Return whether no frames are closer than the nominal rate allows. FFmpeg would give such frames the same time."""
    steps = np.diff(np.unique(info.pts)) * float(info.time_base * info.nominal_rate)
    return bool((steps > _LEAST_STEP).all())


def _never_reorders(info: VideoInfo) -> bool:
    return bool((info.decode_rank[1:] > info.decode_rank[:-1]).all())

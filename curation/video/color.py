"""Frames as a player shows them on an ordinary display: untagged video, transparency, HDR and wide color gamuts.

Tags are the code points of ITU-T H.273, which FFmpeg uses too.
"""

import functools
from collections.abc import Iterator
from typing import Any, Literal, NamedTuple

import cv2
import numpy as np
from av.container import InputContainer
from av.video.format import VideoFormat
from av.video.frame import VideoFrame
from av.video.reformatter import ColorRange, Colorspace, Interpolation
from av.video.stream import VideoStream
from numpy.typing import NDArray

ToneMapping = Literal["none", "hlg", "pq", "bt2020", "p3"]

BT709, UNSPECIFIED, BT601 = 1, 2, 6
_RGB, _RESERVED = 0, 3
UNSUPPORTED_MATRICES = {8: "YCgCo", 14: "ICtCp", 15: "IPT (Dolby Vision profile 5)", 16: "YCgCo-Re", 17: "YCgCo-Ro"}
_HDR: dict[int, ToneMapping] = {16: "pq", 18: "hlg"}
_BT2020, _P3 = 9, 12
_WIDE_GAMUTS: dict[int, ToneMapping] = {_BT2020: "bt2020", _P3: "p3"}
# Linear RGB to that of BT.709, by primaries: BT.2020 (ITU-R BT.2407) and Display P3.
_TO_BT709 = {
    _BT2020: ((1.6605, -0.5876, -0.0728), (-0.1246, 1.1329, -0.0083), (-0.0182, -0.1006, 1.1187)),
    _P3: ((1.2249, -0.2249, 0.0), (-0.0421, 1.0421, 0.0), (-0.0196, -0.0786, 1.0983)),
}
_WHITE_NITS = 203  # of diffuse white in HDR (ITU-R BT.2408)
_KNEE = 0.6  # fraction of white up to which light is left as it is
_GAMMA = 2.4  # of an SDR display (ITU-R BT.1886)
_STRIP_PX = 1 << 15  # converted at once, so that they stay in the CPU's cache


class Color(NamedTuple):
    """The color tags, under the names that frames and codec contexts have for them."""

    colorspace: int = UNSPECIFIED
    color_range: int = 0
    color_primaries: int = UNSPECIFIED
    color_trc: int = UNSPECIFIED

    @classmethod
    def of(cls, tagged: Any) -> Color:
        """Of a frame or a codec context."""
        return cls(*(int(getattr(tagged, name)) for name in cls._fields))

    def over(self, other: Color) -> Color:
        """These tags, and the other's where one is missing. HEVC's decoder drops the container's, for instance."""
        return Color(*(theirs if own == none else own for own, theirs, none in zip(self, other, Color(), strict=True)))

    def assumed(self, width: int, height: int, pixel_format: str) -> Color:
        """With what players assume of untagged video: BT.709 for HD (mpv's rule). Any reader takes BT.601 for SD."""
        if not is_yuv(pixel_format) or self.colorspace not in (_RGB, UNSPECIFIED, _RESERVED):
            return self
        if self.color_primaries == _BT2020 or self.color_trc in _HDR:
            return self._replace(colorspace=_BT2020)
        if width >= 1280 or height > 576:
            return self._replace(colorspace=BT709).over(Color(BT709, 0, BT709, BT709))
        return self._replace(colorspace=UNSPECIFIED)

    @property
    def tone_mapping(self) -> ToneMapping:
        """The conversion that an ordinary display needs."""
        return _HDR.get(self.color_trc, _WIDE_GAMUTS.get(self.color_primaries, "none"))

    def tag(self, target: Any) -> None:
        """Give a frame or a codec context these tags."""
        target.colorspace, target.color_range, target.color_primaries, target.color_trc = self


@functools.cache
def is_yuv(pixel_format: str) -> bool:
    """Whether it has luma and chroma: not RGB, a palette or gray."""
    if not pixel_format or pixel_format.startswith("xyz"):
        return False
    layout = VideoFormat(pixel_format)
    return not layout.is_rgb and len(layout.components) >= 3


@functools.cache
def has_alpha(pixel_format: str) -> bool:
    """Whether its pixels can be transparent."""
    layout = VideoFormat(pixel_format)
    return layout.has_palette or len(layout.components) in (2, 4)


def interpreted(frame: VideoFrame, color: Color | None = None) -> VideoFrame:
    """The frame with its video's `color` (by default its own tags and what players assume), transparency over black."""
    name = frame.format.name
    (color or Color.of(frame).assumed(frame.width, frame.height, name)).tag(frame)
    return _over_black(frame) if has_alpha(name) else frame


def shown_frames(container: InputContainer, stream: VideoStream) -> Iterator[VideoFrame]:
    """The stream's frames from where the container stands, `interpreted`."""
    stated = Color.of(stream.codec_context)
    for frame in container.decode(stream):
        yield interpreted(frame, Color.of(frame).over(stated).assumed(frame.width, frame.height, frame.format.name))


def _over_black(frame: VideoFrame) -> VideoFrame:
    """What lies under transparent pixels is arbitrary, and would show if the alpha channel were just dropped."""
    deep = frame.format.components[0].bits > 8
    rgba = frame.to_ndarray(format="rgba64le" if deep else "rgba", threads=1)
    top = 65535 if deep else 255
    *channels, alpha = cv2.split(rgba)
    if alpha.min() >= 0.99 * top:
        return frame
    rgb: Any = cv2.merge([cv2.multiply(each, alpha, scale=1 / top) for each in channels])
    opaque = VideoFrame.from_ndarray(rgb, "rgb48le" if deep else "rgb24")
    Color(_RGB, ColorRange.JPEG, frame.color_primaries, frame.color_trc).tag(opaque)
    opaque.pts = frame.pts
    return opaque


def to_rgb(
    frame: VideoFrame,
    width: int | None = None,
    height: int | None = None,
    interpolation: str = "AREA",
    *,
    accurate: bool = True,
) -> NDArray[np.uint8]:
    """An `interpreted` frame as SDR RGB (height, width, 3), in its stored orientation.

    Args:
        accurate: False takes FFmpeg's faster default, which makes 4:2:0 and 4:2:2 video 1 to 2 levels of 255 too dark.
            Stored scores, their thresholds and the stages that versions up to 0.9 began depend on those values.
    """
    color = Color.of(frame)
    plain = color.tone_mapping == "none"
    width, height = width or frame.width, height or frame.height
    flags = Interpolation[interpolation]
    if not plain and height == frame.height and (accurate or width % 2):
        # With a shorter filter, FFmpeg's 16-bit output at full chroma has false colors. Odd widths always get it.
        flags = Interpolation.BICUBIC
    elif accurate and (width, height) == (frame.width, frame.height):
        flags = Interpolation.BILINEAR  # only chroma is scaled, for which bicubic takes twice as long
    if accurate:
        flags |= Interpolation.FULL_CHR_H_INT | Interpolation.ACCURATE_RND
    # One thread: by default the scaler starts one per core for every frame.
    scaled = frame.reformat(width, height, "rgb24" if plain else "rgb48le", interpolation=flags, threads=1)
    pixels: Any = scaled.to_ndarray()
    return pixels if plain else _tone_mapped(pixels, color)


def to_yuv(frame: VideoFrame, width: int, height: int, pixel_format: str, color: Color) -> VideoFrame:
    """An RGB, gray or paletted frame as YCbCr with the matrix and range of `color`."""
    matrix = {BT709: Colorspace.ITU709, _BT2020: Colorspace.BT2020}.get(color.colorspace, Colorspace.ITU601)
    if not frame.format.is_rgb:
        frame = frame.reformat(format="rgb48le" if frame.format.components[0].bits > 8 else "rgb24", threads=1)
    levels = ColorRange(color.color_range or ColorRange.MPEG)
    converted = frame.reformat(width, height, pixel_format, dst_colorspace=matrix, dst_color_range=levels, threads=1)
    color.tag(converted)
    return converted


def to_sdr(frame: VideoFrame, width: int, height: int) -> VideoFrame:
    """An `interpreted` frame as SDR video: 8-bit 4:2:0, with the tags of BT.709."""
    rgb = VideoFrame.from_ndarray(to_rgb(frame, width, height, "BICUBIC"), "rgb24")
    return to_yuv(rgb, width, height, "yuv420p", Color(BT709, ColorRange.MPEG, BT709, BT709))


@functools.cache
def gray_levels(transfer: int) -> NDArray[np.uint8] | None:
    """A table that tone-maps full-range 8-bit luma, where color does not matter; None for SDR."""
    ramp = np.repeat(np.arange(256, dtype=np.uint16) * 257, 3).reshape(1, 256, 3)
    return _tone_mapped(ramp, Color(color_trc=transfer))[0, :, 1].copy() if transfer in _HDR else None


def _tone_mapped(rgb48: NDArray[np.uint16], color: Color) -> NDArray[np.uint8]:
    """Highlights are compressed by the gain of their brightest channel, which keeps their hue.

    The curve approaches white without reaching it. So it needs no peak brightness, which files often lack or misstate,
    and is the same for every frame and every clip.
    """
    hdr = color.color_trc in _HDR
    primaries = _BT2020 if hdr and color.color_primaries == UNSPECIFIED else color.color_primaries
    matrix = np.array(_TO_BT709.get(primaries, np.eye(3)), np.float32)
    linear, encoded = _linear(color.color_trc), _encoded()
    out = np.empty(rgb48.shape, np.uint8)
    rows = max(1, _STRIP_PX // rgb48.shape[1])
    for top in range(0, len(out), rows):
        light = cv2.transform(linear.take(rgb48[top : top + rows]), matrix)
        gain = np.ones(light.shape[:2], np.float32)
        if hdr:
            peak = np.maximum(functools.reduce(np.maximum, cv2.split(light)), _KNEE)
            gain = (1 - (1 - _KNEE) ** 2 / (peak + 1 - 2 * _KNEE)) / peak
        levels = cv2.multiply(light, cv2.merge([gain] * 3), scale=65535, dtype=cv2.CV_16U)  # clips what is out of gamut
        out[top : top + rows] = encoded.take(levels)
    return out


@functools.cache
def _linear(transfer: int) -> NDArray[np.float32]:
    """Display light of each 16-bit level, with white at 1 (ITU-R BT.2100, tables 4 and 5)."""
    signal = np.linspace(0, 1, 65536)
    if _HDR.get(transfer) == "pq":
        root = signal ** (1 / 78.84375)
        nits = 10000 * (np.maximum(root - 0.8359375, 0) / (18.8515625 - 18.6875 * root)) ** (1 / 0.1593017578125)
    elif _HDR.get(transfer) == "hlg":
        scene = np.where(signal <= 0.5, signal**2 / 3, (np.exp((signal - 0.55991073) / 0.17883277) + 0.28466892) / 12)
        nits = 1000 * scene**1.2  # the system gamma on each channel, as zimg applies it
    else:
        nits = _WHITE_NITS * signal**_GAMMA
    light: NDArray[np.float32] = (nits / _WHITE_NITS).astype(np.float32)
    return light


@functools.cache
def _encoded() -> NDArray[np.uint8]:
    levels: NDArray[np.uint8] = (255 * np.linspace(0, 1, 65536) ** (1 / _GAMMA)).round().astype(np.uint8)
    return levels

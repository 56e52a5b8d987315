"""From the bytes of a clip to T frames at a chosen rate, on the size of the bucket.

The rate is drawn per sample: one of rate/1, rate/2, ... that lies in the asked range and for which the clip is long
enough. Micro-conditioning on fps (paper section 4, Appendix D) uses the rate *of the frames that were taken*, measured
from their timestamps. A model that is not told the rate can `resample`: where no such rate fits, it gets the nearest
frames at the nearest rate of the range. Only the stretch from the key frame before the first wanted frame to the last
one is decoded.
"""

import io
import struct
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, NamedTuple

import av
import numpy as np
from PIL import ExifTags, Image, ImageCms

from curation.clips.mask import Mask, draw_mask
from curation.images import ExtremeImage, open_image
from curation.plural import plural
from curation.video.color import shown_frames, to_rgb
from curation.video.orientation import is_mirrored, quarter_turns

_HEIC_BRANDS = (b"heic", b"heix", b"hevc", b"mif1", b"msf1")
_NEAR_FRAMES = 4
"""So many frames after a keyframe, one is drawn an eighth as often as it. Chosen by `training_feed images`."""
_EARLIER_BY_FRAMES = 0.05
"""From 24 to 16 fps, every other time lies midway between two frames. Rounding must not choose, or motion jitters."""
_TRANSPOSITIONS = {
    2: Image.Transpose.FLIP_LEFT_RIGHT, 3: Image.Transpose.ROTATE_180, 4: Image.Transpose.FLIP_TOP_BOTTOM,
    5: Image.Transpose.TRANSPOSE, 6: Image.Transpose.ROTATE_270, 7: Image.Transpose.TRANSVERSE,
    8: Image.Transpose.ROTATE_90,
}  # fmt: skip
"""By EXIF's orientation. Pillow's `exif_transpose` writes all tags again, and fails for those of an unusual type."""
_TURNED_ORIENTATIONS = (5, 6, 7, 8)  # by a quarter turn
_OF_DAMAGED_IMAGES = (OSError, ValueError, SyntaxError, TypeError, struct.error)  # Pillow raises all of these
_WITHOUT_PROBE = {
    "codec_whitelist": "none"
}  # opening a file decodes its first keyframe, which is most of an image's cost


class CannotRead(Exception):
    """A clip that does not give the frames asked for."""


@dataclass(frozen=True)
class Frames:
    """T frames, RGB uint8 (T, H, W, 3), and how they were taken."""

    pixels: np.ndarray
    fps: float  # of these frames; 0 for a single one
    first_s: float  # time of the first one in the clip
    mask: np.ndarray | None = None  # bool (T, H, W), true under the clip's mask; None for a clip without one
    crop: tuple[float, float, float, float] | None = None  # left, top, right, bottom, as fractions of the upright frame
    times_s: np.ndarray | None = None  # of each frame in the clip, (T,)


class _Window(NamedTuple):
    """The size to which a stored frame is scaled, and the part of that which is taken."""

    width: int
    height: int
    part: tuple[slice, slice]


class _Corrupt(CannotRead):
    """A frame in which the decoder has found errors, and has painted over them."""


def _without_errors(frames: list[av.VideoFrame]) -> list[av.VideoFrame]:
    for frame in frames:
        if frame.is_corrupt:
            raise _Corrupt(f"is damaged: the decoder finds errors in its frame at {frame.time or 0:.2f} s")
    return frames


class _Skipping(NamedTuple):
    """A container that decodes no H.264 frame which is neither `needed`, by its pts, nor referred to by another."""

    container: av.container.InputContainer
    needed: set[int]

    def decode(self, stream: av.VideoStream) -> Iterator[av.VideoFrame]:
        decoder, unsent = stream.codec_context, set(self.needed)
        for packet in self.container.demux(stream):
            if decoder.name == "h264":
                decoder.skip_frame = "DEFAULT" if packet.pts is None or packet.pts in self.needed else "NONREF"
            frames = packet.decode()
            unsent.discard(packet.pts)
            if not unsent:  # the decoder would hold the last ones back until it has decoded further frames
                yield from _without_errors(frames + decoder.decode(None))
                return
            yield from _without_errors(frames)


def read_clip(
    data: bytes,
    frames: int,
    size: tuple[int, int],
    *,
    rates_fps: tuple[float, float],
    choose: np.random.Generator,
    crop: np.random.Generator | None,
    whole: bool = False,
    mask: Mask = (),
    near_keyframes: bool = False,
    accurate: bool = True,
    resample: bool = False,
) -> Frames:
    """Decode `frames` frames from a clip.

    Args:
        data: the file.
        size: (height, width) in pixels: frames are scaled to cover it and cropped.
        rates_fps: least and greatest rate.
        choose: draws the rate and the start.
        crop: draws the place of the crop; None crops the centre.
        whole: spread the frames over the whole clip, at whatever rate that is.
        mask: the clip's, which is scaled and cropped with its frames.
        near_keyframes: draw a single frame by `pick_near_keyframe`.
        accurate: as for `to_rgb`.
        resample: as for `pick_frames`.

    Raises:
        CannotRead: not a video, or too short for the frames at any rate in the range.
    """
    is_near = near_keyframes and frames == 1
    try:
        with av.open(io.BytesIO(data), mode="r", container_options=_WITHOUT_PROBE if is_near else {}) as container:
            if not container.streams.video:
                raise CannotRead("holds no video stream")
            stream = container.streams.video[0]
            stream.codec_context.thread_count = 1  # loader workers are the parallelism
            base = float(stream.time_base or 0)
            packets = [(p.pts, p.is_keyframe) for p in container.demux(stream) if p.pts is not None]
            pts = np.array(sorted(each for each, _ in packets), dtype=np.int64)
            if is_near and packets:
                wanted, fps = np.searchsorted(pts, [pick_near_keyframe(packets, choose)]), 0.0
            elif whole:
                wanted, fps = spread(pts * base, frames)
            else:
                wanted, fps = pick_frames(pts * base, frames, rates_fps, choose, resample=resample)
            return replace(_decode(container, stream, pts, wanted, size, crop, mask, accurate=accurate), fps=fps)
    except av.FFmpegError as error:
        raise CannotRead(f"cannot be decoded ({error})") from error


def check_clip(data: bytes) -> None:
    """Decode all of a clip, so that whichever frames are taken later are there. Raises CannotRead."""
    try:
        with av.open(io.BytesIO(data), mode="r") as container:
            stream = container.streams.video[0]
            stream.codec_context.thread_count = 1
            missing = set[int | None]()
            for packet in container.demux(stream):
                missing.add(packet.pts)
                missing.difference_update(frame.pts for frame in _without_errors(packet.decode()))
    except av.FFmpegError as error:
        raise CannotRead(f"cannot be decoded ({error})") from error
    if missing - {None}:
        raise CannotRead(f"has {len(missing - {None})} frames that cannot be decoded")


def measured_facts(data: bytes, kind: str) -> dict[str, float]:
    """The upright `width` and `height` of an `image` or `video`, and a video's `frames` and `rate_fps`.

    It is empty for a file that cannot be read, which is reported when its turn comes.
    """
    with suppress(CannotRead, av.FFmpegError, IndexError):
        if kind == "image":
            width, height = open_picture(io.BytesIO(data)).size
            return {"width": width, "height": height}
        with av.open(io.BytesIO(data), mode="r") as container:
            stream = container.streams.video[0]
            pts = [packet.pts for packet in container.demux(stream) if packet.pts is not None]
            span_s = (max(pts, default=0) - min(pts, default=0)) * float(stream.time_base or 0)
        height, width = whole_frame(data, 0).shape[:2]
        rate_fps = (len(pts) - 1) / span_s if span_s else 0.0
        return {"width": width, "height": height, "frames": len(pts), "rate_fps": rate_fps}
    return {}


def whole_frame(data: bytes, at_s: float) -> np.ndarray:
    """The frame at a time of a clip that `read_clip` could read, upright and not cropped: uint8 (H, W, 3)."""
    with av.open(io.BytesIO(data), mode="r") as container:
        stream = container.streams.video[0]
        start_s = None
        for frame in shown_frames(container, stream):
            time_s = frame.time or 0.0
            start_s = time_s if start_s is None else start_s
            if time_s - start_s >= at_s - 1e-4:
                break
        if start_s is None:
            raise CannotRead("holds no frames")
        width = round(frame.width * float(stream.sample_aspect_ratio or 1))
        return np.ascontiguousarray(turned(to_rgb(frame, width, frame.height), frame))


def pick_frames(
    times_s: np.ndarray,
    frames: int,
    rates_fps: tuple[float, float],
    choose: np.random.Generator,
    *,
    resample: bool = False,
) -> tuple[np.ndarray, float]:
    """Which frames of a clip to take, (frames,) int64, and their rate.

    Args:
        times_s: presentation time of each frame, increasing.
        resample: if every n-th frame does not fit, skip or repeat frames to reach the nearest rate in the range.

    Raises:
        CannotRead: too few frames.
    """
    n = len(times_s)
    if n == 0:
        raise CannotRead("holds no frames")
    if frames == 1:
        return np.array([choose.integers(n)]), 0.0
    low, high = rates_fps
    duration = float(times_s[-1] - times_s[0])
    native = (n - 1) / duration if duration > 0 else 0.0
    # A hair of tolerance: 29.97 counts as 30, and the last frame of a clip that is just long enough counts.
    strides = [
        k for k in range(1, n // (frames - 1) + 1)
        if low * 0.99 <= native / k <= high * 1.01 and k * (frames - 1) <= n - 1
    ]  # fmt: skip
    rate_fps = min(max(native, low), high)
    if not strides and resample and native and (frames - 1) / rate_fps <= duration + 1 / native:
        return _resampled(times_s, frames, rate_fps, choose), rate_fps
    if not strides:
        has = f"has {plural(n, 'frame')} at {native:.2f} fps"
        raise CannotRead(f"{has}: {frames} frames at {low:g} to {high:g} fps do not fit")
    stride = strides[choose.integers(len(strides))]
    span_s = (frames - 1) * stride / native
    latest = int(np.searchsorted(times_s, times_s[-1] - span_s + 0.5 / native, side="right"))
    start = times_s[choose.integers(max(1, min(latest, n - (frames - 1) * stride)))]
    nearest = _nearest_frames(times_s, start + np.arange(frames) * (stride / native))
    taken = float(times_s[nearest[-1]] - times_s[nearest[0]])
    return nearest, (frames - 1) / taken if taken > 0 else native / stride


def _resampled(times_s: np.ndarray, frames: int, rate_fps: float, choose: np.random.Generator) -> np.ndarray:
    """Return the nearest frames to even times, from a random start."""
    frame_s = float(times_s[-1] - times_s[0]) / (len(times_s) - 1)
    offsets_s = np.arange(frames) / rate_fps
    starts = int(np.searchsorted(times_s, times_s[-1] - offsets_s[-1] + frame_s / 4, side="right"))
    start_s = times_s[choose.integers(max(1, starts))]
    return _nearest_frames(times_s, start_s + offsets_s - _EARLIER_BY_FRAMES * float(np.diff(times_s).min()))


def _nearest_frames(times_s: np.ndarray, targets_s: np.ndarray) -> np.ndarray:
    right = np.clip(np.searchsorted(times_s, targets_s), 1, len(times_s) - 1)
    return np.where(targets_s - times_s[right - 1] <= times_s[right] - targets_s, right - 1, right)


def pick_near_keyframe(packets: list[tuple[int, bool]], choose: np.random.Generator) -> int:
    """Return the pts of one frame. Any can be drawn, but the less often the more must be decoded before it.

    Args:
        packets: the pts of each frame and whether it is a keyframe, in decoding order.
    """
    pts, is_keyframe = map(np.array, zip(*packets, strict=True))
    is_keyframe[0] = True
    starts = np.flatnonzero(is_keyframe)
    # By pts, since the first frames of an open GOP need the keyframe before theirs.
    own_start = starts[np.maximum(0, np.searchsorted(pts[starts], pts, side="right") - 1)]
    ends = np.cumsum((1 + np.abs(np.arange(len(pts)) - own_start) / _NEAR_FRAMES) ** -3.0)
    return int(pts[np.searchsorted(ends, choose.random() * ends[-1])])


def spread(times_s: np.ndarray, frames: int) -> tuple[np.ndarray, float]:
    """The same of a clip that is one turn around an object: frame k of T is k/T of the way, and T would be the first.

    Raises:
        CannotRead: too few frames.
    """
    n = len(times_s)
    if n < frames:
        raise CannotRead(f"has {plural(n, 'frame')}; {frames} are needed")
    wanted = np.arange(frames) * n // frames
    taken = float(times_s[wanted[-1]] - times_s[0])
    return wanted, (frames - 1) / taken if taken > 0 else 0.0


def _decode(
    container: av.container.InputContainer,
    stream: av.VideoStream,
    pts: np.ndarray,
    wanted: np.ndarray,
    size: tuple[int, int],
    crop: np.random.Generator | None,
    mask: Mask,
    *,
    accurate: bool,
) -> Frames:
    """The wanted frames, without their rate."""
    needed = {int(p) for p in pts[wanted]}
    taken: dict[int, np.ndarray] = {}
    place: tuple[float, float] = (0.5, 0.5) if crop is None else (float(crop.random()), float(crop.random()))
    # A seek loses the frames just before an open GOP's keyframe, and those during an intra refresh.
    for start in (pts[wanted[0]], pts[0]):
        container.seek(int(start), stream=stream, backward=True)
        try:
            for frame in shown_frames(_Skipping(container, needed), stream):  # type: ignore[arg-type]
                if frame.pts in needed:
                    aspect = float(stream.sample_aspect_ratio or stream.codec_context.sample_aspect_ratio or 1)
                    taken[frame.pts] = fit(frame, size, place, aspect, accurate=accurate)
                    if len(taken) == len(needed):
                        break
        except _Corrupt:
            if start == pts[0]:
                raise
            taken.clear()  # the seek may have caused the errors
        if len(taken) == len(needed):
            break
    else:
        raise CannotRead(f"gave {len(taken)} of the {len(needed)} frames wanted")
    pixels = np.stack([taken[int(p)] for p in pts[wanted]])
    times_s = (pts[wanted] - pts[0]) * float(stream.time_base or 0)
    return _with_window(pixels, times_s, mask, frame, _window(frame, size, place, aspect))


def _with_window(pixels: np.ndarray, times_s: np.ndarray, mask: Mask, frame: av.VideoFrame, window: _Window) -> Frames:
    """Frames that `fit` took from this window, with their crop and mask. The window is in the stored frame, and these
    are upright."""
    is_taken = np.zeros((window.height, window.width), bool)
    is_taken[window.part] = True
    is_taken = turned(is_taken, frame)
    height, width = is_taken.shape
    top, left = int(is_taken.any(axis=1).argmax()), int(is_taken.any(axis=0).argmax())
    bottom, right = top + pixels.shape[1], left + pixels.shape[2]
    covered = draw_mask(mask, times_s, (width, height))[:, top:bottom, left:right] if mask else None
    crop = (left / width, top / height, right / width, bottom / height)
    return Frames(pixels, 0.0, float(times_s[0]), covered, crop, times_s)


def read_image(
    data: bytes, size: tuple[int, int], *, crop: np.random.Generator | None, mask: Mask = (), accurate: bool = True
) -> Frames:
    """An image as a clip of one frame. Raises CannotRead when it is not an image."""
    picture = np.array(open_picture(io.BytesIO(data)))
    place = (0.5, 0.5) if crop is None else (float(crop.random()), float(crop.random()))
    frame = av.VideoFrame.from_ndarray(picture, format="rgb24")
    pixels = fit(frame, size, place, accurate=accurate)
    return _with_window(pixels[None], np.zeros(1), mask, frame, _window(frame, size, place, 1.0))


def open_picture(source: str | Path | IO[bytes]) -> Image.Image:
    """An image in sRGB as it is trained on and sampled from: turned as its EXIF says, transparent parts on black.

    Raises:
        CannotRead: no image.
        FileNotFoundError
    """
    with _opened_image(source) as opened:
        opened.load()
        turn = _TRANSPOSITIONS.get(_orientation(opened))
        image = _eight_bits(opened if turn is None else opened.transpose(turn))
        image = _in_srgb(image, opened.info.get("icc_profile"))
        if image.has_transparency_data:  # what lies below transparent pixels is arbitrary, often white or noise
            image = Image.alpha_composite(Image.new("RGBA", image.size, "black"), image.convert("RGBA"))
        return image.convert("RGB")


def upright_size(file: IO[bytes]) -> tuple[int, int]:
    """Return the width and height that `open_picture` would give, from the header alone. Raises CannotRead."""
    with _opened_image(file) as opened:
        width, height = opened.size
        return (height, width) if _orientation(opened) in _TURNED_ORIENTATIONS else (width, height)


def _orientation(image: Image.Image) -> int:
    """Like viewers, take an image with damaged EXIF as it is stored. Pillow has turned a TIFF by itself."""
    with suppress(*_OF_DAMAGED_IMAGES):
        if image.format != "TIFF":
            return int(Image.Image.getexif(image).get(ExifTags.Base.Orientation, 1))  # a PNG's own method decodes it
    return 1


@contextmanager
def _opened_image(source: str | Path | IO[bytes]) -> Iterator[Image.Image]:
    """Open an image, and turn Pillow's errors in the block into CannotRead."""
    try:
        with open_image(source) as opened:
            yield opened
    except FileNotFoundError:
        raise
    except ExtremeImage as error:
        raise CannotRead(str(error)) from error
    except _OF_DAMAGED_IMAGES as error:
        if _is_heic(source):
            raise CannotRead("a HEIC photo, which cannot be read; convert it to JPEG or PNG") from error
        why = "its format is unknown" if isinstance(error, Image.UnidentifiedImageError) else error
        raise CannotRead(f"not an image that can be read ({why})") from error


def _is_heic(source: str | Path | IO[bytes]) -> bool:
    with suppress(OSError), open(source, "rb") if isinstance(source, str | Path) else nullcontext(source) as file:
        file.seek(0)
        start = file.read(12)
        return start[4:8] == b"ftyp" and start[8:] in _HEIC_BRANDS
    return False


def _in_srgb(image: Image.Image, profile: bytes | None) -> Image.Image:
    """Convert from an embedded color profile. Like viewers, ignore one that is damaged or for other channels."""
    if not profile:
        return image
    colors = image if image.mode in ("L", "CMYK") else image.convert("RGBA").convert("RGB")
    try:
        converted = ImageCms.profileToProfile(
            colors, io.BytesIO(profile), ImageCms.createProfile("sRGB"), outputMode="RGB"
        )
    except ImageCms.PyCMSError:
        return image
    assert converted is not None
    if image.has_transparency_data:
        converted.putalpha(image.convert("RGBA").getchannel("A"))
    return converted


def _eight_bits(image: Image.Image) -> Image.Image:
    """16-bit grey scaled to 8 bits. Pillow would cut it off, and numbers of no known range too.

    Raises:
        CannotRead: 32-bit numbers, which do not say what is white.
    """
    if image.mode.startswith("I;16"):
        return Image.fromarray(((np.asarray(image).astype(np.uint32) + 128) // 257).astype(np.uint8))
    if image.mode in ("I", "F"):
        raise CannotRead("32-bit pixels have no defined white level; save the image with 8 or 16 bits")
    return image


def fit(
    frame: av.VideoFrame,
    size: tuple[int, int],
    place: tuple[float, float],
    pixel_aspect: float = 1.0,
    *,
    accurate: bool = True,
) -> np.ndarray:
    """Scale a frame to cover (height, width), crop at `place`, turn as its display matrix says: uint8 (H, W, 3).

    Args:
        place: 0..1 down and right, in the stored picture.
        pixel_aspect: width of its pixels over their height.
        accurate: as for `to_rgb`.
    """
    window = _window(frame, size, place, pixel_aspect)
    return turned(to_rgb(frame, window.width, window.height, "BICUBIC", accurate=accurate)[window.part], frame)


def _window(frame: av.VideoFrame, size: tuple[int, int], place: tuple[float, float], pixel_aspect: float) -> _Window:
    height, width = reversed(size) if quarter_turns(frame) % 2 else size
    shown = frame.width * pixel_aspect
    scale = max(height / frame.height, width / shown)
    h, w = max(height, round(frame.height * scale)), max(width, round(shown * scale))
    top = min(int(place[0] * (h - height + 1)), h - height)
    left = min(int(place[1] * (w - width + 1)), w - width)
    return _Window(w, h, np.s_[top : top + height, left : left + width])


def turned(picture: np.ndarray, frame: av.VideoFrame) -> np.ndarray:
    """A stored picture (H, W, 3) turned, and mirrored, as the display matrix of its frame says."""
    return np.rot90(picture[::-1] if is_mirrored(frame) else picture, quarter_turns(frame))

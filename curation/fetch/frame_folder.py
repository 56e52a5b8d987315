"""Folders of numbered frames as videos."""

import io
import math
import os
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from fractions import Fraction

from PIL import ImageOps

from curation.errors import CannotDecode
from curation.fetch.input_policy import from_environment
from curation.fetch.location import file_system
from curation.fetch.member import Member
from curation.images import ExtremeImage, open_image

_FRAME = re.compile(r"(?!\.)(.*?)(\d{1,12})(\D*\.(?:jpe?g|png|webp|bmp|tiff?))", re.I | re.S)
_COPIED = {"JPEG": "mjpeg", "PNG": "png"}
_ORIENTATION = 0x0112


def sequences(names: Iterable[str]) -> dict[str, list[tuple[int, str]]]:
    """The sequences among the files of a folder, as `shot_*.png`, each with its frames' numbers and names in order."""
    found = defaultdict(list)
    for name in names:
        if parts := _FRAME.fullmatch(name):
            found[f"{parts[1]}*{parts[3]}"].append((int(parts[2]), name))
    return {pattern: sorted(frames) for pattern, frames in found.items() if len(frames) > 1}


def write_video(member: Member, fps: float, path: str) -> int:
    """Put a sequence into a new .mov file without loss, and return the bytes of its frames.

    The same frames give the same file. Where numbers are missing, the frames' times have a gap.

    Raises:
        CannotDecode: no such sequence, or a frame that cannot be read.
        curation.fetch.input_policy.Forbidden: a frame is a link to a file that may not be read.
    """
    import av  # the search for sequences does not need it

    fs, folder = file_system(member.archive)
    frames = sequences(map(os.path.basename, fs.ls(folder, detail=False))).get(member.name)
    if frames is None:
        raise CannotDecode("missing", f"{member.uri}: no such frames")
    numbers = [number for number, _ in frames]
    if len(set(numbers)) < len(numbers):
        raise CannotDecode("no_timestamps", f"{member.uri}: two frames have the same number")
    step, rate, size = math.gcd(*(each - numbers[0] for each in numbers)), _rate(fps), 0

    def files() -> Iterator[tuple[str, bytes]]:
        for _, name in frames:
            if (policy := from_environment()) is not None:
                policy.check(f"{member.archive}/{name}")
            yield name, fs.cat_file(f"{folder}/{name}")

    with av.open(path, "w", format="mov", options={"fflags": "+bitexact"}) as out:
        stream, codec = None, None
        for number, (name, data) in zip(numbers, files(), strict=True):
            size += len(data)
            try:
                data, codec, shape = _packet(data, codec)
            except ExtremeImage as error:
                raise CannotDecode("frame_too_large", f"{member.archive}/{name}: {error}") from error
            except (OSError, SyntaxError, ValueError) as error:
                raise CannotDecode("not_a_video", f"{member.archive}/{name}: not a readable image ({error})") from error
            if stream is None:
                stream = out.add_mux_stream(codec, rate, width=shape[0], height=shape[1], time_base=1 / rate)
            packet = av.Packet(data)
            packet.pts = packet.dts = (number - numbers[0]) // step
            packet.stream, packet.time_base, packet.duration, packet.is_keyframe = stream, 1 / rate, 1, True
            out.mux(packet)
    return size


def _rate(fps: float) -> Fraction:
    """29.97 means 30000/1001."""
    ntsc = Fraction(round(fps) * 1000, 1001)
    return ntsc if fps != round(fps) and abs(ntsc - fps) < 0.001 else Fraction(fps).limit_denominator(1000)


def _packet(data: bytes, codec: str | None) -> tuple[bytes, str, tuple[int, int]]:
    """A frame in the sequence's codec, which its first frame decides; with that codec, and the frame's size."""
    with open_image(io.BytesIO(data), may_be_thin=True) as image:
        upright = image.format == "PNG" or image.getexif().get(_ORIENTATION, 1) == 1
        own = _COPIED.get(image.format or "") if upright else None
        if own is not None and codec in (None, own):
            return data, own, image.size
        turned, converted = ImageOps.exif_transpose(image), io.BytesIO()
        if codec == "mjpeg":
            turned.convert("RGB").save(converted, "JPEG", quality=98)
        else:
            turned.convert("RGBA" if "A" in turned.mode else "RGB").save(converted, "PNG", compress_level=1)
        return converted.getvalue(), codec or "png", turned.size

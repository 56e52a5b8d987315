"""Loss masks for the trainers that read them: FOLDER/832x480x81-masks/NAME.png for each video of that bucket.

These trainers take one image for a whole video, white where the loss counts. It is black wherever the video's mask
is in any frame.

The boxes are grown to the model's multiple of 16, 32 or 64 pixels, because the trainers read one pixel for each latent.
The unmasked videos of a bucket get a white image. Without one, ai-toolkit would give them no weight in a mixed batch.
"""

import io
import math
import zlib
from collections.abc import Iterable, Mapping
from pathlib import Path

from PIL import Image, ImageDraw

from curation.clips.delivery import Box, Size
from curation.clips.mask import Mask
from pipelines.trainers._destination import Destination
from pipelines.trainers.target import Bucket

Still = tuple[Box, ...]
"""The masked rectangles of a video file, in its pixels."""

_SUFFIX = "-masks"
_BLUR_PX = 3  # ai-toolkit blurs a mask, and then takes the first pixel of each latent


def still_mask(mask: Mask, size: Size, cell_px: int) -> Still:
    """The boxes, grown to whole cells: trainers take one pixel of the image for each latent, and would miss a part."""

    def cells(start: float, end: float, pixels: int) -> tuple[int, int]:
        first = max(0, math.floor(start * pixels / cell_px) * cell_px - _BLUR_PX)
        return first, min(pixels, math.ceil(end * pixels / cell_px) * cell_px) - first

    boxes = set()
    for box in mask:
        left, width = cells(box.left, box.right, size[0])
        top, height = cells(box.top, box.bottom, size[1])
        boxes.add(Box(left, top, width, height))
    return tuple(sorted(boxes))


def name_part(still: Still) -> str:
    """Ends the name of a masked file. Trainers cache masks by name, so another mask must have another one."""
    return f"-mask{zlib.crc32(repr([*map(tuple, still)]).encode()):08x}" if still else ""


def mask_folder(folder: Path | Destination, bucket: Bucket) -> Path | None:
    """The folder with a bucket's masks, for a trainer's configuration; None if it has none."""
    out = folder if isinstance(folder, Destination) else Destination(folder)
    return folder / (bucket.name + _SUFFIX) if out.storage.list(bucket.name + _SUFFIX) else None


def mask_name(video: str) -> str:
    """The path in the export's folder of a video's mask, from that of the video without its suffix."""
    bucket, _, stem = video.partition("/")
    return f"{bucket}{_SUFFIX}/{stem}.png"


def write_masks(out: Destination, buckets: Iterable[Bucket], planned: Mapping[str, Still]) -> None:
    """Write the masks that are missing. `planned`: by the path of each video that will be there, without its suffix.

    In a bucket with masks every video gets one, since ai-toolkit gives a video without one no weight in a mixed batch.
    """
    for bucket in buckets:
        stills = {name: still for name, still in planned.items() if name.partition("/")[0] == bucket.name}
        there = {f"{bucket.name}{_SUFFIX}/{name}" for name in out.storage.list(bucket.name + _SUFFIX)}
        if there or any(stills.values()):
            for video in {*stills, *out.clips([bucket.name])}:
                if mask_name(video) not in there:
                    out.put(mask_name(video), _image(stills.get(video, ()), (bucket.width, bucket.height)))


def _image(still: Still, size: Size) -> bytes:
    image, png = Image.new("L", size, "white"), io.BytesIO()
    for box in still:
        ImageDraw.Draw(image).rectangle(
            (box.left, box.top, box.left + box.width - 1, box.top + box.height - 1), "black"
        )
    image.save(png, "PNG")
    return png.getvalue()

"""A clip as pages show it: the delivered one, or where the crop is being judged, the stored one with its outline."""

import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal

import numpy as np

from curation.clips.clean_range import clean_range
from curation.clips.correction import correction_of, stored_parts
from curation.clips.delivery import Box, Delivery, OutputFormat, plan_delivery

_PLAYER_PX = 720  # shorter side: somebody waits while it is encoded

Part = Literal["delivered", "uncropped", "stored"]
"""What a video or thumbnail shows: the exported clip, its frames without the crop, or all that is stored."""


def delivered_time(row: Mapping[str, Any], crop_limit: float | None) -> dict[str, float]:
    """Return `start_s` in the source and `duration_s` of a clip, without what `crop: auto` trims off."""
    trim = None if crop_limit is None else clean_range(row)
    if trim is None:
        return {"start_s": row["start_s"], "duration_s": row["duration_s"]}
    return {"start_s": row["start_s"] + trim.start_s, "duration_s": round(trim.duration_s, 6)}


def shown_as_delivered(row: Mapping[str, Any], crop_limit: float | None, masks: bool = False) -> dict[str, Any]:
    """For the templates: `_repair` in words, `_media`, the end of the URLs of the clip's thumbnail and video, and
    `_mask`, what to draw on them."""
    delivery = plan_delivery(row, crop_limit, masks=masks)
    media = "" if delivery.plays_as_stored else f"&delivery={delivery.key}"
    if media and crop_limit is not None:
        media += f"&crop_limit={crop_limit!r}"
    return {
        "_repair": delivery.words(),
        "_media": media,
        "_mask": drawn_mask(mask_rectangles(delivery), delivery.shown),
    }


def shown_with_outline(
    row: Mapping[str, Any], crop_limit: float | None, *, exported: bool = True, masks: bool = False
) -> dict[str, Any]:
    """For the templates: `_repair` in words, `_box`, the rectangle to draw on the stored frame, or None, `_mask`,
    `_uncropped`, the end of the URLs of the whole frames, and `_time`, as `delivered_time`.

    A clip that is not exported shows its clean rectangle however small that is, as that may be the reason.
    """
    delivery = plan_delivery(row, crop_limit if exported or crop_limit is None else 1.0, masks=masks and exported)
    uncropped = f"&delivery={delivery.key}&part=uncropped" if delivery.span else ""
    if delivery.trim:
        uncropped += f"&crop_limit={crop_limit!r}"
    box = delivery.box if delivery.is_cropped else None
    mask = drawn_mask(mask_rectangles(delivery), Box(0, 0, delivery.stored.width, delivery.stored.height))
    time = delivered_time(row, crop_limit)
    return {"_box": box, "_mask": mask, "_repair": delivery.words(), "_uncropped": uncropped, "_time": time}


def mask_rectangles(delivery: Delivery) -> list[Box]:
    """The boxes of the delivery's mask, in pixels of the stored frame."""
    shown, rectangles = delivery.shown, []
    for box in delivery.mask:
        left, right = (round(shown.left + side * shown.width) for side in (box.left, box.right))
        top, bottom = (round(shown.top + side * shown.height) for side in (box.top, box.bottom))
        rectangles.append(Box(left, top, right - left, bottom - top))
    return rectangles


def drawn_mask(rectangles: Iterable[Box], view: Sequence[int]) -> dict[str, str] | None:
    """The `view` and the `path` of an SVG with these rectangles; None without any. `view`: what the image shows."""
    path = "".join(f"M{left} {top}h{width}v{height}h-{width}Z" for left, top, width, height in rectangles)
    return {"view": " ".join(map(str, view)), "path": path} if path else None


def stored_media(row: Mapping[str, Any]) -> str:
    """The query of the URL of all that is stored of a clip, encoded for a player. It changes with a join."""
    version = zlib.crc32(" ".join(part["clip_id"] for part in stored_parts(row)).encode())
    return f"place={row['place']}&delivery={version:08x}&part=stored"


def has_thumbnail(row: Mapping[str, Any]) -> bool:
    """A trimmed, split or joined clip has no stored one, but gets one on request."""
    correction = correction_of(row)
    return bool(row["thumbnail_size"] or (correction and correction.footage))


def part_of(delivery: Delivery, part: Part) -> Delivery:
    if part == "delivered":
        return delivery
    uncropped = replace(delivery, box=Box(0, 0, delivery.stored.width, delivery.stored.height))
    return uncropped if part == "uncropped" else replace(uncropped, distinct=None, span=None, trim=None)


def delivered_thumbnail(stored: bytes, delivery: Delivery) -> bytes:
    """The delivered part of a stored JPEG, which shows the whole frame. One that cannot be decoded stays as it is."""
    if not delivery.is_cropped:
        return stored
    import cv2  # deciding imports the report, and needs no codec

    from curation.video.frames import jpeg

    image = cv2.imdecode(np.frombuffer(stored, np.uint8), cv2.IMREAD_COLOR)
    if image is None:
        return stored
    inside = delivery.box.cut(image, (delivery.stored.width, delivery.stored.height))
    return jpeg(cv2.cvtColor(inside, cv2.COLOR_BGR2RGB))


def for_player(delivery: Delivery) -> Delivery:
    """The same rectangle and frames, in a format that every browser plays."""
    width, height = delivery.size
    scale = min(1.0, _PLAYER_PX / min(width, height))
    size = round(width * scale) // 2 * 2, round(height * scale) // 2 * 2
    return replace(delivery, format=OutputFormat("h264", size))

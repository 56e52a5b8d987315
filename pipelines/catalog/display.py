"""A clip as pages show it: the delivered one, or where the crop is being judged, the stored one with its outline."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from curation.clips.delivery import Delivery, OutputFormat, plan_delivery

_PLAYER_PX = 720  # shorter side: somebody waits while it is encoded


def shown_as_delivered(row: Mapping[str, Any], crop_limit: float | None) -> dict[str, Any]:
    """For the templates: `_repair` in words, and `_media`, the end of the URLs of the clip's thumbnail and video."""
    delivery = plan_delivery(row, crop_limit)
    media = "" if delivery.is_stored else f"&delivery={delivery.key}"
    if media and crop_limit is not None:
        media += f"&crop_limit={crop_limit!r}"
    return {"_repair": delivery.words(), "_media": media}


def shown_with_outline(row: Mapping[str, Any], crop_limit: float | None, *, exported: bool = True) -> dict[str, Any]:
    """For the templates: `_repair` in words, and `_box`, the rectangle to draw on the stored frame, or None.

    A clip that is not exported shows its clean rectangle however small that is, as that may be the reason.
    """
    delivery = plan_delivery(row, crop_limit if exported or crop_limit is None else 1.0)
    return {"_box": delivery.box if delivery.is_cropped else None, "_repair": delivery.words()}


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

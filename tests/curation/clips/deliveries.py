"""Deliveries of any mp4, without a dataset."""

import io
from dataclasses import replace
from typing import Any

import av

from curation.clips.delivery import Box, Delivery, OutputFormat, plan_delivery
from curation.clips.render import render


def delivery_of(data: bytes, box: tuple[int, int, int, int] | None = None, **wanted: Any) -> Delivery:
    """Of this box, or the whole frame, in a format with these fields."""
    with av.open(io.BytesIO(data)) as container:
        video = container.streams.video[0]
        seconds = float(video.duration * video.time_base)
        row = {"width": video.width, "height": video.height, "frames": video.frames, "duration_s": seconds}
    delivery = plan_delivery(row | {"rate_fps": row["frames"] / seconds}, None, OutputFormat(**wanted))
    return delivery if box is None else replace(delivery, box=Box(*box))


def cropped(data: bytes, box: tuple[int, int, int, int], **wanted: Any) -> bytes:
    return render(data, delivery_of(data, box, **wanted))

"""Deliveries of any mp4, without a dataset."""

import io
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import av

from curation.clips.clip import Stretch
from curation.clips.delivery import Box, Delivery, OutputFormat, plan_delivery
from curation.clips.render import render, render_pieces
from curation.video.probe import probe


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


def retimed(
    data: bytes,
    stretches: Sequence[Stretch],
    *,
    rate_fps: int,
    size: tuple[int, int],
    sound: bool,
    even_motion: bool = False,
) -> Iterator[bytes]:
    """Each stretch as an mp4 of exactly its frames, H.264 and AAC. Raises CannotDecode."""
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
        path = Path(folder) / "clip.mp4"
        path.write_bytes(data)
        info = probe(path, stored=True)
    width, height = info.display_size
    row = {"width": width, "height": height, "frames": info.frames, "duration_s": info.duration_s}
    row["rate_fps"] = info.frames / info.duration_s
    wanted = OutputFormat("h264", size, rate_fps, even_motion, audio="keep" if sound else "drop")
    yield from render_pieces(data, replace(plan_delivery(row, None, wanted), pieces=tuple(stretches)))

"""A dataset whose clips have bars and, for their middle second, a magenta overlay in the middle of the image."""

from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.schema import CLIPS
from tests.pipelines.export.cropping import SIDES, footage
from tests.synthetic import make_dataset

OVERLAY = {"left": 96 / 256, "top": 64 / 144, "right": 160 / 256, "bottom": 80 / 144}
OVERLAY |= {"start_s": 0.52, "end_s": 1.52, "probability": 0.9}
RULES = {"overlay_left": {"max": 0.6}, "text_area": {"max": 0.15}, "height": {"min": 100}, "crop": "auto"}


def _sides(prefix, *edges):
    return {f"{prefix}_{side}": edge for side, edge in zip(SIDES, edges, strict=True)}


_UNCROPPABLE = {"crop_area": 0.0, "overlay_boxes": [OVERLAY]} | _sides("clean", 0, 0.125, 0, 0.125)
_UNCROPPED = {"crop_area": 0.75} | _sides("clean", 0, 0.125, 1, 0.875)
KINDS = {
    "masked": _UNCROPPABLE | {"text_area_cropped": [0.2] * 3} | _sides("face", 0.4, 0.15, 0.6, 0.4),
    "uncertain": _UNCROPPED | {"overlay_left": 0.7, "overlay_boxes": [OVERLAY | {"probability": 0.7}]},
    "clean": _UNCROPPED | {"overlay_boxes": [OVERLAY | {"probability": 0.55}], "overlay_left": 0.55},
    "cropped": {"crop_area": 0.675, "overlay_boxes": [OVERLAY | {"left": 0.9, "right": 1.0}]}
    | _sides("clean", 0, 0.125, 0.9, 0.875),
    "large": _UNCROPPABLE | {"overlay_boxes": [OVERLAY, OVERLAY | {"left": 0.0, "top": 0.2}]},
    "face": _UNCROPPABLE | _sides("face", 0.4, 0.3, 0.6, 0.6),
    "text": _UNCROPPABLE | {"text_area_masked": [0.0, 0.2, 0.0]},
}
"""What the scores say of each clip."""


def masked_dataset(root: Path) -> dict[str, str]:
    """Returns the id of the clip of each kind."""
    video = footage("pad=256:144:0:18:lime,drawbox=96:64:64:16:magenta:fill:enable='between(n,13,37)'")
    about = {"width": 256, "height": 144, "frames": 50, "rate_fps": 25.0, "duration_s": 2.0, "has_audio": True}
    about |= {"picture_area": 0.75, "overlay_left": 0.0, "caption_spatial": "a street"}
    about |= _sides("crop", 0, 0.125, 1, 0.875) | {
        f"text_area{twin}": [0.0] * 3 for twin in ("", "_cropped", "_masked")
    }
    make_dataset(root, clips=len(KINDS), sources=1, films=[video], change=lambda _, row: row.update(about))
    stored = pq.read_table(root / "clips").to_pylist()
    rows = [row | scores for row, scores in zip(stored, KINDS.values(), strict=True)]
    for part in (root / "clips").iterdir():
        part.unlink()
    pq.write_table(pa.Table.from_pylist(rows, CLIPS), root / "clips/part-00000.parquet")
    return {kind: row["clip_id"] for kind, row in zip(KINDS, rows, strict=True)}


def overlay_pixels(frames: np.ndarray) -> np.ndarray:
    red, green, blue = np.moveaxis(frames.astype(int), -1, 0)
    return np.minimum(red, blue) - green > 150

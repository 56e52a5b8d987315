"""What `crop: auto` delivers of a clip: its clean rectangle, at its true frame rate."""

from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np

MAX_LOSS = 0.4
"""Fraction of the image inside the bars that a crop may remove, unless a rule on `crop_loss` says otherwise."""
_SIDES = ("left", "top", "right", "bottom")
INPUTS = (
    *("width", "height", "frames", "rate_fps", "true_fps", "crop_area", "picture_area"),
    *(f"{prefix}_{side}" for prefix in ("crop", "clean") for side in _SIDES),
)
"""The columns that `repair_of` reads."""
CONVERTED = ("hlg", "pq", "bt2020")
"""Values of `tone_mapping` that are never exported as stored. Display P3 is common and near BT.709, so it is."""
_REPEATS = 0.97  # of the stored rate: 24 fps in 25 is below it, 29.97 in 30 is not
_SMALLEST_PX = 16


class Repair(NamedTuple):
    """A rectangle in pixels of the upright frame, and the frames that remain."""

    left: int
    top: int
    width: int
    height: int
    frames: int
    rate_fps: float

    def columns(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """The columns in which the delivered clip differs from the stored one."""
        duration = row["duration_s"] if self.frames == row["frames"] else self.frames / self.rate_fps
        changed = {name: getattr(self, name) for name in ("width", "height", "frames", "rate_fps")}
        return changed | {"duration_s": duration, "codec": "h264", "copied_s": 0.0}


def span(size: Any, start: Any, end: Any) -> tuple[Any, Any]:
    """First pixel and length between two fractions of a side, rounded inward to the even numbers that 4:2:0 needs."""
    first = 2 * np.ceil(np.maximum(start, 0) * size / 2 - 0.01)
    length = np.maximum(2 * np.floor(np.minimum(end, 1) * size / 2 + 0.01) - first, 0)
    return first, np.where(size - length < 2, size, length)  # an odd side alone is no reason to re-encode


def loss(crop_area: Any, picture_area: Any) -> Any:
    """Fraction of the image inside the bars that the clean rectangle leaves out."""
    inside = np.where(picture_area > 0, picture_area, 1)
    return np.round(np.clip(1 - crop_area / inside, 0, 1), 6)


def delivered_rate(rate_fps: Any, true_fps: Any) -> Any:
    """The true frame rate where frames repeat, else the stored one."""
    return np.where((true_fps > 0) & (true_fps < _REPEATS * rate_fps), true_fps, rate_fps)


def limit_of(decision: Mapping[str, Any]) -> float | None:
    """The largest `crop_loss` of a saved decision; None if it does not crop."""
    return decision["rules"]["crop_loss"]["resolved"].get("max", 1.0) if decision.get("crop") == "auto" else None


def repair_of(row: Mapping[str, Any], limit: float | None) -> Repair | None:
    """How a clip is changed on export; None if it is delivered as stored.

    A clip that is kept though its crop would exceed the `limit`, by a manual choice, loses only its bars.
    """
    if limit is None:
        return None

    def number(name: str) -> Any:
        return np.float64(np.nan if row.get(name) is None else row[name])

    lost = np.float32(loss(number("crop_area"), number("picture_area")))
    box = whole = (0, 0, row["width"], row["height"])
    for prefix, usable in (("crop", np.isfinite(lost)), ("clean", lost <= np.float32(limit))):
        left, top, right, bottom = (number(f"{prefix}_{side}") for side in _SIDES)
        (x, width), (y, height) = span(row["width"], left, right), span(row["height"], top, bottom)
        if usable and width >= _SMALLEST_PX and height >= _SMALLEST_PX:
            box = (int(x), int(y), int(width), int(height))
    rate = float(delivered_rate(number("rate_fps"), number("true_fps")))
    frames = max(1, int(row["frames"] * rate / row["rate_fps"] + 0.01))
    if (box, frames) == (whole, row["frames"]):
        return None
    return Repair(box[0], box[1], box[2] // 2 * 2, box[3] // 2 * 2, frames, rate)


def uncropped(row: Mapping[str, Any]) -> Repair:
    """Re-encodes the whole clip, which also tone-maps it."""
    return Repair(0, 0, row["width"] // 2 * 2, row["height"] // 2 * 2, row["frames"], row["rate_fps"])


def delivered(data: bytes, repair: Repair | None, *, intermediate: bool = False) -> bytes:
    """The mp4 of a stored clip after its repair. Raises CannotDecode."""
    if repair is None:
        return data
    from curation.clips.repair import repaired  # the codecs, which deciding does not need

    return repaired(data, repair[:4], repair.frames, repair.rate_fps, intermediate=intermediate)


def outline(row: Mapping[str, Any], limit: float | None) -> dict[str, Any]:
    """What pages draw and say of a clip's repair: `_box` (left, top, width, height) or None, and `_repair` in words."""
    repair = repair_of(row, limit)
    if repair is None:
        return {"_box": None, "_repair": ""}
    cropped = row["width"] - repair.width > 1 or row["height"] - repair.height > 1
    words = [f"cropped to {repair.width}×{repair.height}"] * cropped
    words += [f"{row['rate_fps']:.4g} → {repair.rate_fps:.4g} fps"] * (repair.frames != row["frames"])
    return {"_box": repair[:4] if cropped else None, "_repair": ", ".join(words)}

"""What the checkpoints and models of earlier releases mean. They are never rewritten."""

from collections.abc import Mapping
from typing import Any

ACCURATE_COLORS = "data.accurate_colors"
"""A stage that began before 0.10 keeps its darker frames."""
RESAMPLES = "data.resamples"
"""See `Family.resamples`. A stage that began before 0.11 keeps leaving out clips of other rates."""

_UNLESS_RECORDED = {
    "uncaptioned": "skip",
    "data.mix": [1.0],
    "schedule": "constant",
    "optimizer": "adamw",
    "image_frames": "any",
    "frame_buckets": [],
    "trigger_word": "",
    "trigger_alone": False,
    ACCURATE_COLORS: False,
    RESAMPLES: False,
}


def migrated_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return a checkpoint's settings with those that came after it, at the values that it was trained with."""
    return _UNLESS_RECORDED | dict(settings)


def has_usable_guidance(task: str, guider: str) -> bool:
    """Up to 0.7, a model for interpolation stored rising guidance, though both of its ends are given."""
    return (task, guider) != ("interpolation", "linear")

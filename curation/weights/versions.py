"""The versions of scores and detectors whose weights come with this package."""

import re
from collections.abc import Iterable
from pathlib import Path

from curation.weights.packaged import file_sha256

HASH_DIGITS = 8

_CROP_AREA = "crop_area@12+436b1202+ada48d64"
_STILL_VALID = {
    "camera_network": "camera_network+0194e005",
    "camera_network+418cfa2c": "camera_network@2+418cfa2c",
    "continuity@2": "continuity@6",
    "continuity@3": "continuity@6",
    "continuity@4": "continuity@6",
    "continuity@5": "continuity@6",
    "picture_area@1": "picture_area@3",
    "picture_area@2": "picture_area@3",
    "crop_area@5+979224b2+2c336996": _CROP_AREA,
    "crop_area@6+979224b2+2c336996": _CROP_AREA,
    "crop_area@7+979224b2+ada48d64": _CROP_AREA,
    "crop_area@8+979224b2+ada48d64": _CROP_AREA,
    "crop_area@9+979224b2+ada48d64": _CROP_AREA,
    "crop_area@10+979224b2+ada48d64": _CROP_AREA,
    "crop_area@11+979224b2+ada48d64": _CROP_AREA,
    "shared_jitter": "camera_path",
    "shared_jitter@2": "camera_path",
}
"""Versions that a release stored, and today's that they count as, since each value has the same meaning.
Measuring them again would change verdicts unasked."""
_KEEP_THEIR_SCALE = ("camera_network", "continuity", "crop_area")
"""Scorers whose later versions are more accurate, and mean the same by each value."""


def with_hashes(name: str, *weights: Path) -> str:
    """The name with the beginning of each file's SHA-256, so that other weights are another version."""
    return "+".join([name, *(file_sha256(file)[:HASH_DIGITS] for file in weights)])


def full_version(stored: str) -> str:
    """A value of a `_model` column as it would be written today."""
    return _STILL_VALID.get(stored, stored)


def have_one_scale(versions: Iterable[str]) -> bool:
    """Whether a threshold means the same for the scores of all these versions."""
    names = {re.split("[@+]", version)[0] for version in versions}
    return len(names) == 1 and names.issubset(_KEEP_THEIR_SCALE)


def stored_versions(version: str) -> list[str]:
    """Every value of a `_model` column that means this version."""
    return [version, *(short for short, full in _STILL_VALID.items() if full == version)]

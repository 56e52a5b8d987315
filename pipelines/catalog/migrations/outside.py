"""What earlier releases stored outside a dataset."""

import hashlib
import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from curation.clips.delivery import AS_STORED, SOURCE_BITS, OutputFormat
from pipelines.catalog.dataset import Dataset

# ----------------------------------------------------------------------------------------------------------------------
# The record of a trainer's folder. It can be anywhere, so it is migrated when read, and the next export saves it.

FIXED = "fixed"
"""Marks a file that keeps its size and its frames, whatever the planner would choose."""
WITHOUT_TEMPLATE = ("wan", "wan-5b", "hunyuan-video", "ltx-video", "ltx-2")
"""The models that were exported before there were caption templates. They get theirs only on request."""


def migrated_folder(record: dict[str, Any]) -> dict[str, Any]:
    """Up to 0.4, other rules chose the sizes and the pieces, and no lengths were recorded. Their files stay."""
    if record["lengths"] or not record["model"]:
        return record
    return record | {"files": {name: file | {FIXED: "yes"} for name, file in record["files"].items()}}


def with_dataset_id(file: Mapping[str, str], dataset_id: str, is_its_place: Callable[[str], bool]) -> Mapping[str, str]:
    """Return a file's entry. Before datasets had ids, it named its dataset by the place."""
    return {**file, "dataset": dataset_id} if is_its_place(file["dataset"]) else file


# ----------------------------------------------------------------------------------------------------------------------
# Shards are written again when their JSON changes.


def format_in_sample(video: OutputFormat, row: Mapping[str, Any]) -> OutputFormat:
    """Return the format that a sample names. Before 0.10, the quality `high` was the default, and had no name."""
    return replace(video, quality=AS_STORED.quality) if video.quality == "high" and row[SOURCE_BITS] is None else video


# ----------------------------------------------------------------------------------------------------------------------
# The copies of embeddings that releases up to 0.7 kept in the user's cache folder. A removal deletes them.


def delete_cached(dataset: Dataset) -> None:
    """Delete a dataset's files. Some releases named them after its real path, and some after the path as typed."""
    folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "clipmill" / "search"
    place = os.path.realpath(dataset.storage.base)
    for name in {place, str(dataset), os.path.relpath(place)}:
        digest = hashlib.sha256(os.fsencode(name)).hexdigest()[:16]
        for path in folder.glob(f"{digest}-*"):
            path.unlink(missing_ok=True)

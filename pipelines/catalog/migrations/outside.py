"""What earlier releases stored outside a dataset."""

import hashlib
import os
from pathlib import Path
from typing import Any

from pipelines.catalog.dataset import Dataset

# ----------------------------------------------------------------------------------------------------------------------
# The record of a trainer's folder. It can be anywhere, so it is migrated when read, and the next export saves it.

FIXED = "fixed"
"""Marks a file that keeps its size and its frames, whatever the planner would choose."""


def migrated_folder(record: dict[str, Any]) -> dict[str, Any]:
    """Up to 0.4, other rules chose the sizes and the pieces, and no lengths were recorded. Their files stay."""
    if record["lengths"] or not record["model"]:
        return record
    return record | {"files": {name: file | {FIXED: "yes"} for name, file in record["files"].items()}}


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

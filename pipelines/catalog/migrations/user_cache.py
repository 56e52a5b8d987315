"""The copies of embeddings that releases up to 0.7 kept in the user's cache folder. A removal deletes them."""

import hashlib
import os
from pathlib import Path

from pipelines.catalog.dataset import Dataset


def delete_cached(dataset: Dataset) -> None:
    """Delete a dataset's files. Some releases named them after its real path, and some after the path as typed."""
    folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "clipmill" / "search"
    place = os.path.realpath(dataset.storage.base)
    for name in {place, str(dataset), os.path.relpath(place)}:
        digest = hashlib.sha256(os.fsencode(name)).hexdigest()[:16]
        for path in folder.glob(f"{digest}-*"):
            path.unlink(missing_ok=True)

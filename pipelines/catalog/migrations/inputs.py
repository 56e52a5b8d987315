"""Releases up to 0.7 missed spans and captions that are read today, so their `input_hash` of the same inputs differs.

An upgrade must not cut such videos anew, or bring pruned clips back. So a step marks the dataset, and its next job
takes the inputs of these videos as they are. From then on, a change is a person's.
"""

from collections.abc import Mapping
from typing import Any

import pyarrow.compute as pc

from curation.dataset import parts
from pipelines.catalog.dataset import Dataset

UNCOMPARED = ".uncompared-inputs.json"


def mark_inputs(_: dict[str, Any], dataset: Dataset) -> dict[str, Any] | None:
    """Mark any dataset that a job can continue. Finding out who curated its videos would read all of `sources/`."""
    return {} if dataset.storage.exists("sources") and not dataset.storage.exists(parts.NAME) else None


def accepted_sources(dataset: Dataset, hashes: Mapping[str, int]) -> list[dict[str, Any]]:
    """Return the new rows of those sources that keep their clips. `hashes`: by URI, the ones that differ now."""
    if not hashes or not dataset.storage.exists(UNCOMPARED):
        return []
    version = pc.field("clipmill_version")
    # 0.7 missed only the sidecars of an object with a `?` in its key.
    lacks_sidecars = pc.match_substring(pc.field("source_uri"), "?") & (pc.field("input_hash") == 0)
    was_misread = version.is_null() | (pc.starts_with(version, "0.7.") & lacks_sidecars)
    rows = dataset.sources(list(hashes)).filter(was_misread & (pc.field("status") == "ok")).to_pylist()
    return [row | {"input_hash": hashes[row["source_uri"]]} for row in rows]

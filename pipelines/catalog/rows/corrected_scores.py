"""Scores of corrected clips: `edits/scores.parquet`. The rows in `clips/` keep theirs, so an undo needs no scoring.

One row for each state in which a clip was scored, the latest last: `clip_id`, the `key` of its correction, and the
measured columns as a JSON object in `values`. Scores are added in a transaction.
"""

import json
from collections.abc import Collection, Iterable
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import SchemaError
from curation.dataset.segment import parquet_bytes
from pipelines.catalog.dataset import Dataset

NAME = "scores.parquet"
_FILE = f"edits/{NAME}"
_ROWS = pa.schema([(name, pa.string()) for name in ("clip_id", "key", "values")])
_BEFORE_KEY = "@"

Measured = dict[str, dict[str, dict[str, Any]]]
"""Columns by clip id and key."""


def scoring_id(clip_id: str, key: str) -> str:
    """The `clip_id` under which a corrected clip is scored. It matches no row of `clips/`."""
    return f"{clip_id}{_BEFORE_KEY}{key}"


def read_scores(dataset: Dataset) -> Measured:
    """Raises SchemaError if the file is damaged."""
    found: Measured = {}
    try:
        for row in dataset.read_table(_FILE).to_pylist():
            found.setdefault(row["clip_id"], {})[row["key"]] = json.loads(row["values"])
    except FileNotFoundError:
        pass
    except ValueError, KeyError:
        raise SchemaError(f"{dataset}: {_FILE} is damaged; delete it and run `clipmill score`") from None
    return found


def of_corrected_clips(scored: pa.Table) -> pa.Table:
    """Return those of these new scores that have a `scoring_id`."""
    return scored.filter(pc.match_substring(scored["clip_id"], _BEFORE_KEY))


def add_scores(dataset: Dataset, scored: pa.Table) -> None:
    """Store those of these new scores that have a `scoring_id`."""
    rows = of_corrected_clips(scored).to_pylist()
    if not rows:
        return
    measured = read_scores(dataset)
    for row in rows:
        clip_id, key = row.pop("clip_id").split(_BEFORE_KEY)
        states = measured.setdefault(clip_id, {})
        states[key] = states.pop(key, {}) | row
    _write(dataset, measured)


def copy_scores(part: Dataset, merged: Dataset, clip_ids: Iterable[str]) -> None:
    """Give a merged dataset the scores that a part has of these clips. Its own come later, and so count."""
    theirs = read_scores(part)
    if copied := theirs.keys() & clip_ids:
        measured = read_scores(merged)
        for clip_id in sorted(copied):
            ours = measured.get(clip_id, {})
            only_theirs = {key: scores for key, scores in theirs[clip_id].items() if key not in ours}
            measured[clip_id] = only_theirs | {key: theirs[clip_id].get(key, {}) | ours[key] for key in ours}
        _write(merged, measured)


def forget_scores(dataset: Dataset, clip_ids: Iterable[str]) -> None:
    """Erase the scores of these clips."""
    measured = read_scores(dataset)
    if gone := measured.keys() & clip_ids:
        _write(dataset, {clip_id: states for clip_id, states in measured.items() if clip_id not in gone})


def drop_columns(dataset: Dataset, columns: Collection[str]) -> None:
    """Erase these columns from every state of every clip."""
    measured = read_scores(dataset)
    found = [(scores, name) for states in measured.values() for scores in states.values() for name in columns]
    if found := [(scores, name) for scores, name in found if name in scores]:
        for scores, name in found:
            del scores[name]
        _write(dataset, measured)


def _write(dataset: Dataset, measured: Measured) -> None:
    rows = [
        {"clip_id": clip_id, "key": key, "values": json.dumps(values, default=float)}
        for clip_id, states in measured.items()
        for key, values in states.items()
    ]
    dataset.storage.write(_FILE, parquet_bytes(pa.Table.from_pylist(rows, _ROWS)))

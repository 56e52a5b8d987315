"""Change some rows of a saved decision and leave the others, file by file: after a removal or a correction.

The caller is in a `transaction`.
"""

import zlib
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.large_columns import id_numbers
from curation.dataset.schema import BY_HAND
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import (
    FOLDER,
    MANIFEST,
    DecisionPart,
    Entry,
    decision_parts,
    store,
    write_rows,
)
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.verdicts.bounds import Bound
from pipelines.catalog.verdicts.holders import Reason, columns_read
from pipelines.catalog.verdicts.outcome import checksum
from pipelines.catalog.verdicts.reasons import reasons
from pipelines.catalog.verdicts.records import decided_part
from pipelines.catalog.verdicts.split import Split, split_of


def saved_rows(dataset: Dataset, name: str, clip_ids: pa.Array) -> pa.Table:
    """The rows of these clips."""
    return pa.concat_tables(over_parts(_saved, decision_parts(dataset, name), clip_ids, step=f"reading {name}"))


def _saved(part: DecisionPart, clip_ids: pa.Array) -> pa.Table:
    return _with(part.read(), clip_ids)


def current_rows(scores: Snapshot, bounds: Sequence[Bound], clip_ids: pa.Array) -> list[pa.Table]:
    """The rows that these clips would get now."""
    found, only = reasons(scores, bounds), with_ids(scores, clip_ids.to_pylist())
    given = (found, split_of(bound.rule for bound in bounds), clip_ids)
    return list(scores.map(_current, *given, step="deciding", columns=columns_read(found), only=only))


def _current(part: PartScores, found: Sequence[Reason], split: Split | None, clip_ids: pa.Array) -> pa.Table:
    return _with(decided_part(part, found, split), clip_ids)


def is_current(dataset: Dataset, name: str, scores: Snapshot, bounds: Sequence[Bound], ignored: pa.Array) -> bool:
    """Whether the bounds give the saved rows, apart from those of the `ignored` clips."""
    found = reasons(scores, bounds)
    saved = over_parts(_saved_sum, decision_parts(dataset, name), ignored, step=f"reading {name}")
    now = scores.map(_current_sum, found, ignored, step=f"checking {name}", columns=columns_read(found))
    return (sum(saved) - sum(now)) % 2**64 == 0


def _saved_sum(part: DecisionPart, ignored: pa.Array) -> int:
    return _checksum(_without(part.read(["clip_id", "reasons"]), ignored))


def _current_sum(part: PartScores, found: Sequence[Reason], ignored: pa.Array) -> int:
    return _checksum(_without(decided_part(part, found), ignored))


def _checksum(rows: pa.Table) -> int:
    texts = pc.binary_join(rows["reasons"], "\n").combine_chunks().dictionary_encode()
    numbers = np.array([zlib.crc32(text.encode()) for text in texts.dictionary.to_pylist()], np.uint64)
    return checksum(id_numbers(rows["clip_id"]), numbers[texts.indices.to_numpy()])


def change_choices(record: dict[str, Any], choices: Mapping[str, str | None]) -> bool:
    """Set or remove manual choices in a decision's record. Returns whether that changed any."""
    rule = record["rules"].get(BY_HAND.name, {}).get("rule", {})
    before = {clip_id: choice for choice in ("keep", "drop") for clip_id in rule.get(choice, ())}
    after = {clip_id: choice for clip_id, choice in {**before, **choices}.items() if choice}
    if after == before:
        return False
    entry = record["rules"].setdefault(BY_HAND.name, {"rule": {}, "resolved": {}})
    for lists in (entry["rule"], entry["resolved"]):
        for choice in ("keep", "drop"):
            lists[choice] = [clip_id for clip_id in after if after[clip_id] == choice]
    return True


def replace_rows(dataset: Dataset, record: dict[str, Any], clip_ids: pa.Array, added: Sequence[pa.Table] = ()) -> None:
    """Save the decision with this record, without the rows of these clips, and with the added ones."""
    parts = decision_parts(dataset, record["name"])
    if not parts[0].file.startswith(f"{FOLDER}/"):
        saved = parts[0].read()
        rows = pa.concat_tables([_without(saved, clip_ids), *(each.cast(saved.schema) for each in added)])
        store(dataset, record, saved.schema, rows.sort_by("clip_id").to_batches())
        return
    entries = list(over_parts(_rewritten, parts, clip_ids, step=f"writing {record['name']}"))
    entries += [write_rows(dataset.storage, rows, None) for rows in added]
    store(dataset, record, MANIFEST, pa.Table.from_pylist(entries, MANIFEST).to_batches())


def _rewritten(part: DecisionPart, clip_ids: pa.Array) -> Entry:
    rows = _without(part.read(), clip_ids)
    return asdict(part) if len(rows) == part.clips else write_rows(Storage(part.root), rows, part.clips_file)


def _with(rows: pa.Table, clip_ids: pa.Array) -> pa.Table:
    return rows.filter(pc.is_in(rows["clip_id"], clip_ids))


def _without(rows: pa.Table, clip_ids: pa.Array) -> pa.Table:
    return rows.filter(pc.invert(pc.is_in(rows["clip_id"], clip_ids)))

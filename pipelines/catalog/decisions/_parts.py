"""The rows of a decision, in one file or in many.

A small dataset's rows are in `decisions/NAME.parquet` itself. That file of a large dataset is a list (`MANIFEST`) of
files in `decisions/parts/`, one for each file of `clips/` and in its order of rows. These are named after their
content and never change, so decisions share them, and replacing the list replaces the decision at once.
"""

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.sql import connect
from pipelines.catalog.verdicts.decide import decided_part, judge_part
from pipelines.catalog.verdicts.reasons import Bound, Reason, columns_read, occurring, reasons
from pipelines.catalog.verdicts.split import COLUMN, SPLITS, held_out

FOLDER = "decisions/parts"
VERSION = 2
"""The format version of a decision that is a list of files. One with its own rows has version 1."""
MANIFEST: pa.Schema = pa.schema(
    [
        pa.field("file", pa.string(), metadata={"doc": "in the dataset; has the columns clip_id, keep and reasons"}),
        pa.field("clips_file", pa.string(), metadata={"doc": "of clips/, whose rows these were when they were made"}),
        pa.field("clips", pa.int64()),
        pa.field("kept", pa.int64()),
    ],
    metadata={"clipmill_schema": str(VERSION)},
)

Entry = dict[str, Any]
"""A row of `MANIFEST`."""


@dataclass(frozen=True)
class DecisionPart:
    """One file with rows of a decision. It holds none, so it can be sent to a task.

    Attributes:
        clips_file: the file of `clips/` that it was made from; None if it has clips of any. The dataset may have
            changed since, so compare `clip_id` before you rely on the order.
    """

    root: str
    file: str
    clips_file: str | None
    clips: int
    kept: int

    def read(self, columns: Sequence[str] | None = None) -> pa.Table:
        """By default `clip_id`, `keep`, `reasons` and, with a validation split, `split`. Raises OSError."""
        storage = Storage(self.root)
        try:
            data = storage.read(self.file)
        except FileNotFoundError:
            raise OSError(f"{storage.url(self.file)} is missing; try again, or make the decision again") from None
        return pq.ParquetFile(arrow_file(data)).read(columns, use_threads=False)


class PartedRows:
    """The rows in many files, read like a `pq.ParquetFile`."""

    def __init__(self, parts: Sequence[DecisionPart]) -> None:
        self.parts = parts

    def read(self, columns: list[str] | None = None) -> pa.Table:
        """All of them, sorted by clip_id as those of one file are."""
        names = None if columns is None else list(dict.fromkeys([*columns, "clip_id"]))
        table = pa.concat_tables(part.read(names) for part in self.parts)
        ordered = connect().from_arrow(table).order("clip_id").to_arrow_table()  # Arrow cannot sort 2 GB of text
        return ordered.cast(table.schema).select(columns or table.column_names)

    def iter_batches(self, columns: list[str] | None = None) -> Iterator[pa.RecordBatch]:
        """File by file."""
        for part in self.parts:
            yield from part.read(columns).to_batches()


def fraction_of(bounds: Sequence[Bound]) -> Fraction | None:
    """Of the validation split, if there is one."""
    return next((bound.rule.fraction for bound in bounds if bound.rule.fraction is not None), None)


def part_rows(part: PartScores, found: Sequence[Reason], fraction: Fraction | None) -> pa.Table:
    """The rows for a part's clips, in their order."""
    rows = decided_part(part, found)
    if fraction is None:
        return rows
    return rows.append_column(COLUMN, pa.array(SPLITS).take(held_out(part, fraction).view(np.int8)))


def write_parts(scores: Snapshot, bounds: Sequence[Bound]) -> list[Entry]:
    """Write the rows of a large dataset. They are nobody's until a manifest lists them."""
    found = reasons(scores, bounds)
    return list(scores.map(_write_part, found, fraction_of(bounds), step="writing rows", columns=columns_read(found)))


def write_unsaved(scores: Snapshot, bounds: Sequence[Bound], folder: str) -> list[DecisionPart]:
    """Write the rows that the bounds would give into a folder of this machine, a file for each part."""
    found = reasons(scores, bounds)
    entries = scores.map(_unsaved_part, found, folder, step="applying the rules", columns=columns_read(found))
    return [DecisionPart(folder, **entry) for entry in entries]


def _unsaved_part(part: PartScores, found: Sequence[Reason], folder: str) -> Entry:
    return write_rows(Storage(folder), decided_part(part, found), part.file.name)


def _write_part(part: PartScores, found: Sequence[Reason], fraction: Fraction | None) -> Entry:
    judge_part(part, found)  # stored for the record and the report, while the scores are in memory
    entry = part.reused(_new_part, occurring(found), fraction)
    return entry if Storage(part.file.root).exists(entry["file"]) else _new_part(part, found, fraction)


def _new_part(part: PartScores, found: Sequence[Reason], fraction: Fraction | None) -> Entry:
    return write_rows(Storage(part.file.root), part_rows(part, found, fraction), part.file.name)


def write_rows(storage: Storage, rows: pa.Table, clips_file: str | None) -> Entry:
    """Write one file of `FOLDER`."""
    sink = pa.BufferOutputStream()
    pq.write_table(rows, sink, compression="zstd", use_dictionary=["reasons.list.element", COLUMN.name])
    data = memoryview(sink.getvalue())
    file = f"{FOLDER}/{hashlib.sha256(data).hexdigest()[:32]}.parquet"
    storage.write(file, data)
    return {"file": file, "clips_file": clips_file, "clips": len(rows), "kept": int(np.count_nonzero(rows["keep"]))}

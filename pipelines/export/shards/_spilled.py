"""Samples on their way from the task that plans a group of parts to the tasks that write its shards.

They wait in a temporary Parquet file beside the shards, a row group for each shard, so none passes through the driver.
"""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import ceil
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.clips.delivery import COLUMNS
from curation.dataset.schema import CLIPS
from curation.dataset.storage import Storage
from pipelines.catalog.tables.tasks import show_step
from pipelines.export.shards._encoded import encoding_key, find_encoded
from pipelines.export.shards._kept_files import KeptPart, connected
from pipelines.export.shards._samples import POINTERS, EncodedCopy, Sample, SampleFormat, delivered, samples
from pipelines.export.shards.layout import ShardLimits, placed_among, plan

_SORTED_AT_ONCE = 16_384  # DuckDB runs out of memory when it sorts 120,000 rows of all columns
_OF_ROW = tuple(dict.fromkeys(["clip_id", "source_id", "start_s", "copied_s", *POINTERS, *COLUMNS]))
_SPILLED = pa.schema(
    [*map(CLIPS.field, _OF_ROW), ("meta", pa.binary()), ("caption", pa.binary()), ("encoded", pa.string())]
)


class Piece(NamedTuple):
    """The samples that one group gives to one shard. `shard`: None for a new one."""

    file: str
    row_group: int
    shard: int | None
    codecs: Counter[str]


class Group(NamedTuple):
    """Parts that are sorted together, the shards that may have some of their clips, and where their samples go."""

    parts: Sequence[KeptPart]
    shards: Sequence[int]
    spill: str
    encoded_in: Sequence[str]
    """The shards of any export that may have encodings of these clips."""


def spill(
    group: Group, split: str, folder: str, format: SampleFormat, limits: ShardLimits, is_alone: bool
) -> list[Piece]:
    """Plan the shards of a group, and write their samples. `is_alone`: no other group shows progress."""
    storage, pieces = group.parts[0].storage, list[Piece]()
    rows = pa.concat_tables(each.read(split) for each in group.parts)
    encoded = find_encoded(storage, group.encoded_in, rows["clip_id"])
    placed = placed_among(storage, folder, group.shards, rows["clip_id"])
    with (
        storage.new_file(group.spill) as file,
        pq.ParquetWriter(file, _SPILLED, compression="zstd", write_statistics=False) as writer,
    ):
        for _, some in plan(_in_order(rows, group.parts[0].edited, placed, format), *limits, first=0):
            stored = []
            for sample in some:
                copy = encoded.get(encoding_key(sample) or "") if encoded else None
                made = {"meta": sample.meta, "caption": sample.caption, "encoded": copy and json.dumps(copy)}
                stored.append(sample.row | sample.stored | made)
            writer.write_table(pa.Table.from_pylist(stored, _SPILLED), row_group_size=len(some))
            pieces.append(Piece(group.spill, len(pieces), some[0].shard, Counter(each.row["codec"] for each in some)))
            if is_alone:
                show_step("planning shards", len(pieces), max(len(pieces), ceil(len(rows) / limits.clips)))
    return pieces


def _in_order(rows: pa.Table, edited: Sequence[pa.Table], placed: pa.Table, format: SampleFormat) -> Iterator[Sample]:
    """Yield the `samples` of these rows. Only their keys are sorted as a whole."""
    shards = placed["shard"].take(pc.index_in(rows["clip_id"], placed["clip_id"]))
    keys = pa.table({"shard": shards, "clip_id": rows["clip_id"]})
    order = pc.sort_indices(keys, [("shard", "ascending"), ("clip_id", "ascending")]).to_numpy()  # nulls come last
    for start in range(0, len(order), _SORTED_AT_ONCE):
        is_next = np.zeros(len(order), bool)
        is_next[order[start : start + _SORTED_AT_ONCE]] = True
        with connected(rows.filter(is_next).combine_chunks(), edited) as con:
            con.register("placed", keys.filter(is_next))
            yield from samples(con, format)


@dataclass(frozen=True)
class Spilled:
    """The samples of one shard."""

    pieces: Sequence[Piece]
    format: SampleFormat

    def read(self, storage: Storage) -> list[Sample]:
        found = []
        for piece in self.pieces:
            with storage.open(piece.file) as stream:
                rows = pq.ParquetFile(stream, pre_buffer=True).read_row_group(piece.row_group, use_threads=False)
            for row in rows.to_pylist():
                delivery, _ = delivered(row, self.format)
                copy = EncodedCopy(*json.loads(row["encoded"])) if row["encoded"] else None
                found.append(Sample(row, row.pop("meta"), row.pop("caption"), delivery, encoded=copy))
        return sorted(found, key=lambda sample: sample.row["clip_id"])

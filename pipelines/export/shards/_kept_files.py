"""The kept clips of a large dataset, one file of `clips/` at a time. All of this runs in tasks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.storage import Storage
from curation.decisions.score_table import connect, view_clips
from curation.decisions.split import COLUMN
from curation.decisions.stale import count_stale
from pipelines.catalog.decide import DecisionPart
from pipelines.catalog.parts import ClipPart
from pipelines.catalog.snapshot import join_edits
from pipelines.export.shards._contents import Contents
from pipelines.export.shards._samples import RELATIVE
from pipelines.export.shards._survey import Survey
from workers.tasks import threads

_UNREAD = ("embedding", "fingerprint")
_NOT_IN_SAMPLES = (*_UNREAD, *RELATIVE, "place", "media_file", "media_offset", "thumbnail_offset", "thumbnail_size")


@dataclass(frozen=True)
class KeptFile:
    """A file of `clips/`, the parts of the decision that can name its clips, and the dataset's edited texts."""

    part: ClipPart
    decided: Sequence[DecisionPart]
    edited: Sequence[pa.Table]

    def read(self, split: str) -> pa.Table:
        """The kept rows of a split; all of them for the split "", that of a decision without splits."""
        is_kept = pc.field("keep") & (pc.field(COLUMN.name) == split) if split else pc.field("keep")
        columns = ["clip_id", "keep", *([COLUMN.name] if split else [])]
        ids = [chunk for each in self.decided for chunk in each.read(columns).filter(is_kept)["clip_id"].chunks]
        return rows_of(self.part, pa.chunked_array(ids, pa.string()))


def rows_of(part: ClipPart, clip_ids: pa.ChunkedArray) -> pa.Table:
    """Of these clips, without their vectors."""
    names = [name for name in part.schema.names if name not in _UNREAD]
    rows = part.read(names) if len(clip_ids) else part.schema.empty_table().select(names)
    return rows.filter(pc.is_in(rows["clip_id"], clip_ids))


def connected(rows: pa.Table, edited: Sequence[pa.Table]) -> duckdb.DuckDBPyConnection:
    """A connection whose relation `clips` has these rows, as `Clips.connect` gives them."""
    con = connect(threads=threads())
    view_clips(con, rows)
    join_edits(con, edited)
    return con


def surveyed(file: KeptFile, split: str, crop_limit: float | None) -> dict[str, Any]:
    """All that an export needs of a file but its samples, as plain data. `digest` is of appended samples."""
    rows = file.read(split)
    with connected(rows, file.edited) as con:
        hashed = f"SELECT * EXCLUDE ({', '.join(_NOT_IN_SAMPLES)}) FROM clips"
        ((digest,),) = con.execute(f"SELECT sum(hash(sample)) FROM ({hashed}) sample").fetchall()
        found = {"clips": len(rows), "digest": str(digest), "survey": vars(Survey.of(con))}
        found["contents"] = vars(Contents.of(con))
    affected, scores = count_stale([rows] if len(rows) else [], file.part.schema, crop_limit)
    return found | {"stale_clips": affected, "stale_scores": dict(scores)}


def contents_without_errors(file: KeptFile, split: str, errors: str) -> Mapping[str, Any]:
    """`Contents` of a file's kept clips but those that the dataset's file `errors` lists."""
    rows, storage = file.read(split), Storage(file.part.root)
    with storage.fs.open(storage.path(errors), "rb") as stream:
        for batch in pq.ParquetFile(stream).iter_batches(columns=["clip_id"]):
            if pc.any(pc.is_in(rows["clip_id"], batch["clip_id"])).as_py():
                rows = rows.filter(pc.invert(pc.is_in(rows["clip_id"], batch["clip_id"])))
    with connected(rows, file.edited) as con:
        return vars(Contents.of(con))

"""The kept clips of a dataset, one part at a time. Tasks read them."""

from __future__ import annotations

import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.clips.delivery import CONVERTED_CODEC, DISPLAY_TRANSFORM, TONE_MAPPED
from curation.dataset.job_inputs import count_secrets
from curation.dataset.schema import POINTERS
from curation.errors import writing_scratch
from curation.scorers.captions.scorer import ORIGINALS
from curation.storage.storage import Storage
from pipelines.catalog.decisions.files import DecisionPart
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores.database import join_edits
from pipelines.catalog.statistics.flawed_captions import count_unrepaired
from pipelines.catalog.tables.sql import connect, quote, view_clips
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.verdicts.split import COLUMN
from pipelines.catalog.verdicts.stale import count_stale
from pipelines.export.shards._contents import Contents
from pipelines.export.shards._samples import RELATIVE
from workers.tasks import threads

_ROWS_IN_MEMORY = 100_000
_UNREAD = ("embedding", "fingerprint", "copy_signature")
_LOCATION = ("place", *(name for name in POINTERS if name != "media_size"))
_NOT_IN_SAMPLES = (*_UNREAD, *RELATIVE, *ORIGINALS, *_LOCATION)


@dataclass(frozen=True)
class KeptPart:
    """Files of `clips/`, the files of the decision that can name their clips, and the dataset's edited texts."""

    files: Sequence[ClipPart]
    decided: Sequence[DecisionPart]
    edited: Sequence[pa.Table]

    @property
    def name(self) -> str:
        return self.files[0].name

    @property
    def schema(self) -> pa.Schema:
        return self.files[0].schema

    @property
    def storage(self) -> Storage:
        return Storage(self.files[0].root)

    def ids(self, split: str) -> pa.ChunkedArray:
        """Of the clips that `decided` keeps in a split; of all for the split "", that of a decision without splits."""
        is_kept = pc.field("keep") & (pc.field(COLUMN.name) == split) if split else pc.field("keep")
        columns = ["clip_id", "keep", *([COLUMN.name] if split else [])]
        ids = [chunk for each in self.decided for chunk in each.read(columns).filter(is_kept)["clip_id"].chunks]
        return pa.chunked_array(ids, pa.string())

    def read(self, split: str) -> pa.Table:
        """The kept rows of a split."""
        ids = self.ids(split)
        tables = (rows_of(file, ids) for file in self.files)
        if len(self.files) == 1 or len(ids) <= _ROWS_IN_MEMORY:
            return pa.concat_tables(tables)
        return _memory_mapped(tables)

    def tars(self) -> Counter[str]:
        """The number of kept clips by `media_file`."""
        rows = pa.concat_tables(file.read(["clip_id", "media_file"]) for file in self.files)
        return Counter(rows["media_file"].filter(pc.is_in(rows["clip_id"], self.ids(""))).to_pylist())


def _memory_mapped(tables: Iterator[pa.Table]) -> pa.Table:
    """Concatenate tables in a temporary file, since the million rows that a part can have take gigabytes."""
    first = next(tables)
    with tempfile.NamedTemporaryFile(prefix="clipmill-") as file:
        with writing_scratch(file.name), pa.ipc.new_file(file.name, first.schema) as writer:
            for table in chain([first], tables):
                writer.write_table(table)
        return pa.ipc.open_file(pa.memory_map(file.name)).read_all()


def matched_by_name(
    files: Sequence[ClipPart], decided: Sequence[DecisionPart], edited: Sequence[pa.Table]
) -> list[KeptPart]:
    """Each file with the decision's rows that were made from it, and with those that can be of any."""
    by_file = defaultdict[str | None, list[DecisionPart]](list)
    for each in decided:
        by_file[each.clips_file].append(each)
    return [KeptPart([file], by_file[file.name] + by_file[None], edited) for file in files]


def matched_by_clips(
    files: Sequence[ClipPart], decided: Sequence[DecisionPart], edited: Sequence[pa.Table]
) -> list[KeptPart]:
    """The same after a compaction or a merge has moved clips to other files. It reads all ids."""
    with connect() as con:
        _insert_ids(con, "stored", over_parts(ClipPart.read, files, ["clip_id"], step="finding moved clips"))
        _insert_ids(con, "decided", over_parts(DecisionPart.read, decided, ["clip_id"], step="reading the decision"))
        pairs = "SELECT DISTINCT stored.file, decided.file FROM stored JOIN decided USING (clip) ORDER BY ALL"
        matched = defaultdict[int, list[DecisionPart]](list)
        for file, its_rows in con.execute(pairs).fetchall():
            matched[file].append(decided[its_rows])
    return [KeptPart([file], matched[number], edited) for number, file in enumerate(files)]


def _insert_ids(con: duckdb.DuckDBPyConnection, table: str, files: Iterable[pa.Table]) -> None:
    con.execute(f"CREATE TABLE {table} (clip UBIGINT, file INTEGER)")
    for number, ids in enumerate(files):
        con.register("ids", ids)
        con.execute(f"INSERT INTO {table} SELECT hash(clip_id), {number} FROM ids")


def rows_of(part: ClipPart, clip_ids: pa.ChunkedArray) -> pa.Table:
    """Of these clips, without their vectors."""
    names = [name for name in part.schema.names if name not in _UNREAD]
    wanted, found = set(clip_ids.to_pylist()), []
    for rows in part.batches(names) if wanted else ():
        found.append(rows.filter(pa.array([each in wanted for each in rows["clip_id"].to_pylist()], pa.bool_())))
    return pa.concat_tables(found) if found else part.schema.empty_table().select(names)


def connected(rows: pa.Table, edited: Sequence[pa.Table]) -> duckdb.DuckDBPyConnection:
    """A connection whose relation `clips` has these rows, as `Clips.connect` gives them."""
    con = connect(threads=threads())
    view_clips(con, rows)
    join_edits(con, edited)
    return con


def exported_schema(stored: pa.Schema, edited: Sequence[pa.Table]) -> pa.Schema:
    """Of the relation `clips` of `connected`."""
    with connected(stored.empty_table(), edited) as con:
        return con.table("clips").limit(0).to_arrow_table().schema


def surveyed(part: KeptPart, split: str, crop_limit: float | None) -> dict[str, Any]:
    """All that an export needs of a part but its samples, as plain data. `digest` is of appended samples."""
    rows = part.read(split)
    with connected(rows, part.edited) as con:
        hashed = f"SELECT * EXCLUDE ({', '.join(_NOT_IN_SAMPLES)}) FROM clips"
        ((digest,),) = con.execute(f"SELECT sum(hash(sample)) FROM ({hashed}) sample").fetchall()
        found = {"clips": len(rows), "digest": str(digest), "survey": vars(Survey.of(con))}
        found["contents"] = vars(Contents.of(con, trims=crop_limit is not None))
    affected, scores = count_stale([rows] if len(rows) else [], part.schema, crop_limit)
    edited_captions, _ = part.edited
    found["flawed_captions"] = count_unrepaired(rows, edited_captions["clip_id"])
    found["secret_urls"] = count_secrets(rows["source_uri"])
    return found | {"stale_clips": affected, "stale_scores": dict(scores)}


def contents_without_errors(part: KeptPart, split: str, errors: str, trims: bool) -> Mapping[str, Any]:
    """`Contents` of a part's kept clips but those that the dataset's file `errors` lists."""
    rows, storage = part.read(split), part.storage
    with storage.fs.open(storage.path(errors), "rb") as stream:
        for batch in pq.ParquetFile(stream).iter_batches(columns=["clip_id"]):
            if pc.any(pc.is_in(rows["clip_id"], batch["clip_id"])).as_py():
                rows = rows.filter(pc.invert(pc.is_in(rows["clip_id"], batch["clip_id"])))
    with connected(rows, part.edited) as con:
        return vars(Contents.of(con, trims=trims))


# ----------------------------------------------------------------------------------------------------------------------
# What an export must know of its clips before it makes their samples. Surveys of parts of the clips add up.


@dataclass(frozen=True)
class Survey:
    """Of some clips.

    Attributes:
        filled: the columns in which some clip has a value.
        is_any_cropped: some clip has a manual crop.
        is_any_rendered: some clip is re-encoded in the default format, whatever the decision.
    """

    filled: list[str]
    is_any_cropped: bool
    is_any_rendered: bool

    @classmethod
    def of(cls, con: duckdb.DuckDBPyConnection) -> Survey:
        """Of the relation `clips`."""
        names = con.table("clips").columns
        is_converted = f"codec = '{CONVERTED_CODEC}' OR tone_mapping IN {TONE_MAPPED} OR {DISPLAY_TRANSFORM}"
        rendered = f"count_if({is_converted} OR correction IS NOT NULL)"
        counts = ", ".join(["count(manual_left)", rendered, *(f"count(c.{quote(name)})" for name in names)])
        ((cropped, changed, *found),) = con.execute(f"SELECT {counts} FROM clips c").fetchall()
        return cls([name for name, number in zip(names, found, strict=True) if number], bool(cropped), bool(changed))

    @classmethod
    def sum(cls, parts: Iterable[Survey]) -> Survey:
        found = list(parts)
        filled = sorted(set(chain.from_iterable(each.filled for each in found)))
        return cls(filled, any(each.is_any_cropped for each in found), any(each.is_any_rendered for each in found))

"""Check that a dataset holds the clips that its table of videos reports.

Only four narrow columns of the clips and the listing of the media are read, so every job can end with this check.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.segment import PRUNED
from curation.source import failed_row
from pipelines.catalog.dataset import Dataset, is_compacted
from pipelines.catalog.tables.files import numbered
from pipelines.catalog.tables.source_files import FIND_OUTDATED
from pipelines.catalog.tables.spill import enough_room, insert, number, spilling
from pipelines.catalog.words.formatting import clip_count, count, some_of
from pipelines.job.output import job_transaction
from pipelines.store.commit import replace_sources
from workers.tasks import each

_FILES_AT_ONCE = 8
_SOURCES = pa.schema({"source_uri": pa.string(), "source_id": pa.string(), "status": pa.string(), "clips": pa.int32()})
_STORED = pa.schema({"source_id": pa.string(), "media_file": pa.string(), "end": pa.int64(), "is_final": pa.bool_()})
_TARS = pa.schema({"media_file": pa.string(), "bytes": pa.int64()})
_DAMAGE = f"""
{FIND_OUTDATED};
CREATE VIEW curated AS FROM rows ANTI JOIN outdated USING (file, place) WHERE status = 'ok';
CREATE TABLE unplayable AS
    SELECT source_id, media_file FROM stored SEMI JOIN curated USING (source_id) LEFT JOIN tars USING (media_file)
    WHERE media_file != '{PRUNED}' AND coalesce(bytes < "end", true);
CREATE TABLE rowless AS
    SELECT source_id, clips - coalesce(found, 0) AS clips
    FROM curated LEFT JOIN (SELECT source_id, count(*) AS found FROM stored GROUP BY ALL) USING (source_id)
    WHERE clips > coalesce(found, 0);
CREATE TABLE damaged AS
    SELECT source_uri FROM curated
    WHERE source_id IN (SELECT source_id FROM unplayable UNION ALL SELECT source_id FROM rowless);
"""


@dataclass
class Verdict:
    """What a check has found.

    Attributes:
        videos, clips: what the table of videos reports.
        problems: one sentence for each kind of damage. There is none for a whole dataset.
        damaged: the URIs of the videos that lack clips or media.
        unreadable: the files of the tables that cannot be read.
    """

    videos: int = 0
    clips: int = 0
    problems: list[str] = field(default_factory=list)
    damaged: list[str] = field(default_factory=list)
    unreadable: list[str] = field(default_factory=list)


def verify(dataset: Dataset) -> Verdict:
    """Compare the videos' counts with the rows of the clips, and those with the media. Raises OSError."""
    con, verdict = spilling(), Verdict()
    with enough_room():
        _load(con, dataset, verdict.unreadable)
        con.execute(_DAMAGE)
    verdict.videos = number(con, "SELECT count(*) FROM curated")
    verdict.clips = number(con, "SELECT sum(clips) FROM curated")
    verdict.damaged = _column(con, "FROM damaged ORDER BY ALL")
    if verdict.unreadable:
        verdict.problems.append(f"these tables cannot be read: {some_of(verdict.unreadable)}")
    if clips := number(con, "SELECT sum(clips) FROM rowless"):
        uris = _column(con, "SELECT source_uri FROM curated SEMI JOIN rowless USING (source_id) ORDER BY ALL")
        verdict.problems.append(f"clips/ lacks the rows of {clip_count(clips)} of {some_of(uris)}")
    if clips := number(con, "SELECT count(*) FROM unplayable"):
        tars = _column(con, "SELECT DISTINCT media_file FROM unplayable ORDER BY ALL")
        verdict.problems.append(f"the media of {clip_count(clips)} are missing or cut off: {some_of(tars)}")
    # The segments of a running job have no row yet, but a compacted file holds only clips whose video has one.
    unknown = "SELECT count(DISTINCT source_id) FROM stored ANTI JOIN rows USING (source_id) WHERE is_final"
    if videos := number(con, unknown):
        verdict.problems.append(f"sources/ lacks the rows of {count(videos)} of the videos that have clips")
    return verdict


def forget_damaged(dataset: Dataset) -> Verdict:
    """Mark the videos that lack clips as failed, so that the job's next run curates them again. Raises Refused.

    Nothing is changed while a table is unreadable, because its rows may still be restored.
    """
    with job_transaction(dataset):
        verdict = verify(dataset)
        if verdict.damaged and not verdict.unreadable:
            said = "its clips were missing from the dataset"
            replace_sources(dataset, [failed_row(uri, "unreadable", said) for uri in verdict.damaged])
    return verdict


def _load(con: duckdb.DuckDBPyConnection, dataset: Dataset, unreadable: list[str]) -> None:
    """Create the tables `rows` (of `sources/`), `stored` and `tars`."""
    insert(con, "rows", numbered(_SOURCES.empty_table()), file=0)
    for index, name in enumerate(dataset.source_files()):
        try:
            insert(con, "rows", numbered(dataset.source_part(name, _SOURCES.names)), file=index)
        except ValueError:
            unreadable.append(f"sources/{name}")
    insert(con, "stored", _STORED.empty_table())
    names = dataset.part_files("clips")
    calls = ((dataset.storage.uri, names[at : at + _FILES_AT_ONCE]) for at in range(0, len(names), _FILES_AT_ONCE))
    for rows, failed in each(_stored_in, calls):
        insert(con, "stored", rows)
        unreadable += failed
    sizes = dataset.media.sizes()
    insert(con, "tars", pa.table([list(sizes), list(sizes.values())], schema=_TARS))


def _stored_in(root: str, names: list[str]) -> tuple[pa.Table, list[str]]:
    """Return where the clips of these files end in their tars, and the files that cannot be read."""
    dataset, tables, failed = Dataset(root), [_STORED.empty_table()], []
    for name in names:
        try:
            rows = dataset.clip_part(name, ["source_id", "media_file", "media_offset", "media_size"])
        except ValueError:
            failed.append(f"clips/{name}")
            continue
        end = pc.add(rows["media_offset"], rows["media_size"])
        is_final = pa.repeat(is_compacted(name), len(rows))
        tables.append(pa.table([rows["source_id"], rows["media_file"], end, is_final], schema=_STORED))
    return pa.concat_tables(tables), failed


def _column(con: duckdb.DuckDBPyConnection, sql: str) -> list[str]:
    return [value for (value,) in con.execute(sql).fetchall()]

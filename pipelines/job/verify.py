"""Check that a dataset holds the clips that its table of videos reports.

Only the footers, five narrow columns of the clips and the listing of the media are read, so every job ends with it.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import open_columns
from curation.dataset.schema import CLIPS, SOURCES
from curation.dataset.segment import PRUNED
from curation.source import failed_row
from pipelines.catalog.dataset import Dataset, is_compacted, is_segment
from pipelines.catalog.tables.files import numbered
from pipelines.catalog.tables.source_files import FIND_OUTDATED
from pipelines.catalog.tables.spill import enough_room, insert, number, spilling
from pipelines.catalog.transaction import undo_late_deletions
from pipelines.catalog.words.formatting import clip_count, count, some_of
from pipelines.job import lowered_minimum
from pipelines.job.output import job_transaction
from pipelines.store.commit import compact, replace_sources
from workers.tasks import each

_FILES_AT_ONCE = 8
_SOURCES = pa.schema({"source_uri": pa.string(), "source_id": pa.string(), "status": pa.string(), "clips": pa.int32()})
_STORED = pa.schema(
    {
        "clip_id": pa.string(),
        "source_id": pa.string(),
        "media_file": pa.string(),
        "end": pa.int64(),
        "is_final": pa.bool_(),
    }
)
_TARS = pa.schema({"media_file": pa.string(), "bytes": pa.int64()})
_DAMAGE = f"""
{FIND_OUTDATED};
CREATE VIEW curated AS FROM rows ANTI JOIN outdated USING (file, place) WHERE status = 'ok';
CREATE TABLE unplayable AS
    SELECT source_id, media_file FROM stored SEMI JOIN curated USING (source_id) LEFT JOIN tars USING (media_file)
    WHERE media_file != '{PRUNED}' AND coalesce(bytes < "end", true);
CREATE TABLE repeated AS
    SELECT source_id, count(*) - 1 AS clips FROM stored SEMI JOIN curated USING (source_id)
    WHERE hash(clip_id) IN (SELECT hash(clip_id) FROM stored GROUP BY ALL HAVING count(*) > 1)
    GROUP BY source_id, clip_id HAVING count(*) > 1;
CREATE TABLE miscounted AS
    SELECT source_id, coalesce(found, 0) - coalesce(repeats, 0) - clips AS difference FROM curated
    LEFT JOIN (SELECT source_id, count(*) AS found FROM stored GROUP BY ALL) USING (source_id)
    LEFT JOIN (SELECT source_id, sum(clips) AS repeats FROM repeated GROUP BY ALL) USING (source_id)
    WHERE difference != 0;
CREATE TABLE rowless AS SELECT source_id, -difference AS clips FROM miscounted WHERE difference < 0;
CREATE TABLE surplus AS SELECT source_id, difference AS clips FROM miscounted WHERE difference > 0;
CREATE VIEW damaged AS
    SELECT source_uri FROM curated WHERE source_id IN (
        SELECT source_id FROM unplayable
        UNION ALL SELECT source_id FROM (FROM rowless UNION ALL FROM repeated UNION ALL FROM surplus)
    );
"""
_WRONG_ROWS = {
    "rowless": "clips/ lacks the rows of {clips} of {videos}",
    "repeated": "clips/ has duplicate rows for {clips} of {videos}",
    "surplus": "clips/ has surplus rows for {clips} of {videos}, which sources/ does not count",
}


@dataclass
class Verdict:
    """What a check has found.

    Attributes:
        videos, clips: what the table of videos reports.
        problems: one sentence for each kind of damage. There is none for a whole dataset.
        damaged: the URIs of the videos that lack clips or media, or have too many rows.
        unreadable: the files of the tables that cannot be read.
        has_only_duplicates: whether duplicate rows are its one problem.
    """

    videos: int = 0
    clips: int = 0
    problems: list[str] = field(default_factory=list)
    damaged: list[str] = field(default_factory=list)
    unreadable: list[str] = field(default_factory=list)
    has_only_duplicates: bool = False


def verify(dataset: Dataset) -> Verdict:
    """Compare the videos' counts with the rows of the clips, and those with the media. Raises OSError."""
    undo_late_deletions(dataset)
    con, verdict = spilling(), Verdict()
    with enough_room():
        _load(con, dataset, verdict.unreadable)
        con.execute(_DAMAGE)
    if dataset.storage.exists(lowered_minimum.NAME):  # short shots are stored before their video's row counts them
        con.execute("DELETE FROM surplus")
    verdict.videos = number(con, "SELECT count(*) FROM curated")
    verdict.clips = number(con, "SELECT sum(clips) FROM curated")
    verdict.damaged = _column(con, "FROM damaged ORDER BY ALL")
    if verdict.unreadable:
        verdict.problems.append(f"these tables cannot be read: {some_of(verdict.unreadable)}")
    for table, problem in _WRONG_ROWS.items():
        if clips := number(con, f"SELECT sum(clips) FROM {table}"):
            uris = _column(con, f"SELECT source_uri FROM curated SEMI JOIN {table} USING (source_id) ORDER BY ALL")
            verdict.problems.append(problem.format(clips=clip_count(clips), videos=some_of(uris)))
    if clips := number(con, "SELECT count(*) FROM unplayable"):
        tars = _column(con, "SELECT DISTINCT media_file FROM unplayable ORDER BY ALL")
        verdict.problems.append(f"the media of {clip_count(clips)} are missing or cut off: {some_of(tars)}")
    # The segments of a running job have no row yet, but a compacted file holds only clips whose video has one.
    unknown = "SELECT count(DISTINCT source_id) FROM stored ANTI JOIN rows USING (source_id) WHERE is_final"
    if videos := number(con, unknown):
        verdict.problems.append(f"sources/ lacks the rows of {count(videos)} of the videos that have clips")
    verdict.has_only_duplicates = len(verdict.problems) == 1 and number(con, "SELECT count(*) FROM repeated") > 0
    return verdict


def forget_damaged(dataset: Dataset) -> Verdict:
    """Mark the damaged videos as failed, so that the job's next run curates them again. Raises Refused.

    Nothing is changed while a table is unreadable, because its rows may still be restored.
    """
    with job_transaction(dataset):
        verdict = verify(dataset)
        if verdict.has_only_duplicates:  # those of a late worker go with a compaction, and the video is not needed
            compact(dataset)
            verdict = verify(dataset)
        if verdict.damaged and not verdict.unreadable:
            said = "its clips were missing from the dataset, or had too many rows"
            replace_sources(dataset, [failed_row(uri, "unreadable", said) for uri in verdict.damaged])
    return verdict


def _load(con: duckdb.DuckDBPyConnection, dataset: Dataset, unreadable: list[str]) -> None:
    """Create the tables `rows` (of `sources/`), `stored` and `tars`."""
    insert(con, "rows", numbered(_SOURCES.empty_table()), file=0)
    for index, name in enumerate(dataset.source_files()):
        try:
            insert(con, "rows", numbered(_checked(dataset, "sources", name, _SOURCES.names)), file=index)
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
            rows = _checked(
                dataset, "clips", name, ["clip_id", "source_id", "media_file", "media_offset", "media_size"]
            )
        except ValueError:
            failed.append(f"clips/{name}")
            continue
        end = pc.add(rows["media_offset"], rows["media_size"])
        is_final = pa.repeat(is_compacted(name), len(rows))
        tables.append(pa.table([rows["clip_id"], rows["source_id"], rows["media_file"], end, is_final], schema=_STORED))
    return pa.concat_tables(tables), failed


def _checked(dataset: Dataset, folder: str, name: str, columns: list[str]) -> pa.Table:
    """Read these columns of a table file whose whole footer is sound. Raises ValueError."""
    with open_columns(dataset.storage, f"{folder}/{name}", download=is_segment(name)) as file:
        file.check_footer()
        return file.read(columns, CLIPS if folder == "clips" else SOURCES)


def _column(con: duckdb.DuckDBPyConnection, sql: str) -> list[str]:
    return [value for (value,) in con.execute(sql).fetchall()]

"""The merged `sources/`, and from which part each video's clips are taken.

DuckDB compares a few columns, and goes to the temporary folder where its memory ends. Only tasks read whole rows.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CONTENT_ID, SOURCES
from curation.dataset.video_identity import file_keys, video_ids
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.commit import stage_file
from pipelines.catalog.tables.files import in_groups, names_after, numbered
from pipelines.catalog.tables.spill import insert
from pipelines.catalog.tables.sql import connect
from pipelines.catalog.tables.tasks import wide_tasks
from pipelines.changes.merging._columns import replaced
from pipelines.changes.merging._members import Member, reading
from pipelines.errors import Refused
from pipelines.inputs.removed import COLUMNS, Removed, is_removed
from pipelines.store import commit

_KEYS = [*COLUMNS, "clips", "duplicate_of"]
_ID_DIGITS = 8  # of the id that tells two videos with one name apart

# As in a single job, the copy that is curated already stays, and else the first by name. Two videos may have had the
# same path, on two machines or at two times: since a uri has one row, the later video's gets its id appended.
_CHOSEN = f"""
    CREATE TABLE chosen AS
    WITH candidates AS (
        SELECT found.source_id, found.source_uri, found.member, found.clips,
            coalesce(earlier.source_uri IN (found.source_uri, suffixed), false) AS was_chosen,
            coalesce(earlier.source_uri = found.source_uri, false) AS had_name,
            was_chosen AND earlier.input_hash IS NOT DISTINCT FROM found.input_hash AS is_unchanged, suffixed,
            earlier.clips IS NOT DISTINCT FROM found.clips AS had_clips
        FROM (SELECT *, source_uri || '#' || source_id[:{_ID_DIGITS}] AS suffixed FROM found WHERE status = 'ok') found
        LEFT JOIN earlier USING (source_id)
        QUALIFY row_number() OVER (PARTITION BY source_id ORDER BY was_chosen DESC, found.source_uri, member) = 1
    )
    SELECT source_id, member, clips, is_unchanged, source_uri AS found_uri,
        if(row_number() OVER (PARTITION BY source_uri ORDER BY had_name DESC, member) = 1, source_uri, suffixed) AS uri,
        had_name, had_clips
    FROM candidates
"""

# Earlier releases stored no content hash, so their spans of one file are recognised by its size and checksum. They take
# the hash that any part has, and else the id of the whole video or of one of them.
_VIDEOS = f"""
    CREATE TABLE same_file AS
    WITH curated AS (FROM found WHERE status = 'ok' AND file_key IS NOT NULL), files AS (
        SELECT file_key, first(video ORDER BY {CONTENT_ID} IS NULL, input_hash != 0, video) AS new FROM curated
        WHERE hash(file_key) IN (SELECT hash(file_key) FROM curated WHERE {CONTENT_ID} IS NULL AND input_hash != 0)
        GROUP BY file_key
    )
    SELECT DISTINCT source_id AS old, new FROM (
        SELECT source_id, file_key FROM curated WHERE {CONTENT_ID} IS NULL
        UNION ALL SELECT source_id, file_key FROM earlier WHERE source_id = video
    ) JOIN files USING (file_key) WHERE old != new;
    CREATE VIEW videos AS SELECT source_id, member, video AS own_id, coalesce(new, video) AS video
    FROM found LEFT JOIN same_file ON source_id = old WHERE status = 'ok'
"""

_BUCKETS = """
    CREATE OR REPLACE TABLE buckets AS SELECT source_id, uri, member, is_unchanged, clips, new AS content_id,
        (sum(coalesce(clips, 0)) OVER (ORDER BY source_id) - coalesce(clips, 0))::BIGINT // $rows AS bucket
    FROM chosen LEFT JOIN same_file ON source_id = old WHERE NOT ($only_new AND is_unchanged) ORDER BY source_id
"""

# The few rows that are not taken over as they are. Hashes find the uris that have several rows, of which one stays.
_CHANGES = """
    CREATE TABLE own AS
    SELECT file, place, found.member, status, source_uri, duplicate_of, chosen.uri,
        status = 'ok' AND chosen.member = found.member AS is_chosen, if(is_chosen, chosen.uri, source_uri) AS new_uri
    FROM found LEFT JOIN chosen ON found.source_id = chosen.source_id AND found.status = 'ok';
    CREATE TABLE changes AS
    WITH unusual AS (
        FROM own WHERE is_chosen IS NOT true OR new_uri != source_uri
            OR hash(new_uri) IN (SELECT hash(new_uri) FROM own GROUP BY ALL HAVING count(*) > 1)
    )
    SELECT unusual.file, unusual.place, unusual.new_uri,
        if(unusual.is_chosen, NULL, coalesce(unusual.uri, original.uri)) AS original,
        row_number() OVER (
            PARTITION BY unusual.new_uri ORDER BY unusual.is_chosen DESC, unusual.status = 'failed', unusual.member
        ) = 1 AS stays
    FROM unusual
    LEFT JOIN own original ON unusual.duplicate_of = original.source_uri AND unusual.member = original.member
    ORDER BY unusual.file;
    DROP TABLE own
"""


class _File(NamedTuple):
    """One of a member's `sources/`. `removed`: the places of the rows that are listed as removed."""

    root: str
    name: str
    rows: int
    removed: np.ndarray


class MergedSources:
    """The videos of all members, each once.

    Attributes:
        removed: by the number of a member, how many videos it still has that are listed as removed.
        clips: by the number of a member, how many clips its sources should have.
    """

    def __init__(self, members: Sequence[Member], merged: Dataset, removed: Sequence[Removed]) -> None:
        self._con = con = connect()
        self.removed, self.clips = [0] * len(members), [0] * len(members)
        self._files: list[_File] = []
        insert(con, "found", numbered(_keys(SOURCES.empty_table())), member=0, file=0)
        con.execute("CREATE TABLE earlier AS SELECT * EXCLUDE (member, file, place) FROM found")
        for number, member in enumerate(members):
            for name, table in _tables(member):
                gone = is_removed(table, removed)
                self.removed[number] += table.filter(gone).filter(pc.field("status") == "ok").num_rows
                self.clips[number] += pc.sum(table["clips"]).as_py() or 0
                rows = numbered(_keys(table)).filter(pc.invert(gone))
                insert(con, "found", rows, member=number, file=len(self._files))
                self._files.append(_File(member.dataset.storage.uri, name, len(table), np.flatnonzero(gone)))
        for table in merged.source_parts(_KEYS):
            con.from_arrow(_keys(table).filter(pc.field("status") == "ok")).insert_into("earlier")
        con.execute(_CHOSEN)
        con.execute(_VIDEOS)

    def keeps_all(self) -> bool:
        """Whether every video of the merged dataset stays in it, with its name, description and clips."""
        kept = "SELECT count(*) FROM chosen WHERE is_unchanged AND had_name AND had_clips AND uri = found_uri"
        ((same,),) = self._con.execute(f"SELECT ({kept}) = count(*) FROM earlier").fetchall()
        return bool(same) and not self.videos_by_former_id()

    def divide(self, only_new: bool) -> tuple[list[str], int]:
        """Put the videos into buckets: ranges of `source_id` with about one file of clips each.

        Returns the first `source_id` of every bucket but the first, and the number of clips in all.
        """
        _, all_clips, _ = self.totals()
        self._con.execute(_BUCKETS, {"rows": commit.table_layout().new_file_rows(all_clips), "only_new": only_new})
        sql = "SELECT min(source_id), coalesce(sum(clips), 0) FROM buckets GROUP BY bucket ORDER BY bucket"
        buckets = self._con.execute(sql).fetchall()
        return [first for first, _ in buckets[1:]], sum(clips for _, clips in buckets)

    def buckets(self) -> Iterator[pa.Table]:
        """Of each, its videos: `source_id`, `uri`, the `member` that gives their `clips`, `is_unchanged` for those
        that the merged dataset has already, and the `content_id` that an earlier release's source gets. Without any
        video there is one that is empty."""
        numbers = self._con.execute("SELECT DISTINCT bucket FROM buckets ORDER BY bucket").fetchall()
        for (number,) in numbers or [(0,)]:
            sql = f"SELECT source_id, uri, member, clips, is_unchanged, content_id FROM buckets WHERE bucket = {number}"
            yield self._con.sql(sql).to_arrow_table()

    def stage(self, merged: Dataset) -> list[str]:
        """Write the rows of `sources/` with the prefix `NEXT`. Returns the names; at least one. Raises Refused."""
        self._con.execute(_CHANGES)

        def with_changes(file: int) -> tuple[_File, pa.Table]:
            return self._files[file], self._con.sql(f"FROM changes WHERE file = {file}").to_arrow_table()

        rows = {number: file.rows for number, file in enumerate(self._files)}
        file_rows = commit.table_layout().new_file_rows(sum(rows.values()))
        groups = zip(names_after([]), list(in_groups(rows, file_rows)) or [[]], strict=False)
        return list(
            wide_tasks(_write, ((merged.storage.uri, name, list(map(with_changes, some))) for name, some in groups))
        )

    def totals(self) -> tuple[int, int, int]:
        """The numbers of different videos, of their clips, and of further copies of these videos in other parts."""
        ((videos, clips),) = self._con.execute("SELECT count(*), coalesce(sum(clips), 0) FROM chosen").fetchall()
        ((found,),) = self._con.execute("SELECT count(*) FROM found WHERE status = 'ok'").fetchall()
        return videos, clips, found - videos

    def renamed(self) -> list[str]:
        """The uris that have an id appended, because another video has the same path."""
        sql = """
            WITH named AS (SELECT DISTINCT uri, found_uri, video FROM chosen JOIN videos USING (source_id))
            SELECT DISTINCT late.uri FROM named late JOIN named first ON first.uri = late.found_uri
            WHERE late.uri != late.found_uri AND late.video != first.video ORDER BY 1
        """
        return [uri for (uri,) in self._con.execute(sql).fetchall()]

    def videos_by_former_id(self) -> dict[str, str]:
        """Return the video of each source that an earlier release stored, where other sources are of the same file."""
        return dict(self._con.execute("FROM same_file").fetchall())

    def videos_in(self, member: int | None, videos: Collection[str]) -> set[str]:
        """Return those of these videos that a member has, by the ids that they have there; for None, that any has."""
        if not videos:
            return set()
        self._con.register("asked", pa.table({"video": pa.array(videos, pa.string())}))
        column, condition = ("video", "true") if member is None else ("own_id", f"member = {member}")
        return self._set(f"SELECT {column} FROM videos SEMI JOIN asked USING (video) WHERE {condition}")

    def videos_cut_differently(self) -> set[str]:
        """Return the videos that several sources are of, and those whose rows in the merged dataset are replaced."""
        several = "SELECT video FROM videos GROUP BY video HAVING min(source_id) != max(source_id)"
        replaced = "SELECT video FROM earlier ANTI JOIN (FROM chosen WHERE is_unchanged) USING (source_id)"
        return self._set(f"{several} UNION {replaced}")

    def lost_ids(self) -> set[str]:
        """Return the `source_id` of each source of the merged dataset that no part has."""
        return self._set("SELECT source_id FROM earlier ANTI JOIN chosen USING (source_id)")

    def close(self) -> None:
        """Free the memory, which deduplication needs next."""
        self._con.close()

    def _set(self, sql: str) -> set[str]:
        return {value for (value,) in self._con.execute(sql).fetchall()}


def _keys(sources: pa.Table) -> pa.Table:
    """Return the columns that DuckDB compares."""
    keys = sources.select(_KEYS).drop_columns(["size_bytes", "checksum"])
    return keys.append_column("video", video_ids(sources)).append_column("file_key", file_keys(sources))


def _tables(member: Member) -> Iterator[tuple[str, pa.Table]]:
    with reading(member):
        for name in member.dataset.source_files():
            yield name, member.dataset.source_part(name, _KEYS)


def _write(root: str, name: str, files: Sequence[tuple[_File, pa.Table]]) -> str:
    """One file of these, each of which comes with its rows of `changes`."""
    tables = [SOURCES.empty_table()]
    for file, changes in files:
        with reading(f"{file.root}/sources/{file.name}"):
            table = Dataset(file.root).source_part(file.name, SOURCES.names)
        if len(table) != file.rows:
            raise Refused(f"{file.root} changed while it was being read; merge again when it has finished")
        is_usual = ~np.isin(np.arange(len(table)), [*file.removed, *changes["place"].to_numpy()])
        changes = changes.filter(changes["stays"])
        changed = replaced(table.take(changes["place"]), "source_uri", changes["new_uri"])
        tables += [table.filter(is_usual), _with_duplicates(changed.append_column("original", changes["original"]))]
    rows = pa.concat_tables(table.cast(SOURCES) for table in tables).sort_by("source_uri")
    stage_file(Dataset(root).storage, "sources", name, [rows])
    return name


def _with_duplicates(table: pa.Table) -> pa.Table:
    """The rows with an `original` become what a job writes for a copy."""
    is_copy = pc.is_valid(table["original"])
    copies = [
        commit.duplicate_row(row["source_uri"], row["original"], row["size_bytes"])
        | {name: row[name] for name in ("file_version", "checksum")}
        for row in table.filter(is_copy).to_pylist()
    ]
    others = table.filter(pc.invert(is_copy)).select(SOURCES.names).cast(SOURCES)
    return pa.concat_tables([others, pa.Table.from_pylist(copies, SOURCES)])

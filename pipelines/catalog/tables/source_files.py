"""Which rows of `sources/` count, and their compaction. Only tasks read whole rows."""

from collections.abc import Sequence
from itertools import chain

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import open_columns
from curation.dataset.schema import SOURCES
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, is_segment, latest_sources
from pipelines.catalog.tables.commit import stage_file
from pipelines.catalog.tables.files import numbered
from pipelines.catalog.tables.layout import FilePlan, Layout, PlannedFile
from pipelines.catalog.tables.spill import insert, spilling
from pipelines.catalog.tables.tasks import wide_tasks
from workers.tasks import each

_KEYS = ["source_uri", "source_id", "status", "clips"]
_FILES_AT_ONCE = 8

# Of two rows for a uri the later one counts. Hashes find the few uris that have several.
FIND_OUTDATED = """
    CREATE TABLE outdated AS
    SELECT file, place FROM rows
    WHERE hash(source_uri) IN (SELECT hash(source_uri) FROM rows GROUP BY ALL HAVING count(*) > 1)
    QUALIFY row_number() OVER (PARTITION BY source_uri ORDER BY file DESC, place DESC) > 1
"""
_COMMITTED = """
    CREATE TABLE committed AS
    SELECT source_id, greatest(max(clips), 1) AS clips FROM rows ANTI JOIN outdated USING (file, place)
    WHERE status = 'ok' GROUP BY source_id ORDER BY source_id
"""
_KEPT = "CREATE VIEW kept AS SELECT file, source_uri AS key, 1 AS size FROM rows ANTI JOIN outdated USING (file, place)"
_SOURCES = "CREATE TABLE sources AS FROM rows ANTI JOIN outdated USING (file, place) ORDER BY source_id"


class SourceFiles:
    """`sources/` as it is now.

    Attributes:
        con: has the table `committed`: the `source_id` of each source whose clips count, sorted, and its number of
            `clips`, at least 1.
    """

    def __init__(self, dataset: Dataset, without: pa.Array | None = None, columns: Sequence[str] = ()) -> None:
        """`without`: uris whose rows do not count. `columns`: with any, `con` also has the table `sources`."""
        self._dataset, self._names, self.con = dataset, dataset.source_files(), spilling()
        self._current_rows: dict[str, int] = {}  # of the files that have today's columns
        root, read = dataset.storage.uri, [*_KEYS, *columns]
        insert(self.con, "rows", numbered(SOURCES.empty_table().select(read)), file=0)
        starts = range(0, len(self._names), _FILES_AT_ONCE)
        found = each(_keys, ((root, self._names[at : at + _FILES_AT_ONCE], read) for at in starts))
        for index, (table, is_current) in enumerate(chain.from_iterable(found)):
            insert(self.con, "rows", table, file=index)
            if is_current:
                self._current_rows[self._names[index]] = len(table)
        self.con.execute(FIND_OUTDATED)
        if without is not None:
            insert(self.con, "unwanted", pa.table({"source_uri": without}))
            self.con.execute("INSERT INTO outdated SELECT file, place FROM rows SEMI JOIN unwanted USING (source_uri)")
        if columns:
            self.con.execute(_SOURCES)
        self.con.execute(_COMMITTED)

    def stage(self, layout: Layout) -> list[str]:
        """Stage the files that change. Returns the names of all, also of those that stay."""
        self.con.execute(_KEPT)
        plan = FilePlan(self.con, self._names, layout)
        changed = (file for file in map(plan.file, plan.names) if not self._is_as_stored(file))
        list(wide_tasks(_write_file, ((self._dataset.storage.uri, file) for file in changed)))
        return plan.names

    def _is_as_stored(self, file: PlannedFile) -> bool:
        return file.inputs == [file.name] and self._current_rows.get(file.name) == len(file.pieces)


def _keys(root: str, names: Sequence[str], columns: list[str]) -> list[tuple[pa.Table, bool]]:
    """Return these columns of each file, and whether it has all of today's columns."""
    storage, found = Storage(root), []
    for name in names:
        with open_columns(storage, f"sources/{name}", download=is_segment(name)) as file:
            found.append((numbered(file.read(columns, SOURCES)), file.stored.names == SOURCES.names))
    return found


def _write_file(root: str, file: PlannedFile) -> None:
    """A whole file of videos takes less memory than one row group of clips, so it is sorted in one piece."""
    dataset, tables = Dataset(root), []
    for name in file.inputs:
        uris = file.pieces["key"].filter(pc.equal(file.pieces["file"], name))
        rows = dataset.source_part(name, SOURCES.names)
        tables.append(rows.filter(pc.is_in(rows["source_uri"], uris)))
    stage_file(dataset.storage, "sources", file.name, [latest_sources(tables)])

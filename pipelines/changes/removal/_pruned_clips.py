"""Which clips a prune may delete. DuckDB holds their ids, and spills to disk."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CLIPS
from curation.dataset.segment import PRUNED
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import decision_parts
from pipelines.catalog.rows.corrected_rows import CorrectedRows
from pipelines.catalog.rows.parts import stored_clips
from pipelines.catalog.tables.spill import insert, number, query_batches, spilling
from pipelines.catalog.transaction import open_for_reading
from pipelines.changes.removal.decisions import readable
from pipelines.changes.removal.plan import Deletion
from pipelines.choices.by_clip import manual_choices
from pipelines.store.dependents import dependents

_COLUMNS = ["clip_id", "source_id", "duration_s", "media_file", "media_size", "thumbnail_size"]
_IDS_AT_ONCE = 1 << 18
_TOTALS = """
    SELECT count(*), round(coalesce(sum(duration_s), 0), 6),
        coalesce(sum(media_size), 0) + coalesce(sum(thumbnail_size), 0)
    FROM doomed
"""
_STAYING_BYTES = """
    SELECT media_file, coalesce(sum(media_size), 0) AS bytes
    FROM (SELECT DISTINCT media_file FROM doomed)
    LEFT JOIN (FROM clips ANTI JOIN doomed USING (clip_id)) USING (media_file)
    GROUP BY media_file ORDER BY bytes, media_file
"""


class PrunedClips:
    """The clips that all of some decisions drop. The caller has locked the tables, or changes nothing.

    Attributes:
        con: has the table `doomed`, with these clips.
    """

    def __init__(self, dataset: Dataset, names: Sequence[str]) -> None:
        self._dataset, self._names, self.con = dataset, names, spilling()
        self._spared = Counter[str]()
        insert(self.con, "clips", CLIPS.empty_table().select(_COLUMNS))
        for clips in stored_clips(dataset, _COLUMNS):
            insert(self.con, "clips", clips.filter(pc.field("media_file") != PRUNED))
        self.con.execute("CREATE TABLE doomed AS FROM clips")

    def narrow(self) -> Deletion:
        """Spare the clips that are needed now, and describe the rest. No call adds a clip. Raises DatasetError."""
        dataset, con, corrections = self._dataset, self.con, CorrectedRows(self._dataset)
        self._store("present", (corrections.applied(ids)["clip_id"] for ids in self._ids("clips")))
        for name in self._names:  # a clip that came after a decision has no row in it, and stays
            self._store("dropped", _decided(dataset, name, keep=False))
            self._spare(corrections, "present ANTI JOIN dropped USING (clip_id)")
        if 0 < number(con, "SELECT count(*) FROM doomed") == number(con, "SELECT count(*) FROM clips"):
            names = ", ".join(self._names)
            raise DatasetError(f"{names} keeps no clip, so all media would be deleted; name another decision")
        unnamed = [record["name"] for record in readable(dataset) if record["name"] not in self._names]
        for place, merged in _readers_of(dataset):
            self._spared[place] += self._spare_for(merged, unnamed)
        kept = Counter[str]()
        for name in unnamed:
            self._store("needed", map(corrections.made_of, _decided(dataset, name, keep=True)))
            kept[name] = number(con, "SELECT count(*) FROM doomed SEMI JOIN needed USING (clip_id)")
        ((clips, seconds, size),) = con.execute(_TOTALS).fetchall()
        return Deletion((), clips, seconds, size, decisions=dict(+kept), merged=dict(+self._spared))

    def staying_bytes(self) -> dict[str, int]:
        """Return the tars that lose a clip, each with the bytes of its other clips, the least first."""
        return dict(self.con.execute(_STAYING_BYTES).fetchall())

    def _spare_for(self, merged: Dataset, unnamed: Sequence[str]) -> int:
        """Spare the clips that a merged dataset still needs, and return their number.

        A clip that an `unnamed` decision of this dataset keeps too is not among them, unless it is kept manually: the
        user is told of that decision, and has left it out.
        """
        corrections, spared = CorrectedRows(merged), 0
        for name, choices in manual_choices(merged):
            manual = [clip_id for clip_id in choices if choices[clip_id] == "keep"]
            self._store("manual", [pa.chunked_array([manual], pa.string())])
            self._store("kept_there", _decided(merged, name, keep=True))
            self._store("kept_here", _decided(self._dataset, name, keep=True) if name in unnamed else ())
            spared += self._spare(corrections, "manual")
            spared += self._spare(corrections, "kept_there ANTI JOIN kept_here USING (clip_id)")
        return spared

    def _spare(self, corrections: CorrectedRows, relation: str) -> int:
        """Spare the stored clips that those of a relation are made of, and return how many were doomed."""
        self._store("needed", (corrections.made_of(ids["clip_id"]) for ids in self._ids(relation)))
        return number(self.con, "DELETE FROM doomed WHERE clip_id IN (FROM needed)")

    def _store(self, table: str, batches: Iterable[pa.ChunkedArray]) -> None:
        self.con.execute(f"CREATE OR REPLACE TABLE {table} (clip_id VARCHAR)")
        for clip_ids in batches:
            insert(self.con, table, pa.table({"clip_id": clip_ids}))

    def _ids(self, relation: str) -> Iterator[pa.Table]:
        return query_batches(self.con, f"SELECT clip_id FROM {relation}", _IDS_AT_ONCE)


def _readers_of(part: Dataset) -> Iterator[tuple[str, Dataset]]:
    """Yield each dataset that reads the media of this one, after its place. Raises DatasetError if one is missing."""
    for each in dependents(part.storage):
        if not each.media:
            continue
        if not each.is_found:
            raise DatasetError(
                f"{each.place} was merged from {part} and may keep these clips, but is not found. If it has moved, run "
                f"`clipmill merge` into its new place; if it is gone, delete {part.storage.url(each.file)}"
            )
        merged = Dataset(each.place)
        open_for_reading(merged, settled=True)
        yield each.place, merged
        yield from _readers_of(merged)


def _decided(dataset: Dataset, name: str, keep: bool) -> Iterator[pa.ChunkedArray]:
    for part in decision_parts(dataset, name):
        rows = part.read(["clip_id", "keep"])
        yield rows["clip_id"].filter(pc.equal(rows["keep"], keep))

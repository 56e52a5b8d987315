"""The one clip of each video that is searched for recurring marks. Its row is read only when it is needed."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION, PART
from curation.clips.mask import MASKED_FROM, OVERLAY_BOXES
from curation.decisions.clip_ids import id_numbers
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.parts import ClipPart, clip_parts
from pipelines.catalog.tables.spill import insert, spilling
from pipelines.catalog.tables.tasks import over_parts

Row = Mapping[str, Any]

INSIDE_BARS = ("crop_left", "crop_top", "crop_right", "crop_bottom")
TIMES_S = np.array([0, 0.5, 1, 1.5])
"""The times of the frames that are searched."""

_COLUMNS = ["clip_id", *PART, *INSIDE_BARS, CORRECTION, OVERLAY_BOXES, "crop_area_model"]
_COLUMNS += ["source_id", "source_uri", "duration_s", "rate_fps"]
_BEST_FIRST = "is_drawn DESC, duration_s DESC, clip_id"
_CANDIDATES = """
    CREATE TABLE candidates (
        clip_id VARCHAR, source_id VARCHAR, duration_s DOUBLE, number UBIGINT, is_drawn BOOL, has_box BOOL, part INTEGER
    )
"""
_CHOSEN = f"""
    CREATE TABLE chosen AS FROM candidates
    QUALIFY rank() OVER (PARTITION BY source_id ORDER BY {_BEST_FIRST}) = 1 ORDER BY part;
    DROP TABLE candidates
"""


class SearchedClips:
    """Of the clips of a video that were searched for overlays, one with a drawn box, or else the longest.

    Attributes:
        numbers: their `id_numbers`, by which they are named here.
    """

    def __init__(self, dataset: Dataset, drawn: Collection[str]) -> None:
        self._parts, self._con = clip_parts(dataset), spilling()
        self._con.execute(_CANDIDATES)
        found = over_parts(_candidates, self._parts, pa.array(drawn, pa.string()), step="reading overlays")
        for index, candidates in enumerate(found):
            insert(self._con, "candidates", candidates, part=index)
        self._con.execute(_CHOSEN)
        chosen = self._con.execute("SELECT number, part FROM chosen").fetchnumpy()
        self.numbers = np.asarray(chosen["number"])
        self._starts = np.searchsorted(np.asarray(chosen["part"]), np.arange(len(self._parts) + 1))

    def examples(self, most: int) -> list[Row]:
        """Return clips with an overlay that lasts through the searched frames, the drawn and the longest first."""
        sql = f"SELECT clip_id, number FROM chosen WHERE has_box ORDER BY {_BEST_FIRST} LIMIT {most}"
        best = self._con.sql(sql).to_arrow_table()
        rows = {row["clip_id"]: row for row in self.rows(best["number"].to_numpy())}
        return [rows[clip_id] for clip_id in best["clip_id"].to_pylist() if clip_id in rows]

    def rows(self, numbers: np.ndarray) -> Iterator[Row]:
        """Yield the rows of those that have one of these numbers."""
        is_wanted = np.isin(self.numbers, numbers)
        for part, start, end in zip(self._parts, self._starts, self._starts[1:], strict=False):
            wanted = self.numbers[start:end][is_wanted[start:end]]
            for clips in part.batches(_COLUMNS) if len(wanted) else ():
                yield from clips.filter(np.isin(id_numbers(clips["clip_id"]), wanted)).to_pylist()


def _candidates(part: ClipPart, drawn: pa.Array) -> pa.Table:
    clips = part.read(["clip_id", "source_id", "duration_s", "crop_left", OVERLAY_BOXES])
    clips = clips.filter(pc.and_(clips[OVERLAY_BOXES].is_valid(), clips["crop_left"].is_valid()))
    lists = clips[OVERLAY_BOXES].combine_chunks()
    boxes = {name: np.asarray(lists.flatten().field(name), float) for name in ("probability", "start_s", "end_s")}
    lasts = (boxes["probability"] >= MASKED_FROM) & (boxes["start_s"] == 0) & (boxes["end_s"] >= TIMES_S[-1])
    columns = {name: clips[name] for name in ("clip_id", "source_id", "duration_s")}
    columns["number"] = id_numbers(clips["clip_id"])
    columns["is_drawn"] = pc.is_in(clips["clip_id"], drawn)
    columns["has_box"] = np.isin(np.arange(len(clips)), np.asarray(lists.value_parent_indices())[lasts])
    return pa.table(columns)

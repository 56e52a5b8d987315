"""The clips whose transcript differs in language or script from the rest of their video.

Only the stored rows show a whole video: its clips may be transcribed by several workers, and in several runs.
"""

from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.scorers.transcript.writing import MATCHED_TO, Writing, prevailing
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.corrected_rows import CorrectedRows

_COLUMNS = ["clip_id", "source_id", "duration_s", "speech", "transcript", "transcript_language", MATCHED_TO]
_FOUND = pa.schema([("clip_id", pa.string()), (MATCHED_TO, pa.string())])


def mismatched_clips(dataset: Dataset, model: str) -> pa.Table:
    """`clip_id` and `MATCHED_TO` of the clips that this model should transcribe again, as their video is written.

    A clip that was transcribed again has no vote, and is not named twice. So an interruption changes nothing.
    """
    found = []
    for _, rows in groupby(_spoken_clips(dataset, model), itemgetter("source_id")):
        clips = [(row, Writing.of(row["transcript"], row["transcript_language"])) for row in rows]
        votes = ((own, (row["speech"] or 0) * row["duration_s"]) for row, own in clips if row[MATCHED_TO] is None)
        if video := prevailing(votes):
            differing = (row for row, own in clips if own.differs_from(video) and row[MATCHED_TO] != str(video))
            found += [{"clip_id": row["clip_id"], MATCHED_TO: str(video)} for row in differing]
    return pa.Table.from_pylist(found, _FOUND)


def _spoken_clips(dataset: Dataset, model: str) -> Iterator[dict[str, Any]]:
    """Those of one source are consecutive, also across files."""
    corrections = CorrectedRows(dataset)
    is_spoken = (pc.field("transcript_model") == model) & pc.field("transcript_language").is_valid()
    for name in dataset.part_files("clips"):
        clips = corrections.applied(dataset.clip_part(name, [*_COLUMNS, "transcript_model"]))
        yield from clips.filter(is_spoken & pc.field("transcript").is_valid()).to_pylist()

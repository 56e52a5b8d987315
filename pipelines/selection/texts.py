"""The texts of a part's clips as people see them: with the edits of captions and transcripts."""

from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.part_scores import PartScores
from curation.scorers.captions.kinds import CAPTIONS
from pipelines.catalog.rows.journal import CAPTION, TRANSCRIPT, Edits

CAPTION_COLUMNS = [f"caption_{kind}" for kind in CAPTIONS]


class Text(NamedTuple):
    """A text column, or `CAPTION` for the one that `clip_caption` chooses. `edited` has `clip_id` and the new texts."""

    column: str
    edited: pa.Table | None = None

    @classmethod
    def of(cls, column: str, edits: Edits | None) -> "Text":
        """Return a column with its edits, if it can have any."""
        if edits is None or column not in (CAPTION, TRANSCRIPT):
            return cls(column)
        return cls(column, edits.captions() if column == CAPTION else edits.transcripts())


def texts_in(part: PartScores, text: Text) -> pa.ChunkedArray:
    """Return each clip's text, or null."""
    if text.column == CAPTION:
        kinds = [pc.if_else(pc.equal(kind, ""), None, kind) for kind in part.stored(CAPTION_COLUMNS).columns]
    else:
        kinds = [part.stored([text.column]).column(0)]
    if text.edited:
        rows = pc.index_in(part.stored(["clip_id"])["clip_id"], text.edited["clip_id"])
        kinds.insert(0, text.edited.column(1).take(rows))
    return pc.coalesce(*(kind.cast(pa.large_string()) for kind in kinds))

"""An edited transcript after a trim, split or join: each clip gets the words that are spoken in its new footage."""

import math
from collections.abc import Sequence

from curation.scorers.transcript.words import EDITED, words_between
from pipelines.catalog.corrected_rows import Row, _stored_rows, read_footage
from pipelines.catalog.edits import FOOTAGE, TRANSCRIPT, Edits, Values


def following(edits: Edits, before: Sequence[Row], values: Values) -> Values:
    """The transcript edits that go with the new footages in `values`. `before`: the clips that these replace, in order.

    Footage that no edit has covered keeps its stored words.
    """
    edited = [row for row in edits.overlay(before) if row[EDITED] is not None]
    found: dict[tuple[str, str], str | None] = {}
    for (field, clip_id), value in values.items() if edited else ():
        if field != FOOTAGE:
            continue
        footage = read_footage(value)
        if value is not None and footage is None:  # joined to another clip
            found[TRANSCRIPT, clip_id] = None
            continue
        ids = footage.clips if footage else [clip_id]
        by_id = _stored_rows(edits.dataset, edits.dataset.clip_schema(), ids)
        stored = [by_id[each] for each in ids]
        start_s = stored[0]["start_s"] + (footage.start_s if footage else 0)
        end_s = stored[0]["start_s"] + (footage.end_s if footage else math.inf)
        parts = []
        for row in edited:
            parts += _spoken(stored, start_s, min(end_s, row["start_s"])) + _spoken([row], start_s, end_s)
            start_s = max(start_s, row["start_s"] + row["duration_s"])
        found[TRANSCRIPT, clip_id] = " ".join(filter(None, parts + _spoken(stored, start_s, end_s)))
    return found


def _spoken(rows: Sequence[Row], start_s: float, end_s: float) -> list[str]:
    """What each of these clips says between two times of their source video."""
    return [words_between(row, start_s - row["start_s"], end_s - row["start_s"]) for row in rows]

"""Drop one piece of a planned export: its clip is split around it, and that part is dropped from the decision.

Both are ordinary edits of the dataset, so every later export, from a page or a command, leaves the same footage out.
"""

from bisect import bisect_left, bisect_right
from typing import NamedTuple

from curation.errors import CannotDecode
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.tables.media import frame_times
from pipelines.choices import corrections, manual_edits
from pipelines.choices.clip_changes import changing
from pipelines.trainers.plan import Planned
from pipelines.trainers.target import Model

_SAME_TIME_S = 1e-4


class Dropped(NamedTuple):
    """The clip that was dropped, its manual choice before that, and the journal's numbers of the splits."""

    clip_id: str
    earlier_choice: str
    splits: list[int]


def drop_piece(dataset: Dataset, decision: str, clip: Planned, model: Model | None, number: int) -> Dropped:
    """Drop the clip's file of this number. The first and the last one take the unused frames beside them along.

    Raises:
        DatasetError: the clip cannot be read, or has changed since it was planned.
    """
    clip_id, splits = clip.row["clip_id"], []
    with changing(dataset) as catalog:
        if len(clip.files) > 1:  # the other pieces stay kept, as the person has seen them
            start_s, end_s = _stored_times(dataset, clip, model, number)
            if number < len(clip.files) - 1:
                splits.append(corrections.split(catalog, clip_id, end_s, score=False))
            if number > 0:
                splits.append(corrections.split(catalog, clip_id, start_s, score=False))
                clip_id = splits[-1].clip_ids[1]
        chosen = manual_edits.choose(dataset, catalog.now(), decision, {clip_id: "drop"})
    return Dropped(clip_id, chosen.before[clip_id], [each.change.number for each in splits if each.change])


def restore_piece(dataset: Dataset, decision: str, dropped: Dropped) -> None:
    """Undo `drop_piece`. Raises DatasetError if its clip was corrected since."""
    with changing(dataset) as catalog:
        manual_edits.choose(dataset, catalog.now(), decision, {dropped.clip_id: dropped.earlier_choice})
        for number in reversed(dropped.splits):
            manual_edits.undo(catalog.edits, number)


def _stored_times(dataset: Dataset, clip: Planned, model: Model | None, number: int) -> tuple[float, float]:
    """The piece's start and end in the stored clip. They are rounded inward, or its neighbours might lose a frame
    and no longer fit their lengths."""
    try:
        edges = frame_times(dataset, clip.row)
    except CannotDecode as error:
        raise DatasetError(f"clip {clip.row['clip_id']} cannot be read: {error}") from None
    span = clip.delivery(model, "keep").span
    origin_s = edges[span.start if span else 0]
    piece = clip.pieces(model)[number]
    first = bisect_left(edges, origin_s + piece.start_s - _SAME_TIME_S)
    last = bisect_right(edges, origin_s + piece.end_s + _SAME_TIME_S) - 1
    return edges[first], edges[last]

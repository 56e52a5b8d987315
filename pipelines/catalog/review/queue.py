"""The review queue: which verdicts a person should look at next.

An answer that a verdict is wrong is a manual keep or drop. An answer that it is right is a field of the journal, which
overrides nothing: the clip is asked about again if its verdict changes.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from curation.dataset.schema import BY_HAND
from curation.decisions.columns import WITHOUT_COLUMN, Column
from curation.decisions.decide import Marked, marked
from curation.decisions.reasons import Bound, Reason, choices, pruned_clips, remembered
from curation.decisions.score_table import ScoreTable
from pipelines.catalog.review.doubt import Doubts, doubts
from pipelines.catalog.rows.journal import REVIEWED, Change, Edits

SCREEN = 8
"""The clips that are shown together."""
_KEPT, _DROPPED = f"{REVIEWED}kept", f"{REVIEWED}dropped"
# What an answer adds to the doubt about the same verdict in the video's other clips, and the most that all may add.
_AFTER_WRONG, _AFTER_RIGHT, _MOST_LEARNED = 2.0, -1.5, 3.0
_SAME_VIDEO = -3.0  # for each clip of the video that is waiting for its answer
_ABOUT_OVERLAYS = ("crop_loss", "overlay_left", "overlay_area")


class _Verdicts(NamedTuple):
    """What the filters say without the manual choices, by place. `is_open` is false where nothing is to be judged."""

    marks: Marked
    video: np.ndarray
    doubts: Doubts
    is_open: np.ndarray
    is_about_overlays: np.ndarray


class Queue:
    """The queue of a decision as of now. The caller holds the catalog's lock.

    Attributes:
        keeps: by place, whether the filters keep the clip.
        wrong, right: by place, whether a person has said that about this verdict.
        waiting: by place, whether the clip is still in the queue.
        is_about_overlays: by place, whether a missed or a false overlay could be what makes the verdict wrong.
    """

    def __init__(self, scores: ScoreTable, edits: Edits, bounds: Sequence[Bound]) -> None:
        filters = [bound for bound in bounds if bound.rule.score != BY_HAND.name]
        self._verdicts = remembered(scores, "doubts", filters, lambda: _verdicts(scores, filters))
        self._edits, self.keeps, chosen = edits, self._verdicts.marks.keeps, choices(bounds)
        kept, dropped = (scores.among([key for key in chosen if chosen[key] == each]) for each in ("keep", "drop"))
        seen_kept, seen_dropped = (scores.among(list(ids)) for ids in edits.refresh().values(_KEPT, _DROPPED))
        self.wrong = np.where(self.keeps, dropped, kept)
        self.right = np.where(self.keeps, kept | seen_kept, dropped | seen_dropped) & ~self.wrong
        self.waiting = self._verdicts.is_open & ~self.wrong & ~self.right
        self.is_about_overlays = self._verdicts.is_about_overlays

    def next(self, count: int, shown: Sequence[int] = (), *, learns: bool = True) -> list[int]:
        """Return the places of the next clips, apart from those `shown`. With `learns`, answers change the order."""
        video, doubt = self._verdicts.video, self._verdicts.doubts.values.copy()
        if learns:
            group = 2 * video + self.keeps
            learned = np.bincount(group, _AFTER_WRONG * self.wrong + _AFTER_RIGHT * self.right)
            doubt += np.clip(learned, -_MOST_LEARNED, _MOST_LEARNED)[group]
        doubt[~self.waiting] = -np.inf

        def take(place: int) -> int:
            doubt[video == video[place]] += _SAME_VIDEO
            doubt[place] = -np.inf
            return place

        for place in shown:
            if self.waiting[place]:
                take(place)
        return [take(int(doubt.argmax())) for _ in range(min(count, int(np.isfinite(doubt).sum())))]

    def cue(self, place: int) -> str:
        """Return why a kept clip is in doubt. A dropped one has its reasons instead."""
        found = self._verdicts.doubts
        return found.cues[int(found.strongest[place])] if self.keeps[place] else ""

    def similar(self, place: int) -> np.ndarray:
        """Return the places of the waiting clips of this one's video that have its verdict for the same reasons."""
        video, masks = self._verdicts.video, self._verdicts.marks.masks
        return np.flatnonzero(self.waiting & (video == video[place]) & (masks == masks[place]))

    def confirm(self, clip_ids: Sequence[str], places: Sequence[int]) -> Change | None:
        """Save that these verdicts are right, except for those that have an answer."""
        waiting = [(key, place) for key, place in zip(clip_ids, places, strict=True) if self.waiting[place]]
        values = {(_KEPT if self.keeps[place] else _DROPPED, key): "" for key, place in waiting}
        return self._edits.commit("confirm verdicts", lambda: values)


def _verdicts(scores: ScoreTable, filters: Sequence[Bound]) -> _Verdicts:
    video = np.unique(scores.source, return_inverse=True)[1]
    is_open = ~pruned_clips(scores).where
    with marked(scores, filters) as marks:
        is_about_overlays = marks.keeps.copy()
        for reason in marks.reasons:
            if reason.drops and reason.filter in _ABOUT_OVERLAYS:
                is_about_overlays |= marks.has(reason)
            if reason.drops and not _can_err(scores, reason):
                is_open &= ~marks.has(reason)
        return _Verdicts(marks, video, doubts(scores, filters, marks, video), is_open, is_about_overlays)


def _can_err(scores: ScoreTable, reason: Reason) -> bool:
    """A budget, a copy or a fact such as the height cannot be judged by watching the clip."""
    is_fact = isinstance(scores.by_name.get(reason.filter), Column) and reason.filter != "crop_loss"
    return not (is_fact or reason.filter in WITHOUT_COLUMN)

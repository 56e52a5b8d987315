"""The review queue: which verdicts a person should look at next.

An answer that a verdict is wrong is a manual keep or drop. An answer that it is right is a field of the journal, which
overrides nothing: the clip is asked about again if its verdict changes.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from curation.dataset.schema import BY_HAND
from curation.rules.columns import WITHOUT_COLUMN, Column
from pipelines.catalog.rows.journal import REVIEWED, Change, Edits
from pipelines.catalog.scores.by_part import as_set, select_clips
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, digest_of
from pipelines.catalog.scores.snapshot import Snapshot, at_places
from pipelines.catalog.scores.videos import video_numbers
from pipelines.catalog.verdicts.decide import Marked, judge
from pipelines.catalog.verdicts.reasons import (
    Bound,
    Reason,
    choices,
    clips_with,
    columns_read,
    keeps_of,
    masks,
    occurring,
    pruned_clips,
    remembered,
)
from pipelines.choices.review.doubt import Doubts, Evidence, doubts_in

SCREEN = 8
"""The clips that are shown together."""
_KEPT, _DROPPED = f"{REVIEWED}kept", f"{REVIEWED}dropped"
# What an answer adds to the doubt about the same verdict in the video's other clips, and the most that all may add.
_AFTER_WRONG, _AFTER_RIGHT, _MOST_LEARNED = 2.0, -1.5, 3.0
_SAME_VIDEO = -3.0  # for each clip of the video that is waiting for its answer
_ABOUT_OVERLAYS = ("crop_loss", "overlay_left", "overlay_area")


class QueueClips(NamedTuple):
    """The clips of a queue by their state.

    Attributes:
        keeps: the filters keep them, without the manual choices.
        wrong, right: a person has said that about this verdict.
        waiting: they are still in the queue.
        about_overlays: a missed or a false overlay could be what makes the verdict wrong.
    """

    keeps: ClipSet
    wrong: ClipSet
    right: ClipSet
    waiting: ClipSet
    about_overlays: ClipSet


class Queue:
    """The queue of a decision as of now. A clip is compared with those of its video that are in its part."""

    def __init__(self, scores: Snapshot, edits: Edits, bounds: Sequence[Bound]) -> None:
        filters = [bound for bound in bounds if bound.rule.score != BY_HAND.name]
        judged = judge(scores, filters)
        self._scores, self._edits, self._reasons = scores, edits, list(judged.outcome.reasons)
        self._evidence = Evidence.of(scores, filters)
        self._columns = [*columns_read(self._reasons), *self._evidence.columns_read()]
        is_open, overlaid = remembered(scores, "open verdicts", filters, self._open_and_overlaid)
        keeps, chosen = judged.kept, choices(bounds)
        kept, dropped = (with_ids(scores, [key for key in chosen if chosen[key] == each]) for each in ("keep", "drop"))
        seen_kept, seen_dropped = (with_ids(scores, list(ids)) for ids in edits.refresh().values(_KEPT, _DROPPED))
        wrong = (keeps & dropped) | (kept - keeps)
        right = ((keeps & (kept | seen_kept)) | ((dropped | seen_dropped) - keeps)) - wrong
        self.clips = QueueClips(keeps, wrong, right, is_open - wrong - right, keeps | overlaid)

    def _open_and_overlaid(self) -> tuple[ClipSet, ClipSet]:
        """Return the clips that have a verdict to judge, and those that are dropped for an overlay."""
        scores, dropping = self._scores, [reason for reason in self._reasons if reason.drops]
        certain = clips_with(scores, self._reasons, [each for each in dropping if not _can_err(scores, each)])
        overlaid = clips_with(scores, self._reasons, [each for each in dropping if each.filter in _ABOUT_OVERLAYS])
        return ~(certain | pruned_clips(scores)), overlaid

    def next(self, count: int, shown: Sequence[int] = (), *, learns: bool = True) -> list[int]:
        """Return the places of the next clips, apart from those `shown`. With `learns`, answers change the order."""
        scores, nothing = self._scores, ClipSet(self._scores.clips)
        answers = (self.clips.wrong, self.clips.right) if learns else (nothing, nothing)
        states = [*answers, self.clips.waiting, as_set(scores, np.asarray(shown, np.int64))]
        asked = (self._reasons, self._evidence, states, max(count, 2 * SCREEN))  # the same for the next screenful
        found = [
            pair for some in scores.map(_next, *asked, step="finding doubts", columns=self._columns) for pair in some
        ]
        return [place for _, place in sorted(found, key=lambda pair: -pair[0])[:count]]

    def cues(self, places: Sequence[int]) -> list[str]:
        """Return why each of these kept clips is in doubt. A dropped one has its reasons instead."""
        if not places:
            return []
        asked = (np.asarray(places, np.int64), _cues, self._reasons, self._evidence)
        return list(at_places(self._scores, *asked, step="finding doubts", columns=self._columns)["cue"].to_pylist())

    def similar(self, place: int) -> np.ndarray:
        """Return the places of the waiting clips of this one's video that have its verdict for the same reasons."""
        asked = (self._reasons, as_set(self._scores, np.array([place])))
        alike = select_clips(
            self._scores, _is_similar, *asked, step="finding clips", columns=columns_read(self._reasons)
        )
        return (alike & self.clips.waiting).places()

    def confirm(self, clip_ids: Sequence[str], places: Sequence[int]) -> Change | None:
        """Save that these verdicts are right, except for those that have an answer."""
        waiting = [(key, place) for key, place in zip(clip_ids, places, strict=True) if place in self.clips.waiting]
        values = {(_KEPT if place in self.clips.keeps else _DROPPED, key): "" for key, place in waiting}
        return self._edits.commit("confirm verdicts", lambda: values)


def _doubts(part: PartScores, found: Sequence[Reason], evidence: Evidence) -> tuple[np.ndarray, Doubts]:
    """Return which clips the filters keep, and the doubts about that."""

    def compute(_: list[int]) -> list[tuple[np.ndarray, Doubts]]:
        made = masks(part, found)
        marks = Marked(tuple(found), made, keeps_of(found, made))
        return [(marks.keeps, doubts_in(part, evidence, marks, video_numbers(part)))]

    result: tuple[np.ndarray, Doubts] = part.results.columns([digest_of("doubts", found, evidence)], compute)[0]
    return result


def _next(
    part: PartScores, found: Sequence[Reason], evidence: Evidence, states: list[ClipSet], count: int
) -> list[tuple[float, int]]:
    chosen = part.reused(_most_doubtful, occurring(found), evidence, states, count)
    return [(doubt, part.start + row) for doubt, row in chosen]


def _most_doubtful(
    part: PartScores, found: Sequence[Reason], evidence: Evidence, states: list[ClipSet], count: int
) -> list[tuple[float, int]]:
    """Return the doubts and the rows of a part's next clips. Each lowers the doubt about its video's other clips."""
    wrong, right, waiting, shown = states
    if not waiting:
        return []
    keeps, doubts = _doubts(part, found, evidence)
    video, doubt = video_numbers(part), doubts.values.copy()
    group = 2 * video + keeps
    learned = np.bincount(group, _AFTER_WRONG * wrong.where + _AFTER_RIGHT * right.where)
    doubt += np.clip(learned, -_MOST_LEARNED, _MOST_LEARNED)[group]
    doubt[~waiting.where] = -np.inf

    def take(row: int) -> tuple[float, int]:
        taken = float(doubt[row]), row
        doubt[video == video[row]] += _SAME_VIDEO
        doubt[row] = -np.inf
        return taken

    for row in (shown & waiting).places().tolist():
        take(row)
    return [take(int(doubt.argmax())) for _ in range(min(count, int(np.isfinite(doubt).sum())))]


def _cues(part: PartScores, rows: np.ndarray, found: Sequence[Reason], evidence: Evidence) -> pa.Table:
    keeps, doubts = _doubts(part, occurring(found), evidence)
    return pa.table({"cue": [doubts.cues[doubts.strongest[row]] if keeps[row] else "" for row in rows]})


def _is_similar(part: PartScores, found: Sequence[Reason], example: ClipSet) -> np.ndarray:
    if not example:
        return example.where
    (row,), video, made = example.places(), video_numbers(part), masks(part, found)
    return np.asarray((video == video[row]) & (made == made[row]))


def _can_err(scores: Snapshot, reason: Reason) -> bool:
    """A budget, a copy or a fact such as the height cannot be judged by watching the clip."""
    is_fact = isinstance(scores.by_name.get(reason.filter), Column) and reason.filter != "crop_loss"
    return not (is_fact or reason.filter in WITHOUT_COLUMN)

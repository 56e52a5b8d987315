"""The review queue: which verdicts a person should look at next.

An answer that a verdict is wrong is a manual keep or drop. An answer that it is right is a field of the journal, which
overrides nothing: the clip is asked about again if its verdict changes.
"""

from collections.abc import Iterator, Sequence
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
from pipelines.catalog.scores.score_columns import high_column, low_column
from pipelines.catalog.scores.snapshot import Snapshot, at_places
from pipelines.catalog.scores.videos import video_numbers
from pipelines.catalog.verdicts.bounds import Bound, choices, judged_score, read_for, remembered
from pipelines.catalog.verdicts.holders import Reason, clips_with, columns_read, keeps_of, masks, occurring
from pipelines.catalog.verdicts.outcome import Marked, judge
from pipelines.catalog.verdicts.reasons import pruned_clips
from pipelines.catalog.words.reasons import reason_words

# ----------------------------------------------------------------------------------------------------------------------
# How likely each verdict is wrong, from the scores alone.
#
# A doubt is a sum of cues on the scale of log odds. The weights were set from the mistakes on tuning videos of
# tests/benchmarks/clean_clips/review.py, where a fitted regression does no better. A doubt orders clips, and is no
# probability.
#
# The queue does not search for phrases such as "a watermark". Among kept clips, CLIP and SigLIP 2 hardly separate
# flawed from clean ones that way.

_SCORES = ("overlay_area", "continuity", "text_area", "frame_drift", "crop_loss", "trim_loss")
# Of a kept clip. Each cue is from 0 to 1.
_KEPT_BIAS = -2.5
_NEAR_THRESHOLD = 1.5
_CROPPED, _CROPPED_IN_DOUBT, _TRIMMED = 0.7, 2.0, 0.5
_TEXT, _CUT = 0.7, 1.0
_REAL_CROP = 0.05  # of the image; less is the soft edge of a bar
_UNEVEN = 0.9  # a continuity that few single shots fall below
_DRIFT = 0.1, 0.25  # with CLIP, a third of the single shots exceed the first, and few the second
_OVERLAY_ELSEWHERE, _VIDEO_DROPPED = 0.7, 1.0
_MUCH_TEXT = 0.02  # of the frame: a logo's or a subtitle's
# Of a dropped clip.
_DROPPED_BIAS = 1.0
_EACH_FILTER, _PAST_THRESHOLD, _VIDEO_KEPT = -0.8, -0.8, 1.0
_SHOWS_OVERLAY = -2.0  # a certain one that no crop removes


class Doubts(NamedTuple):
    """By place, each clip's doubt and the number of its strongest cue among `cues`, which are in plain words."""

    values: np.ndarray
    strongest: np.ndarray
    cues: list[str]


class _Threshold(NamedTuple):
    """A bound, with the words for a clip that is close to it. With `sign`, higher values are worse."""

    words: str
    column: str
    sign: int
    value: float


class Evidence(NamedTuple):
    """What the doubts about some bounds read. `columns` has the value column of each of `_SCORES`."""

    columns: dict[str, str]
    thresholds: list[_Threshold]
    is_repaired: bool

    @classmethod
    def of(cls, scores: Snapshot, bounds: Sequence[Bound]) -> Evidence:
        """Return that for these bounds."""
        is_repaired = any(bound.crop for bound in bounds)
        read_for(scores, _SCORES, is_repaired)
        columns = {name: high_column(judged_score(scores, name, is_repaired), "any") for name in _SCORES}
        return cls(columns, list(_thresholds(scores, bounds)), is_repaired)

    def columns_read(self) -> list[str]:
        """Return all its value columns."""
        return [*self.columns.values(), *(each.column for each in self.thresholds)]


def doubts_in(part: PartScores, evidence: Evidence, marks: Marked, video: np.ndarray) -> Doubts:
    """Return the `doubts` for one part. What is usual, or far past a threshold, is judged among its own clips."""

    def values_of(name: str) -> np.ndarray:
        return np.nan_to_num(part.column(evidence.columns[name]))

    def in_other_clips(where: np.ndarray) -> np.ndarray:
        """The fraction of the video's other clips for which this is true."""
        return np.asarray((np.bincount(video, where)[video] - where) / np.maximum(np.bincount(video)[video] - 1, 1))

    has_overlay = values_of("overlay_area") > 0
    continuity = part.column(evidence.columns["continuity"])
    cues: dict[str, np.ndarray] = {
        "": np.zeros(part.clips),
        "some text": _TEXT * np.minimum(values_of("text_area") / _MUCH_TEXT, 1),
        "a cut?": _CUT * _between(continuity, 1, _UNEVEN),
        "another scene?": _CUT * _between(values_of("frame_drift"), *_DRIFT),
        "an overlay in its video": _OVERLAY_ELSEWHERE * in_other_clips(has_overlay),
        "dropped clips in its video": _VIDEO_DROPPED * in_other_clips(~marks.keeps),
    }
    if evidence.is_repaired:
        is_cropped = values_of("crop_loss") > _REAL_CROP
        cues["a bad crop?"] = is_cropped * np.where(has_overlay, _CROPPED, _CROPPED_IN_DOUBT)
        cues["trimmed"] = _TRIMMED * (values_of("trim_loss") > 0)
    of_dropped = _DROPPED_BIAS + _VIDEO_KEPT * in_other_clips(marks.keeps)
    for reason in marks.reasons:
        if reason.drops:
            of_dropped += _EACH_FILTER * marks.has(reason)
        if reason.filter == "crop_loss":
            of_dropped += _SHOWS_OVERLAY * (marks.has(reason) & has_overlay)
    for words, column, sign, value in evidence.thresholds:
        values, threshold = sign * part.column(column), sign * value
        inside, beyond = values[values <= threshold], values[values > threshold]
        if len(inside) and (usual := np.median(inside)) < threshold:
            cues[words] = cues.get(words, 0) + _NEAR_THRESHOLD * _between(values, usual, threshold) ** 2
        if len(beyond):
            of_dropped += _PAST_THRESHOLD * _between(values, threshold, beyond.max())
    weights = np.stack(list(cues.values()), dtype=np.float32)
    return Doubts(
        np.where(marks.keeps, _KEPT_BIAS + weights.sum(axis=0), of_dropped), weights.argmax(axis=0), list(cues)
    )


def _thresholds(scores: Snapshot, bounds: Sequence[Bound]) -> Iterator[_Threshold]:
    def words(reason: str) -> str:
        return "a bad crop?" if reason == "crop_loss above" else f"{reason_words(reason, scores.known)}?"

    for bound in bounds:
        name, score = bound.rule.score, judged_score(scores, bound.rule.score, bound.crop)
        if bound.low is not None:
            yield _Threshold(words(f"{name} below"), low_column(score, bound.rule.frames), -1, bound.low)
        if bound.high is not None:
            yield _Threshold(words(f"{name} above"), high_column(score, bound.rule.frames), 1, bound.high)


def _between(values: np.ndarray, start: float, end: float) -> np.ndarray:
    return np.nan_to_num(np.clip((values - start) / (end - start), 0, 1))


# ----------------------------------------------------------------------------------------------------------------------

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

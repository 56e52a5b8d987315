"""How likely each verdict is wrong, from the scores alone.

A doubt is a sum of cues on the scale of log odds. The weights were set from the mistakes on tuning videos of
tests/benchmarks/clean_clips/review.py, where a fitted regression does no better. A doubt orders clips, and is no
probability.

The queue does not search for phrases such as "a watermark". Among kept clips, CLIP and SigLIP 2 hardly separate flawed
from clean ones that way.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.score_columns import high_column, low_column
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.decide import Marked
from pipelines.catalog.verdicts.reasons import Bound, judged_score, read_for
from pipelines.catalog.words.reasons import reason_words

_SCORES = ("overlay_area", "continuity", "text_area", "frame_drift", "crop_loss", "trim_loss")
# Of a kept clip. Each cue is from 0 to 1.
_KEPT = -2.5
_NEAR_THRESHOLD = 1.5
_CROPPED, _CROPPED_IN_DOUBT, _TRIMMED = 0.7, 2.0, 0.5
_TEXT, _CUT = 0.7, 1.0
_REAL_CROP = 0.05  # of the image; less is the soft edge of a bar
_UNEVEN = 0.9  # a continuity that few single shots fall below
_DRIFT = 0.1, 0.25  # with CLIP, a third of the single shots exceed the first, and few the second
_OVERLAY_ELSEWHERE, _VIDEO_DROPPED = 0.7, 1.0
_MUCH_TEXT = 0.02  # of the frame: a logo's or a subtitle's
# Of a dropped clip.
_DROPPED = 1.0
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
    def of(cls, scores: Snapshot, bounds: Sequence[Bound]) -> "Evidence":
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
    of_dropped = _DROPPED + _VIDEO_KEPT * in_other_clips(marks.keeps)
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
    return Doubts(np.where(marks.keeps, _KEPT + weights.sum(axis=0), of_dropped), weights.argmax(axis=0), list(cues))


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

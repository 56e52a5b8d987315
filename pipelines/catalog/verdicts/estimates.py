"""What the sliders of the page Decide show while they move."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, Results, reusable
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.survey import sample_rows
from pipelines.catalog.verdicts.bounds import Bound
from pipelines.catalog.verdicts.decide import population
from pipelines.catalog.verdicts.holders import Reason, columns_read, held, keeps_of, masks
from pipelines.catalog.verdicts.outcome import Outcome, outcome_of, trims_in
from pipelines.catalog.verdicts.reasons import LAST_FILTERS, first_reasons

# ----------------------------------------------------------------------------------------------------------------------
# What bounds would do to millions of clips, from a uniform sample. It follows a slider until the exact counts come.


class Estimate(NamedTuple):
    """The results of `outcome` and `trims_of`, and `Judged.failing`, scaled from the sample to all clips."""

    outcome: Outcome
    trims: Outcome | None
    failing: tuple[int, ...]


class Sample(PartScores):
    """The sampled clips as one part. Its values are those that `Snapshot.read` has put aside, so it reads no file.

    Attributes:
        places: where its clips are among all clips.
    """

    def __init__(self, scores: Snapshot, stride: int) -> None:
        parts = list(scores.map(_sampled, stride, step="drawing a sample"))
        starts = scores.part_starts
        self.places = np.concatenate([start + some["rows"] for start, some in zip(starts, parts, strict=False)])
        super().__init__(ClipPart("", "", scores.clip_schema), len(self.places), Results(), gates=scores.gates)
        self._scores = scores
        self._us = np.concatenate([some["us"] for some in parts])
        self._gates = np.concatenate([some["gate"] for some in parts])

    @property
    def durations_us(self) -> np.ndarray:
        return self._us

    @property
    def gate_codes(self) -> np.ndarray:
        return self._gates

    def read_ahead(self, scores: object, *, models: bool = False) -> None:
        self._values = self._scores.sample

    def narrowed(self, clips: ClipSet) -> ClipSet:
        """Return those of the dataset's clips that are in the sample, by their places in it."""
        return ClipSet.of(clips.has(self.places))


@reusable
def _sampled(part: PartScores, stride: int) -> dict[str, np.ndarray]:
    rows = sample_rows(part, stride)
    return {"rows": rows, "us": part.durations_us[rows], "gate": part.gate_codes[rows]}


def sample_of(scores: Snapshot) -> Sample | None:
    """Return the dataset's sample, or None if it is small enough to need none."""
    stride = scores.sample_stride
    if stride is None:
        return None
    found: Sample = scores.once("sample", lambda: Sample(scores, stride))
    return found


def estimate(scores: Snapshot, sample: Sample, bounds: Sequence[Bound], counted: Outcome) -> Estimate:
    """Estimate what the bounds do.

    Args:
        counted: the exact outcome of similar bounds. Copies, splits and budgets cannot be judged in a sample, so they
            are taken to drop the clips that they dropped there.
    """
    found = [_in_sample(sample, reason) for reason in first_reasons(scores, bounds)]
    passing = ClipSet.of(keeps_of(found, masks(sample, found)))
    for reason in counted.reasons:
        if reason.filter in LAST_FILTERS and isinstance(reason.test, ClipSet):
            found.append(replace(reason, bit=len(found), test=sample.narrowed(reason.test) & passing))
    made, factor = masks(sample, found), scores.clips / sample.clips
    trims = None
    if any(bound.crop for bound in bounds):
        scores.read(["duration_s", "duration_s.cropped"])
        trims = _scaled(trims_in(sample, found, made), factor)
    result = _scaled(outcome_of(sample, found, made), factor)
    result.clips[result.clips.argmax()] += scores.clips - result.clips.sum()  # what rounding has left over
    return Estimate(result, trims, tuple(round(factor * len(clips)) for clips in held(sample, found)))


def _in_sample(sample: Sample, reason: Reason) -> Reason:
    if reason.masked is not None:
        return replace(reason, masked=sample.narrowed(reason.masked))
    return replace(reason, test=sample.narrowed(reason.test)) if isinstance(reason.test, ClipSet) else reason


def _scaled(result: Outcome, factor: float) -> Outcome:
    clips, us = (np.rint(factor * each).astype(np.int64) for each in (result.clips, result.us))
    return replace(result, clips=clips, us=us)


# ----------------------------------------------------------------------------------------------------------------------
# The percentage that a threshold amounts to: typed in its place on the page Decide, it gives the same threshold.

Sides = tuple[float | None, float | None]
"""Below the lower threshold and above the upper one; None where there is no such threshold."""


def percent_beyond(
    scores: Snapshot, bounds: Sequence[Bound], counted: Estimate, *, is_estimate: bool
) -> dict[str, Sides]:
    """Return by score the percentages of the clips that lie beyond its thresholds.

    They are of the same clips as the decision's own percentages. If it has none, they are of the clips that its other
    filters keep.
    """
    found = counted.outcome.reasons
    if not any(bound.rule.has_percentage for bound in bounds):
        return {bound.rule.score: _among_others(bound.rule.score, counted.outcome) for bound in bounds}
    texts = [reason.text for reason in found]
    clips = population(scores, bounds[0].among, crop=bounds[0].crop).clips
    if clips is None:
        failing = dict(zip(texts, counted.failing, strict=True))
        return {bound.rule.score: _sides(bound.rule.score, failing, bound.scored) for bound in bounds}
    if is_estimate and (sample := sample_of(scores)):
        clips = sample.narrowed(clips)
        parts = [_failing_among(sample, found, clips)]
    else:
        parts = list(scores.map(_failing_among, list(found), clips, step="counting", columns=columns_read(found)))
    failing = dict(zip(texts, map(sum, zip(*parts, strict=True)), strict=True))
    total, names = len(clips), [bound.rule.score for bound in bounds]
    return {name: _sides(name, failing, total - failing.get(f"{name} unscored", 0)) for name in names}


def _failing_among(part: PartScores, found: Sequence[Reason], clips: ClipSet) -> list[int]:
    return [len(failing & clips) for failing in held(part, found)]


def _among_others(name: str, outcome: Outcome) -> Sides:
    own = [reason for reason in outcome.reasons if reason.filter == name]
    others = [reason for reason in outcome.reasons if reason.filter != name and reason.drops]
    is_counted = ~outcome.has([*others, *(reason for reason in own if reason.unscored)])
    failing = {reason.text: outcome.total(is_counted & outcome.has([reason]))[0] for reason in own}
    return _sides(name, failing, outcome.total(is_counted)[0])


def _sides(name: str, failing: Mapping[str, int], scored: int) -> Sides:
    def percent(side: str) -> float | None:
        clips = failing.get(f"{name} {side}")
        return None if clips is None or not scored else 100 * clips / scored

    return percent("below"), percent("above")

"""What bounds would do to millions of clips, from a uniform sample. It follows a slider until the exact counts come."""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, Results, reusable
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.survey import sample_rows
from pipelines.catalog.verdicts.decide import Outcome, outcome_of, trims_in
from pipelines.catalog.verdicts.reasons import LAST_FILTERS, Bound, Reason, first_reasons, held, keeps_of, masks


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

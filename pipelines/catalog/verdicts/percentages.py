"""The percentage that a threshold amounts to: typed in its place on the page Decide, it gives the same threshold."""

from collections.abc import Mapping, Sequence

from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.decide import Outcome, population
from pipelines.catalog.verdicts.estimates import Estimate, sample_of
from pipelines.catalog.verdicts.reasons import Bound, Reason, columns_read, held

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

"""The card of a score or filter, for `cards.html.j2`. Decide has the same card, with a slider."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from curation.dataset.schema import Score
from curation.errors import NOT_APPLICABLE
from curation.rules.columns import BUILT_IN, OTHER
from pipelines.catalog.scores.score_columns import high_column, low_column
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.statistics.filters import Count, Filter
from pipelines.catalog.statistics.funnel import FORMATS
from pipelines.catalog.verdicts.bounds import Bound, judged_score
from pipelines.catalog.verdicts.examples import Beside, nearest
from pipelines.catalog.words import formatting
from pipelines.catalog.words.reasons import filter_words
from pipelines.report import figures

AT_EDGE = 2
"""The clips on each side of a threshold that a card shows."""
EXAMPLES = 2 * AT_EDGE
"""The dropped clips that the card of a filter without a threshold shows."""
_UNSCORED = "The score has failed or does not apply, and the rule drops such clips (on_error)."
_GATE = "These clips failed a gate during the job, so their later scores were not computed."
_PRUNED = "The video files of these clips were deleted by clipmill prune."


@dataclass
class Card:
    """A score's distribution, and what the rule on it drops.

    Attributes:
        summary: of `statistics.distributions`; empty for a filter that has no score, such as `copies`.
        shared: the other filters that drop some of the same clips, and how many.
    """

    score: Score
    summary: Mapping[str, Any]
    bound: Bound | None = None
    drops: Filter | None = None
    shared: list[tuple[Filter, Count]] = field(default_factory=list)

    @property
    def title(self) -> str:
        if self.drops:
            return self.drops.name
        return FORMATS.get(self.score.name) or filter_words(self.score.name, [self.score])

    @property
    def rule(self) -> str:
        return formatting.rule_words(self.bound.rule.as_data(), self.bound.ranked) if self.bound else "no filter"

    @property
    def unscored(self) -> int:
        return int(self.summary.get("failed", 0) + self.summary.get("not_measured", 0))

    @property
    def has_threshold(self) -> bool:
        return self.bound is not None and "histogram" in self.summary

    @property
    def takes_filter(self) -> bool:
        """A score after cropping or masking has no slider: the filter on the plain score reads it."""
        return bool(self.summary) and not self.score.name.endswith((".cropped", ".masked"))

    @property
    def has_failures(self) -> bool:
        return has_failures(self.summary)

    @property
    def has_all_labels(self) -> bool:
        """Whether each label stands for itself, so that it can lead to its clips."""
        return OTHER not in self.summary["labels"]

    @property
    def figure(self) -> dict[str, Any]:
        return figures.histogram(self.summary["histogram"], self.bound.resolved() if self.bound else None)


def has_failures(summary: Mapping[str, Any]) -> bool:
    """Return whether a score has failed for some clip, and not merely does not apply to it."""
    return any(each["reason"] not in NOT_APPLICABLE for each in summary.get("errors", ()))


def cards_of(
    scores: Snapshot,
    bounds: Sequence[Bound],
    found: Mapping[str, Any],
    filters: Sequence[Filter],
    overlaps: Sequence[Sequence[Count]],
) -> tuple[list[Card], list[Card]]:
    """Return the cards of the filters that drop something, in their order, and those of all other scores.

    Args:
        found: the decision's statistics.
        filters: all of the decision's. `overlaps` are those of the ones that drop something.
    """
    known = {**BUILT_IN, **scores.by_name}
    by_score = {bound.rule.score: bound for bound in bounds}
    summaries = found["formats"] | found["scores"]
    dropping = [each for each in filters if each.alone.clips]
    front = {}
    for each, both in zip(dropping, overlaps, strict=True):
        shared = [pair for pair in zip(dropping, both, strict=True) if pair[0] is not each and pair[1].clips]
        score = known[each.score] if each.score in by_score and not each.is_unscored else _stand_in(each)
        front[score.name] = Card(score, summaries.get(score.name, {}), by_score.get(score.name), each, shared)
    ruled = {each.score: each for each in filters if not each.is_unscored}
    others = []
    for name, summary in summaries.items():
        if name not in front and (summary["scored"] or summary["failed"]):
            others.append(Card(known[name], summary, by_score.get(name), ruled.get(name)))
    return list(front.values()), others


def _stand_in(without_rule: Filter) -> Score:
    """Describe a filter that is no rule on a score as if it were one. Its name is its stored reason."""
    reason = without_rule.reasons[0].text
    if without_rule.is_unscored:
        return Score(reason, doc=_UNSCORED)
    return Score(reason, doc=_GATE if reason.startswith("gate:") else _PRUNED)


def compared_column(scores: Snapshot, bound: Bound) -> str:
    """Return the column whose value decides, such as `niqe|mean`. With two thresholds, it is that of the upper one."""
    score = judged_score(scores, bound.rule.score, bound.crop)
    return (low_column if bound.high is None and bound.low is not None else high_column)(score, bound.rule.frames)


def sides_of(scores: Snapshot, bound: Bound) -> Iterator[tuple[str, str, Beside]]:
    """Yield each side of a bound's thresholds, from low to high: its title, `dropped` or `kept`, and its clips."""
    score, frames = judged_score(scores, bound.rule.score, bound.crop), bound.rule.frames

    def side(title: str, look: str, column: str, sign: str, edge: float) -> tuple[str, str, Beside]:
        return f"{title} ({score.name} {sign} {formatting.value(edge)})", look, Beside(column, sign, edge)

    if bound.low is not None:
        yield side("Just below: dropped", "dropped", low_column(score, frames), "<", bound.low)
        yield side("Just inside: kept by this rule", "kept", low_column(score, frames), ">=", bound.low)
    if bound.high is not None:
        yield side("Just inside: kept by this rule", "kept", high_column(score, frames), "<=", bound.high)
        yield side("Just above: dropped", "dropped", high_column(score, frames), ">", bound.high)


def at_edges(scores: Snapshot, bounds: Sequence[Bound]) -> dict[str, list[tuple[int, str]]]:
    """Return by score the clips next to its thresholds, from low to high: their places, and `dropped` or `kept`."""
    sides = [(bound.rule.score, look, beside) for bound in bounds for _, look, beside in sides_of(scores, bound)]
    found: dict[str, list[tuple[int, str]]] = {bound.rule.score: [] for bound in bounds}
    for (name, look, beside), places in zip(sides, nearest(scores, [side[2] for side in sides], AT_EDGE), strict=True):
        rising = reversed(places) if beside.sign.startswith("<") else places
        found[name] += [(place, look) for place in rising]
    return found

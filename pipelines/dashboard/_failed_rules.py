"""The rules that a clip fails, each with the clip's value, the threshold, and the clip's place among all clips."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from curation.decisions import distributions
from curation.decisions.columns import WITHOUT_COLUMN
from curation.decisions.decide import judge
from curation.decisions.reasons import Bound, Reason, judged_score, reasons
from pipelines.catalog.words import formatting
from pipelines.catalog.words.filters import filter_color
from pipelines.catalog.words.reasons import reason_words
from pipelines.dashboard.datasets import OpenDataset
from pipelines.report import figures
from pipelines.report.cards import Card


@dataclass
class FailedRule:
    """One reason why a clip is dropped.

    Attributes:
        column: whose value was compared; `value` is None for a rule without one.
        note: what the value was measured on, or why there is none.
        card, mark, place: the histogram, the clip's position on its axis in percent, and the same in words.
    """

    name: str
    color: str
    bound: Bound | None
    is_too_low: bool = False
    column: str = ""
    value: Any = None
    note: str = ""
    card: Card | None = None
    mark: float | None = None
    place: str = ""

    @property
    def rule(self) -> str:
        assert self.bound is not None
        has_threshold = self.bound.low is not None or self.bound.high is not None
        given = self.bound.resolved() | {"frames": self.bound.rule.frames}
        return formatting.rule_words(given if has_threshold else self.bound.rule.as_data())


def failed_rules(
    data: OpenDataset, bounds: Sequence[Bound], row: dict[str, Any], why: Sequence[str]
) -> list[FailedRule]:
    """Return them without their places. `why` are the clip's stored reasons."""
    by_score = {bound.rule.score: bound for bound in bounds}
    found = []
    for reason in (each for each in reasons(data.parts, bounds) if each.text in why and each.drops):
        bound = None if reason.text.startswith("gate:") else by_score.get(reason.filter)
        name, color = reason_words(reason.text, data.parts.known), filter_color(reason.filter, reason.unscored)
        failed = FailedRule(name, color, bound, reason.text.endswith(" below"))
        if bound is not None and reason.filter not in WITHOUT_COLUMN:
            _read_value(data, failed, reason, row)
        found.append(failed)
    return found


def _read_value(data: OpenDataset, failed: FailedRule, reason: Reason, row: dict[str, Any]) -> None:
    assert failed.bound is not None
    score = judged_score(data.parts, reason.filter, failed.bound.crop)
    if reason.unscored:
        failed.note = row.get(f"{score.column}_error") or "not measured"
        return
    failed.column = score.name if reason.column == "place" else reason.column  # as for patterns and huge integers
    failed.value = _compared(data, failed.column, row)
    failed.note = "after cropping" if score.name != reason.filter else ""
    is_masked = reason.masked is not None and row["place"] in reason.masked
    if is_masked and (value := _compared(data, reason.masked_column, row)) is not None:
        failed.column, failed.value, failed.note = reason.masked_column, value, "with the mask"


def _compared(data: OpenDataset, column: str, row: dict[str, Any]) -> Any:
    """Return a clip's value in a column such as `text_area|high`, which is its highest over the frames."""
    value = row.get(data.parts.score(column.partition("|")[0]).column)
    return formatting.over_frames(value, column) if isinstance(value, list) else value


def add_places(data: OpenDataset, bounds: Sequence[Bound], rules: Sequence[FailedRule]) -> None:
    """Give the rules their histograms. These are the ones of Decide, which a large dataset has in its cache."""
    scores = data.parts
    measured = [(scores.score(each.bound.rule.score), each) for each in rules if each.bound and each.value is not None]
    if not measured:
        return
    described, kept = [score for score, _ in measured], judge(scores, bounds).kept
    summaries = distributions.score_summaries(scores, described, bounds, kept, fixed_axis=True, past_outliers=True)
    for score, failed in measured:
        summary = summaries[score.name]
        failed.card = Card(score, summary, failed.bound)
        if "histogram" in summary and summary.get("shown") == failed.column:
            _place(failed, summary["histogram"])


def _place(failed: FailedRule, histogram: dict[str, Any]) -> None:
    """The clips of the clip's own bin count as beyond it, so that "among" is true."""
    assert failed.bound is not None
    counts, low, high = histogram["clips"], histogram["low"], histogram["high"]
    own = int(min(max((failed.value - low) / ((high - low) / len(counts)), 0), len(counts) - 1))
    beyond = sum(counts[: own + 1] if failed.is_too_low else counts[own:])
    end, of_all = "lowest" if failed.is_too_low else "highest", formatting.clip_count(sum(counts))
    among = "The" if beyond == 1 else f"Among the {formatting.count(beyond)}"
    failed.place = f"{among} {end} of {of_all}"
    start, stop = figures.axis_span(histogram, failed.bound.resolved())
    failed.mark = 100 * (min(max(failed.value, low), high) - start) / (stop - start)

"""The example clips of the page Decide as HTML: around a threshold, or of one verdict."""

from collections.abc import Sequence
from dataclasses import dataclass

from pipelines.catalog.verdicts.decide import judge
from pipelines.catalog.verdicts.examples import with_reasons
from pipelines.catalog.verdicts.reasons import Bound, choices, judged_score
from pipelines.catalog.words import formatting
from pipelines.catalog.words.display import shown_with_outline
from pipelines.dashboard.common.datasets import OpenDataset, WhatIf
from pipelines.dashboard.common.page import dressed, part
from pipelines.dashboard.common.view import View
from pipelines.report.cards import EXAMPLES, Card, at_edges, compared_column


def edges_html(
    data: OpenDataset, view: View, decision: Sequence[Bound], bounds: Sequence[Bound], link: str
) -> dict[str, str]:
    """By score, the few clips on both sides of a threshold that its card shows, for these bounds of a decision."""
    edges, chosen, found = at_edges(data.snapshot, bounds), choices(decision), {}
    rows = {row["place"]: row for row in data.rows({place for edge in edges.values() for place, _ in edge})}
    for bound in bounds:
        column, shown = judged_score(data.snapshot, bound.rule.score, bound.crop).column, []
        compared = compared_column(data.snapshot, bound)
        for place, look in edges[bound.rule.score]:
            row = rows[place] | {"reasons": [], "look": look, "query": view.query()}
            row["choice"] = chosen.get(row["clip_id"], "")
            row["badge"] = formatting.score(row[column], compared)
            shown.append(row | shown_with_outline(row, 1.0 if bound.crop else None))
        found[bound.rule.score] = part("clips", shown, link) if shown else ""
    return found


def cards_clips_html(
    data: OpenDataset, view: View, decision: Sequence[Bound], cards: Sequence[Card], link: str
) -> dict[str, str]:
    """Return `edges_html` for the cards that have a threshold, and for the others some clips that they drop."""
    found = edges_html(data, view, decision, [card.bound for card in cards if card.bound and card.has_threshold], link)
    others = {card.score.name: card.drops.reasons for card in cards if card.drops and not card.has_threshold}
    places = with_reasons(data.snapshot, judge(data.snapshot, decision).outcome, list(others.values()), EXAMPLES)
    for name, some in zip(others, places, strict=True):
        found[name] = part("clips", dressed(data, decision, data.rows(some), view.query()), link)
    return found


@dataclass(frozen=True)
class Examples:
    data: OpenDataset
    view: View
    what: WhatIf
    link: str

    def grid(self, which: str, most: int) -> tuple[str, bool]:
        """The grid, and whether there may be more."""
        kind, _, name = which.partition(":")
        if kind == "near":
            return self._both_sides(name, most)
        rows = self.data.some(self.what.bounds, name if kind == "reason" else kind, most)
        reason = next((each for each in self.what.outcome.reasons if kind == "reason" and each.text == name), None)
        badge = reason.filter if reason and not name.startswith("gate:") else None
        grid = part("clips", dressed(self.data, self.what.bounds, rows, self.view.query(), badge), self.link)
        return grid if rows else '<p class="hint clips-none">No clips here.</p>', len(rows) == most

    def _both_sides(self, name: str, most: int) -> tuple[str, bool]:
        bound = next(bound for bound in self.what.bounds if bound.rule.score == name)
        pieces, full = [], False
        for side in self.data.around(bound, most // 2):
            full = full or len(side.rows) == most // 2
            grid = part("clips", dressed(self.data, self.what.bounds, side.rows, self.view.query(), name), self.link)
            none = '<p class="hint clips-none">No clips here.</p>'
            pieces.append(f"<div>{part('title', side.title)}{grid if side.rows else none}</div>")
        return f'<div class="side">{"".join(pieces)}</div>', full

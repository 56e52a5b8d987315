"""The example clips of the page Decide as HTML: around a threshold, or of one verdict."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from pipelines.catalog.scores.videos import videos_without_clips
from pipelines.catalog.statistics.filters import dropping_filters
from pipelines.catalog.verdicts.bounds import Bound, choices, judged_score
from pipelines.catalog.verdicts.examples import with_reasons
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.words import formatting
from pipelines.catalog.words.display import shown_with_outline
from pipelines.dashboard.browse.browser import Browser
from pipelines.dashboard.browse.scoring import outstanding
from pipelines.dashboard.common.datasets import OpenDataset, WhatIf
from pipelines.dashboard.common.page import dressed, is_read_only, macro, part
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
            row: dict[str, Any] = rows[place] | {"reasons": [], "look": look, "query": view.query()}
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


# ----------------------------------------------------------------------------------------------------------------------
# The first screen of the page Decide: why clips were dropped, with examples, and what to do next.

_WITH_EXAMPLES = 6  # reasons; the less frequent ones are only named
_EXAMPLES = 3  # clips of a reason
_ACROSS = 2  # reasons in a row
_macro = partial(macro, "dashboard/decide/overview")


def reason_rows(data: OpenDataset, what: WhatIf) -> int:
    """How many rows of examples the reasons fill."""
    return math.ceil(min(len(dropping_filters(what.outcome, data.snapshot.known)), _WITH_EXAMPLES) / _ACROSS)


def reasons_html(data: OpenDataset, view: View, what: WhatIf, link: str) -> str:
    """The reasons, the most frequent first, each with a link to its clips in Browse. Raises DatasetError."""
    found = dropping_filters(what.outcome, data.snapshot.known)
    examples = with_reasons(data.snapshot, what.outcome, [each.reasons for each in found[:_WITH_EXAMPLES]], _EXAMPLES)
    rows = data.rows(sorted({place for places in examples for place in places}))
    by_place = {row["place"]: row for row in dressed(data, what.bounds, rows, view.query())}
    return _macro("reasons", found, [[by_place[place] for place in places] for places in examples], link)


def losses_html(data: OpenDataset, what: WhatIf, link: str) -> str:
    """The footage that is in no clip, so that no filter can bring it back."""
    seconds = {step["step"]: step["seconds"] for step in what.funnel["steps"]}
    sql = """SELECT source_id FROM sources WHERE status = 'ok' AND lost_short_s > 0
        ORDER BY lost_short_s DESC, source_id LIMIT 1"""
    most_short = data.snapshot.lasting(sql, lambda: data.ask_sources(sql))
    without_clips = videos_without_clips(data.snapshot)
    return _macro("losses", seconds, most_short[0][0] if most_short else None, without_clips, link)


def uncaptioned(data: OpenDataset, view: View) -> int:
    """How many kept clips have no caption; 0 where Browse does not count them either."""
    return outstanding(Browser(data, view)).get("uncaptioned", 0)


def next_step_html(view: View, kept: int, without_caption: int) -> str:
    return _macro("next_step", kept, without_caption, view.saved is not None, is_read_only())

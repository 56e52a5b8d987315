"""The cards of the page Decide in three groups: filters that drop something, and folded away, the others."""

from collections.abc import Awaitable, Callable

from nicegui import ui

from curation.decisions.by_part import Scores
from curation.decisions.columns import WITHOUT_COLUMN
from curation.decisions.rules import Rule
from pipelines.catalog.words.filters import dropping_filters
from pipelines.dashboard.datasets import WhatIf
from pipelines.dashboard.score_card import ScoreCard


class Fold:
    """A titled part of the page that starts closed."""

    def __init__(self, title: str) -> None:
        self._title = title
        with ui.element("details").classes("fold wide") as self.whole:
            self._summary = ui.html(title, tag="summary", sanitize=False)
            self.body = ui.element("div").classes("cards")

    def show_count(self) -> None:
        """Say in the title how many things it holds; without any, it is hidden."""
        count = len(self.body.default_slot.children)
        self._summary.content = f"{self._title} <span>{count}</span>"
        self.whole.set_visibility(count > 0)


class FilterCards:
    """Cards change their places only in `arrange`, so that none moves under a handle that is being dragged."""

    def __init__(self, scores: Scores, changed: Callable[[Rule], Awaitable[None]], link: str) -> None:
        self._scores, self._changed, self._link = scores, changed, link
        self.by_name: dict[str, ScoreCard] = {}
        self._front = ui.element("div").classes("cards wide")
        self._idle = Fold("Filters that drop nothing")
        self._unused = Fold("Scores without a filter")
        for score in scores.known:
            measured = scores.measured[score.name]
            is_twin = score.name.endswith((".cropped", ".masked"))  # with `crop: auto`, the plain score's card shows it
            if (measured.scored or measured.failed) and not is_twin:
                self.add(score.name)
        self._count()

    def add(self, name: str) -> None:
        """Give a score, or a plain column whose values are read by now, a card."""
        if name not in (*self.by_name, *WITHOUT_COLUMN):
            with self._unused.body:
                self.by_name[name] = ScoreCard(self._scores.score(name), self._scores, None, self._changed, self._link)

    def bring_to_front(self, name: str) -> None:
        self.add(name)
        self.by_name[name].whole.move(self._front, target_index=0)
        self._count()

    def arrange(self, what: WhatIf) -> None:
        """The filter that drops the most clips comes first."""
        dropping = [each.score for each in dropping_filters(what.outcome, self._scores.known)]
        ruled = {bound.rule.score for bound in what.bounds}
        for name in dict.fromkeys(name for name in (*dropping, *self.by_name) if name in self.by_name):
            group = self._front if name in dropping else self._idle.body if name in ruled else self._unused.body
            self.by_name[name].whole.move(group)
        self._count()

    def _count(self) -> None:
        self._idle.show_count()
        self._unused.show_count()

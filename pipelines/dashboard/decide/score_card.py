"""One score on the deciding page: its histogram, the handles of its threshold, the same in numbers, what it drops."""

import math
from collections.abc import Awaitable, Callable
from dataclasses import replace
from fractions import Fraction
from functools import partial
from typing import Any

import pyarrow as pa
from nicegui import ui
from nicegui.elements.mixins.value_element import ValueElement

from curation.dataset import schema
from curation.lists.numbers import EXACT_FLOATS, is_large_integer
from curation.rules.columns import OTHER, WITHOUT_COLUMN, has_integers
from curation.rules.matching import refused
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import Rule, Rules, parse_rule, write_share
from curation.rules.sampling_rules import COPIES
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.statistics.filters import Filter, dropping_filters
from pipelines.catalog.verdicts.bounds import Bound
from pipelines.catalog.verdicts.copies import was_compared
from pipelines.catalog.verdicts.decide import as_compared, can_mask
from pipelines.catalog.words import formatting
from pipelines.catalog.words.reasons import filter_words
from pipelines.dashboard.common.datasets import WhatIf
from pipelines.dashboard.common.page import figure, html, macro
from pipelines.report import figures
from pipelines.report.cards import has_failures

_STEPS = 1000  # positions of a handle along the axis
_REPORT_EVERY_S = 0.05  # of a handle that moves
_BOXES, _LONGEST = 16, 24  # more labels, or longer ones, are filtered by pattern instead of a checkbox each


def _patterns(typed: str | None) -> tuple[str, ...] | None:
    return tuple(each.strip() for each in (typed or "").split(";") if each.strip()) or None


class Handles(ValueElement[dict[str, float]], component="static/handles.js"):
    """The two handles of a threshold. They stay where a person lets them go, however late the server answers."""

    LOOPBACK = None

    def __init__(self, moved: Callable[[Any], Awaitable[None] | None]) -> None:
        super().__init__(value={"min": 0, "max": _STEPS}, on_value_change=moved, throttle=_REPORT_EVERY_S)
        self.props(f":min=0 :max={_STEPS} dense")


class ScoreCard:
    """Shows a rule and hands back the rule that a person makes of it. Knows nothing of the other scores."""

    def __init__(
        self,
        score: schema.Score,
        scores: Snapshot,
        rule: Rule | None,
        changed: Callable[[Rule], Awaitable[None]],
        link: str = "",
    ) -> None:
        """With `link`, the dataset's URL, its counts lead to their clips."""
        self.score, self.scores, self.changed, self._link = score, scores, changed, link
        self.rule = rule or Rule(score.name)
        self.summary: dict[str, Any] | None = None
        self.bound: Bound | None = None
        self.shares: tuple[float | None, float | None] = (None, None)
        self.slider: Handles | None = None
        self.fields: dict[str, ui.number] = {}
        self.boxes: dict[str, ui.checkbox] = {}
        self.patterns: dict[str, ui.input] = {}
        self.edge: Any = None  # the bounds next to which the clips lie that are shown
        self._span: tuple[float, float] | None = None  # of the axis
        self._is_dragged = False  # the rule is a handle's, so an answer moves neither the axis nor the handles
        self._quiet = False  # while the page, not the person, moves the controls
        self.whole = Isolated()
        with self.whole, ui.element("section").classes("panel card").props(f'aria-label="{score.name}"') as self.panel:
            self._head = html(macro("report/cards", "head", filter_words(score.name, [score]), score)).classes("about")
            self.words = ui.label().classes("rule")
            self.plot = html().classes("histogram")
            if score.kind == "label":
                self._labels()
            else:
                self._numbers()
            self.counts = html()

    def _numbers(self) -> None:
        self.slider = Handles(self._unless_quiet(self._dragged))
        self.slider.props(f'aria-label="{self.score.name} threshold"').set_visibility(False)
        self.axis = html().classes("histogram")
        self.clips = html().classes("edge")
        with Isolated(), ui.element("div").classes("fields"):
            for key, label in (
                ("min", "at least"),
                ("max", "at most"),
                ("lowest", "lowest %"),
                ("highest", "highest %"),
            ):
                field = ui.number(label=label, on_change=self._unless_quiet(partial(self._typed, key)))
                field.props("dense outlined debounce=400 stack-label").props(f'aria-label="{self.score.name} {label}"')
                self.fields[key] = field
        with ui.element("div").classes("options"):
            if self.score.kind == "per_frame":
                choices = {"any": "any frame", "all": "all frames", "mean": "mean of frames"}
                self.frames = ui.select(
                    choices, value=self.rule.frames, on_change=self._unless_quiet(self._options)
                ).props("dense borderless")
            self._on_error()

    def _labels(self) -> None:
        labels = self.scores.labels[self.score.name]
        with ui.element("div").classes("options"):
            if len(labels) <= _BOXES and not any(
                each == OTHER or len(each) > _LONGEST or "/" in each for each in labels
            ):
                for name in labels:
                    box = ui.checkbox(name, value=self._allows(name), on_change=self._unless_quiet(self._options))
                    self.boxes[name] = box.props("dense")
            else:
                for key, label in (("matches", "matches"), ("not_matches", "does not match")):
                    typed = self._unless_quiet(partial(self._patterns_typed, key))
                    field = ui.input(label, placeholder="*dog*; *.mov", on_change=typed).style("flex: 1")
                    self.patterns[key] = field.props("dense outlined debounce=600 stack-label")
        with ui.element("div").classes("options"):
            self._on_error()

    def _on_error(self) -> None:
        measured = self.scores.measured[self.score.name]
        self.keep = ui.checkbox(
            "keep clips without a score",
            value=self.rule.on_error == "keep",
            on_change=self._unless_quiet(self._options),
        )
        self.keep.props("dense").set_visibility(measured.unscored > 0)

    def _allows(self, label: str) -> bool:
        return not refused(self.rule, pa.array([label]))[0]

    def _unless_quiet(self, act: Callable[[Any], Awaitable[None]]) -> Callable[[Any], Awaitable[None] | None]:
        """A handler that does nothing while the page itself moves the controls. It must decide at once: an async
        handler would run later, when the quiet is over."""
        return lambda event: None if self._quiet else act(event)

    async def _set(self, rule: Rule, *, is_dragged: bool = False) -> None:
        self._is_dragged = is_dragged
        if rule != self.rule:
            self.rule = rule
            await self.changed(rule)

    async def _options(self, _: Any) -> None:
        rule = replace(self.rule, on_error="keep" if self.keep.value else "drop")
        if self.score.kind == "per_frame":
            rule = replace(rule, frames=self.frames.value)
        if self.boxes:
            wanted = tuple(name for name, box in self.boxes.items() if box.value)
            everything = len(wanted) == len(self.boxes)
            rule = replace(rule, labels=None if everything else wanted, not_labels=None, matches=None, not_matches=None)
        await self._set(rule)

    async def _patterns_typed(self, key: str, event: Any) -> None:
        await self._set(replace(self.rule, **{key: _patterns(event.value)}))  # type: ignore[arg-type]

    async def _typed(self, key: str, event: Any) -> None:
        value: float | None = event.value
        if key in ("min", "max") and has_integers(self.score) and abs(value or 0) >= EXACT_FLOATS:
            ui.notify("a browser rounds so large a number; put it into a rules file, or a condition", type="warning")
            return
        if key in ("min", "max"):
            side = {"min": "drop_lowest", "max": "drop_highest"}[key]
            await self._set(replace(self.rule, **{key: value, side: None}))  # type: ignore[arg-type]
            return
        if value is not None and not 0 <= value < 100:
            ui.notify("a percentage lies between 0 % and below 100 %", type="warning")
            self._quiet = True
            self._fill()  # the field says again what holds
            self._quiet = False
            return
        share = None if not value else Fraction(str(value)) / 100
        side = {"lowest": "min", "highest": "max"}[key]
        await self._set(replace(self.rule, **{f"drop_{key}": share, side: None}))  # type: ignore[arg-type]

    async def _dragged(self, event: Any) -> None:
        if self._span is None:
            return
        (low, high), place = self._span, event.value
        rule = self.rule
        for handle, end, side in (("min", 0, "drop_lowest"), ("max", _STEPS, "drop_highest")):
            if place[handle] == event.previous_value[handle]:
                continue
            value = None
            if place[handle] != end:
                exact = low + (high - low) * place[handle] / _STEPS
                value = float(f"{exact:.4g}")
            rule = replace(rule, **{handle: value, side: None})  # type: ignore[arg-type]
        await self._set(rule, is_dragged=True)

    def _places(self) -> dict[str, float]:
        """Where the handles stand for the bounds that hold."""
        if self._span is None:
            return {"min": 0, "max": _STEPS}
        start, end = self._span

        def place(bound: float | None, free: int) -> int:
            if bound is None:
                return free
            return round(min(max(_STEPS * (bound - start) / (end - start), 0), _STEPS))  # a bound may be infinite

        low, high = (self.bound.low, self.bound.high) if self.bound else (None, None)
        return {"min": place(low, 0), "max": place(high, _STEPS)}

    def show(
        self,
        bound: Bound | None,
        drops: Filter | dict[str, Any] | None,
        summary: dict[str, Any] | None,
        rule: Rule | None,
        shares: tuple[float | None, float | None],
    ) -> None:
        """Show what holds now. `summary` is None while a handle moves: the counts follow first, the bars after."""
        needs_drawing = summary is not None or bound != self.bound
        rule = rule or Rule(self.score.name, frames=self.rule.frames, on_error=self.rule.on_error)
        self._is_dragged &= rule == self.rule
        self.bound, self.rule = bound, rule
        self.summary, self.shares = summary or self.summary, shares
        self._quiet = True
        try:
            self.words.text = formatting.rule_words(self.rule.as_data(), bound.ranked) if bound else "no filter"
            measured = self.scores.measured[self.score.name]
            counted = {"drops": drops, "scored": measured.scored, "unscored": measured.unscored}
            counted["has_failures"] = has_failures(self.summary or {})
            self.counts.content = macro("report/cards", "drops", counted, self._link)
            name, color = filter_words(self.score.name, [self.score]), ""
            if isinstance(drops, Filter):
                name, color = drops.name, drops.color
            self._head.content = macro("report/cards", "head", name, self.score, color)
            if self.summary is not None and needs_drawing:
                self._draw()
            if self.fields:
                self._fill()
            self._fill_options()
        finally:
            self._quiet = False

    def _fill_options(self) -> None:
        """Follow a rule that a preset or another decision has brought."""
        self.keep.value = self.rule.on_error == "keep"
        if self.score.kind == "per_frame":
            self.frames.value = self.rule.frames
        for name, box in self.boxes.items():
            box.value = self._allows(name)
        for key, field in self.patterns.items():
            if _patterns(field.value) != getattr(self.rule, key):
                field.value = "; ".join(getattr(self.rule, key) or ())

    def show_edge(self, edge: Any, clips: str) -> None:
        """Show the clips next to the bounds `edge`."""
        self.edge = edge
        if self.fields:
            self.clips.content = clips

    def _draw(self) -> None:
        assert self.summary is not None
        if "labels" in self.summary:
            self.plot.content = figure("labels", self.summary["labels"])
        elif "histogram" not in self.summary:
            self.plot.content = '<p class="hint">No clip could be scored.</p>'
        else:
            resolved = self.bound.resolved() if self.bound else None
            bounds = [at for key, at in (resolved or {}).items() if key in ("min", "max")]
            if not (self._is_dragged and self._span and all(self._span[0] <= at <= self._span[1] for at in bounds)):
                self._span = figures.axis_span(self.summary["histogram"], resolved)
                if self.slider is not None:
                    self.slider.set_visibility(True)
                    self.slider.value = self._places()
            drawn = figures.histogram(self.summary["histogram"], resolved, self._span)
            self.plot.content = figure("plot", drawn)
            self.axis.content = figure("axis", drawn, "" if self.score.words.about else self.score.unit)

    def _fill(self) -> None:
        """The four numbers: bounds as they hold, and the shares that they drop, in percent. What was given stands as it
        was given; only what follows from it is rounded."""
        low, high = (self.bound.low, self.bound.high) if self.bound else (None, None)
        numbers = {"min": low, "max": high, "lowest": self.shares[0], "highest": self.shares[1]}
        numbers = {
            key: None if number is None or math.isinf(number) else float(f"{number:.4g}")  # a field takes no infinity
            for key, number in numbers.items()
        }
        for key, given, holds in (("min", self.rule.min, low), ("max", self.rule.max, high)):
            if given is not None and holds in (given, as_compared(given)):  # a percentage may be stricter
                numbers[key] = given
        for key, share in (("lowest", self.rule.drop_lowest), ("highest", self.rule.drop_highest)):
            if share is not None:
                numbers[key] = float(write_share(share).removesuffix("%"))
        for key, number in numbers.items():
            if number is not None and number % 1 == 0 and abs(number) < EXACT_FLOATS:
                number = int(number)  # a field writes 50.0 or 50, depending on its last value
            self.fields[key].value = None if is_large_integer(number) else number  # the card's words have its digits


# ----------------------------------------------------------------------------------------------------------------------
# A part of a page that the browser renders again only when one of its own elements changes.
#
# NiceGUI otherwise renders the whole page for every update, which is too slow to follow a slider among forty cards.


class Isolated(ui.element, component="static/isolated.js"):
    """It adds no node to the document. Its direct children must stay the same, while theirs may come and go."""


# ----------------------------------------------------------------------------------------------------------------------
# The cards of the page Decide in three groups: filters that drop something, and folded away, the others.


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

    def __init__(self, scores: Snapshot, changed: Callable[[Rule], Awaitable[None]], link: str) -> None:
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


# ----------------------------------------------------------------------------------------------------------------------
# The switches of the page Decide: the rules that have no threshold.


class Switches:
    """Each is shown only if the dataset has what it needs."""

    def __init__(
        self, scores: Snapshot, rules: Callable[[], Rules], change: Callable[[Rules], Awaitable[None]]
    ) -> None:
        """`rules` gives those that the page shows, and `change` shows others."""
        self._rules, self._change = rules, change
        self._crop = ui.switch("Auto crop", value=rules().crop, on_change=self._crop_changed).props("dense")
        self._crop.tooltip("Judge and export clips without bars, logos, subtitles and repeated frames")
        self._crop.set_visibility("crop_area" in scores.measured and scores.measured["crop_area"].scored > 0)
        self._masks = self._switch("Mask overlays", parse_rule(OVERLAYS, "mask"))
        self._masks.tooltip("Keep clips whose overlays cannot be cropped; training leaves those pixels out")
        self._masks.bind_visibility_from(self._crop, "value", lambda crops: crops and can_mask(scores))
        self._copies = self._switch("Drop copies", Rule(COPIES))
        self._copies.tooltip("Of the same footage in several videos, keep only the best clip")
        self._copies.set_visibility(was_compared(scores))

    def update(self) -> None:
        """Show the page's rules."""
        self._crop.value = self._rules().crop
        self._masks.value = self._has(OVERLAYS)
        self._copies.value = self._has(COPIES)

    def _has(self, name: str) -> bool:
        return any(rule.score == name for rule in self._rules().rules)

    def _without(self, *names: str) -> tuple[Rule, ...]:
        return tuple(rule for rule in self._rules().rules if rule.score not in names)

    def _switch(self, label: str, rule: Rule) -> ui.switch:
        async def changed(event: Any) -> None:
            if event.value != self._has(rule.score):
                others = self._without(rule.score)
                await self._change(replace(self._rules(), rules=(*others, rule) if event.value else others))

        return ui.switch(label, value=self._has(rule.score), on_change=changed).props("dense")

    async def _crop_changed(self, event: Any) -> None:
        if event.value != self._rules().crop:
            rules = self._rules().rules if event.value else self._without("crop_loss", OVERLAYS)
            await self._change(Rules(rules, event.value, self._rules().among))

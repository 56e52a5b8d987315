"""The deciding page: the result and its reasons, thresholds with the clips on either side, save, export, download."""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial, reduce
from typing import Any

from nicegui import ui

from curation.dataset.column_reader import SchemaError
from curation.dataset.schema import BY_HAND, Score
from curation.rules import presets
from curation.rules.columns import Column, suggested
from curation.rules.rules import Rule, Rules, RulesError, parse_rules
from curation.rules.sampling_rules import BALANCE, SPLIT
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.decisions.given_rules import fitted, with_job_rules
from pipelines.catalog.statistics.filters import filters_of, overlaps
from pipelines.catalog.statistics.funnel import FORMATS
from pipelines.catalog.verdicts.estimates import sample_of
from pipelines.catalog.verdicts.reasons import KEPT_BY_HAND
from pipelines.catalog.words import formatting
from pipelines.catalog.words.reasons import filter_words
from pipelines.dashboard.common import examples as overview
from pipelines.dashboard.common.datasets import OpenDataset, WhatIf
from pipelines.dashboard.common.examples import Examples, edges_html
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.notices import outdated_words
from pipelines.dashboard.common.page import (
    Abandoned,
    background,
    figure,
    html,
    is_read_only,
    may_change,
    notify,
    part,
    query,
)
from pipelines.dashboard.common.save_dialog import ApplyDialog, SaveDialog, replaced_by, save_decision
from pipelines.dashboard.common.task import Cancelled, Export, exported_words
from pipelines.dashboard.common.view import View, read_view, view_of
from pipelines.dashboard.decide.score_card import FilterCards, Fold, ScoreCard, Switches
from pipelines.report import figures

_CLIPS = 24
_LONGEST_LINK = 60_000  # characters; servers and proxies refuse longer ones
_REST_S, _REST_BEFORE_COUNT_S = 0.12, 0.4  # after so long, a handle counts as no longer moving
_TICK_S = 0.02
_LOOK_S = 3.0  # from one look for decisions made elsewhere to the next


def _with_title(name: str, known: Sequence[Score]) -> str:
    title = filter_words(name, known)
    return name if title == name.replace("_", " ") else f"{title} ({name})"


class DecidePage:
    """One browser's view of a dataset. Counts follow a moving handle at once; bars and clips follow when it rests."""

    def __init__(self, dataset: OpenDataset, view: View, base: str) -> None:
        self.data, self.view, self.base = dataset, view, base
        self.link = dataset_link(dataset.name, base)
        self.name = view.saved or ""  # of the decision that the rules began with
        self._began = view.recorded
        self.what: WhatIf | None = None
        self._counted: WhatIf | None = None  # the last one that is no estimate
        self.shown = _CLIPS
        self._waiting = self._working = False
        self._redraw = True  # the clips, too, are others once the page has answered
        self._drawn = ""  # which clips are shown
        self._rearrange = True  # other rules were loaded, so other cards come first
        self._build()

    def _build(self) -> None:
        scores = self.data.snapshot
        with ui.element("div").classes("top"):
            choices = {name: name for name in self.data.decisions()}
            self.saved = ui.select(choices, label="Decision", value=self.view.saved, on_change=self._load)
            self.saved.props("dense outlined options-dense").style("min-width: 190px")
            with ui.button("Preset").props("outline no-caps icon-right=arrow_drop_down"), ui.menu():
                for name in presets.names():
                    ui.menu_item(name, on_click=partial(self._take_preset, name))
            self._save_as = ui.button("Save as", on_click=self._ask_name).props("unelevated no-caps").mark("save")
            self.export = ui.button("Export shards", on_click=self._export).props("outline no-caps")
            self._save_as.visible = self.export.visible = not is_read_only()
            with ui.button("Download").props("outline no-caps icon-right=arrow_drop_down"), ui.menu():
                ui.menu_item("CSV", on_click=lambda: self._download("csv"))
                ui.menu_item("Parquet", on_click=lambda: self._download("parquet"))
            self.note = ui.label().classes("note").style("color: var(--dropped); font-weight: 600")
            self._again = ui.button("Apply it again", on_click=self.ask_apply_again).props("flat no-caps")
            self._again.set_visibility(False)
            self.anew = ui.button("Changed elsewhere: reload", on_click=self._as_saved).props("flat no-caps")
            self.anew.set_visibility(False)
        ui.timer(_LOOK_S, self._look_elsewhere)
        with ui.element("div").classes("deciding") as self._body:
            with ui.element("div").classes("left"):
                with ui.element("section").classes("panel").props('aria-label="Result" aria-live="polite"'):
                    self.summary = html()
                    self._next_step()
                self._clips_panel()
                with ui.element("section").classes("panel"):
                    html("<h2>Funnel</h2>")
                    self.funnel = html()
            with ui.element("div").classes("right"):
                with ui.element("section").classes("panel why-dropped").props('aria-label="Why clips were dropped"'):
                    html("<h2>Why the rest was dropped<small>A clip can have several reasons.</small></h2>")
                    self._reasons = html().classes("reasons")
                    self._losses = html()
                self._filter_bar()
                self._cards = FilterCards(scores, self._rule_changed, self.link)
                self.cards = self._cards.by_name
                both = Fold("Overlap of filters: the clips that both drop")
                with both.body, ui.element("section").classes("panel wide"):
                    self.joint = html()
                self.joint_panel = both.whole

    def _next_step(self) -> None:
        with ui.element("div").classes("next") as self._next_steps:
            self._next = html()
            self._to_browse = html().classes("button-link")
            self.to_trainer = ui.button("Export for a trainer", on_click=self.ask_trainer).props("unelevated no-caps")

    def offer_training(self, train_link: str) -> None:
        """Add the link to the page Train, if there is one."""
        if train_link and not is_read_only():
            with self._next_steps:
                html(part("to_train", train_link.format(dataset=self.data.name))).classes("button-link")

    def _clips_panel(self) -> None:
        """Beside the cards, so that the clips stay in sight whichever threshold moves."""
        with ui.element("section").classes("panel examples").props('aria-label="Clips"'):
            self.which = ui.select({"kept": "Kept"}, value="kept", on_change=self._which_changed)
            self.which.props('dense outlined options-dense aria-label="Which clips"')
            self.more = ui.button("Show more", on_click=self._show_more).props("flat no-caps")
            self.clips = html().classes("choosing")

    def _filter_bar(self) -> None:
        scores = self.data.snapshot
        with ui.element("div").classes("options filter-bar"):
            html("<h2>Filters</h2>").style("width: auto; flex: 1")
            columns = [each.name for each in scores.filterable if isinstance(each, Column)]
            measured = [each.name for each in scores.known if scores.measured[each.name].scored]
            names = [*measured, *suggested(scores.filterable), *columns]
            names = [name for name in names if not name.endswith((".cropped", ".masked"))]
            offered = {name: _with_title(name, scores.known) for name in names}
            self.add = ui.select(offered, label="Add a filter", with_input=True, on_change=self._add_filter)
            self.add.props("dense outlined options-dense").style("width: 190px")
            self.switches = Switches(scores, lambda: self.view.rules, self._switched)

    async def _switched(self, rules: Rules) -> None:
        self._rearrange |= rules.crop != self.view.rules.crop
        self.view = View(rules, show=self.view.show)
        await self.refresh()

    async def _add_filter(self, event: Any) -> None:
        name = event.value
        if not name or self.what is None:
            return
        self.add.set_value(None)
        self.add.run_method("updateInputValue", "", True)
        await background(self.data.snapshot.read, [name])
        if not self.data.snapshot.measured[name].scored:
            ui.notify(f"no clip has a value in {name}", type="warning")
            return
        self._cards.bring_to_front(name)
        await self.refresh()

    async def show_slider(self, name: str) -> None:
        """Put a score's card first and in sight, beside the clips around its threshold."""
        if name in FORMATS and name in self.data.snapshot.by_name:  # these get a card only on request
            await background(self.data.snapshot.read, [name])
            self._cards.add(name)
        if name in self.cards:
            self._cards.bring_to_front(name)
            self.view = replace(self.view, show=f"near:{name}")
            await self.refresh()
            ui.run_javascript(f"getHtmlElement({self.cards[name].panel.id}).scrollIntoView({{block: 'center'}})")

    async def _rule_changed(self, rule: Rule) -> None:
        self.view = self.view.with_rule(rule)
        if self.view.show.startswith("near:"):  # the clips shown are those at the threshold that is being moved
            self.view = replace(self.view, show=f"near:{rule.score}")
        await self.refresh()

    async def refresh(self, redraw: bool = True) -> None:
        """Bring everything up to the rules of now. While one answer is in work, only the newest wish is remembered."""
        self._waiting, self._redraw = True, self._redraw or redraw
        if self._working:
            return
        self._working = True
        try:
            while self._waiting:
                self._waiting = False
                with suppress(Abandoned):
                    await self._answer()
        finally:
            self._working = False

    async def _query[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Raises Abandoned as soon as the person has changed the rules again."""
        return await query(
            partial(work, *arguments), is_saved=bool(self.view.saved), is_wanted=lambda: not self._waiting
        )

    async def _answer(self) -> None:
        try:
            await self._count()
            await self._draw(self.view)
        except (RulesError, DatasetError) as error:
            notify(error, self.link)

    async def _count(self) -> None:
        """Show the counts: of a large dataset first an estimate, and the exact ones once the handle rests."""
        view = self.view
        last, is_large = self._counted, self.data.snapshot.sample_stride is not None
        if is_large and last and not view.saved:
            estimate = await query(partial(self.data.estimate, view.rules, last), is_saved=False)
            if estimate is not None:
                await self._show_counts(view, estimate, _REST_BEFORE_COUNT_S)
        count = partial(self.data.what_if, view.rules, view.recorded)
        # A small dataset's count is not ended, or none would follow a moving handle.
        self._counted = await (self._query(count) if is_large else query(count, is_saved=bool(view.saved)))
        await self._show_counts(view, self._counted, _REST_S if last else None)

    async def _show_counts(self, view: View, what: WhatIf, rest_s: float | None) -> None:
        """Then wait so long for the handle to move again, and raise Abandoned if it does."""
        self.what = what
        for rule in view.rules.rules:
            self._cards.add(rule.score)
        if self._rearrange and view is self.view and not what.is_estimate:
            self._arrange(what)
        if rest_s is not None or self.data.snapshot.sample_stride:  # else the bars follow at once
            self._show(None)
        rests_at = time.monotonic() + (rest_s or 0)
        while not self._waiting and time.monotonic() < rests_at:
            await asyncio.sleep(_TICK_S)
        if self._waiting:
            raise Abandoned

    async def _draw(self, view: View) -> None:
        """Show the bars and the clips."""
        assert self.what is not None
        self._show(await self._query(self.data.score_summaries, self.what.bounds, list(self.cards)))
        self._offer_clips()
        await self._show_overview(view, self.what)
        if self._redraw or self.which.value != self._drawn:
            await self._show_clips()
        self._link()
        for card, edge, clips in await self._query(self._edges):
            card.show_edge(edge, clips)
        await background(sample_of, self.data.snapshot)  # before a handle moves

    def _arrange(self, what: WhatIf) -> None:
        """The reasons keep at least this height, and the cards their places, so that handles stay where they are."""
        self._rearrange = False
        self._cards.arrange(what)
        self._reasons.style(f"--rows: {max(1, overview.reason_rows(self.data, what))}")

    async def _show_overview(self, view: View, what: WhatIf) -> None:
        try:
            self._reasons.content = await self._query(overview.reasons_html, self.data, view, what, self.link)
            self._losses.content = await self._query(overview.losses_html, self.data, what, self.link)
            uncaptioned = await self._query(overview.uncaptioned, self.data, view)
        except (DatasetError, SchemaError) as error:
            self._reasons.content, uncaptioned = part("problem", str(error)), 0
        kept = what.outcome.kept[0]
        self._next.content = overview.next_step_html(view, kept, uncaptioned)
        self._to_browse.content = part("to_browse", self.link, kept, uncaptioned)
        for button, is_next in ((self._save_as, not view.saved), (self.to_trainer, view.saved and not uncaptioned)):
            button.props["outline"] = not is_next
            button.update()

    def _link(self) -> None:
        """Have the browser's link say what the page shows; while that is nothing that can be read again, the last
        that can."""
        if not self._unreadable() and len(self.view.query()) < _LONGEST_LINK:
            ui.navigate.history.replace(f"{self.link}?{self.view.query()}")

    def _unreadable(self) -> str:
        """What is wrong with the rules as they stand, such as bounds that have crossed; nothing, if nothing is."""
        try:
            parse_rules(self.view.rules.as_data(), scores=self.data.snapshot.filterable)
        except RulesError as error:
            return str(error)
        return ""

    def _show(self, summaries: dict[str, dict[str, Any]] | None) -> None:
        assert self.what is not None
        filters = filters_of(self.what.outcome, self.data.snapshot.known)
        dropping = [each for each in filters if each.alone.clips]
        rows = figures.funnel(self.what.funnel["steps"], self.data.snapshot.known, dropping)
        clips, _ = self.what.outcome.all
        seconds = {row["step"]: row["seconds"] for row in rows if row["kind"] == "level"}
        share = seconds["kept"] / seconds["sources"] if seconds["sources"] else None
        what = {"candidates": clips, "in_s": seconds["sources"], "share": share}
        what["is_estimate"] = self.what.is_estimate
        self.summary.content = part("summary", what, figures.steps_of_share(rows), rows, self.link)
        self._body.classes(**{"add" if self.what.is_estimate else "remove": "estimated"})
        self.funnel.content = figure("funnel", rows, self.link)
        self.joint_panel.set_visibility(len(dropping) > 1)
        self.joint.content = figure("matrix", dropping, overlaps(self.what.outcome, dropping), self.link)
        bounds = {bound.rule.score: bound for bound in self.what.bounds}
        drops = {each.score: each for each in filters if not each.is_unscored}
        for name, card in self.cards.items():
            shares = self.what.shares.get(name, (None, None))
            card.show(bounds.get(name), drops.get(name), (summaries or {}).get(name), self.view.rule(name), shares)
        self.note.text = self._note(clips, self.what.outdated)
        self._again.set_visibility(self.what.outdated)
        if self.saved.value != self.view.saved:
            self.saved.set_value(self.view.saved)
        self.name, self._began = self.view.saved or self.name, self.view.recorded or self._began
        self.switches.update()
        self.anew.set_visibility(False)
        self.export.set_enabled(self.view.saved is not None)
        self.to_trainer.set_enabled(self.what.outcome.kept[0] > 0 and bool(self.view.saved or not is_read_only()))

    def _note(self, clips: int, outdated: bool) -> str:
        """What a person must know before exporting: that nothing is saved or can be, or that the dataset has changed
        since."""
        if wrong := self._unreadable():
            return f"cannot be saved: {wrong}"
        if len(self.view.query()) >= _LONGEST_LINK:
            return "unsaved changes, too many for this page's link: save them before you leave the page"
        if self.view.recorded is None:
            return "unsaved changes" if self.view.rules.rules else ""
        return outdated_words(self.view.recorded, clips) if outdated else ""

    # --- which clips are shown ---

    def _offer_clips(self) -> None:
        assert self.what is not None
        known = self.data.snapshot.known
        options = {"kept": f"Kept ({formatting.count(self.what.outcome.kept[0])})"}
        filters = filters_of(self.what.outcome, known)
        bounded = {bound.rule.score for bound in self.what.bounds if bound.low is not None or bound.high is not None}
        for each in filters:
            if each.score in bounded and not each.is_unscored:
                options[f"near:{each.score}"] = f"Around the threshold: {each.name}"
        for reason in self.what.outcome.reasons:
            clips, _ = self.what.outcome.total(self.what.outcome.has([reason]))
            if clips and reason.text == KEPT_BY_HAND:
                options[f"reason:{reason.text}"] = f"Kept by hand ({formatting.count(clips)})"
        for each in filters:
            for words, found in (each.sides or {each.name: each.alone}).items():
                text = words.capitalize() if each.score == BY_HAND.name else f"Dropped: {words}"
                if found.clips:
                    options[f"reason:{found.verdict}"] = f"{text} ({formatting.count(found.clips)})"
        options["all"] = f"All ({formatting.count(self.what.outcome.all[0])})"
        wanted = self.view.show if self.view.show in options else next(iter(options))
        self.view = replace(self.view, show=wanted)
        self.which.set_options(options, value=wanted)

    async def _which_changed(self, event: Any) -> None:
        if event.value and event.value != self.view.show:
            self.view, self.shown = View(self.view.rules, self.view.recorded, event.value), _CLIPS
            if not self._working:
                await self._show_clips()
                self._link()

    async def _show_more(self) -> None:
        self.shown += _CLIPS
        await self._show_clips()

    async def _show_clips(self) -> None:
        assert self.what is not None
        self._redraw, self._drawn = False, self.which.value
        examples = Examples(self.data, self.view, self.what, self.link)
        try:
            content, full = await query(
                partial(examples.grid, self.which.value, self.shown), is_saved=bool(self.view.saved)
            )
        except (DatasetError, SchemaError) as error:
            content, full = part("problem", str(error)), False
        self.clips.content = content
        self.more.set_visibility(full)

    def _edges(self) -> list[tuple[ScoreCard, Any, str]]:
        """Every card whose threshold has moved, with its bounds and the clips next to them."""
        assert self.what is not None
        bounds = {bound.rule.score: bound for bound in self.what.bounds}
        moved = []
        for name, card in self.cards.items():
            bound = bounds.get(name)
            edge = (bound.low, bound.high, bound.rule.frames, bound.crop) if bound else None
            if edge != card.edge:
                moved.append((card, edge, bound))
        try:
            shown = edges_html(self.data, self.view, self.what.bounds, [each for *_, each in moved if each], self.link)
        except DatasetError, SchemaError:
            return []
        return [(card, edge, shown[bound.rule.score] if bound else "") for card, edge, bound in moved]

    # --- saved decisions ---

    async def _load(self, event: Any) -> None:
        if event.value and event.value != self.view.saved:
            try:
                self.view = read_view(self.data, {"decision": event.value, "show": self.view.show})
            except (DatasetError, RulesError) as error:
                ui.notify(str(error), type="negative", multi_line=True)
                self.saved.set_value(self.view.saved)
                return
            self._rearrange = True
            await self.refresh()

    async def _look_elsewhere(self) -> None:
        """Offer what was decided meanwhile in another tab or by `clipmill decide`."""
        try:
            there = await background(self.data.decisions)
            name = self.view.saved
            now = await background(read_decision, self.data.dataset, name) if name in there else None
        except DatasetError, OSError:  # a decision that is being replaced, or a store that does not answer
            return
        if name != self.view.saved:
            return  # the person was faster
        if there != list(self.saved.options):
            self.saved.set_options({each: each for each in there})
        self.anew.set_visibility(now is not None and now != self.view.recorded)

    async def _take_preset(self, name: str) -> None:
        """Start from a preset's rules, as far as this dataset has the scores."""
        rules, left_out = await background(fitted, name, self.data.snapshot)
        if left_out:
            ui.notify(f"left out, because no clip has the score: {', '.join(left_out)}", type="warning")
        rules = await background(with_job_rules, name, rules, self.data.dataset, self.data.snapshot, lambda line: None)
        staying = filter(None, map(self.view.rule, (BY_HAND.name, BALANCE, SPLIT)))
        self.view = reduce(View.with_rule, staying, View(rules, show=self.view.show))
        self._rearrange = True
        await self.refresh()

    def _ask_name(self) -> None:
        SaveDialog(self.name, self._replaces, self._save)

    def _replaces(self, name: str) -> str:
        return replaced_by(self.data, self.view.rules, self._began, name)

    def ask_apply_again(self) -> None:
        """Offer to save the decision that the page shows under its own name, which applies it to the clips of now."""
        if self.view.saved:
            ApplyDialog(self.view.saved, self.data.snapshot.clips, self._save)

    async def _save(self, name: str) -> bool:
        made = await save_decision(self.data, self.view.rules, name, self._began)
        if made is None:
            return False
        self.view = view_of(self.data, made, self.view.show)
        self.saved.set_options({each: each for each in self.data.decisions()}, value=name)
        await self.refresh()
        return True

    async def _export(self) -> None:
        name = self.view.saved
        if name is None or not may_change() or not await self._as_saved():
            return
        self.export.set_enabled(False)
        try:
            made = await Export(self.data.dataset, name).run()
        except Cancelled:
            ui.notify("the export was cancelled; the shards that are complete stay, exporting again resumes it")
            return
        except (DatasetError, OSError) as error:
            ui.notify(str(error), type="negative", multi_line=True)
            return
        finally:
            self.export.set_enabled(True)
        text = exported_words(self.data.dataset, name, made)
        good = made["clips"] and not made["errors"]
        ui.notify(text, type="positive" if good else "warning", multi_line=True, timeout=10000)

    async def ask_trainer(self) -> None:
        """Go to the page that exports for a trainer. It takes a saved decision, so unsaved rules are saved first."""
        if self.view.saved is None:
            SaveDialog(self.name or "default", self._replaces, self._save_and_export)
        elif await self._as_saved():
            ui.navigate.to(f"{dataset_link(self.data.name)}/export?{View(self.view.rules, self.view.recorded).query()}")

    async def _save_and_export(self, name: str) -> bool:
        if is_saved := await self._save(name):
            await self.ask_trainer()
        return is_saved

    async def _as_saved(self) -> bool:
        """Whether the decision is still what the page shows. If it has been saved anew elsewhere, the page turns to
        that one and says so: nobody gets shards or a file of thresholds that he has not seen."""
        name = self.view.saved or ""
        try:
            now = await background(read_view, self.data, {"decision": name, "show": self.view.show})
        except (DatasetError, RulesError) as error:
            ui.notify(str(error), type="negative", multi_line=True)
            return False
        if now.recorded == self.view.recorded:
            return True
        self.view, self._rearrange = now, True
        await self.refresh()
        text = f"{name} was changed elsewhere; the page now shows the saved version"
        ui.notify(text, type="warning", multi_line=True, timeout=10000)
        return False

    async def _download(self, kind: str) -> None:
        if wrong := self._unreadable():
            ui.notify(f"cannot be downloaded: {wrong}", type="negative", multi_line=True)
            return
        if self.view.saved and not await self._as_saved():
            return
        ui.navigate.to(f"{dataset_link(self.data.name)}/download.{kind}?{self.view.query()}")

"""The page Balance: a budget, a limit per source and a validation split, and what they do to each cluster."""

from dataclasses import dataclass
from functools import partial
from typing import Any

from nicegui import ui

from curation.advice import Remedy, split_advice
from curation.dataset.column_reader import SchemaError
from curation.rules.columns import is_joined
from curation.rules.rules import Rule, RulesError, parse_rule, parse_validation, write_share
from curation.rules.sampling_rules import BALANCE, SPLIT, Balance
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.scores.trims import delivered_s
from pipelines.catalog.verdicts import balance as _balance
from pipelines.catalog.verdicts import split as _split
from pipelines.catalog.verdicts.balance import balance_groups
from pipelines.catalog.verdicts.bounds import crop_limit
from pipelines.catalog.verdicts.holders import clips_with
from pipelines.catalog.verdicts.outcome import judge
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.page import Abandoned, dressed, html, offer, part, query
from pipelines.dashboard.common.save_dialog import SaveDialog, replaced_by, save_decision
from pipelines.dashboard.common.view import View, view_of
from pipelines.report import figures

_CLUSTERS = 12  # shown at first
_EXAMPLES = 5


@dataclass
class Told:
    """What a view does. `clusters`: the largest first, each with `before`, `after` and `examples`."""

    before: tuple[int, float]
    after: tuple[int, float]
    splits: dict[str, dict[str, float]]
    clusters: list[dict[str, Any]]
    count: int
    best: str
    note: str = ""
    by: str | None = None
    offer: Remedy | None = None


def read_balance(dataset: OpenDataset, view: View, most: int) -> Told:
    """Raises RulesError or DatasetError."""
    balance = (view.rule(BALANCE) or Rule(BALANCE)).balance or Balance()
    scores, bounds = dataset.refresh_if_unreadable(), dataset.bounds(view.rules, view.recorded)
    split = _split.split_of(bound.rule for bound in bounds)
    judged = judge(scores, bounds)
    found, after = judged.outcome.reasons, judged.kept
    before = after | clips_with(scores, found, [reason for reason in found if reason.filter == BALANCE])
    totals = [(len(clips), delivered_s(scores, clips, crop_limit(bounds))) for clips in (before, after)]
    splits = {} if split is None else _split.counts(scores, split, after, view.rules.crop)
    told = Told(totals[0], totals[1], splits, [], 0, _balance.resolved(scores, balance)["best"], by=balance.by)
    try:
        groups = balance_groups(scores, balance, before, after, _EXAMPLES)
    except RulesError as error:
        why, told.offer = split_advice(error)
        told.note = f"There are no clusters: {why.partition(': ')[2]}."
        return told
    told.count = len(groups)
    rows = dataset.rows(place for group in groups[:most] for place in group.examples)
    by_place = {row["place"]: row for row in dressed(dataset, bounds, rows, view.query())}
    for group in groups[:most]:
        told.clusters.append(group._asdict() | {"examples": [by_place[place] for place in group.examples]})
    return told


class BalancePage:
    """One browser's view. The other rules are those of its link."""

    def __init__(self, dataset: OpenDataset, view: View, base: str) -> None:
        self.data, self.view, self.link = dataset, view, dataset_link(dataset.name, base)
        self.name, self.shown = view.saved or "", _CLUSTERS
        self._began = view.recorded
        self.asked = (view.rule(BALANCE) or Rule(BALANCE)).as_data()
        split, by = view.rule(SPLIT) or Rule(SPLIT), self.asked.get("by")
        self._split_by = split.split_by
        with ui.element("div").classes("top"):
            self.budget = self._field("Budget", self.asked.get("budget"), "10 h, 5000, 50%")
            self.per_source = self._field("Clips per source", self.asked.get("per_source"), "any")
            self.content = ui.switch("Balance content", value=self.asked.get("content", False), on_change=self._changed)
            self.clusters = self._field("Clusters", self.asked.get("clusters"), "auto")
            labelled = [each for each in dataset.snapshot.filterable if each.kind == "label"]
            columns = [each.name for each in labelled if each.labels or is_joined(each) or each.name == by]
            self.by = ui.select(columns, label="Balance by", value=by if by in columns else None, clearable=True)
            self.by.on_value_change(self._changed).props("dense outlined stack-label").style("width: 200px")
            amount = write_share(split.fraction) if split.fraction else split.videos
            self.validation = self._field("Validation", amount, "videos: 2, 5%")
            self.save = ui.button("Save as", on_click=self._ask_name).props("unelevated no-caps")
            self.note = (
                ui.label().classes("note").props('role="status"').style("color: var(--dropped); font-weight: 600")
            )
        with ui.element("div").classes("below"):
            self.body = html('<p class="hint">Clustering the embeddings …</p>').classes("stack")
            self.more = ui.button("Show more", on_click=self._show_more).props("flat no-caps")
        self.more.set_visibility(False)

    def _field(self, label: str, value: Any, example: str) -> ui.input:
        field = ui.input(label, value=str(value or ""), placeholder=example, on_change=self._changed)
        return field.props("dense outlined stack-label debounce=400").style("width: 150px")

    async def _changed(self) -> None:
        texts = {key: (getattr(self, key).value or "").strip() for key in ("budget", "per_source", "clusters")}
        asked = {key: int(text) if text.isdecimal() else text for key, text in texts.items() if text}
        fractions = self.asked.get("fractions") if self.by.value == self.asked.get("by") else None
        asked |= {"by": self.by.value, "fractions": fractions}
        amount = (self.validation.value or "").strip()
        try:
            balance = parse_rule(BALANCE, asked | {"content": self.content.value, "best": self.asked.get("best")})
            split = parse_validation(amount, self._split_by) if amount else Rule(SPLIT)
        except RulesError as error:
            self._refuse(error)
            return
        self.view = self.view.with_rule(split).with_rule(balance)
        await self.refresh()

    def _refuse(self, error: Exception) -> None:
        fact, remedy = split_advice(error)
        self.note.text = fact.removeprefix("rules.")
        if remedy:
            self.body.content = part("offer", offer(remedy, self.link))
        self.save.set_enabled(False)

    async def _show_more(self) -> None:
        self.shown += 2 * _CLUSTERS
        await self.refresh()

    async def refresh(self) -> None:
        """Draw what the view does, unless it has changed again meanwhile."""
        view = self.view
        try:
            work = partial(read_balance, self.data, view, self.shown)
            told = await query(work, is_saved=bool(view.saved), is_wanted=lambda: view is self.view)
        except Abandoned:
            return
        except (RulesError, DatasetError, SchemaError) as error:
            self._refuse(error)
            return
        if view is self.view:
            template = figures.environment().get_template("dashboard/decide/balance.html.j2")
            self.body.content = template.render(told=told, link=self.link, offer=offer(told.offer, self.link))
            self.more.set_visibility(told.count > self.shown)
            self.note.text = "unsaved changes" if view.recorded is None and view.rules.rules else ""
            self.save.set_enabled(True)
            ui.navigate.history.replace(f"{self.link}/balance?{view.query()}")

    def _ask_name(self) -> None:
        SaveDialog(self.name, partial(replaced_by, self.data, self.view.rules, self._began), self._save)

    async def _save(self, name: str) -> bool:
        made = await save_decision(self.data, self.view.rules, name, self._began)
        if made is None:
            return False
        self.name, self._began, self.view = name, made, view_of(self.data, made, self.view.show)
        await self.refresh()
        return True

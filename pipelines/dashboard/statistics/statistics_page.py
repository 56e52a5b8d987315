"""Everything that the report says in numbers, for the rules of the link: what a decision does to the whole dataset."""

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlencode

from nicegui import ui

from curation.dataset.column_reader import SchemaError
from curation.rules.rules import RulesError
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.audit import Audit, audit_lines
from pipelines.catalog.queries.preset_preview import Tier, tiers
from pipelines.catalog.rows.parts import is_large
from pipelines.catalog.statistics.filters import Count, Filter, filters_of, overlaps
from pipelines.catalog.verdicts.bounds import Bound
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.words import formatting
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.examples import cards_clips_html
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.page import html, macro, query, section
from pipelines.dashboard.common.view import View
from pipelines.job.second_pass import preview_rules
from pipelines.report import figures
from pipelines.report.cards import Card, cards_of
from pipelines.report.costs import DiskUse, disk_use, with_all_cpu_time
from pipelines.report.page import SHOWN_SOURCES
from pipelines.report.usage import Usage, read_usage
from pipelines.spec import SpecError
from pipelines.spec.changes import resolve

_macro = partial(macro, "dashboard/statistics/statistics")


@dataclass
class Told:
    """A decision's statistics, and what it does to each of the first sources."""

    found: dict[str, Any]
    sources: list[dict[str, Any]]
    usage: Usage | None = None
    is_preview: bool = False  # of the filters that an unfinished job will apply
    filters: list[Filter] = field(default_factory=list)
    overlaps: list[list[Count]] = field(default_factory=list)  # of the filters that drop something
    disk: DiskUse | None = None  # not measured for a large dataset, whose millions of files take minutes to list
    bounds: list[Bound] = field(default_factory=list)
    decisions: list[str] = field(default_factory=list)  # the names of all that are saved
    tiers: list[Tier] = field(default_factory=list)


class _Fold(NamedTuple):
    """A part of the page that starts closed. `content` is HTML."""

    title: str
    about: str
    content: str


def read_statistics(dataset: OpenDataset, view: View) -> Told:
    """Compute them for the rules of a view. Before the first decision is saved, no rules mean the job's."""
    rules, is_preview = view.rules, False
    if view.recorded is None and not rules.rules and not dataset.decisions():
        with suppress(SpecError, RulesError):
            rules = preview_rules(resolve(dataset.dataset.storage.uri, ()), dataset.snapshot)
            is_preview = bool(rules.rules)
    bounds = dataset.bounds(rules, view.recorded)
    usage = read_usage(dataset.dataset.storage)
    audit = Audit(dataset.snapshot.edits, view.saved).result() if view.saved else None
    found = dataset.statistics(bounds) | {"audit": audit}
    outcome = judge(dataset.snapshot, bounds).outcome
    filters = filters_of(outcome, dataset.snapshot.known)
    both = overlaps(outcome, [each for each in filters if each.alone.clips])
    disk = None if is_large(dataset.dataset) else disk_use(dataset.dataset.storage)
    sources = dataset.sources(bounds, SHOWN_SOURCES)
    found = with_all_cpu_time(found, dataset.dataset.storage)
    its_tiers = [] if is_preview else tiers(dataset.dataset, dataset.snapshot)
    return Told(found, sources, usage, is_preview, filters, both, disk, bounds, dataset.decisions(), its_tiers)


def show_statistics(dataset: OpenDataset, told: Told, view: View, base: str = "") -> ui.html:
    """Build the page, in a dashboard that is served below `base`. Returns the filters' cards, for `show_edges`."""
    link = _link(dataset, told, base)
    front, others = cards_of(dataset.snapshot, told.bounds, told.found, told.filters, told.overlaps)
    folds = [fold for fold in _folds(dataset, told, view, others, link) if fold.content.strip()]

    def choose(event: Any) -> None:
        ui.navigate.to(f"{dataset_link(dataset.name)}/statistics?{urlencode({'decision': event.value})}")

    with ui.element("div").classes("top choice"):
        choice = ui.select(told.decisions, label="Decision", value=view.saved, on_change=choose)
        choice.props("dense outlined options-dense").style("min-width: 190px")
        html(_macro("contents", [fold.title for fold in folds]))
    with ui.element("div").classes("below statistics"):
        html(_overview(dataset, told, view, link))
        if told.tiers:
            html(_macro("tiers", [(tier, _query_of(tier)) for tier in told.tiers], link))
        if lines := audit_lines(told.found.get("audit")):
            html(section("audit", lines))
        cards = html(_macro("filters", front, link, {} if link else None))
        html(_macro("folds", folds))
    return cards


async def show_edges(dataset: OpenDataset, told: Told, cards: ui.html, view: View, base: str = "") -> None:
    """Add the clips on both sides of each threshold to the cards."""
    front, _ = cards_of(dataset.snapshot, told.bounds, told.found, told.filters, told.overlaps)
    if link := _link(dataset, told, base):
        with suppress(DatasetError, SchemaError):  # a job has replaced the files; the numbers still hold
            work = partial(cards_clips_html, dataset, view, told.bounds, front, link)
            cards.content = _macro("filters", front, link, await query(work, is_saved=bool(view.saved)))


def _query_of(tier: Tier) -> str:
    return View(tier.rules).query() if tier.rules else urlencode({"decision": tier.decision})


def _link(dataset: OpenDataset, told: Told, base: str) -> str:
    return "" if told.is_preview else dataset_link(dataset.name, base)  # the other pages do not know the job's filters


def _overview(dataset: OpenDataset, told: Told, view: View, link: str) -> str:
    found = told.found
    dropping = [each for each in told.filters if each.alone.clips]
    rules = {bound.rule.score: bound.rule.as_data() for bound in told.bounds}
    rows = figures.funnel(found["funnel"]["steps"], dataset.snapshot.known, dropping)
    about = "" if view.saved else "The rules in this link, which are not saved."
    if told.is_preview:
        about = "A preview of the job's filters so far, without those whose scores are not computed yet."
    facts = [
        (f"of {formatting.clip_count(dataset.snapshot.clips)} kept", formatting.count(rows[-1]["clips"]), "kept"),
        (f"kept, of {formatting.clock(found['yield']['in_s'])}", formatting.clock(found["yield"]["kept_s"])),
        ("of the video kept", formatting.percent(found["yield"]["kept_share"])),
        ("was in clips before the filters", formatting.percent(found["yield"]["candidate_share"])),
    ]
    return _macro("overview", about, facts, figures.steps_of_share(rows), told.filters, rules, link)


def _folds(dataset: OpenDataset, told: Told, view: View, others: list[Card], link: str) -> list[_Fold]:
    found, clips = told.found, dataset.snapshot.clips
    dropping = [each for each in told.filters if each.alone.clips]
    measured = [{"name": name, **summary} for name, summary in found["scores"].items()]
    numbers = section("quantiles", measured) + section("correlations", found, clips) + section("other", found, clips)
    left_out = max(0, found["sources"]["total"] - SHOWN_SOURCES)
    sources = section("clips_per_source", found) + section("sources", told.sources, left_out, view.saved, link)
    storage = _macro("storage", told.disk.facts(), link) if told.disk is not None else ""
    cost = section("cost", found) + storage + section("usage", told.usage)
    is_unaudited = view.saved and not found.get("audit")
    return [
        _Fold("Overlap", "the clips that two filters both drop", section("joint", dropping, told.overlaps, link)),
        _Fold("Other scores", "also duration, resolution and frame rate", _macro("scores", others, link)),
        _Fold("Quantiles and correlations", "also camera motion, bars and embeddings", numbers),
        _Fold("Captions", "their length, words and flaws", section("captions", found, link)),
        _Fold("Sources", "what each video gave", sources),
        _Fold("Cost", "CPU time, storage and stages", cost),
        _Fold("Audit", "none yet", section("audit", []) if is_unaudited else ""),
    ]

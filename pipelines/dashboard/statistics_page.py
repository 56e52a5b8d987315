"""Everything that the report says in numbers, for the rules of the link: what a decision does to the whole dataset."""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from nicegui import ui

from curation.decisions.columns import OTHER
from curation.decisions.decide import judge
from curation.decisions.rules import RulesError
from pipelines.catalog.decisions.audit import Audit, audit_lines
from pipelines.catalog.rows.parts import is_large
from pipelines.catalog.words import formatting
from pipelines.catalog.words.filters import Count, Filter, filters_of, overlaps
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.page import figure, html, part, section
from pipelines.dashboard.view import View
from pipelines.job.second_pass import preview_rules
from pipelines.report import figures
from pipelines.report.disk_use import DiskUse, disk_use
from pipelines.report.page import SHOWN_SOURCES, format_cards
from pipelines.report.usage import Usage, read_usage
from pipelines.spec import SpecError
from pipelines.spec.changes import resolve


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


def read_statistics(dataset: OpenDataset, view: View) -> Told:
    """Compute them for the rules of a view. Before the first decision is saved, no rules mean the job's."""
    rules, is_preview = view.rules, False
    if view.recorded is None and not rules.rules and not dataset.decisions():
        with suppress(SpecError, RulesError):
            rules = preview_rules(resolve(dataset.dataset.storage.uri, ()), dataset.parts)
            is_preview = bool(rules.rules)
    bounds = dataset.bounds(rules, view.recorded)
    usage = read_usage(dataset.dataset.storage)
    audit = Audit(dataset.snapshot.edits, view.saved).result() if view.saved else None
    found = dataset.statistics(bounds) | {"audit": audit}
    outcome = judge(dataset.parts, bounds).outcome
    filters = filters_of(outcome, dataset.parts.known)
    both = overlaps(outcome, [each for each in filters if each.alone.clips])
    disk = None if is_large(dataset.dataset) else disk_use(dataset.dataset.storage)
    return Told(found, dataset.sources(bounds, SHOWN_SOURCES), usage, is_preview, filters, both, disk)


def show_statistics(dataset: OpenDataset, told: Told, view: View, base: str = "") -> None:
    """Build the page, in a dashboard that is served below `base`."""
    found, known = told.found, dataset.parts.known
    link = "" if told.is_preview else f"{base}/d/{dataset.name}"  # Browse does not know the job's filters
    dropping = [each for each in told.filters if each.alone.clips]
    rules = {row["filter"]: row["rule"] for row in found["filters"] if "rule" in row}
    rows = figures.funnel(found["funnel"]["steps"], known, dropping)
    cards = [{"name": name, **card} for name, card in found["scores"].items()]
    about = f"Decision {view.saved}." if view.saved else "The rules in this link, which are not saved."
    if told.is_preview:
        about = "A preview of the job's filters so far, without those whose scores are not computed yet."
    facts = [
        (f"of {formatting.clock(found['yield']['in_s'])} of video kept", formatting.clock(found["yield"]["kept_s"])),
        ("of the video kept", formatting.percent(found["yield"]["kept_share"])),
        ("of the video in candidate clips", formatting.percent(found["yield"]["candidate_share"])),
        (f"of {formatting.count(dataset.parts.clips)} clips kept", formatting.count(rows[-1]["clips"]), "kept"),
    ]
    with ui.element("div").classes("below"):
        with ui.element("section").classes("panel"):
            html(f"<h2>Yield</h2>{part('about', about)}{part('facts', facts, link)}")
            html(figure("yield_bar", figures.steps_of_share(rows), link)).style("margin-top: 16px")
        if view.saved:
            html(section("audit", audit_lines(found.get("audit"))))
        with ui.element("section").classes("panel"):
            html("<h2>What each filter drops</h2>")
            html(f'<div class="scroll">{part("filters", told.filters, rules, link)}</div>')
        if len(dropping) > 1:
            html(section("joint", dropping, told.overlaps, link))
        with ui.element("section").classes("panel"):
            html("<h2>Duration, resolution and frame rate</h2>")
            html(part("before_after", format_cards(found)))
        with ui.element("section").classes("panel"):
            html("<h2>Before and after</h2>")
            html(part("about", "The distribution of each score. Grey: all clips. Colour: the kept ones."))
            html(part("before_after", [_drawn(card) for card in cards if card["scored"]], link))
        if told.disk is not None:
            with ui.element("section").classes("panel"):
                html(f"<h2>Storage</h2>{part('facts', told.disk.facts(), link)}")
        html(section("clips_per_source", found))
        for piece in (
            section("quantiles", cards),
            section("other", found, dataset.parts.clips),
            section("correlations", found, dataset.parts.clips),
            section("captions", found, link),
            section("cost", found),
            section("usage", told.usage),
        ):
            if piece.strip():
                html(piece).classes("stack")
        html(section("sources", told.sources, max(0, found["sources"]["total"] - SHOWN_SOURCES), view.saved, link))


def _drawn(card: dict[str, Any]) -> dict[str, Any]:
    drawn = figures.histogram(card["histogram"]) if "histogram" in card else None
    return card | {"figure": drawn, "is_listed": OTHER not in card.get("labels", ())}

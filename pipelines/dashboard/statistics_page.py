"""Everything that the report says in numbers, for the rules of the link: what a decision does to the whole dataset."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from nicegui import ui

from curation.decisions.rules import RulesError
from pipelines.catalog.review.audit import Audit, audit_lines
from pipelines.catalog.words import formatting
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.page import figure, html, part, section
from pipelines.dashboard.view import View
from pipelines.job.second_pass import preview_rules
from pipelines.job.spec import SpecError
from pipelines.job.spec.changes import resolve
from pipelines.report import figures
from pipelines.report.page import SHOWN_SOURCES, format_cards
from pipelines.report.usage import Usage, read_usage


@dataclass
class Told:
    """A decision's statistics, and what it does to each of the first sources."""

    found: dict[str, Any]
    sources: list[dict[str, Any]]
    usage: Usage | None = None
    is_preview: bool = False  # of the filters that an unfinished job will apply


def read_statistics(dataset: OpenDataset, view: View) -> Told:
    """Compute them for the rules of a view. Before the first decision is saved, no rules mean the job's."""
    rules, is_preview = view.rules, False
    if view.recorded is None and not rules.rules and not dataset.decisions():
        with dataset.lock, suppress(SpecError, RulesError):
            rules = preview_rules(resolve(dataset.dataset.storage.uri, ()), dataset.scores)
            is_preview = bool(rules.rules)
    bounds = dataset.bounds(rules, view.recorded)
    usage = read_usage(dataset.dataset.storage)
    audit = Audit(dataset.snapshot.edits, view.saved).result() if view.saved else None
    found = dataset.statistics(bounds) | {"audit": audit}
    return Told(found, dataset.sources(bounds, SHOWN_SOURCES), usage, is_preview)


def show_statistics(dataset: OpenDataset, told: Told, view: View) -> None:
    """Build the page."""
    found, known = told.found, dataset.scores.known
    rows = figures.funnel(found["funnel"]["steps"], known)
    cards = [{"name": name, **card} for name, card in found["scores"].items()]
    about = f"Decision {view.saved}." if view.saved else "The rules in this link, which are not saved."
    if told.is_preview:
        about = "The job's filters on the clips so far, without those whose scores come later."
    facts = [
        (f"of {formatting.clock(found['yield']['in_s'])} of video kept", formatting.clock(found["yield"]["kept_s"])),
        ("of the video kept", formatting.percent(found["yield"]["kept_share"])),
        ("of the video in candidate clips", formatting.percent(found["yield"]["candidate_share"])),
        (f"of {formatting.count(dataset.scores.clips)} clips kept", formatting.count(rows[-1]["clips"])),
    ]
    with ui.element("div").classes("below"):
        with ui.element("section").classes("panel"):
            html(f"<h2>Yield</h2>{part('about', about)}{part('facts', facts)}")
            html(figure("yield_bar", figures.steps_of_share(rows))).style("margin-top: 16px")
        if view.saved:
            html(section("audit", audit_lines(found.get("audit"))))
        with ui.element("section").classes("panel"):
            html("<h2>What each filter takes</h2>")
            html(f'<div class="scroll">{part("filters", found["filters"], known)}</div>')
        if len(found["joint"]["filters"]) > 1:
            html(section("joint", found, known))
        with ui.element("section").classes("panel"):
            html("<h2>Duration, resolution and frame rate</h2>")
            html(part("before_after", format_cards(found)))
        with ui.element("section").classes("panel"):
            html("<h2>Before and after</h2>")
            html(part("about", "Every score's distribution: grey all clips, colour those that the decision keeps."))
            html(part("before_after", [_drawn(card) for card in cards if card["scored"]]))
        html(section("clips_per_source", found))
        for piece in (
            section("quantiles", cards),
            section("other", found, dataset.scores.clips),
            section("correlations", found, dataset.scores.clips),
            section("captions", found),
            section("cost", found),
            section("usage", told.usage),
        ):
            if piece.strip():
                html(piece).classes("stack")
        html(section("sources", told.sources, max(0, found["sources"]["total"] - SHOWN_SOURCES), view.saved))


def _drawn(card: dict[str, Any]) -> dict[str, Any]:
    return card | {"figure": figures.histogram(card["histogram"]) if "histogram" in card else None}

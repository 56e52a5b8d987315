"""Two decisions side by side: how many clips each keeps, which ones moved, and by which reasons."""

from functools import partial
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote, urlencode

from nicegui import ui

from curation.rules.repairs import limit_of, masks_overlays
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.diff import UNSAVED, diff
from pipelines.catalog.decisions.files import read_decision, write_unsaved
from pipelines.catalog.scores.clip_ids import places_of_ids
from pipelines.catalog.statistics.filters import reason_color
from pipelines.catalog.verdicts.bounds import crop_limit, has_masks
from pipelines.catalog.words import formatting
from pipelines.catalog.words.display import shown_with_outline
from pipelines.catalog.words.reasons import menu_words, reasons_words
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.notices import outdated_notice
from pipelines.dashboard.common.page import Abandoned, html, notice, part, query
from pipelines.dashboard.common.view import View

_SHOWN = 24


class ComparePage:
    """The page; `first` and `second` come from the link, and so does `view`: what the page Decide shows. Its rules can
    be compared before they are saved."""

    def __init__(self, dataset: OpenDataset, first: str | None, second: str | None, view: View, base: str) -> None:
        self.data, self.view, self.link = dataset, view, dataset_link(dataset.name, base)
        names = dataset.decisions()
        if view.saved is None and view.rules.rules:
            names.append(UNSAVED)
            second = second or (UNSAVED if first != UNSAVED else None)
        if len(names) < 2:
            there = f"only {names[0]!r}" if names else "none"
            notice(f"Comparing takes two saved decisions; this dataset has {there}. Save another on the Decide page.")
            return
        for name in (first, second):
            if name and name not in names:
                notice(f"This dataset has no decision called {name}; there are: {', '.join(names)}.", bad=True)
        first = first or ("default" if "default" in names else names[0])
        second = second or next(name for name in names if name != first)
        with ui.element("div").classes("top"):
            self.first = ui.select(names, label="First", value=first if first in names else None, on_change=self.show)
            self.second = ui.select(
                names, label="Second", value=second if second in names else None, on_change=self.show
            )
            for select in (self.first, self.second):
                select.props("dense outlined options-dense").style("min-width: 180px")
        with ui.element("div").classes("below"):
            self.body = html()

    async def show(self, _: Any = None) -> None:
        """Work out the difference and show it."""
        first, second = self.first.value, self.second.value
        if not first or not second:
            return

        def is_wanted() -> bool:
            return (self.first.value, self.second.value) == (first, second)

        try:
            self.body.content = await query(partial(self._content, first, second), is_wanted=is_wanted)
        except Abandoned:
            return
        except DatasetError as error:
            self.body.content = part("problem", str(error))
            return
        chosen = urlencode({"first": first, "second": second}, quote_via=quote)
        ui.navigate.history.replace(f"{self.link}/compare?{chosen}&{self.view.query()}")

    def _content(self, first: str, second: str) -> str:
        with TemporaryDirectory(prefix="clipmill-") as folder:
            unsaved = []
            if UNSAVED in (first, second):
                unsaved = write_unsaved(self.data.snapshot, self.data.bounds(self.view.rules), folder)
            by_hand = self.view.by_hand.keep
            found = diff(self.data.dataset, first, second, most=_SHOWN, unsaved=unsaved, unsaved_by_hand=by_hand)
        facts = [
            ("kept by both", formatting.count(found["both"])),
            (f"only by {first}", formatting.count(found["only_first"])),
            (f"only by {second}", formatting.count(found["only_second"])),
            ("kept by neither", formatting.count(found["neither"])),
        ]
        saved = [read_decision(self.data.dataset, name) for name in dict.fromkeys((first, second)) if name != UNSAVED]
        pieces = [outdated_notice(self.data, record, self.link) for record in saved]
        pieces.append(f'<section class="panel">{part("facts", facts)}</section>')
        for key, keeps, drops in (("only_first", first, second), ("only_second", second, first)):
            if found[key]:
                rows = self._rows([clip for clip in found["clips"] if clip["kept_by"] == keeps], keeps)
                words = menu_words(list(found["reasons"][key]), self.data.snapshot.known)
                counts = [
                    (words[reason], clips, reason_color(reason)) for reason, clips in found["reasons"][key].items()
                ]
                pieces.append(
                    f'<section class="panel"><h2>Kept by {keeps}, dropped by {drops}</h2>'
                    f'<p class="hint">The reasons of {drops}; a clip can have several.</p>'
                    f"{part('bars', counts)}"
                    f'<div style="height:16px"></div>{part("clips", rows, self.link)}</section>'
                )
        if not found["only_first"] and not found["only_second"]:
            pieces.append('<section class="panel"><p class="hint">They keep the same clips.</p></section>')
        return f'<div class="stack">{"".join(pieces)}</div>'

    def _repairs(self, decision: str) -> tuple[float | None, bool]:
        """Its crop limit, and whether it masks overlays."""
        if decision == UNSAVED:
            bounds = self.data.bounds(self.view.rules)
            return crop_limit(bounds), has_masks(bounds)
        record = read_decision(self.data.dataset, decision)
        return limit_of(record), masks_overlays(record)

    def _rows(self, clips: list[dict[str, Any]], keeps: str) -> list[dict[str, Any]]:
        why = {clip["clip_id"]: clip["reasons"] for clip in clips}
        if not why:
            return []
        rows = self.data.rows(places_of_ids(self.data.snapshot, sorted(why)).tolist())
        link_query = self.view.query() if keeps == UNSAVED else f"decision={keeps}"
        limit, masks = self._repairs(keeps)
        rows = [row | shown_with_outline(row, limit, masks=masks) for row in rows]
        known = self.data.snapshot.known
        rows = [row | {"why": reasons_words(why[row["clip_id"]], known)} for row in rows]
        return [
            row | {"reasons": why[row["clip_id"]], "look": "dropped", "query": link_query, "badge": ""} for row in rows
        ]

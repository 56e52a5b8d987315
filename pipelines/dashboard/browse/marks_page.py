"""The Marks page: each mark that recurs in the videos once, to confirm or dismiss."""

import base64
from functools import partial

import cv2
from nicegui import ui

from pipelines.catalog.words.formatting import counted
from pipelines.choices.review.marks import Mark, find_marks, settle_mark
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.page import background, html, may_change, part

_HINT = "Logos and watermarks that recur in several videos. To add one, draw its box in Browse and learn again."


class MarksPage:
    """Lists the marks. `refresh` fills it in."""

    def __init__(self, dataset: OpenDataset, base: str) -> None:
        self._dataset, self._link = dataset.dataset, dataset_link(dataset.name, base)
        with ui.element("div").classes("below"):
            with ui.element("section").classes("panel"):
                ui.label(_HINT).classes("hint")
                self._status = ui.label().classes("hint")
                ui.button("Learn again", on_click=self._learn).props("outline no-caps")
            self._list = ui.column().classes("w-full")

    async def refresh(self, learn: bool = False) -> None:
        """Search the videos that are new, or with `learn` all."""
        self._status.text = "Searching…"
        marks = await background(find_marks, self._dataset, self._show, learn=learn)
        self._status.text = "" if marks else "No mark recurs in this dataset."
        with self._list.clear():
            for mark in marks:
                png = base64.b64encode(cv2.imencode(".png", mark.template.image())[1].tobytes()).decode()
                with ui.element("section").classes("panel"):
                    html(part("mark", mark, png, self._link))
                    confirm = ui.button("It is an overlay", on_click=partial(self._settle, mark, True))
                    confirm.props("unelevated no-caps").set_enabled(bool(mark.missed or mark.dismissed))
                    dismiss = ui.button("Dismiss", on_click=partial(self._settle, mark, False))
                    dismiss.props("flat no-caps").set_enabled(bool(mark.missed or mark.overlaid))

    def _show(self, done: int, videos: int) -> None:
        self._status.text = f"Searching: {done} of {counted(videos, 'video')}"

    async def _learn(self) -> None:
        if may_change():
            await self.refresh(learn=True)

    async def _settle(self, mark: Mark, present: bool) -> None:
        if may_change():
            await background(settle_mark, self._dataset, mark, present=present)
            await self.refresh()

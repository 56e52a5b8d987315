"""Finding clips by words, or by a clip or picture that they are like; what is found plays, and can become a decision.

The browser sends the middle square of a picture, which is what the models look at, in a size that they need: a few
kilobytes of what a phone's camera made. `page.js.j2` takes the file, however it comes.
"""

import base64
import io
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote, urlencode

import numpy as np
from nicegui import ui
from nicegui.events import GenericEventArguments

from curation.dataset.schema import clip_caption
from curation.decisions.rules import RulesError
from curation.decisions.score_table import SchemaError
from pipelines.catalog import formatting
from pipelines.catalog.decide import DatasetError
from pipelines.catalog.find import Found, Question, read_picture
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.page import background, html, may_change, part
from pipelines.dashboard.save_dialog import SaveDialog

_CLIPS = 24
_MOST_CHARACTERS = 900_000  # of a picture as the browser sends it; a web socket takes a million


class FindPage:
    """One browser's question; `query` is the link's: `words`, `not` and `like`, the id of a clip."""

    def __init__(self, dataset: OpenDataset, query: Mapping[str, str], base: str) -> None:
        self.data, self.link = dataset, f"{base}/d/{dataset.name}"
        self.like, self.shown = query.get("like", ""), _CLIPS
        self.found: Found | None = None
        self._found_ids: list[str] = []
        self.picture: np.ndarray | None = None
        with ui.element("div").classes("top"):
            self.words = ui.input("What the clip shows", value=query.get("words", ""))
            self.words.props("dense outlined autofocus").style("min-width: min(420px, 100%)")
            self.without = ui.input("But not", value=query.get("not", "")).props("dense outlined")
            for field in (self.words, self.without):
                field.on("keydown.enter", self.search)
            html(part("ask_by_picture")).style("width: auto")
            self.asked = html().style("width: auto")
            self.least = ui.number("Cut-off", placeholder="auto", min=-1, max=1, step=0.01)
            self.least.props("dense outlined stack-label").style("width: 90px").on("keydown.enter", self._answer)
            ui.button("Find", on_click=self.search).props("unelevated no-caps")
            self.keep = ui.button("Save as", on_click=self._ask_name).props("outline no-caps")
        with ui.element("div").classes("below"), ui.element("section").classes("panel"):
            self.note = ui.label().classes("hint").props('role="status"')
            self.clips = html()
            self.more = ui.button("Show more", on_click=self._show_more).props("flat no-caps")
        self.keep.set_enabled(False)
        self.more.set_visibility(False)
        ui.on("picture", self._take)
        ui.on("choosing", lambda: self._prepare(Question(pictures=["one that is being chosen"])))

    async def start(self) -> None:
        """Answer the question of the link, if it has one; else get ready for the first."""
        if self.words.value or self.like:
            await self._answer()
        else:
            await self._prepare(Question("anything"))

    async def _prepare(self, question: Question) -> None:
        """Have open what such a question needs. What is wrong is said once something is asked."""
        with suppress(DatasetError, SchemaError, OSError):
            await background(self.data.prepare_finding, question)

    async def _take(self, event: GenericEventArguments) -> None:
        """Ask by the picture that the browser sent; without one, by what else there is."""
        sent = event.args if isinstance(event.args, dict) else {}
        self.picture, self.asked.content = None, ""
        if fault := sent.get("fault"):
            self._refuse(str(fault))
            return
        if sent:
            try:
                self.picture = _decoded(str(sent.get("data")), str(sent.get("name")))
            except DatasetError as error:
                self._refuse(str(error))
                return
            self.asked.content = part("asked_picture", str(sent["data"]), str(sent.get("name")))
        self.like, self.shown = "", _CLIPS
        if self.picture is not None or self.words.value:
            await self._answer()
        else:
            self._show([], "")

    async def search(self) -> None:
        """Answer a new question in words."""
        self.like, self.shown = "", _CLIPS
        await self._answer()

    async def _show_more(self) -> None:
        self.shown += _CLIPS
        await self._answer()

    async def _answer(self) -> None:
        asked = {"words": self.words.value, "not": self.without.value, "like": self.like}
        asked = {key: value for key, value in asked.items() if value}
        self.note.text = "Searching … the first query loads the model, which takes a while."
        try:
            found, rows = await background(self._find)
        except (DatasetError, SchemaError, OSError) as error:
            self._refuse(str(error))
        else:
            like = f"Like clip {self.like}. " if self.like else ""
            cut = f"{len(found.places)} of these {len(rows)} reach the cut-off {found.cutoff:g}; Save as keeps those."
            self._show(rows, like + "; ".join([*found.notes, cut if rows else "Nothing found."]))
            self.keep.set_enabled(bool(found.places))
            self.found, self._found_ids = found, [row["clip_id"] for row in rows[: len(found.places)]]
        ui.navigate.history.replace(f"{self.link}/find?{urlencode(asked, quote_via=quote)}")

    def _refuse(self, why: str) -> None:
        self.found = None
        self._show([], why)

    def _show(self, rows: list[dict[str, Any]], note: str) -> None:
        self.note.text = note
        self.clips.content = part("clips", rows, self.link) if rows else ""
        self.keep.set_enabled(bool(rows))
        self.more.set_visibility(len(rows) == self.shown)

    def _find(self) -> tuple[Found, list[dict[str, Any]]]:
        without = [self.without.value] if self.without.value else []
        like = [self.like] if self.like else []
        pictures = [] if self.picture is None else [self.picture]
        found = self.data.find(Question(self.words.value or "", like, pictures, without), self.shown)
        rows = self.data.told(found)
        matches = found.matching(self.least.value)
        return matches, [
            row
            | {"reasons": [], "look": "kept", "query": "", "badge": formatting.value(likeness)}
            | {"told": clip_caption(row) or ""}
            | ({"look": "faint", "told": "below the cut-off"} if likeness < matches.cutoff else {})
            for row, likeness in zip(rows, found.likeness, strict=True)
        ]

    def _ask_name(self) -> None:
        SaveDialog(self.data.dataset, "", self._save)

    async def _save(self, name: str) -> bool:
        if self.found is None or not may_change():
            return False
        try:
            made = await background(self.data.save_found, self.found, name, self._found_ids)
        except (DatasetError, SchemaError, RulesError, OSError) as error:
            ui.notify(str(error), type="negative", multi_line=True)
            return False
        ui.notify(f"saved {name}: {formatting.count(made['clips']['kept'])} clips kept", type="positive")
        return True


def _decoded(data: str, name: str) -> np.ndarray:
    """The frame of a data URL that the browser made. Raises DatasetError."""
    form, _, text = data.partition(",")
    if len(data) > _MOST_CHARACTERS:
        raise DatasetError(f"{name} is too large")
    try:
        content = base64.b64decode(text, validate=True) if form == "data:image/jpeg;base64" else b""
    except ValueError:
        content = b""
    return read_picture(io.BytesIO(content), name)

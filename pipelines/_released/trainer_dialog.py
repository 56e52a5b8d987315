"""The dialog that exports a decision for a trainer: choices, the buckets that come of them, and the writing."""

import threading

from nicegui import ui

from curation.dataset.column_reader import SchemaError
from curation.scorers.captions.kinds import CAPTIONS
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.words import formatting
from pipelines.dashboard.export_dialog import Cancelled
from pipelines.dashboard.page import background, html, part
from pipelines.spec.changes import job_models
from pipelines.trainers.all import TRAINERS
from pipelines.trainers.run import Order, export_for, place, preview

_BEST, _NONE = "best available", "none: the trigger word alone"
_AS_CUT = "any: clips as they were cut"
_EXAMPLE = "model, or your own: {trigger}, {caption} {camera} {dialogue}"


class TrainerDialog:
    """`await TrainerDialog(dataset, decision).open()`. What it writes stays beside the data set (`place`)."""

    def __init__(self, dataset: Dataset, decision: str) -> None:
        self._dataset, self._decision = dataset, decision
        self._done: tuple[int, int] | None = None
        self._stop = threading.Event()
        with ui.dialog().props("persistent") as self._dialog, ui.card().style("width: 560px; max-width: 95vw"):
            ui.label(f"Export {decision} for a trainer").style("font-size: 17px; font-weight: 650")
            with ui.element("div").style("display: grid; grid-template-columns: 1fr 1fr; gap: 10px; width: 100%"):
                self._trainer = self._select("Trainer", list(TRAINERS))
                self._model = self._select("Model", [])
                self._caption = self._select("Caption", [_BEST, *CAPTIONS, _NONE])
                self._trigger = ui.input("Trigger word", on_change=self._look).props("outlined dense debounce=400")
            self._template = ui.input("Caption template", placeholder=_EXAMPLE, on_change=self._look)
            self._template.props("outlined dense debounce=400").style("width: 100%")
            self._pieces = ui.checkbox("With a template, caption each piece anew", value=True, on_change=self._look)
            self._even = ui.checkbox("Even motion (interpolate frames)", on_change=self._look)
            self._found = html()
            self._bar = ui.linear_progress(0, show_value=False).props('aria-label="Clips written"')
            self._bar.set_visibility(False)
            with ui.row().classes("dialog-buttons"):
                ui.button("Close", on_click=self._close).props("flat no-caps")
                self._go = ui.button("Write", on_click=self._write).props("unelevated no-caps")

    def _select(self, label: str, options: list[str]) -> ui.select:
        chosen = ui.select(options, label=label, value=next(iter(options), None), on_change=self._look)
        return chosen.props("outlined dense options-dense")

    async def open(self) -> None:
        """Show it, with the buckets of the first trainer."""
        self._dialog.open()
        await self._look()

    def _order(self) -> Order:
        trainer = TRAINERS[self._trainer.value]
        models = [_AS_CUT] * trainer.as_cut + [model.name for model in trainer.models]
        if self._model.options != models:
            self._model.set_options(models, value=models[0])
        caption = {_BEST: None, _NONE: "none"}.get(self._caption.value, self._caption.value)
        model = None if self._model.value == _AS_CUT else self._model.value
        return Order(
            trainer.name,
            self._decision,
            model,
            caption,
            self._trigger.value or "",
            even_motion=bool(self._even.value),
            caption_template=(self._template.value or "").strip() or None,
            piece_captions=None if self._pieces.value else False,
            job_models=job_models,
        )

    async def _look(self) -> None:
        order = self._order()
        try:
            folder = place(self._dataset, order)
            plan = await background(preview, self._dataset, order, folder)
        except (DatasetError, SchemaError, OSError) as error:
            content, good = part("problem", str(error)), False
        else:
            content, good = part("buckets", plan) + part("about", f"Goes to {folder}"), True
        if order == self._order():  # else a later choice is being looked at
            self._found.content = content
            self._go.set_enabled(good)

    async def _write(self) -> None:
        order = self._order()
        folder = place(self._dataset, order)
        self._go.set_enabled(False)
        self._bar.set_visibility(True)
        timer = ui.timer(0.3, self._show)
        try:
            _, written = await background(export_for, self._dataset, order, folder, self._note)
        except Cancelled:
            ui.notify("the export was stopped; write it again to resume")
            return
        except (DatasetError, SchemaError, OSError) as error:
            ui.notify(str(error), type="negative", multi_line=True)
            return
        finally:
            timer.cancel()
            self._bar.set_visibility(False)
            self._go.set_enabled(True)
        clips = formatting.count(written.written + written.there)
        start = TRAINERS[order.trainer].next_step(folder)
        ui.notify(
            f"{clips} clips in {folder}. Next: {start}", type="positive", multi_line=True, timeout=0, close_button=True
        )

    def _note(self, done: int, clips: int) -> None:
        """What the export tells after every clip. Raises Cancelled."""
        self._done = done, clips
        if self._stop.is_set():
            raise Cancelled

    def _show(self) -> None:
        if self._done is not None:
            self._bar.value = self._done[0] / self._done[1]

    def _close(self) -> None:
        self._stop.set()
        self._dialog.close()

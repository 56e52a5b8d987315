"""The dialog that names a decision, and says what it would replace before it does."""

from collections.abc import Awaitable, Callable
from typing import Any

from nicegui import ui

from curation.dataset.column_reader import SchemaError
from curation.dataset.schema import BY_HAND
from curation.rules.rules import Rules, RulesError
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision
from pipelines.catalog.words import formatting
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.page import background, may_change


class SaveDialog:
    """Asks for a name, and gives it to `save`, which says whether the decision is saved."""

    def __init__(self, dataset: Dataset, name: str, save: Callable[[str], Awaitable[bool]]) -> None:
        self._dataset, self._save = dataset, save
        self._told = ""  # the name of which the person knows what it would replace
        with ui.dialog() as self._dialog, ui.card().style("min-width: 320px; max-width: 460px"):
            ui.label("Save this decision").style("font-size: 17px; font-weight: 650")
            self._name = ui.input("Name", value=name, on_change=self._renamed).props("outlined dense autofocus")
            self._name.style("width: 100%").on("keydown.enter", self._done)
            self._replaces = ui.label().props('role="alert"').style("overflow-wrap: anywhere")
            with ui.row().style("justify-content: flex-end; width: 100%"):
                ui.button("Cancel", on_click=self._dialog.close).props("flat no-caps")
                self._go = ui.button("Save", on_click=self._done).props("unelevated no-caps")
        self._dialog.open()

    def _renamed(self) -> None:
        self._told = self._replaces.text = ""
        self._go.text = "Save"

    async def _done(self) -> None:
        name = self._name.value or ""
        if name != self._told and (there := await background(replaced, self._dataset, name)):
            self._told, self._replaces.text, self._go.text = name, there, "Replace"
        elif self._go.enabled:  # Enter, too, waits for a save that takes minutes
            self._go.disable()
            try:
                if await self._save(name):
                    self._dialog.close()
            finally:
                self._go.enable()


class ApplyDialog:
    """Asks before a saved decision is applied again, since a link can open it."""

    def __init__(self, name: str, clips: int, save: Callable[[str], Awaitable[bool]]) -> None:
        self._name, self._save = name, save
        with ui.dialog() as self._dialog, ui.card().style("min-width: 320px; max-width: 460px"):
            ui.label(f"Apply {name} to all {formatting.clip_count(clips)}?").style("font-size: 17px; font-weight: 650")
            ui.label("Its rules and manual choices stay, but a threshold that is a percentage can move.")
            ui.label("Its shards change when you export them again.")
            with ui.row().style("justify-content: flex-end; width: 100%"):
                ui.button("Cancel", on_click=self._dialog.close).props("flat no-caps")
                ui.button("Apply", on_click=self._apply).props("unelevated no-caps autofocus")
        self._dialog.open()

    async def _apply(self) -> None:
        self._dialog.close()
        await self._save(self._name)


async def save_decision(
    dataset: OpenDataset, rules: Rules, name: str, began: dict[str, Any] | None
) -> dict[str, Any] | None:
    """`OpenDataset.save`, with its progress and its result on the page. None if the decision was not saved."""
    if not may_change():
        return None
    working = ui.notification(f"saving {name} …", spinner=True, timeout=None)
    progress = [working.message]

    def note(step: str, done: int, parts: int) -> None:  # in the saving thread
        progress[0] = (
            f"saving {name} on all clips: {step}, {formatting.count(done)} of {formatting.counted(parts, 'file')}"
        )

    timer = ui.timer(0.3, lambda: setattr(working, "message", progress[0]))
    try:
        made = await background(dataset.save, rules, name, began, note)
    except (DatasetError, SchemaError, RulesError, OSError) as error:
        ui.notify(str(error), type="negative", multi_line=True)
        return None
    finally:
        timer.cancel()
        working.dismiss()
    ui.notify(f"saved {name}: {formatting.clip_count(made['clips']['kept'])} kept", type="positive")
    return made


def replaced(dataset: Dataset, name: str) -> str:
    """What is lost when a decision is saved under this name, in words; nothing, if nothing is."""
    if name not in names(dataset):
        return ""
    try:
        old = read_decision(dataset, name)
    except DatasetError as error:
        return f"This replaces {name}, which cannot be read ({error})."
    clips = old["clips"]
    replaced = {score: each["rule"] for score, each in old["rules"].items() if score != BY_HAND.name}
    rules = "; ".join(f"{score} {formatting.rule_words(rule)}" for score, rule in replaced.items())
    kept = f"{formatting.count(clips['kept'])} of {formatting.clip_count(clips['candidates'])}"
    manual = " Its manual choices stay." if BY_HAND.name in old["rules"] else ""
    return f"This replaces {name}, which keeps {kept}: {rules or 'it has no rules'}.{manual}"

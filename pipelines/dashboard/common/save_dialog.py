"""The dialog that names a decision, and says what it would replace before it does."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from nicegui import ui

from curation.dataset.column_reader import SchemaError
from curation.dataset.schema import BY_HAND, Score
from curation.rules.rules import Rules, RulesError
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision, with_choices
from pipelines.catalog.words import formatting
from pipelines.catalog.words.reasons import filter_words
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.page import background, may_change

_LISTED_FILTERS = 5


class SaveDialog:
    """Asks for a name, and gives it to `save`, which says whether the decision is saved."""

    def __init__(self, name: str, replaces: Callable[[str], str], save: Callable[[str], Awaitable[bool]]) -> None:
        """`replaces` says what saving under a name would change; nothing for a new one."""
        self._what_it_replaces, self._save = replaces, save
        self._told = ""  # the name of which the person knows what it would replace
        with ui.dialog() as self._dialog, ui.card().style("min-width: 320px; max-width: 460px"):
            ui.label("Save this decision").style("font-size: 17px; font-weight: 650")
            self._name = ui.input("Name", value=name, on_change=self._renamed).props("outlined dense autofocus")
            self._name.style("width: 100%").on("keydown.enter", self._done)
            self._replaces = ui.label().props('role="alert"').style("overflow-wrap: anywhere; white-space: pre-line")
            with ui.row().style("justify-content: flex-end; width: 100%"):
                ui.button("Cancel", on_click=self._dialog.close).props("flat no-caps")
                self._go = ui.button("Save", on_click=self._done).props("unelevated no-caps")
        self._dialog.open()

    def _renamed(self) -> None:
        self._told = self._replaces.text = ""
        self._go.text = "Save"

    async def _done(self) -> None:
        name = self._name.value or ""
        if name != self._told and (there := await background(self._what_it_replaces, name)):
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
    """Which decision is lost when another is saved under this name, in words; nothing, if none is."""
    if name not in names(dataset):
        return ""
    try:
        old = read_decision(dataset, name)
    except DatasetError as error:
        return f"This replaces {name}, which cannot be read ({error})."
    kept = f"{formatting.count(old['clips']['kept'])} of {formatting.clip_count(old['clips']['candidates'])}"
    manual = " Its manual choices stay." if BY_HAND.name in old["rules"] else ""
    return f"This replaces {name}, which keeps {kept}.{manual}"


def replaced_by(data: OpenDataset, rules: Rules, began: dict[str, Any] | None, name: str) -> str:
    """`replaced`, with the clips that `save_decision` will keep and a line for each filter that changes."""
    if not (lost := replaced(data.dataset, name)):
        return ""
    lines = [lost]
    with suppress(DatasetError, RulesError):  # the old one cannot be read, or saving will say what is wrong
        known = data.refresh().known
        saved = with_choices(data.dataset, rules, name, data.seen(began, name))
        lines.append(f"It will keep {formatting.clip_count(data.what_if(saved).outcome.kept[0])}.")
        old = {score: each["rule"] for score, each in read_decision(data.dataset, name)["rules"].items()}
        lines += _changed_filters(old, saved.as_data()["rules"], known)
    return "\n".join(lines)


def _changed_filters(old: Mapping[str, Any], new: Mapping[str, Any], known: Sequence[Score]) -> list[str]:
    lines = []
    for score in dict.fromkeys([*new, *old]):
        before, after = (formatting.rule_words(each[score]) if score in each else "off" for each in (old, new))
        if before != after and score != BY_HAND.name:
            lines.append(f"{filter_words(score, known)}: {before} → {after}")
    if len(lines) > _LISTED_FILTERS:
        return [*lines[:_LISTED_FILTERS], f"and {formatting.counted(len(lines) - _LISTED_FILTERS, 'other filter')}"]
    return lines

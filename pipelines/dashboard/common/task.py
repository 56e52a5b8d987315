"""Long work that a page has started. It outlives the tab, and is resumed by starting it again."""

import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from nicegui import ui

from curation.advice import split_advice
from curation.dataset.column_reader import SchemaError
from curation.rules.rules import RulesError
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.tables.tasks import showing
from pipelines.catalog.words import formatting
from pipelines.dashboard.common.notices import read_job
from pipelines.dashboard.common.page import background, fault
from pipelines.export.shards.update import recorded_limits
from pipelines.export.shards.write import Exported, export

log = logging.getLogger("clipmill.export")


class Task(ABC):
    """Runs `_work` in a thread of its own, from the moment that it is made.

    Attributes:
        status: while it is `running`, how many clips are `done`; then a `message`, and whether it `failed`.
    """

    STOPPED = "The export was stopped. Write it again to resume."

    def __init__(self, total: int = 0) -> None:
        self._stop = threading.Event()
        self.status: dict[str, Any] = {"running": True, "done": 0, "total": total}
        threading.Thread(target=self._run, name="export", daemon=True).start()

    @property
    def is_running(self) -> bool:
        return "running" in self.status

    def stop(self) -> None:
        """End it after the clips that are being written."""
        self._stop.set()

    @abstractmethod
    def _work(self) -> dict[str, Any]:
        """Return the last `status`."""

    def _note(self, done: int, total: int, words: str = "") -> None:
        """Raises Cancelled."""
        self.status = {"running": True, "done": done, "total": total} | ({"words": words} if words else {})
        if self._stop.is_set():
            raise Cancelled

    def _run(self) -> None:
        try:
            self.status = self._work()
        except Cancelled:
            self.status = {"message": self.STOPPED, "failed": False}
        except (DatasetError, RulesError, SchemaError, OSError) as error:
            self.status = {"message": split_advice(error)[0], "failed": True}
        except Exception as error:  # else the page would show it as running for ever
            log.exception("an export has failed")
            self.status = {"message": fault(error), "failed": True}


# ----------------------------------------------------------------------------------------------------------------------
# An export that a person watches: how far it is, and a button that ends it.

_writing: dict[tuple[str, str], threading.Lock] = {}  # by dataset and decision, for all pages


class Cancelled(Exception):
    """The person has ended the export. What is complete stays."""


class Export:
    """`await Export(dataset, name).run()`: what index.json holds, or Cancelled.

    Args:
        on_progress: gets the clips that are done, all clips, and that in words. It may raise Cancelled.
    """

    def __init__(
        self, dataset: Dataset, name: str, *, on_progress: Callable[[int, int, str], None] | None = None,
        **options: Any,
    ) -> None:  # fmt: skip
        """`options`: as for `export`."""
        self.dataset, self.name, self._on_progress, self._options = dataset, name, on_progress, options
        self._done: Exported | None = None
        self._step = ""
        self._stop = threading.Event()

    async def run(self) -> dict[str, Any]:
        """Write the shards in a thread, with a dialog over the page."""
        with ui.dialog().props("persistent") as dialog, ui.card().style("min-width: 340px"):
            ui.label(f"Writing the shards of {self.name}").style("font-size: 17px; font-weight: 650")
            self._bar = ui.linear_progress(0, show_value=False).props('aria-label="Clips written"')
            self._words = ui.label("looking up the clips …").classes("hint").props('aria-live="polite"')
            ui.button("Cancel", on_click=self.cancel).props("flat no-caps").style("align-self: flex-end")
        timer = ui.timer(0.3, self._show)
        dialog.open()
        try:
            return await background(self.write)
        finally:
            timer.cancel()
            dialog.close()

    def check_job_has_ended(self) -> None:
        """Raises DatasetError."""
        if (job := read_job(self.dataset)) and job.running:
            raise DatasetError("this dataset's job is still running; write the shards when it has ended")

    def write(self) -> dict[str, Any]:
        """Write the shards in this thread. Raises DatasetError while the job or another page may write them."""
        self.check_job_has_ended()
        lock = _writing.setdefault((self.dataset.storage.uri, self.name), threading.Lock())
        if not lock.acquire(blocking=False):
            raise DatasetError(f"the shards of {self.name} are being written from another page; wait for that")
        try:
            limits = recorded_limits(self.dataset, self.name)
            with showing(self._note_step):
                return export(
                    self.dataset, self.name, shard_bytes=limits.bytes, shard_clips=limits.clips, show=self.note,
                    **self._options,
                )  # fmt: skip
        finally:
            lock.release()

    def _note_step(self, step: str, done: int, parts: int) -> None:
        """Of a large dataset, before and after its shards are written. Raises Cancelled."""
        self._step = f"{step}, {formatting.count(done)} of {formatting.count(parts)}" if done < parts else ""
        self._report()

    def cancel(self) -> None:
        """Let the export end after the shard that is being written."""
        self._stop.set()

    def note(self, done: Exported) -> None:
        """What `export` tells after every shard. Raises Cancelled."""
        self._done = done
        self._report()

    def _report(self) -> None:
        if self._on_progress is not None:
            self._on_progress(*self._progress())
        if self._stop.is_set():
            raise Cancelled

    def _progress(self) -> tuple[int, int, str]:
        done = self._done
        if done is None or not done.total:
            return 0, 0, self._step
        failed = f", {formatting.count(done.errors)} could not be" if done.errors else ""
        clips = f"{formatting.count(done.clips)} of {formatting.clip_count(done.total)}"
        return done.clips + done.errors, done.total, self._step or f"{clips}, {formatting.size(done.bytes)}{failed}"

    def _show(self) -> None:
        done, total, words = self._progress()
        if total:
            self._bar.value = done / total
        if self._stop.is_set():
            self._words.text = "stopping after this shard …"
        elif words:
            self._words.text = words


def exported_words(dataset: Dataset, name: str, made: dict[str, Any]) -> str:
    """Return what to say of an export that has ended."""
    if not made["clips"] and not made["errors"]:
        return f"{name} keeps no clip, so no shards were written"
    text = f"{formatting.clip_count(made['clips'])}, {formatting.size(made['bytes'])} in {dataset}/shards/{name}"
    if made["by_hand"]["kept"]:
        text += f", {formatting.count(made['by_hand']['kept'])} of them kept by hand"
    if made["errors"]:
        text += f"; {formatting.clip_count(made['errors'])} could not be exported, see errors.parquet there"
    return text

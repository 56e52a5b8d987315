"""Long work that a page has started. It outlives the tab, and is resumed by starting it again."""

import logging
import threading
from abc import ABC, abstractmethod
from typing import Any

from curation.dataset.column_reader import SchemaError
from curation.decisions.rules import RulesError
from pipelines.catalog.dataset import DatasetError
from pipelines.dashboard.export_dialog import Cancelled
from pipelines.dashboard.page import fault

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
            self.status = {"message": str(error), "failed": True}
        except Exception as error:  # else the page would show it as running for ever
            log.exception("an export has failed")
            self.status = {"message": fault(error), "failed": True}

"""An export that the page has started. It outlives the tab, and is resumed by writing it again."""

import logging
import threading
from typing import Any

from curation.decisions.score_table import SchemaError
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.words.formatting import clip_count, count
from pipelines.dashboard.export_dialog import Cancelled
from pipelines.dashboard.export_page._preview import Preview
from pipelines.dashboard.page import fault
from pipelines.trainers.all import TRAINERS
from pipelines.trainers.run import export_plan
from pipelines.trainers.write import Written

log = logging.getLogger("clipmill.export")


class Writing:
    """Writes a previewed plan in a thread of its own."""

    def __init__(self, preview: Preview) -> None:
        self._preview = preview
        self._stop = threading.Event()
        self.status: dict[str, Any] = {"running": True, "done": 0, "total": len(preview.plan.clips)}
        """While it is `running`, how many clips are `done`; then a `message`, and whether it `failed`."""
        threading.Thread(target=self._run, name="export", daemon=True).start()

    @property
    def is_running(self) -> bool:
        return "running" in self.status

    def stop(self) -> None:
        """End it after the clips that are being written."""
        self._stop.set()

    def _run(self) -> None:
        preview = self._preview
        try:
            self.status = self._outcome(
                export_plan(preview.dataset, preview.order, preview.plan, preview.folder, self._note)
            )
        except Cancelled:
            self.status = {"message": "The export was stopped. Write it again to resume.", "failed": False}
        except (DatasetError, SchemaError, OSError) as error:
            self.status = {"message": str(error), "failed": True}
        except Exception as error:  # else the page would show it as running for ever
            log.exception("export to %s", preview.folder)
            self.status = {"message": fault(error), "failed": True}

    def _note(self, done: int, total: int) -> None:
        self.status = {"running": True, "done": done, "total": total}
        if self._stop.is_set():
            raise Cancelled

    def _outcome(self, written: Written) -> dict[str, Any]:
        folder = self._preview.folder
        sentences = [f"{folder} holds {_files(written.written + written.there)} of this dataset."]
        if written.removed:
            sentences.append(f"Removed {_files(written.removed)} of the earlier export: delete the trainer's cache.")
        if unread := len(written.left_out) - len(self._preview.plan.left_out):
            sentences.append(f"{clip_count(unread)} could not be read: see left-out.csv.")
        if written.uncaptioned:
            sentences.append(f"The captioner failed on {_files(written.uncaptioned)}, which keep their captions.")
        sentences += [f"The file that you changed is now {name}." for name in written.set_aside]
        sentences += [f"Your caption {name} fits no video now and is not used." for name in written.captions_unused]
        step = TRAINERS[self._preview.order.trainer].next_step(folder)
        return {"message": " ".join(sentences), "failed": bool(unread), "next": step}


def _files(number: int) -> str:
    return f"{count(number)} video file{'s' if number != 1 else ''}"

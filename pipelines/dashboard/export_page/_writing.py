"""An export for a trainer that the page has started."""

from typing import Any

from pipelines.catalog.words.formatting import clip_count, count
from pipelines.dashboard._task import Task
from pipelines.dashboard.export_page._preview import Preview
from pipelines.trainers.all import TRAINERS
from pipelines.trainers.run import export_plan
from pipelines.trainers.write import Written


class Writing(Task):
    """Writes a previewed plan."""

    def __init__(self, preview: Preview) -> None:
        self._preview = preview
        super().__init__(len(preview.plan.clips))

    def _work(self) -> dict[str, Any]:
        preview = self._preview
        return self._outcome(export_plan(preview.dataset, preview.order, preview.plan, preview.folder, self._note))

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

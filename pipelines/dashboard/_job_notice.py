"""Says on every page that the dataset's job is not finished: its counts are then not the result."""

from contextlib import suppress

from nicegui import ui

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.words import formatting
from pipelines.dashboard.page import background
from pipelines.job.status.live import LiveJob, read_live

_LOOK_S = 3.0


def read_job(dataset: Dataset) -> LiveJob | None:
    """The unfinished job; None also where the store does not answer, which the page says by itself."""
    with suppress(OSError):
        return read_live(dataset.storage)
    return None


def job_words(job: LiveJob) -> str:
    done = f"{formatting.count(job.sources_done)} of {formatting.counted(job.sources, job.unit.removesuffix('s'))} done"
    if not job.running:
        why = job.ended or f"no progress for {formatting.clock(job.silent_s)}"
        return f"The job stopped before it was finished ({why}), with {done}. {job.how_to_resume}"
    progress = job.stage if job.sources_done == job.sources else done
    if job.left_s and job.sources_done < job.sources:
        progress += f", about {formatting.clock(job.left_s)} left"
    return f"The job is still running ({progress}). These counts are not final: it applies its filters at the end."


class JobNotice:
    """Follows the job, and offers the result when it is there. The page itself stays: it may hold unsaved work."""

    def __init__(self, dataset: Dataset, job: LiveJob | None, name: str, here: str) -> None:
        self._dataset = dataset
        with ui.element("div").classes("job-notice").props('role="status"') as self._box:
            self._words = ui.label()
            self._progress = ui.link("Progress", f"/d/{name}/live")
            self._result = ui.link("Show the result", f"/d/{name}{here}")
        self._box.set_visibility(job is not None)
        self._show(job)
        ui.timer(_LOOK_S, self._look, immediate=False)

    async def _look(self) -> None:
        self._show(await background(read_job, self._dataset))

    def _show(self, job: LiveJob | None) -> None:
        self._box.set_visibility(self._box.visible or job is not None)
        self._words.text = job_words(job) if job else "The job has finished since this page was loaded."
        self._progress.set_visibility(job is not None)
        self._result.set_visibility(job is None)

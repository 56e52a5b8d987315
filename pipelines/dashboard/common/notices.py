"""The notices at the top of every page."""

from contextlib import suppress
from typing import Any

from nicegui import ui

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import bounds_of, outdated
from pipelines.catalog.outputs import removals
from pipelines.catalog.words import formatting
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.page import background, part
from pipelines.job.status.live import LiveJob, read_live

# ----------------------------------------------------------------------------------------------------------------------
# Says on every page that the dataset's job is not finished: its counts are then not the result.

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
            self._progress = ui.link("Progress", f"{dataset_link(name)}/live")
            self._result = ui.link("Show the result", f"{dataset_link(name)}{here}")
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


async def reload_after_takedowns(dataset: Dataset) -> None:
    """An open page must not go on showing a video that was taken down. Its link holds its unsaved rules."""
    before = await background(removals, dataset.storage)

    async def look() -> None:
        with suppress(OSError):  # a store that does not answer
            now = running, _ = await background(removals, dataset.storage)
            if now != before and not running:
                ui.navigate.reload()

    ui.timer(_LOOK_S, look, immediate=False)


# ----------------------------------------------------------------------------------------------------------------------
# Says on every page that a saved decision is behind the dataset: its file and its shards then have other clips.


def outdated_words(record: dict[str, Any], clips: int) -> str:
    """Why a decision is behind a dataset that now has so many clips."""
    then = record["clips"]
    why = "The scores have changed since it was saved."
    if then["candidates"] != clips:
        before = formatting.clip_count(then["candidates"])
        why = f"It was saved when the dataset had {before}; now it has {formatting.count(clips)}."
    kept = formatting.clip_count(then["kept"])
    return f"The decision {record['name']} is outdated. {why} Its exports get the {kept} that it kept then."


def outdated_notice(data: OpenDataset, record: dict[str, Any] | None, link: str, *, is_judged: bool = False) -> str:
    """Return the notice as HTML, or nothing.

    Args:
        is_judged: the page applies the decision to all clips anyway. Otherwise only a large dataset's number of clips
            is compared, because changed scores show only in a pass over its files.
    """
    if record is None:
        return ""
    scores = data.snapshot
    is_behind = record["clips"]["candidates"] != scores.clips
    if not is_behind and (is_judged or scores.sample_stride is None):
        is_behind = outdated(scores, bounds_of(scores, record), record)
    return part("outdated", outdated_words(record, scores.clips), record["name"], link) if is_behind else ""

"""What the page Train shows: the choices of its form, and a table of the dataset's runs."""

from contextlib import suppress
from typing import Any, NamedTuple

from curation.url_secrets import public
from pipelines.dashboard.navigation import links
from pipelines.dashboard.run_page import differing_settings, latest_losses, read_status
from pipelines.dashboard.run_page.folder import RunFolder
from pipelines.service._job_list import Job
from pipelines.service._photos import photo_names
from pipelines.service._store import JobError
from pipelines.service.jobs import Jobs
from pipelines.service.starting_models import starting_loras, starting_models

TRAIN_LINK = "/jobs/{dataset}/train"
_MOST_RUNS = 30


class RunRow(NamedTuple):
    """A run in the table. `loss` and `held_out_loss` are the latest of its current stage."""

    job: Job
    steps_done: int = 0
    steps: int = 0
    loss: float | None = None
    held_out_loss: float | None = None


def train_values(jobs: Jobs, root_path: str, dataset: str, copy: str) -> dict[str, Any]:
    """Return the values of the template. Raises JobError.

    Args:
        dataset: may be empty, and is then the one that the run `copy` reads, if any.
    """
    listed = jobs.list()
    datasets = [job.record.id for job in listed if job.record.kind == "job"]
    datasets = [name for name in datasets if name == dataset or _has_clips(jobs, name) or _photos(jobs, name)]
    values: dict[str, Any] = {"datasets": datasets, "copied": None, "name": "", "only_photos": False}
    if copy:
        copied = jobs.get_run(copy).record
        dataset = next((name for name in copied.reads if name in datasets), "")
        values |= {"copied": copied, "settings": jobs.settings(copy), "name": jobs.free_name(f"{copy}-copy")}
    elif dataset:
        jobs.check_has_dataset(dataset)
        values |= {"models": starting_models(jobs), "name": jobs.free_name(f"{dataset}-model")}
        photos = _photos(jobs, dataset)
        values |= {"loras": starting_loras(jobs), "photos": photos}
        values["only_photos"] = photos and not _has_clips(jobs, dataset)
    if not dataset:
        return values | {"dataset": "", "runs": []}
    runs = [job for job in listed if job.record.kind == "run" and dataset in job.record.reads]
    shown = runs[:_MOST_RUNS]
    return values | {
        "dataset": dataset,
        "links": links(dataset, "/train", root_path, "Jobs", root_path + TRAIN_LINK),
        "runs": [_row(job) for job in shown],
        "more_runs": len(runs) - len(shown),
        "differing": differing_settings([_settings(jobs, job) for job in shown]),
    }


def _has_clips(jobs: Jobs, job: str) -> bool:
    with suppress(JobError, OSError):  # the page Jobs says what is wrong with it
        return jobs.progress(job)[1].clips > 0
    return False


def _photos(jobs: Jobs, job: str) -> list[str]:
    with suppress(OSError):
        return photo_names(jobs.storage(job))
    return []


def _row(job: Job) -> RunRow:
    with suppress(OSError):  # its own page says what is wrong with it
        run = RunFolder(job.output)
        status = read_status(run)
        if status.current is not None:
            done, steps = sum(each.step for each in status.stages), sum(each.stage.steps for each in status.stages)
            losses = latest_losses(run, status.current.stage)
            return RunRow(job, done, steps, losses.get("loss"), losses.get("heldOut"))
    return RunRow(job)


def _settings(jobs: Jobs, job: Job) -> dict[str, Any]:
    """The service's own folder is left out of the paths, which makes them short."""
    try:
        settings = public(jobs.settings(job.record.id))
    except (JobError, ValueError):
        return {}
    return dict(_without_prefix(settings, f"{jobs.root.url()}/")) | {"workers": job.record.workers}


def _without_prefix(value: Any, prefix: str) -> Any:
    if isinstance(value, dict):
        return {key: _without_prefix(each, prefix) for key, each in value.items()}
    if isinstance(value, list):
        return [_without_prefix(each, prefix) for each in value]
    return value.removeprefix(prefix) if isinstance(value, str) else value

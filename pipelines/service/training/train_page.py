"""What the page Train shows: the choices of its form, and a table of the dataset's runs."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from curation.fetch.input_policy import Forbidden, InputPolicy
from curation.runs.model_record import loras_in, read_record
from curation.url_secrets import public
from pipelines.dashboard.common.navigation import links
from pipelines.dashboard.run.charts import latest_losses
from pipelines.dashboard.run.differences import differing_settings
from pipelines.dashboard.run.folder import RunFolder
from pipelines.dashboard.run.saved import kept_steps
from pipelines.dashboard.run.status import read_status
from pipelines.service.jobs.job_list import Job
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.store import JobError
from pipelines.service.training.orders import may_start_again
from pipelines.service.training.run_progress import for_a_browser
from pipelines.service.uploads.photos import photo_names

TRAIN_LINK = "/jobs/{dataset}/train"
_MOST_RUNS = 30


class RunRow(NamedTuple):
    """A run in the table. `loss` and `held_out_loss` are the latest of its current stage."""

    job: Job
    steps_done: int = 0
    steps: int = 0
    loss: float | None = None
    held_out_loss: float | None = None


def train_values(jobs: Jobs, root_path: str, dataset: str, copy: str, owner: str) -> dict[str, Any]:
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
        values |= {
            "copied": copied,
            "settings": jobs.settings(copy),
            "failure": for_a_browser(public(copied.message or "")) if copied.ended == "failed" else "",
        }
        values["name"] = copy if may_start_again(jobs, copy, owner) else jobs.free_name(f"{copy}-copy")
    elif dataset:
        jobs.check_has_dataset(dataset)
        photos = _photos(jobs, dataset)
        values |= {"name": jobs.free_name(f"{dataset}-model"), "photos": photos}
        values["only_photos"] = photos and not _has_clips(jobs, dataset)
    if copy or dataset:
        models = starting_models(jobs)
        values |= {"models": models, "loras": starting_loras(jobs, models)}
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
    except JobError, ValueError:
        return {}
    return dict(_without_prefix(settings, f"{jobs.root.url()}/")) | {"workers": job.record.workers}


def _without_prefix(value: Any, prefix: str) -> Any:
    if isinstance(value, dict):
        return {key: _without_prefix(each, prefix) for key, each in value.items()}
    if isinstance(value, list):
        return [_without_prefix(each, prefix) for each in value]
    return value.removeprefix(prefix) if isinstance(value, str) else value


# ----------------------------------------------------------------------------------------------------------------------
# The models that the form for a run offers to start from. The service downloads none.

_INDEX = "model_index.json"  # of every model in diffusers' layout, and of our own
_MOST_ENTRIES = 2000  # of one folder, which may hold millions of videos
_DEPTH = 2  # as in models/wan


class StartingModel(NamedTuple):
    """A model's folder or a LoRA, and what the form calls it.

    Attributes:
        trained_as: a LoRA's `start`, `task`, `trigger_word` and `rank`, as far as they are known.
    """

    path: str
    title: str
    trained_as: dict[str, Any] | None = None


def starting_models(jobs: Jobs) -> list[StartingModel]:
    """Return the models in the input folders, and then those of the runs' finished stages."""
    return _of_inputs_and_runs(jobs, _model_folders, _finished_models)


def starting_loras(jobs: Jobs, models: Sequence[StartingModel] = ()) -> list[StartingModel]:
    """Return the LoRAs in the input folders, and then the runs' saved steps, the newest first.

    Args:
        models: a record names its model without a path, so it is looked for among these.
    """
    found = _of_inputs_and_runs(jobs, _lora_files, _saved_loras)
    return [each._replace(trained_as=each.trained_as or _recorded(each.path, models, jobs.policy)) for each in found]


def _recorded(path: str, models: Sequence[StartingModel], policy: InputPolicy) -> dict[str, Any]:
    with suppress(Forbidden, OSError, ValueError, KeyError, TypeError):  # the recipe says what is wrong with it
        policy.check(str(lora := loras_in(Path(path))[0]))
        if record := read_record(lora):
            found = {"task": record.task, "trigger_word": record.trigger_word, "rank": record.settings["lora"]["rank"]}
            bases = [model.path for model in models if model.path.endswith(f"/{record.base_model}")]
            return found | ({"start": bases[0]} if bases else {})
    return {}


def _of_inputs_and_runs(
    jobs: Jobs,
    in_folder: Callable[[Path, InputPolicy, int], Iterable[Path]],
    of_run: Callable[[Job], Iterable[StartingModel]],
) -> list[StartingModel]:
    found = []
    for root in jobs.policy.roots:
        if "://" not in root:
            for path in in_folder(Path(root), jobs.policy, _DEPTH):
                found.append(StartingModel(str(path), str(path.relative_to(Path(root).parent))))
    for job in jobs.list():
        if job.record.kind == "run" and jobs.root.is_local:
            with suppress(OSError):  # its own page says what is wrong with it
                found += of_run(job)
    return found


def _finished_models(job: Job) -> Iterator[StartingModel]:
    run = RunFolder(job.output)
    for stage in run.stages:
        if run.result(stage) == "model":
            yield StartingModel(f"{job.output}/{stage.folder}/model", f"the run {job.record.id}, stage {stage.name}")


def _saved_loras(job: Job) -> list[StartingModel]:
    run, found = RunFolder(job.output), []
    start = run.config.get("model", {}).get("start", "random")
    for stage, keys in zip(run.stages, run.config.get("stages", ()), strict=True):
        if not keys.get("lora"):
            start = f"{job.output}/{stage.folder}/model"
            continue
        trained_as = {"start": start, "task": keys["task"], "trigger_word": keys.get("trigger_word", "")}
        trained_as["rank"] = keys["lora"]["rank"]
        name = f"the run {job.record.id}" + (f", stage {stage.name}" if len(run.stages) > 1 else "")
        for saved in reversed(kept_steps(run, stage)):
            if saved.kind == "lora":
                found.append(StartingModel(f"{job.output}/{saved.folder}", f"{name}, step {saved.step}", trained_as))
    return found


def _lora_files(folder: Path, policy: InputPolicy, depth: int) -> list[Path]:
    """Any safetensors file outside of a model's folder may be one. The recipe says if it is not."""
    try:
        policy.check(str(folder))
        if (folder / _INDEX).is_file():
            return []
        if loras_in(folder) != [folder]:  # the download of two experts
            return [folder]
        with os.scandir(folder) as entries:
            inner = sorted((Path(each.path), each.is_dir()) for each in islice(entries, _MOST_ENTRIES))
    except Forbidden, OSError:
        return []
    found = [path for path, is_folder in inner if not is_folder and path.suffix == ".safetensors"]
    for path, is_folder in inner:
        if is_folder and depth:
            found += _lora_files(path, policy, depth - 1)
    return found


def _model_folders(folder: Path, policy: InputPolicy, depth: int) -> list[Path]:
    try:
        policy.check(str(folder))
        if (folder / _INDEX).is_file():
            return [folder]
        if not depth:
            return []
        with os.scandir(folder) as entries:
            inner = [each.path for each in islice(entries, _MOST_ENTRIES) if each.is_dir()]
    except Forbidden, OSError:
        return []
    return [model for path in sorted(inner) for model in _model_folders(Path(path), policy, depth - 1)]


def check_start(start: str, policy: InputPolicy) -> None:
    """Raise JobError unless this is a folder that a run may read."""
    _check_allowed("start", start, "a model's folder", policy)
    if not os.path.isdir(start):
        raise _refusal(422, "start", f"{start} is no folder")


def check_lora(lora: str, policy: InputPolicy) -> None:
    """Raise JobError unless this is a file or folder that a run may read."""
    _check_allowed("lora", lora, "a LoRA", policy)
    if not os.path.exists(lora):
        raise _refusal(422, "lora", f"{lora} is not there")


def _check_allowed(key: str, path: str, what: str, policy: InputPolicy) -> None:
    if not path.startswith("/") or "\0" in path:
        raise _refusal(422, key, f"{path!r} is not the absolute path of {what} on the server")
    try:
        policy.check(path)
    except Forbidden as error:
        raise _refusal(403, key, str(error)) from None


def _refusal(status: int, key: str, cause: str) -> JobError:
    return JobError(status, f"{key}: {cause}", {key: cause})

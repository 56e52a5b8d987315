"""The models that the form for a run offers to start from. The service downloads none."""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from curation.fetch.input_policy import Forbidden, InputPolicy
from pipelines.dashboard.run_page import kept_steps
from pipelines.dashboard.run_page.folder import RunFolder
from pipelines.service._job_list import Job
from pipelines.service._store import JobError
from pipelines.service.jobs import Jobs

_INDEX = "model_index.json"  # of every model in diffusers' layout, and of our own
_MOST_ENTRIES = 2000  # of one folder, which may hold millions of videos
_DEPTH = 2  # as in models/wan


class StartingModel(NamedTuple):
    """A model's folder, and what the form calls it."""

    path: str
    title: str


def starting_models(jobs: Jobs) -> list[StartingModel]:
    """Return the models in the input folders, and then those of the runs' finished stages."""
    return _of_inputs_and_runs(jobs, _model_folders, _finished_models)


def starting_loras(jobs: Jobs) -> list[StartingModel]:
    """Return the LoRAs in the input folders, and then the runs' saved steps, the newest first."""
    return _of_inputs_and_runs(jobs, _lora_files, _saved_loras)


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
    for stage in run.stages:
        name = f"the run {job.record.id}" + (f", stage {stage.name}" if len(run.stages) > 1 else "")
        for saved in reversed(kept_steps(run, stage)):
            if saved.kind == "lora":
                found.append(StartingModel(f"{job.output}/{saved.folder}", f"{name}, step {saved.step}"))
    return found


def _lora_files(folder: Path, policy: InputPolicy, depth: int) -> list[Path]:
    """Any safetensors file outside of a model's folder may be one. The recipe says if it is not."""
    try:
        policy.check(str(folder))
        if (folder / _INDEX).is_file():
            return []
        with os.scandir(folder) as entries:
            inner = sorted((Path(each.path), each.is_dir()) for each in islice(entries, _MOST_ENTRIES))
    except (Forbidden, OSError):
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
    except (Forbidden, OSError):
        return []
    return [model for path in sorted(inner) for model in _model_folders(Path(path), policy, depth - 1)]


def check_start(start: str, policy: InputPolicy) -> None:
    """Raise JobError unless this is a folder that a run may read."""
    _check_allowed("start", start, "a model's folder", policy)
    if not os.path.isdir(start):
        raise JobError(422, f"start: {start} is no folder")


def check_lora(lora: str, policy: InputPolicy) -> None:
    """Raise JobError unless this is a file or folder that a run may read."""
    _check_allowed("lora", lora, "a LoRA", policy)
    if not os.path.exists(lora):
        raise JobError(422, f"lora: {lora} is not there")


def _check_allowed(key: str, path: str, what: str, policy: InputPolicy) -> None:
    if not path.startswith("/") or "\0" in path:
        raise JobError(422, f"{key}: {path!r} is not the absolute path of {what} on the server")
    try:
        policy.check(path)
    except Forbidden as error:
        raise JobError(403, f"{key}: {error}") from None

"""The models that the form for a run offers to start from. The service downloads none."""

import os
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from curation.fetch.input_policy import Forbidden, InputPolicy
from pipelines.dashboard.run_page.folder import RunFolder
from pipelines.service.jobs import JobError, Jobs

_INDEX = "model_index.json"  # of every model in diffusers' layout, and of our own
_MOST_ENTRIES = 2000  # of one folder, which may hold millions of videos
_DEPTH = 2  # as in models/wan


class StartingModel(NamedTuple):
    """A model's folder, and what the form calls it."""

    path: str
    title: str


def starting_models(jobs: Jobs) -> list[StartingModel]:
    """Return the models in the input folders, and then those of the runs' finished stages."""
    found = []
    for root in jobs.policy.roots:
        if "://" not in root:
            for folder in _model_folders(Path(root), jobs.policy, _DEPTH):
                found.append(StartingModel(str(folder), str(folder.relative_to(Path(root).parent))))
    for job in jobs.list():
        if job.record.kind == "run" and jobs.root.is_local:
            with suppress(OSError):  # its own page says what is wrong with it
                run = RunFolder(job.output)
                for stage in run.stages:
                    if run.result(stage) == "model":
                        title = f"the run {job.record.id}, stage {stage.name}"
                        found.append(StartingModel(f"{job.output}/{stage.folder}/model", title))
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
    if not start.startswith("/"):
        raise JobError(422, f"start: {start!r} is not the absolute path of a model's folder on the server")
    try:
        policy.check(start)
    except Forbidden as error:
        raise JobError(403, f"start: {error}") from None
    if not os.path.isdir(start):
        raise JobError(422, f"start: {start} is no folder")

"""The steps of a stage whose weights are kept, each with its validation video and its download."""

import math
import re
from typing import NamedTuple

from fastapi.responses import StreamingResponse

from curation.runs.files import SAMPLES, Video, files_by_step, read_videos, saved_steps, step_folder
from pipelines.dashboard.common.archive import all_files, tar_of
from pipelines.dashboard.run.charts import Columns
from pipelines.dashboard.run.folder import RunFolder, Stage
from pipelines.dashboard.run.status import read_status

_CHECKPOINT = re.compile(r"step-(\d+)")
_VALIDATION_ERROR = re.compile(r"step-(\d+)\.error\.txt")
_MOST_PROMPTS = 24


class SavedStep(NamedTuple):
    """`folder` is below the run's. `kind` is `lora`, `model`, or `checkpoint`, which other tools cannot load."""

    step: int
    kind: str
    folder: str


class Column(NamedTuple):
    """What the page shows of a saved step."""

    saved: SavedStep
    video: Video | None
    held_out_loss: float | None


class Comparison(NamedTuple):
    """`prompts` are the validation videos of one step, by their place. The `columns` have those of `place`."""

    prompts: dict[int, Video]
    place: int
    columns: list[Column]


def kept_steps(run: RunFolder, stage: Stage) -> list[SavedStep]:
    """Return them oldest first, each in its most useful form. Raises OSError."""
    storage, found = run.storage.below(stage.folder), {}
    for match in filter(None, map(_CHECKPOINT.fullmatch, storage.names("checkpoints"))):
        if storage.exists(f"checkpoints/{match[0]}/manifest.json"):
            found[int(match[1])] = SavedStep(int(match[1]), "checkpoint", f"{stage.folder}/checkpoints/{match[0]}")
    for step in saved_steps(storage):
        found[step] = SavedStep(step, "lora", f"{stage.folder}/{step_folder(step)}")
    progress = read_status(run).stages[stage.number - 1]
    is_saved = progress.step in found and found[progress.step].kind == "lora"  # the result is replaced, a step never
    if progress.result and not is_saved:
        found[progress.step] = SavedStep(progress.step, progress.result, f"{stage.folder}/{progress.result}")
    return sorted(found.values())


def comparison(run: RunFolder, stage: Stage, metrics: Columns, place: int | None) -> Comparison:
    """Return the saved steps with their videos of one prompt, by default the first. Raises OSError."""
    storage = run.storage.below(stage.folder)
    files = files_by_step(storage)
    latest = files[max(files)][:_MOST_PROMPTS] if files else []
    prompts = dict(zip((int(match["place"]) for match in latest), read_videos(storage, latest), strict=True))
    if place is None or place not in prompts:  # a user's own prompts are the ones to judge by
        place = next((each for each, video in prompts.items() if not video.is_beside_clip), min(prompts, default=0))
    columns = []
    for saved in kept_steps(run, stage):
        videos = read_videos(storage, [match for match in files.get(saved.step, ()) if int(match["place"]) == place])
        columns.append(Column(saved, videos[0] if videos else None, _held_out_loss(metrics, saved.step)))
    return Comparison(prompts, place, columns)


def _held_out_loss(metrics: Columns, step: int) -> float | None:
    losses = metrics["held_out/loss"][metrics["step"] == step]
    return float(losses[-1]) if len(losses) and math.isfinite(losses[-1]) else None


def validation_errors(run: RunFolder, stage: Stage) -> tuple[list[int], str]:
    """Return the steps whose validation has failed, and what the last one says. Raises OSError."""
    storage = run.storage.below(stage.folder)
    failed = {int(match[1]): match[0] for match in map(_VALIDATION_ERROR.fullmatch, storage.names(SAMPLES)) if match}
    if not failed:
        return [], ""
    return sorted(failed), storage.read(f"{SAMPLES}/{failed[max(failed)]}").decode(errors="replace").strip()


def archive_of(run: RunFolder, stage: Stage, saved: SavedStep, name: str) -> StreamingResponse:
    """Answer with the step's files. An expert's LoRA comes with the other expert's newest one. Raises OSError."""
    folders = [saved.folder]
    for other in _other_experts(run, stage) if saved.kind == "lora" else ():
        folders += [each.folder for each in kept_steps(run, other) if each.kind == "lora"][-1:]
    if len(folders) == 1:
        storage = run.storage.below(saved.folder)
        return tar_of(storage, name, all_files(storage))
    files: dict[str, int] = {}
    for folder in sorted(folders):
        files |= all_files(run.storage, folder)
    return tar_of(run.storage, name, files)


def _other_experts(run: RunFolder, stage: Stage) -> list[Stage]:
    experts = {each: keys.get("expert") for each, keys in zip(run.stages, run.config["stages"], strict=True)}
    return [each for each, expert in experts.items() if expert and experts[stage] and expert != experts[stage]]

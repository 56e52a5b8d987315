"""`clipmill train recipe --from`: the run file that fine-tunes an existing model on one dataset."""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import yaml

from curation.dataset.trigger_word import has_trigger, with_placeholder_filled
from curation.plural import agreeing, plural
from curation.storage.storage import Storage
from model.data._splits import held_out_folders
from model.data.buckets import nearest_size, sizes
from model.data.photos import is_photo_folder
from model.data.selection import fits
from model.data.shards import ShardError, find_shards
from model.data.table import SampleTable
from model.training.checkpoints.results import trained_as
from model.training.family import Family, FineTuning, family_class
from model.training.run_file.config import FAMILIES, DataConfig, Expert, StageConfig, Task
from model.training.run_file.config_file import ConfigError, parse_config
from model.training.run_file.data_sources import redirected_data
from model.training.step.adapters import Adapters
from model.training.tools.recipe import (
    _PARTS,
    Recipe,
    _add_counts,
    _decision_for,
    _decisions,
    _distinct,
    _fitted,
    _fitted_frames,
    _missing,
)
from model.training.tools.trained_models import model_and_loras

# These are starting points, which no run on published weights has tuned.
_EPOCHS, _FEWEST_STEPS, _MOST_STEPS = 10, 500, 5000
_VALIDATIONS, _FEWEST_BETWEEN_VALIDATIONS = 10, 10  # in a run; steps
_HELD_OUT_CLIPS = 8  # each costs four forward passes, and a step about three
_SAME_ASPECT = 0.1  # relative difference; 16:9 clips keep the model's 832x480
_COMMENTS_IF_SET = {
    "frame_buckets": "each shorter clip trains at the longest of these that it has, and photos at 1",
    "expert": "each stage trains one of the model's two transformers; delete a stage to train only the other",
}
_COMMENTS = {
    "frames": "the longest",
    "height": "",
    "width": "",
    "fps": "least and greatest rate at which frames are taken",
    "steps": f"about {_EPOCHS} passes over the clips, within {_FEWEST_STEPS} to {_MOST_STEPS}; raise it to train on",
    "global_batch": "at least one for each GPU; lower steps in proportion",
    "learning_rate": "",
    "p_mean": "of ln sigma: more trains at higher noise",
    "lora": "without this key, all weights are trained",
}
"""The keys of the stage that are written even with their default value."""


def fine_tune(
    dataset: str, start: str, *, decision: str | None = None, all_weights: bool = False, steps: int | None = None,
    global_batch: int = 1, photos: Sequence[str] = (), trigger_word: str = "", trigger_alone: bool = False,
    task: str | None = None, prompts: Sequence[str] = (), images: Sequence[str] = (), lora: str | Sequence[str] = (),
    expert: str | None = None,
) -> Recipe:  # fmt: skip
    """Return the run file.

    Args:
        dataset: the output of `clipmill curate`, or a folder of photos.
        start: a model's folder, its name on the hub, or a run of our own. A run's LoRAs are trained further.
        decision: default: the job's own.
        photos: folders to train on beside the clips.
        trigger_word, trigger_alone: the stage's keys.
        task: for a model that has several. Default: its first, or image-to-video if there are `images`.
        prompts, images: for validation videos.
        lora: a LoRA to start from, or one for each expert.
        expert: train only this one, of a model that has two.

    Raises:
        ConfigError, ModelDirectoryError: no dataset, no such decision, or no model that can be trained.
        DataError: the export or the photos cannot be read.
    """
    made = Recipe()
    for folder in photos:
        if not _has_only_photos(folder):
            raise ConfigError(f"--photos {folder}: no folder with photos directly in it")
    to_export: list[str] = []
    if decision is None and _has_only_photos(dataset):
        name, exports, photos = "", [], [dataset, *photos]
    else:
        name, to_export = _decision_and_missing(dataset, decision)
        exports = [f"{dataset.rstrip('/')}/shards/{name}"]
    loras = [lora] if isinstance(lora, str) else list(lora)
    if os.path.exists(start):
        folder_of_model, own_loras = model_and_loras(Path(start))
        start, loras = str(folder_of_model), loras or own_loras
    family, usual = _recognized(start)
    usual = replace(usual, saving=usual.saving | _own_validation(prompts, images, trigger_word, made.notes))
    stage = _usual_stage(usual, start, all_weights=all_weights)
    stage = replace(stage, task=_task(usual, start, task, has_images=bool(images)))
    stages_of = lora_stages(family_class(family), usual, loras, expert, all_weights=all_weights)
    stage = replace(stage, trigger_word=trigger_word, trigger_alone=trigger_alone, frame_buckets=(1,) if photos else ())
    if not os.path.exists(start):
        folder = start.rpartition("/")[2]
        if not os.path.exists(folder):
            made.missing.append(shlex.join(["hf", "download", start, *usual.download, "--local-dir", folder]))
        start = folder

    model, shards = {"family": family, "start": start}, [*exports, *photos]
    draft = _run_file(stages_of(stage), usual, model, shards)
    parse_config(draft, f"--from {start}")  # refuses what this model cannot learn
    of_model = {"motion": family_class(family).needs_motion, "resample": family_class(family).resamples}
    made.missing += to_export
    of_clips = f"; the clips are those of the decision {name}" if exports else ""
    made.notes.append(f"{start} is of the family {family}{of_clips}")
    if not to_export:
        table = SampleTable.open(redirected_data(DataConfig(shards=tuple(shards))).shards)
        stage = _fitted_to(table, stage, usual, made.notes, **of_model)
        if stage.uncaptioned == "train" and not trigger_word:
            made.notes.append("with `--trigger-word WORD`, that word is the caption of each sample that has none")
            if exports and _has_uncaptioned_clips(table):
                made.missing.append(shlex.join(["clipmill", "score", dataset, "--set", "models.profile=small"]))
                made.missing.append(shlex.join(["clipmill", "export", dataset, "--decision", name]))
                made.notes.append("the profile small writes drafts of captions; docs/captions.md has better models")
    steps = steps or max(1, stage.steps // global_batch)
    stage = replace(stage, steps=steps, global_batch=global_batch, warmup_steps=min(stage.warmup_steps, steps // 10))
    made.text = _run_file(stages_of(stage), usual, model, shards)
    if not to_export:
        _add_counts(made, usual.size_multiple, **of_model)
        if exports and not held_out_folders(exports):
            made.notes.append("for a held-out loss, decide with `--validation 10%`, and export again")
    return made


def _task(usual: FineTuning, start: str, asked: str | None, *, has_images: bool) -> Task:
    if asked is None:
        return "image_to_video" if has_images and "image_to_video" in usual.tasks else usual.tasks[0]
    for task in usual.tasks:
        if task == asked.replace("-", "_"):
            return task
    tasks = " or ".join(usual.tasks).replace("_", "-")
    raise ConfigError(f"--task {asked}: {start} is a model for {tasks}; docs/reference/wan.md lists the others")


def _own_validation(
    prompts: Sequence[str], images: Sequence[str], trigger_word: str, notes: list[str]
) -> dict[str, list[str]]:
    """Return the keys of `saving` for the user's own prompts and images."""
    for image in images:
        if not os.path.isfile(image):
            raise ConfigError(f"--image {image}: no such file")
    filled = [with_placeholder_filled(prompt, trigger_word) for prompt in prompts]
    if trigger_word and filled and not any(has_trigger(prompt, trigger_word) for prompt in filled):
        notes.append(f"no validation prompt has the trigger word {trigger_word}, so their videos may not show the LoRA")
    keys = {"validation_prompts": list(prompts), "validation_images": list(images)}
    return {key: value for key, value in keys.items() if value}


def _has_only_photos(folder: str) -> bool:
    """Return whether the trainer takes a folder for one of photos, and it is no dataset."""
    if _decisions(Storage(folder)):
        return False
    with suppress(ShardError):
        return all(map(is_photo_folder, find_shards([folder])))
    return False


def _decision_and_missing(dataset: str, decision: str | None) -> tuple[str, list[str]]:
    """Return the name of the decision, and the commands that its export still needs."""
    storage = Storage(dataset)
    records = _decisions(storage)
    if not records:
        raise ConfigError(
            f"{dataset}: no dataset with a decision; name the output of `clipmill curate`, or a folder of photos"
        )
    name = decision or _decision_for(_PARTS[0], records)
    if name not in records:
        raise ConfigError(f"{dataset} has no decision {name!r}; there are: {', '.join(records)}")
    return name, _missing(storage, dataset, name, records)


def _has_uncaptioned_clips(table: SampleTable) -> bool:
    clips = SampleTable.of([url for url in table.urls if not is_photo_folder(url)])
    labels = _distinct(clips, "labels", ("captions",))
    return bool(labels["count"][labels["captions"] == ""].any())


def _recognized(start: str) -> tuple[str, FineTuning]:
    for family in FAMILIES:
        if usual := family_class(family).fine_tuning(start):
            return family, usual
    if os.path.isfile(start):
        raise ConfigError(f"--from {start}: a folder is needed; `clipmill sample convert` makes one of SVD's file")
    what = "holds no model of SVD or Wan" if os.path.exists(start) else "is no folder, and no SVD or Wan on the hub"
    raise ConfigError(
        f"--from {start} {what}. Name one such as Wan-AI/Wan2.1-T2V-1.3B-Diffusers. For another model, "
        "`clipmill export` writes the clips for another trainer"
    )


def _usual_stage(usual: FineTuning, start: str, *, all_weights: bool) -> StageConfig:
    stage = replace(usual.stage, steps=_FEWEST_STEPS, global_batch=1)
    if all_weights:
        stage = replace(stage, name="all-weights", lora=None, learning_rate=usual.full_learning_rate)
    if usual.experts:  # for the notes on fitting, which hold for the stages of both
        stage = replace(stage, name="experts")
    if usual.fps is not None:
        stage = replace(stage, fps=(usual.fps, usual.fps))
    if earlier := trained_as(Path(start).parent):  # a result of our own keeps its noise
        stage = replace(stage, p_mean=earlier.settings["p_mean"], p_std=earlier.settings["p_std"])
    return replace(stage, warmup_steps=min(stage.warmup_steps, _FEWEST_STEPS // 10))


def _fitted_to(
    table: SampleTable, stage: StageConfig, usual: FineTuning, notes: list[str], **of_model: bool
) -> StageConfig:
    if stage.task in ("interpolation", "orbit"):
        stage = replace(stage, **_fitted_frames(stage, table, notes))
    else:
        stage = with_lengths(stage, table, notes, frame_step=usual.frame_step, resample=of_model["resample"])
    height, width = _most_common_shape(table, stage, usual.size_multiple)
    if (height, width) != (stage.height, stage.width):
        stage = replace(stage, height=height, width=width)
        notes.append(f"{stage.name}: an aspect ratio of {width / height:.2f}, the nearest to that of most clips")
    changes = _fitted(stage, table, usual.size_multiple, notes, **of_model)
    steps = min(max(round(_EPOCHS * len(table), -2), _FEWEST_STEPS), _MOST_STEPS)
    return replace(stage, **changes, steps=steps)


def _most_common_shape(table: SampleTable, stage: StageConfig, multiple: int) -> tuple[int, int]:
    """Return the height and width, of about the stage's area, whose aspect ratio is nearest to that of most clips."""
    own, *others = sizes(stage.height, stage.width, multiple, by_aspect=True)
    aspect = stage.width / stage.height
    choices = [own, *((h, w) for h, w in others if not math.isclose(w / h, aspect, rel_tol=_SAME_ASPECT))]
    shapes = _distinct(table, "size", ("width", "height"))
    clips = np.bincount(nearest_size(shapes["width"], shapes["height"], choices), shapes["count"], minlength=1)
    return choices[int(clips.argmax())]


def _run_file(stages: list[StageConfig], usual: FineTuning, model: dict[str, str], shards: list[str]) -> str:
    every = max(_FEWEST_BETWEEN_VALIDATIONS, stages[0].steps // _VALIDATIONS)
    saving = {"every": every, "validate_every": every, "validation_clips": 1, "held_out_clips": _HELD_OUT_CLIPS}
    head = {
        "output": _unused("runs/lora" if stages[0].lora else f"runs/{stages[0].name}"),
        "data": {"shards": shards, "bad_sample": "replace"},
        "model": model,
        "compute": {"frozen_precision": "bf16"},
        "saving": saving | usual.saving,
    }
    lines = [
        "# clipmill train validate THIS.yaml    checks it against the clips and the memory",
        "# clipmill train THIS.yaml             runs it, or resumes it",
        *_block(head),
        f"# The defaults follow {usual.source}.",
        "stages:",
    ]
    for stage in stages:
        lines += _stage_lines(stage)
    return "\n".join(lines) + "\n"


def _stage_lines(stage: StageConfig) -> list[str]:
    lines = [f"  - name: {stage.name}"]
    defaults, values = asdict(StageConfig(name=stage.name)), asdict(stage)
    if stage.lora is not None:
        values["lora"] = {key: value for key, value in values["lora"].items() if value}
    for key, value in values.items():
        if value is not None and (key in _COMMENTS or key == "task" or value != defaults[key]):
            first, *rest = _block({key: list(value) if isinstance(value, tuple) else value})
            words = _COMMENTS.get(key) or _COMMENTS_IF_SET.get(key)
            comment = f"  # {words}" if words else ""
            lines += [f"    {first}{comment}", *(f"    {line}" for line in rest)]
    return lines


def _unused(folder: str) -> str:
    """Return the name, with a number if an earlier run has it."""
    names = (folder if number == 1 else f"{folder}-{number}" for number in count(1))
    return next(name for name in names if not os.path.exists(name))


def _block(values: dict[str, Any]) -> list[str]:
    return yaml.safe_dump(values, sort_keys=False, default_flow_style=False, width=math.inf).splitlines()


# ----------------------------------------------------------------------------------------------------------------------
# The stages of `train recipe --from`: one for each expert, each with the LoRA that it starts from.


def lora_stages(
    family: type[Family], usual: FineTuning, loras: Sequence[str], expert: str | None, *, all_weights: bool
) -> Callable[[StageConfig], list[StageConfig]]:
    """Check the choices, and return what turns the fitted stage into the run's stages. Raises ConfigError."""
    if all_weights and (loras or usual.experts):
        why = f"{loras[0]} is a LoRA" if loras else "a model with two experts trains only as LoRAs"
        raise ConfigError(f"--all-weights: {why}; leave this option out")
    experts: list[Expert | None] = [each for each in usual.experts if expert in (None, each, each.replace("_", "-"))]
    if expert is not None and not experts:
        raise ConfigError(f"--expert {expert}: this model has {' and '.join(usual.experts) or 'only one network'}")
    read = {path: _read(family, path) for path in loras}
    starts = {each: _start_of(each, read) for each in experts or [None]}

    def stages_of(stage: StageConfig) -> list[StageConfig]:
        stages = []
        for each, start in starts.items():
            own = stage if each is None else replace(stage, name=each.replace("_", "-"), expert=each)
            if start and stage.lora is not None:
                rank = read[start].rank
                own = replace(own, lora=replace(stage.lora, rank=rank, alpha=float(rank), start=start))
            stages.append(own)
        return stages

    return stages_of


def _read(family: type[Family], path: str) -> Adapters:
    try:
        return family.read_lora(Path(path))
    except ValueError as error:
        raise ConfigError(f"--lora: {error}") from error


def _start_of(expert: Expert | None, loras: dict[str, Adapters]) -> str:
    """A LoRA that does not say which expert it is for serves both."""
    paths = [path for path, adapters in loras.items() if expert is None or adapters.expert in (expert, None)]
    if len(paths) > 1:
        way_out = "put high_noise or low_noise into their names" if expert else "give one"
        raise ConfigError(f"--lora: a stage starts from one LoRA, not from {' and '.join(paths)}; {way_out}")
    return paths[0] if paths else ""


# ----------------------------------------------------------------------------------------------------------------------
# The few lengths at which a fine-tuning recipe trains, chosen from the clips.

_MOST_LENGTHS = 4  # each is a shape of its own, with its own batches
_LEAST_GAIN = 0.01  # of all clips, for a further length
_SLOWER = 0.9  # of the model's rate; below it, more than every tenth frame is a repeated one


def with_lengths(
    stage: StageConfig, table: SampleTable, notes: list[str], *, frame_step: int, resample: bool
) -> StageConfig:
    """Return the stage with the lengths that keep most of each clip, up to its `frames`. Changes are added to `notes`.

    Args:
        frame_step, resample: as the model's `FineTuning.frame_step` and `Family.resamples`.
    """
    clips = _distinct(table, "length", ("frames", "rate_fps"))
    longest = np.zeros(len(clips["count"]), np.int64)
    for frames in range(1 + frame_step, stage.frames + 1, frame_step):
        longest[fits(clips["frames"], clips["rate_fps"], frames, stage.fps, resample=resample)] = frames
    counts = clips["count"] * (longest > 0)
    if not counts.any():  # photos alone keep the model's length for their validation videos
        return stage

    if resample and (slow := int(counts[clips["rate_fps"] < _SLOWER * stage.fps[0]].sum())):
        are = f"{plural(slow, 'clip')} {agreeing(slow, 'are')}"
        notes.append(f"{stage.name}: {are} slower than {stage.fps[0]:g} fps, so frames are repeated, which may stutter")
    frames, *shorter = _best_lengths(longest[counts > 0], counts[counts > 0])
    if frames < stage.frames or shorter:
        too_short = counts[longest < stage.frames].sum() / counts.sum()
        chosen = f"frames: {frames}" + (f", frame_buckets: {shorter}" if shorter else "")
        notes.append(f"{stage.name}: {chosen}, since {too_short:.0%} of the clips are too short for {stage.frames}")
    return replace(stage, frames=frames, frame_buckets=(*shorter, *stage.frame_buckets))


def _best_lengths(longest: np.ndarray, counts: np.ndarray) -> list[int]:
    """Add one length after the other, each the one that gains most. Returns them in descending order.

    A clip counts with the fraction of its own longest length that it trains at.
    """
    chosen: list[int] = []
    taken = np.zeros(len(longest))
    while len(chosen) < _MOST_LENGTHS:
        gains = {}
        for length in np.unique(longest).tolist():
            more = np.where(length <= longest, np.maximum(0, length - taken), 0)
            gains[length] = np.average(more / longest, weights=counts)
        best = max(gains, key=gains.__getitem__)
        if chosen and gains[best] < _LEAST_GAIN:
            break
        chosen.append(best)
        taken = np.where(best <= longest, np.maximum(taken, best), taken)
    return sorted(chosen, reverse=True)

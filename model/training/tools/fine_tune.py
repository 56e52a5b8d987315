"""`clipmill train recipe --from`: the run file that fine-tunes an existing model on one dataset."""

import math
import os
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from pydantic import ValidationError

from curation.plural import agreeing, plural
from curation.storage.storage import Storage
from model.data._splits import held_out_folders
from model.data.buckets import why_not_size
from model.data.photos import is_photo_folder
from model.data.selection import fits
from model.data.shards import ShardError, find_shards
from model.data.table import SampleTable
from model.training._adapters import fitting_lora
from model.training.checkpoints.results import trained_as
from model.training.family import FineTuning, family_class
from model.training.run_file.config import (
    AUTO,
    FAMILIES,
    DataConfig,
    Expert,
    ModelConfig,
    StageConfig,
    Task,
    TrainConfig,
)
from model.training.run_file.config_file import _MOST_FRAME_BUCKETS, ConfigError, bad_choice, parse_config
from model.training.run_file.data_sources import redirected_data
from model.training.stage_data.updates import update_shards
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
    _saved_name,
    _with_clips,
    most_common_shape,
)
from model.training.tools.trained_models import loras_at, model_and_loras, record_of, run_of

# These are starting points, which no run on published weights has tuned.
_EPOCHS, _FEWEST_STEPS, _MOST_STEPS = 10, 500, 5000
_VALIDATIONS, _FEWEST_BETWEEN_VALIDATIONS = 10, 10  # in a run; steps
_HELD_OUT_CLIPS = 8  # each costs four forward passes, and a step about three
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
_NAMED_IF_KEPT = ("task", "trigger_word", "width", "height", "frames", "learning_rate")


def fine_tune(
    dataset: str, start: str, *, decision: str | None = None, all_weights: bool = False,
    photos: Sequence[str] | None = None, task: str | None = None, prompts: Sequence[str] | None = None,
    images: Sequence[str] = (), lora: Sequence[str] = (), expert: str | None = None, rank: int | None = None,
    fp8: bool | None = None, update: bool = True, **keys: Any,
) -> Recipe:  # fmt: skip
    """Return the run file. What is None is as the LoRA to start from was trained, or else fitted to the clips.

    Args:
        dataset: the output of `clipmill curate`, or a folder of photos.
        start: a model's folder, its name on the hub, or a run of our own. A run's LoRAs are trained further.
        decision: default: the job's own.
        photos: folders to train on beside the clips.
        task: for a model that has several. Default: its first, or image-to-video if there are `images`.
        prompts, images: for validation videos.
        lora: a LoRA to start from, or one for each expert.
        expert: train only this one, of a model that has two.
        update: as in `recipe`.
        keys: of each stage, such as `steps` and `trigger_word`.

    Raises:
        ConfigError, ModelDirectoryError: no dataset, no such decision, or no model that can be trained.
        DataError: the export or the photos cannot be read.
    """
    made = Recipe()
    loras = [each for path in lora for each in loras_at(path, with_other_expert=len(lora) == 1)]
    if os.path.exists(start):
        folder_of_model, own_loras = model_and_loras(Path(start))
        start, loras = str(folder_of_model), loras or own_loras
    earlier = next((found[0] for each in loras if (found := run_of(Path(each)))), None)
    decision, photos = _data_like(earlier, dataset, decision, photos)
    for folder in photos:
        if not _has_only_photos(folder):
            raise ConfigError(f"--photos {folder}: no folder with photos directly in it")
    to_export: list[str] = []
    if decision is None and _has_only_photos(dataset):
        name, exports, photos = "", [], [dataset, *photos]
    else:
        name, to_export = _decision_and_missing(dataset, decision, update=update)
        exports = [f"{dataset.rstrip('/')}/shards/{name}"]

    family, usual = _recognized(start)
    given = {key: value for key, value in keys.items() if value is not None}
    if given.get("trigger_word") == "":
        given["trigger_alone"] = False
    if "height" in given:  # a LoRA's buckets were chosen for its own size
        given.setdefault("aspect_buckets", False)
    if task or images:
        given["task"] = _task(usual, start, task)
    if expert is None and earlier and len(earlier.stages) == 1 and usual.experts:
        expert = earlier.stages[0].expert
    starts = _starts(ModelConfig(start=start, family=family), usual, loras, expert, all_weights=all_weights)
    if lora and not any(path for path, _ in starts.values()):
        raise bad_choice("lora", "--lora", f"{loras[0]} is for the other expert, so this run would not start from it")
    stages, chosen = [], []
    for each, (path, its_rank) in starts.items():
        chosen.append(_kept_keys(path or next(iter(loras), start), usual) | given)
        stage = _usual_stage(usual, start, each, chosen[-1], all_weights=all_weights)
        stages.append(_with_lora(replace(stage, frame_buckets=(1,) if photos else ()), path, its_rank, rank))
    if loras and (kept := chosen[0].keys() - given.keys()):
        named = [f"{key}: {getattr(stages[0], key)}" for key in _NAMED_IF_KEPT if key in kept and chosen[0][key]]
        made.notes.append(f"the LoRA's settings are kept ({', '.join(named)})")
    if not os.path.exists(start):
        folder = start.rpartition("/")[2]
        if not os.path.exists(folder):
            made.missing.append(shlex.join(["hf", "download", start, *usual.download, "--local-dir", folder]))
        start = folder

    shards = [*exports, *photos]
    head = _head(usual, {"family": family, "start": start}, shards, earlier, keeps_length="steps" not in given)
    head["saving"] = _with_own_validation(head["saving"], stages[0], prompts, images)
    if fp8 is not None and fp8 != head["compute"].get("fp8_base", False):
        head["compute"]["fp8_base"] = fp8
    parse_config(_run_file(stages, usual, head), f"--from {start}")  # refuses what this model cannot learn
    of_model = {"motion": family_class(family).needs_motion, "resample": family_class(family).resamples}
    made.missing += to_export
    records = _decisions(Storage(dataset)) if exports else {}
    of_clips = f"; the clips are those of the {_with_clips(name, records)}" if exports else ""
    made.notes.append(f"{start} is of the family {family}{of_clips}")
    if decision is None and "finetune" in records.keys() - {name}:
        made.notes.append(f"`--finetune finetune` takes the {_with_clips('finetune', records)} instead")
    if not to_export:
        table = SampleTable.open(redirected_data(DataConfig(shards=tuple(shards))).shards)
        stages = [
            _fitted_to(table, stage, usual, its_keys, made, **of_model)
            for stage, its_keys in zip(stages, chosen, strict=True)
        ]
        if stages[0].uncaptioned == "train" and not stages[0].trigger_word:
            made.notes.append("with `--trigger-word WORD`, that word is the caption of each sample that has none")
            if exports and _has_uncaptioned_clips(table):
                made.missing.append(shlex.join(["clipmill", "score", dataset, "--set", "models.profile=small"]))
                made.missing.append(shlex.join(["clipmill", "export", dataset, "--decision", name]))
                made.notes.append("the profile small writes drafts of captions; docs/captions.md has better models")
    made.text = _run_file(stages, usual, head)
    if not to_export:
        _add_counts(made, usual.size_multiple, **of_model)
        if exports and not held_out_folders(exports):
            made.notes.append("for a held-out loss, decide with `--validation 10%`, and export again")
    return made


def _task(usual: FineTuning, start: str, asked: str | None) -> Task:
    """Without one that is asked for, return that for the user's images."""
    if asked is None:
        return "image_to_video" if "image_to_video" in usual.tasks else usual.tasks[0]
    for task in usual.tasks:
        if task == asked.replace("-", "_"):
            return task
    tasks = " or ".join(usual.tasks).replace("_", "-")
    cause = f"{Path(start).name} is a model for {tasks}"
    raise bad_choice("task", f"--task {asked}", cause, "; docs/reference/wan.md lists the others")


def _with_own_validation(
    saving: dict[str, Any], stage: StageConfig, prompts: Sequence[str] | None, images: Sequence[str]
) -> dict[str, Any]:
    """Return the keys of `saving` with the user's prompts and images. Earlier images stay while they can be used."""
    for image in images:
        if not os.path.isfile(image):
            raise ConfigError(f"--image {image}: no such file")
    earlier = saving.get("validation_images", ())
    if not images and stage.task == "image_to_video" and all(map(os.path.isfile, earlier)):
        images = earlier
    if prompts is None:
        prompts = saving.get("validation_prompts", ())
    own = {"validation_prompts": list(prompts), "validation_images": list(images)}
    return {key: value for key, value in (saving | own).items() if value != []}


def _has_only_photos(folder: str) -> bool:
    """Return whether the trainer takes a folder for one of photos, and it is no dataset."""
    if _decisions(Storage(folder)):
        return False
    with suppress(ShardError):
        return all(map(is_photo_folder, find_shards([folder])))
    return False


def _decision_and_missing(dataset: str, decision: str | None, *, update: bool) -> tuple[str, list[str]]:
    """Return the name of the decision, and the commands that its export still needs."""
    storage = Storage(dataset)
    records = _decisions(storage)
    if not records:
        raise ConfigError(
            f"{dataset}: no dataset with a decision; name the output of `clipmill curate`, or a folder of photos"
        )
    name = _saved_name(storage, decision, records) or _decision_for(_PARTS[0], records, "")
    if name not in records:
        raise ConfigError(f"{dataset} has no decision {name!r}; there are: {', '.join(records)}")
    if update:
        update_shards([storage.url(f"shards/{name}")])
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
    advice = (
        ". Name one such as Wan-AI/Wan2.1-T2V-1.3B-Diffusers. For another model, "
        "`clipmill export` writes the clips for another trainer"
    )
    raise bad_choice("start", "--from", f"{start} {what}", advice)


def _usual_stage(
    usual: FineTuning, start: str, expert: Expert | None, chosen: Mapping[str, Any], *, all_weights: bool
) -> StageConfig:
    """Return the stage with the keys that are chosen, before the others are fitted to the clips."""
    stage = replace(usual.stage, steps=_FEWEST_STEPS, global_batch=1)
    if all_weights:
        stage = replace(stage, name="all-weights", lora=None, learning_rate=usual.full_learning_rate)
    if expert:
        stage = replace(stage, name=expert.replace("_", "-"), expert=expert)
    if usual.fps is not None:
        stage = replace(stage, fps=(usual.fps, usual.fps))
    if earlier := trained_as(Path(start).parent):  # a result of our own keeps its noise
        stage = replace(stage, p_mean=earlier.settings["p_mean"], p_std=earlier.settings["p_std"])
    steps = min(_FEWEST_STEPS, chosen.get("steps", _FEWEST_STEPS))
    stage = replace(stage, warmup_steps=min(stage.warmup_steps, steps // 10))
    try:
        stage = replace(stage, **chosen)
    except ValidationError as error:
        raise bad_choice("lora", "--lora", f"its record has an unusable {error.errors()[0]['loc'][0]}") from error
    if problem := why_not_size(stage.height, stage.width, usual.size_multiple):
        raise bad_choice("size", "size", problem)
    return stage


def _fitted_to(
    table: SampleTable, stage: StageConfig, usual: FineTuning, chosen: Mapping[str, Any], made: Recipe,
    **of_model: bool,
) -> StageConfig:  # fmt: skip
    """Return the stage with the keys that are not `chosen` fitted to the clips."""
    if stage.task not in ("interpolation", "orbit"):
        said = Recipe() if "frames" in chosen else made
        stage = with_lengths(stage, table, said, frame_step=usual.frame_step, resample=of_model["resample"])
        if stage.frames != chosen.get("frames", stage.frames):  # the clips that are too short are still trained on
            shorter = stage.lengths[-_MOST_FRAME_BUCKETS:]
            stage = replace(stage, frames=chosen["frames"], frame_buckets=shorter)
    elif "frames" not in chosen:
        stage = replace(stage, **_fitted_frames(stage, table, made))
    height, width = most_common_shape(table, stage, usual.size_multiple)
    if (height, width) != (stage.height, stage.width) and "height" not in chosen:
        stage = replace(stage, height=height, width=width)
        made.notes.append(f"{stage.name}: an aspect ratio of {width / height:.2f}, the nearest to that of most clips")
    changes = _fitted(stage, table, usual.size_multiple, made, "height" in chosen, **of_model)
    steps = min(max(round(_EPOCHS * len(table), -2), _FEWEST_STEPS), _MOST_STEPS)
    return replace(stage, **changes, steps=chosen.get("steps", max(1, steps // stage.global_batch)))


def _head(
    usual: FineTuning, model: dict[str, str], shards: list[str], earlier: TrainConfig | None, *, keeps_length: bool
) -> dict[str, Any]:
    """Return the run file's sections but for its stages, with the choices of the run that is trained further."""
    head: dict[str, Any] = {
        "data": {"shards": shards, "bad_sample": "replace"},
        "model": model,
        "compute": {"frozen_precision": "bf16"},
        "saving": {"validation_clips": 1, "held_out_clips": _HELD_OUT_CLIPS} | usual.saving,
    }
    if earlier is None:
        return head
    anew = {*AUTO["compute"], *(() if keeps_length else ("every", "validate_every"))}
    for name in ("compute", "saving", "recovery"):
        section = getattr(earlier, name)
        for key, default in asdict(type(section)()).items():
            value = getattr(section, key)
            if key not in anew and (value != default or key in head.get(name, ())):
                head.setdefault(name, {})[key] = value
    return head | ({"seed": earlier.seed} if earlier.seed else {})


def _run_file(stages: list[StageConfig], usual: FineTuning, head: dict[str, Any]) -> str:
    every = max(_FEWEST_BETWEEN_VALIDATIONS, stages[0].steps // _VALIDATIONS)
    head = {"output": _unused("runs/lora" if stages[0].lora else f"runs/{stages[0].name}")} | head
    head["saving"] = {"every": every, "validate_every": every} | head["saving"]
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
# What a run takes from the LoRAs that it starts from.


def _starts(
    model: ModelConfig, usual: FineTuning, loras: Sequence[str], expert: str | None, *, all_weights: bool
) -> dict[Expert | None, tuple[str, int]]:
    """Return for each stage its expert, and the path and rank of the LoRA that it starts from. Raises ConfigError."""
    if all_weights and usual.experts:
        raise bad_choice("weights", "--all-weights", "a model with two experts trains only as LoRAs")
    if all_weights and loras:
        advice = "; `clipmill sample convert` merges it into its model"
        raise bad_choice("weights", "--all-weights", f"{loras[0]} is a LoRA", advice)
    experts: list[Expert | None] = [each for each in usual.experts if expert in (None, each, each.replace("_", "-"))]
    if expert is not None and not experts:
        raise ConfigError(f"--expert {expert}: this model has {' and '.join(usual.experts) or 'only one network'}")
    starts = {}
    try:
        read = {path: _read_lora(model, usual, Path(path)) for path in loras}
        for each in experts or [None]:
            # With one stage, the user has said which expert a LoRA is for that does not say so itself.
            paths = [path for path, its in read.items() if (expert and not its.expert) or its.is_for(each)]
            if len(paths) > 1:
                raise ValueError(f"a stage starts from one LoRA, not from {' and '.join(paths)}")
            starts[each] = (paths[0], read[paths[0]].rank) if paths else ("", 0)
    except ValueError as error:
        raise bad_choice("lora", "--lora", str(error)) from error
    return starts


def _read_lora(model: ModelConfig, usual: FineTuning, path: Path) -> Adapters:
    """One that names no expert may be of another model, and then no other name would help. Raises ValueError."""
    family = family_class(model.family)
    adapters = family.read_lora(path)
    if usual.experts and adapters.expert is None and os.path.exists(model.start):
        config = TrainConfig(output="", data=DataConfig(), stages=(usual.stage,), model=model)
        if network := family.without_weights(config, usual.stage):
            fitting_lora(network, path)
    return adapters


def _with_lora(stage: StageConfig, start: str, its_rank: int, asked_rank: int | None) -> StageConfig:
    """Return the stage with its LoRA's start and rank, at the same scale."""
    if stage.lora is None:
        return stage
    if start and asked_rank not in (None, its_rank):
        raise bad_choice("rank", "rank", f"the LoRA to start from has the rank {its_rank}, which cannot change")
    rank = its_rank or asked_rank or stage.lora.rank
    alpha = stage.lora.alpha * rank / stage.lora.rank
    return replace(stage, lora=replace(stage.lora, rank=rank, alpha=alpha, start=start))


def _kept_keys(path: str, usual: FineTuning) -> dict[str, Any]:
    """Return the keys of a stage that a LoRA was trained with. A whole model passes on its task and trigger word."""
    try:
        record = record_of(Path(path))
    except ValueError as error:
        raise bad_choice("lora", "--lora", str(error)) from error
    if record is None or record.task not in usual.tasks:  # the run's check says if the LoRA does not fit
        return {}
    keys: dict[str, Any] = {"task": record.task, "trigger_word": record.trigger_word}
    if "lora" in record.settings:
        known = asdict(usual.stage).keys() - {"name", "expert", "data", "compute"}
        keys |= {key: value for key, value in record.settings.items() if key in known}
        keys |= {"frames": record.frames, "height": record.height, "width": record.width}
        if found := run_of(Path(path)):
            keys["steps"] = found[1].steps
    return keys


def _data_like(
    earlier: TrainConfig | None, dataset: str, decision: str | None, photos: Sequence[str] | None
) -> tuple[str | None, Sequence[str]]:
    """Return the decision and the photos: those that are given, or else those of an earlier run on this dataset."""
    shards = earlier.data.shards if earlier else ()
    own = [each for each in shards if os.path.abspath(dataset) in map(os.path.abspath, (each, f"{each}/../.."))]
    if own and decision is None and not _has_only_photos(dataset):
        decision = Path(own[0]).name
    if own and photos is None:
        photos = [each for each in shards if each not in own and _has_only_photos(each)]
    return decision, photos or ()


# ----------------------------------------------------------------------------------------------------------------------
# The few lengths at which a fine-tuning recipe trains, chosen from the clips.

_MOST_LENGTHS = 4  # each is a shape of its own, with its own batches
_LEAST_GAIN = 0.01  # of all clips, for a further length
_SLOWER = 0.9  # of the model's rate; below it, more than every tenth frame is a repeated one


def with_lengths(
    stage: StageConfig, table: SampleTable, made: Recipe, *, frame_step: int, resample: bool
) -> StageConfig:
    """Return the stage with the lengths that keep most of each clip, up to its `frames`. Changes are noted.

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
        slower = f"{are} slower than {stage.fps[0]:g} fps"
        made.notes.append(f"{stage.name}: {slower}, so frames are repeated, which may stutter")
    frames, *shorter = _best_lengths(longest[counts > 0], counts[counts > 0])
    if frames < stage.frames or shorter:
        too_short = counts[longest < stage.frames].sum() / counts.sum()
        chosen = {"frames": frames} | ({"frame_buckets": shorter} if shorter else {})
        made.note_change(stage, f"{too_short:.0%} of the clips are too short for {stage.frames}", **chosen)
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

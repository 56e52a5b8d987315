"""The model that a folder stands for: a run, one of its stages, a stage's LoRA, a saved step or a checkpoint."""

from __future__ import annotations

import logging
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import torch

from curation.runs.files import STEPS, saved_steps, step_folder
from curation.storage.storage import Storage
from model.training._checks import stage_folder
from model.training._output import Folder, is_there
from model.training.checkpoints.manifest import (
    MANIFEST,
    Manifest,
    compare_settings,
    newest_manifest,
    parse_manifest,
    path_of,
    steps_in,
)
from model.training.checkpoints.model_files import weight_settings
from model.training.checkpoints.results import LORA, MODEL, UNFINISHED, kind_of, trained_as
from model.training.run_file.config import StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, load_config
from model.training.tools.on_demand import export_checkpoint

log = logging.getLogger("clipmill.train")


class Trained(NamedTuple):
    """A model directory, and a LoRA that goes on it."""

    model: Path
    lora: Path | None = None


class _Place(NamedTuple):
    """A stage of a run. `step`: of a checkpoint or a saved LoRA, or None for the stage's result."""

    config: TrainConfig
    number: int
    step: int | None


@contextmanager
def trained_model(path: Path) -> Iterator[Trained]:
    """Provide the model, for as long as the block runs. A checkpoint is exported first. Any other path is itself.

    Raises:
        ConfigError: the run has no checkpoint yet, or the model under its LoRA is gone.
        CheckpointProblem, DataError: as `export_checkpoint`, or that model has changed.
    """
    place = _place(path)
    if place is None:
        yield Trained(path)
        return
    config, number, step = place
    stage, folder = config.stages[number - 1], stage_folder(config, number)
    is_saved = step in saved_steps(Storage(str(folder)))
    if step is None or is_saved:  # the checkpoint of a saved LoRA may be gone
        trained = trained_as(folder) or newest_manifest(folder / "checkpoints")
    else:
        trained = parse_manifest(folder / "checkpoints", step)
    if trained is not None and not os.path.exists(config.model.start):  # the run began in another folder
        config = replace(config, model=replace(config.model, start=trained.settings["model.start"]))
    with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
        result = Path(str(folder / kind_of(stage)))
        if step is not None and is_saved:
            result = Path(str(folder / step_folder(step)))
        elif step is not None:
            result = _exported(config, stage.name, step, Path(scratch, "result"))
        yield Trained(result) if stage.lora is None else Trained(_base(config, number, trained), result)


@contextmanager
def trained_with_loras(path: Path) -> Iterator[tuple[Path, list[tuple[str, float]]]]:
    """Provide `trained_model` with all LoRAs that sampling needs, at their scales: also the other expert's."""
    with trained_model(path) as (model, lora):
        loras: list[Folder | None] = [lora]
        if (place := _place(path)) is not None:
            loras.append(other_experts_lora(place.config, place.config.stages[place.number - 1]))
        yield model, [(str(each), 1.0) for each in loras if each is not None]


def other_experts_lora(config: TrainConfig, stage: StageConfig, *, or_start: bool = False) -> Folder | None:
    """Return the newest LoRA that the run has for the expert which this stage does not train.

    Args:
        or_start: if there is none yet, return the LoRA from which that expert will start.
    """
    others = [(number, each) for number, each in enumerate(config.stages, start=1) if each.expert != stage.expert]
    for number, other in reversed(others):
        folder = stage_folder(config, number)
        if is_there(folder / LORA) and not is_there(folder / UNFINISHED):
            return folder / LORA
        if steps := saved_steps(Storage(str(folder))):
            return folder / step_folder(steps[-1])
        if or_start and other.lora is not None and other.lora.start:
            return Path(other.lora.start)
    return None


def model_and_loras(path: Path) -> tuple[Path, list[str]]:
    """Return the model directory that a path stands for and its LoRAs, to start another run from.

    Raises:
        ConfigError: it stands for a checkpoint, which must be exported first.
    """
    place = _place(path)
    if place is None or place.config.stages[place.number - 1].lora is None:
        return finished_model(path), []
    folder = stage_folder(place.config, place.number)
    if place.step is not None and place.step not in saved_steps(Storage(str(folder))):
        raise ConfigError(f"{path} has no LoRA of step {place.step}; name a folder in {folder / STEPS}")
    with trained_with_loras(path) as (model, loras):
        return model, [lora for lora, _ in loras]


def finished_model(path: Path) -> Path:
    """Return the model directory that a path stands for, to start another run from. Raises ConfigError."""
    place = _place(path)
    if place is None:
        return path
    if place.config.stages[place.number - 1].lora is not None:
        raise ConfigError(f"{path} is a LoRA; name the model that it was trained on, and give the LoRA as `lora.start`")
    if place.step is not None:
        raise ConfigError(f"{path} has no finished model; `clipmill train export` makes one of a checkpoint")
    return Path(str(stage_folder(place.config, place.number) / MODEL))


def starting_model(config: TrainConfig, number: int) -> str:
    """Return the result of the last stage before this one that has trained all weights, or else `model.start`."""
    for earlier in range(number - 1, 0, -1):
        if config.stages[earlier - 1].lora is None:
            return str(stage_folder(config, earlier) / MODEL)
    return config.model.start


def _place(path: Path) -> _Place | None:
    """The run may have moved, so its `output` is where its config.yaml is."""
    path, step = Path(os.path.abspath(path)), None
    if path.parent.name == "checkpoints" and (path / MANIFEST).is_file():
        step = next(each for each in steps_in(path.parent) if path_of(path.parent, each) == path)
        path = path.parents[1]
    elif path.parent.name == STEPS and path.is_dir() and path.name.removeprefix("step-").isdecimal():
        step, path = int(path.name.removeprefix("step-")), path.parents[1]
    elif path.name == LORA and (path.parent / "result.json").is_file():
        path = path.parent
    is_stage = any((path / name).exists() for name in ("checkpoints", "result.json", STEPS))
    run = path.parent if is_stage else path
    if not (run / "config.yaml").is_file() or not any(run.glob("01-*")):
        return None
    config = replace(load_config(run / "config.yaml"), output=str(run))
    for number in range(len(config.stages), 0, -1):
        folder = Path(str(stage_folder(config, number)))
        if is_stage and folder != path:
            continue
        if step is not None:
            return _Place(config, number, step)
        if (folder / kind_of(config.stages[number - 1])).is_dir() and not (folder / UNFINISHED).exists():
            return _Place(config, number, None)
        if steps := steps_in(folder / "checkpoints"):
            return _Place(config, number, steps[-1])
    raise ConfigError(f"{path} holds no checkpoint yet; `saving.every` says when the first one is written")


def _exported(config: TrainConfig, stage: str, step: int, folder: Path) -> Path:
    if int(os.environ.get("WORLD_SIZE", 1)) > 1:  # each would wait for the others as ranks of one run
        raise ConfigError(f"several processes cannot read a checkpoint of {stage}; run `clipmill train export` first")
    log.warning("exporting the checkpoint of step %d of %s", step, stage)
    threads = torch.get_num_threads()
    try:
        return export_checkpoint(config, stage, step, folder)
    finally:
        torch.set_num_threads(threads)


def _base(config: TrainConfig, number: int, trained: Manifest | None) -> Path:
    """Return the model on which a stage has trained its LoRA."""
    if (start := starting_model(config, number)) != config.model.start:
        return Path(start)
    folder, model = stage_folder(config, number), config.model
    parts = {model.autoencoder, model.text_encoder, model.image_encoder}
    if not os.path.exists(model.start) or parts != {"from start"}:
        raise ConfigError(
            f"the LoRA of {folder} needs {model.start} with the run's encoders, and no such model is there; "
            "name the model, and give the LoRA with --lora"
        )
    if trained is not None:
        compare_settings(trained, {"model.start": os.path.abspath(model.start)} | weight_settings(model), folder)
    return Path(model.start)

"""The model that a folder stands for: a run, one of its stages, a stage's LoRA, a saved step or a checkpoint."""

import logging
import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import torch

from curation.dataset.trigger_word import model_text
from curation.runs.files import STEPS, protect_step, saved_steps, step_folder
from curation.runs.model_record import ModelRecord, loras_in, read_record
from curation.storage.storage import Storage
from model.training._checks import stage_folder
from model.training._output import Folder, is_there
from model.training.checkpoints.manifest import (
    MANIFEST,
    Manifest,
    best_step,
    compare_settings,
    newest_manifest,
    parse_manifest,
    path_of,
    steps_in,
)
from model.training.checkpoints.model_files import weight_settings
from model.training.checkpoints.results import LORA, MODEL, UNFINISHED, kind_of, load_result, trained_as
from model.training.export import export_stage, record_of_stage
from model.training.launch.ranks import process_group
from model.training.run import prepare
from model.training.run_file.config import StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, load_config, stage_called

log = logging.getLogger("clipmill.train")


class Trained(NamedTuple):
    """A model directory, and a LoRA that goes on it."""

    model: Path
    lora: Path | None = None


class Sampled(NamedTuple):
    """A model directory with its LoRAs at their scales, and the trigger words that they were trained with."""

    model: Path
    loras: list[tuple[str, float]]
    trigger_words: list[str]

    def prompt(self, text: str | None) -> str:
        """Return a prompt as the model must get it."""
        return model_text(text or "", *self.trigger_words)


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
        yield Trained(_unless_lora(path))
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
        result = Path(str(folder / MODEL if stage.lora is None else _finished_lora(folder)))
        if step is not None and is_saved:
            result = Path(str(folder / step_folder(step)))
        elif step is not None:
            result = _exported(config, stage.name, step, Path(scratch, "result"))
        yield Trained(result) if stage.lora is None else Trained(_base(config, number, trained), result)


@contextmanager
def trained_with_loras(path: Path, more: Sequence[tuple[str, float]] = ()) -> Iterator[Sampled]:
    """Provide `trained_model` with all LoRAs that sampling needs: its own, the other expert's, and `more`."""
    with trained_model(path) as (model, lora):
        own: list[Folder | None] = [lora]
        if (place := _place(path)) is not None:
            own.append(other_experts_lora(place.config, place.config.stages[place.number - 1]))
        loras = [(str(each), 1.0) for each in own if each is not None]
        loras += [(str(each), scale) for given, scale in more for each in loras_in(Path(given))]
        records = [record for each, _ in loras if (record := record_of(Path(each)))]
        if not records and (of_model := record_of(model)):
            records = [of_model]
        yield Sampled(model, loras, [record.trigger_word for record in records])


def other_experts_lora(config: TrainConfig, stage: StageConfig, *, or_start: bool = False) -> Folder | None:
    """Return the newest LoRA that the run has for the expert which this stage does not train.

    Args:
        or_start: if there is none yet, return the LoRA from which that expert will start.
    """
    others = [(number, each) for number, each in enumerate(config.stages, start=1) if each.expert != stage.expert]
    for number, other in reversed(others):
        folder = stage_folder(config, number)
        if is_there(folder / LORA) and not is_there(folder / UNFINISHED):
            return _finished_lora(folder)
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
    loras = loras_at(str(path))
    with trained_model(path) as (model, _):
        return model, loras


def loras_at(path: str, *, with_other_expert: bool = True) -> list[str]:
    """Return the LoRAs that a file, a download or a folder of a run stands for. Raises ConfigError."""
    place = _place(Path(path))
    if place is None:
        return list(map(str, loras_in(Path(path))))
    stage, folder = place.config.stages[place.number - 1], stage_folder(place.config, place.number)
    if stage.lora is None:
        raise ConfigError(f"{path} has trained all weights, and is no LoRA")
    if place.step is not None and place.step not in saved_steps(Storage(str(folder))):
        raise ConfigError(f"{path} has no LoRA of step {place.step}; name a folder in {folder / STEPS}")
    own = _finished_lora(folder) if place.step is None else folder / step_folder(place.step)
    other = other_experts_lora(place.config, stage) if with_other_expert else None
    return [str(each) for each in (own, other) if each]


def protect_starts(config: TrainConfig) -> None:
    """Keep the saved steps from which this run starts: their own run may go on meanwhile, and thin them out."""
    for start in [Path(stage.lora.start) for stage in config.stages if stage.lora and stage.lora.start]:
        with suppress(ConfigError, OSError):  # somebody else's run may be read-only
            if (place := _place(start.parent if start.is_file() else start)) and place.step is not None:
                protect_step(Storage(str(stage_folder(place.config, place.number))), place.step)


def finished_model(path: Path) -> Path:
    """Return the model directory that a path stands for, to start another run from. Raises ConfigError."""
    place = _place(path)
    if place is None:
        return _unless_lora(path)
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


def record_of(path: Path) -> ModelRecord | None:
    """Return how a LoRA or a model was made: as it says itself, or else as its run says. Raises ValueError."""
    if record := read_record(path):
        return record
    found = run_of(path)
    return found and record_of_stage(*found, step=found[1].steps)


def run_of(path: Path) -> tuple[TrainConfig, StageConfig] | None:
    """Return the run and the stage in whose folder a LoRA or a model lies."""
    with suppress(ConfigError):  # its weights may be usable all the same
        if place := _place(path.parent if path.is_file() or path.name == MODEL else path):
            return place.config, place.config.stages[place.number - 1]
    return None


def _finished_lora(stage: Folder) -> Folder:
    """Return a stage's result as a saved step if it can: `lora/` is replaced when the stage is trained further."""
    result = trained_as(stage)
    return stage / (step_folder(result.step) if result and result.step in saved_steps(Storage(str(stage))) else LORA)


def _unless_lora(path: Path) -> Path:
    """Raises ConfigError for a LoRA outside of its run, which does not know where its model is."""
    with suppress(ValueError):
        if (record := read_record(loras_in(path)[0])) and "lora" in record.settings:
            raise ConfigError(f"{path} is a LoRA of {record.base_model}; name that model, and give this with --lora")
    return path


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


# ----------------------------------------------------------------------------------------------------------------------
# `clipmill train export`: any checkpoint as a model directory, also while the run goes on.


def export_checkpoint(
    config: TrainConfig, stage_name: str | None, step: int | None, output: Path, *, best: bool = False
) -> Path:
    """Write the averaged weights of a checkpoint.

    Args:
        stage_name: default: the newest stage that has a checkpoint.
        step: default: its newest checkpoint.
        best: take the checkpoint with the lowest held-out loss.

    Raises:
        ConfigError: no such stage or checkpoint, or the output exists.
        CheckpointProblem: the checkpoint does not belong to this configuration, or is damaged.
    """
    if output.exists():
        raise ConfigError(f"{output} exists; choose another folder")
    numbers = [i for i in range(1, len(config.stages) + 1) if steps_in(stage_folder(config, i) / "checkpoints")]
    if stage_name is not None:
        named = stage_called(config, stage_name)
        numbers = [i for i in numbers if config.stages[i - 1] is named]
    if not numbers:
        raise ConfigError(f"{config.output} holds no checkpoint of {stage_name or 'any stage'} yet")
    number = numbers[-1]
    folder = stage_folder(config, number)
    known = steps_in(folder / "checkpoints")
    if best:
        step = best_step(folder / "checkpoints")
        if step is None:
            raise ConfigError(f"{folder}: no checkpoint has a held-out loss, so none is the best; leave out --best")
        log.info("the lowest held-out loss of %s is that of step %d", folder.name, step)
    if step is not None and step not in known:
        raise ConfigError(f"{folder}: no checkpoint of step {step}; there are {', '.join(map(str, known))}")
    stage = config.stages[number - 1]
    previous = None
    before = [i for i in range(1, number) if config.stages[i - 1].lora is None]
    if before:
        previous = load_result(stage_folder(config, before[-1]) / MODEL, family=config.model.family)
    # On the CPU, because the run itself may fill the GPU.
    with process_group(threads=config.compute.threads, cpu=True) as ranks, torch.no_grad():
        trainer = prepare(config, stage, folder, previous, ranks, reading=True)
        trainer.resume(step)
        try:
            export_stage(trainer, output)
        except BaseException:
            shutil.rmtree(output, ignore_errors=True)  # else the same command would be refused
            raise
    return output

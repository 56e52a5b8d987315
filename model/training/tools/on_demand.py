"""`clipmill train export`: any checkpoint as a model directory, also while the run goes on."""

from __future__ import annotations

import logging
import shutil
from pathlib import Path

import torch

from model.training._checks import stage_folder
from model.training.checkpoints.manifest import best_step, steps_in
from model.training.checkpoints.results import MODEL, load_result
from model.training.export import export_stage
from model.training.launch.ranks import process_group
from model.training.run import prepare
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError, stage_called

log = logging.getLogger("clipmill.train")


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

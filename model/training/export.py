"""What training leaves behind: a model or a LoRA of the averaged weights, in the format of its family."""

from __future__ import annotations

import json
import tempfile
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import torch
from safetensors import SafetensorError
from torch import nn

from model.data.faults import is_passing
from model.errors import CheckpointError
from model.permissions import follow_umask
from model.training._first_rank import on_first_rank
from model.training._output import Folder
from model.training.checkpoints.manifest import CheckpointProblem, Manifest, PassingCheckpointProblem, parse_manifest
from model.training.checkpoints.publish import publish, scratch_for
from model.training.checkpoints.results import LORA as LORA
from model.training.checkpoints.results import MODEL as MODEL
from model.training.checkpoints.results import kind_of, record_result
from model.training.model_card import model_card
from model.training.stage import StageTrainer
from model.training.stage_data.run_data import EARLIER_VERSIONS, VERSIONS
from model.training.step.ema import whole

_DATA = "training_data.json"


def export_stage(trainer: StageTrainer, destination: Folder) -> Folder:
    """Write the stage's result; all ranks call it together, the first one writes.

    Returns:
        `destination`, which holds a model directory or a LoRA. One that is incomplete cannot be loaded.

    Raises:
        CheckpointProblem: it could not be written.
    """
    averaged = trainer.ema.swapped_in() if trainer.ema is not None else nullcontext()
    with averaged, torch.no_grad():
        weights = {}
        for name, parameter in trainer.family.network.named_parameters():
            if _wanted(trainer, parameter):
                gathered = whole(parameter)
                if trainer.ranks.first:  # the others only help to gather, which spares their hosts' memory
                    weights[name] = gathered.to("cpu", copy=True)
        # The family's extras are copied while writing, and must be the averages too.
        on_first_rank(partial(_write_result, trainer, weights, destination), trainer.ranks.control)
    return destination


def _write_result(trainer: StageTrainer, weights: dict[str, torch.Tensor], destination: Folder) -> None:
    kind = kind_of(trainer.stage)
    try:
        with scratch_for(destination) as scratch:
            _save(trainer, weights, scratch / "result")
            publish(scratch / "result", destination, last=trainer.family.loaded_first(trainer.stage))
            if destination == trainer.folder / kind:
                record_result(trainer.folder, _manifest_of(trainer), scratch / "result")
    except (OSError, SafetensorError, CheckpointError) as error:
        problem = PassingCheckpointProblem if is_passing(error) else CheckpointProblem
        raise problem(
            f"the result of {trainer.stage.name} could not be written to {destination}: {error}. Its checkpoints are "
            f"untouched: check the free space there and in {tempfile.gettempdir()} (TMPDIR), and run again"
        ) from error


def _manifest_of(trainer: StageTrainer) -> Manifest:
    """The checkpoint has the settings that the weights were trained with, also if they are exported again later."""
    if trainer.checkpoints.saved_step == trainer.step:
        return parse_manifest(trainer.checkpoints.folder, trainer.step)
    return Manifest(trainer.step, trainer.settings(), 0, {})


def _save(trainer: StageTrainer, weights: dict[str, torch.Tensor], folder: Path) -> None:
    trainer.family.export(trainer.stage, weights, folder)
    for path in folder.rglob("*.safetensors"):
        follow_umask(path)
    (folder / "README.md").write_text(model_card(trainer), encoding="utf-8")
    if versions := trainer.versions.get(VERSIONS):
        record = {"versions": versions}
        if earlier := trainer.versions.get(EARLIER_VERSIONS):
            record["earlier_versions"] = earlier
        (folder / _DATA).write_text(json.dumps(record, indent=1) + "\n")


def _wanted(trainer: StageTrainer, parameter: nn.Parameter) -> bool:
    return trainer.stage.lora is None or parameter.requires_grad

"""What training leaves behind: a model directory in diffusers' layout, or a LoRA in peft's, of the averaged weights."""

from __future__ import annotations

import copy
import json
import shutil
import tempfile
from contextlib import nullcontext
from pathlib import Path

import torch
from safetensors import SafetensorError
from torch import nn

from curation.weights.unfilled import Unfilled
from model.network.checkpoints import CheckpointError
from model.network.unet import VideoUNet
from model.tasks.camera_lora import add_lora, save_lora
from model.tasks.video_model import VideoModel
from model.training._output import Folder, StorePath
from model.training.checkpoints.checkpoint import CheckpointProblem
from model.training.stage import StageTrainer
from model.training.stage_data.run_data import EARLIER_VERSIONS, VERSIONS
from model.training.step.ema import whole

MODEL, LORA = "model", "lora"
_DATA = "training_data.json"


def export_stage(trainer: StageTrainer, destination: Folder) -> Folder:
    """Write the stage's result; all ranks call it together, the first one writes.

    Returns:
        `destination`, which holds a model directory or a LoRA and, on a disk, is complete or absent.

    Raises:
        CheckpointProblem: it could not be written.
    """
    averaged = trainer.ema.swapped_in() if trainer.ema is not None else nullcontext()
    with averaged, torch.no_grad():
        weights = {
            name: whole(p).to("cpu", copy=True)
            for name, p in trainer.model.unet.named_parameters()
            if _wanted(trainer, p)
        }
        if not trainer.ranks.first:
            return destination
        if isinstance(destination, StorePath):
            _upload(trainer, weights, destination)
        else:
            partial, leaving = (destination.with_name(f".{destination.name}.{kind}") for kind in ("partial", "old"))
            for leftover in (partial, leaving):
                shutil.rmtree(leftover, ignore_errors=True)
            try:
                _save(trainer, weights, partial)
                if destination.exists():  # renamed first, so that a kill leaves no half of a result under its name
                    destination.rename(leaving)
                partial.rename(destination)
                shutil.rmtree(leaving, ignore_errors=True)
            except (OSError, SafetensorError, CheckpointError) as error:
                shutil.rmtree(partial, ignore_errors=True)
                raise CheckpointProblem(
                    f"the result of {trainer.stage.name} could not be written to {destination}: {error}. "
                    "Its checkpoints are untouched: free space and run again"
                ) from error
    return destination


def _upload(trainer: StageTrainer, weights: dict[str, torch.Tensor], destination: StorePath) -> None:
    try:
        with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
            _save(trainer, weights, Path(scratch, "result"))
            destination.remove_tree()  # an interrupted upload must not leave a mix of two results that loads
            destination.upload(Path(scratch, "result"))
    except (OSError, SafetensorError, CheckpointError) as error:
        raise CheckpointProblem(
            f"the result of {trainer.stage.name} could not be written to {destination}: {error}. Its checkpoints are "
            f"untouched: check the store and the free space in {tempfile.gettempdir()} (TMPDIR), and run again"
        ) from error


def _save(trainer: StageTrainer, weights: dict[str, torch.Tensor], folder: Path) -> None:
    with torch.device("meta"), Unfilled():
        network = VideoUNet(trainer.model.unet.config)
    lora = trainer.stage.lora
    if lora is not None:
        add_lora(network, name="camera", rank=lora.rank, alpha=lora.alpha)
        network.load_state_dict(weights, strict=False, assign=True)
        save_lora(network, folder, name="camera")
    else:
        network.load_state_dict(weights, assign=True)
        _parts(trainer, network).save(folder)
    if versions := trainer.versions.get(VERSIONS):
        record = {"versions": versions}
        if earlier := trainer.versions.get(EARLIER_VERSIONS):
            record["earlier_versions"] = earlier
        (folder / _DATA).write_text(json.dumps(record, indent=1) + "\n")


def _wanted(trainer: StageTrainer, parameter: nn.Parameter) -> bool:
    return trainer.stage.lora is None or parameter.requires_grad


def _parts(trainer: StageTrainer, network: VideoUNet) -> VideoModel:
    model = trainer.model
    return VideoModel(
        description=model.description,
        unet=network,
        autoencoder=model.autoencoder,
        image_encoder=model.image_encoder,
        text_encoder=model.text_encoder,
        input_scale=copy.deepcopy(model.input_scale),
        mask_embedding=copy.deepcopy(model.mask_embedding),
    )

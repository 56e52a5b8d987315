"""Give a stage's network its adapters, from their start, and store the frozen weights below them in few bits."""

import logging
from pathlib import Path

import torch

from curation.runs.model_record import read_record
from model.training._output import Folder
from model.training.checkpoints.manifest import steps_in
from model.training.family import Family
from model.training.run_file.config import StageConfig, TrainConfig
from model.training.run_file.config_file import bad_choice
from model.training.step.adapters import Adapters
from model.training.step.costs import stores_fp8
from model.training.step.encoding import dtype_of

log = logging.getLogger("clipmill.train")


def starting_lora(family: Family, stage: StageConfig, folder: Folder) -> Adapters | None:
    """Return the LoRA that the stage in `folder` starts from, unless it has none or has a checkpoint.

    Raises:
        ConfigError: the LoRA cannot be read, or does not suit the stage.
    """
    if stage.lora is None or not stage.lora.start or steps_in(folder / "checkpoints"):
        return None
    at = f"stage {stage.name}: lora.start"
    try:
        adapters = fitting_lora(family, Path(stage.lora.start))
    except ValueError as error:
        raise bad_choice("lora", at, str(error)) from error
    if adapters.rank > stage.lora.rank:
        cause = f"{adapters.rank} or more is needed, as {adapters.file} has that rank"
        raise bad_choice("rank", f"stage {stage.name}: lora.rank", cause)
    if stage.expert and adapters.expert not in (stage.expert, None):
        raise bad_choice("lora", at, f"{adapters.file} is for the expert {adapters.expert}, not for {stage.expert}")
    return adapters


def fitting_lora(family: Family, path: Path) -> Adapters:
    """Read a LoRA. Raises ValueError unless it is one of this model."""
    adapters = family.read_lora(path)
    record = read_record(adapters.file)
    if record and record.architecture and record.architecture != family.architecture:
        raise ValueError(
            f"{adapters.file} does not fit this model, as it was trained on {record.base_model}, "
            f"which is built like {record.architecture}"
        )
    if problem := adapters.why_not_for(family.network):
        raise ValueError(problem)
    return adapters


def add_adapters(family: Family, stage: StageConfig, folder: Folder, seed: int) -> None:
    """Add the stage's LoRA to the network, and freeze all else. Raises ConfigError."""
    assert stage.lora is not None
    start = starting_lora(family, stage, folder)
    with torch.random.fork_rng(devices=[]):  # the same fresh adapter on every rank
        torch.manual_seed(seed)
        family.add_lora(stage.lora)
    if start is not None:
        log.info("%s: its LoRA starts from %s", stage.name, start.file)
        try:
            start.copy_into(family.network, stage.lora)
        except ValueError as error:
            raise bad_choice("lora", f"stage {stage.name}: lora.start", str(error)) from error


def shrink_frozen(family: Family, config: TrainConfig, stage: StageConfig, ranks: int) -> None:
    """Store the weights under a LoRA in no more bits than they are read in. They are not exported."""
    if stores_fp8(config.compute, stage, ranks):
        family.store_in_fp8(dtype_of(config.compute.precision))
    if config.compute.precision == "bf16":
        for parameter in family.network.parameters():
            if not parameter.requires_grad and parameter.element_size() > 1:
                parameter.data = parameter.data.bfloat16()

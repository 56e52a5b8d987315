"""Check a stage against its model, its data, its checkpoint and its hardware, before it trains."""

import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import torch

from curation.precision import fast_dtype
from model.data.buckets import Bucket
from model.data.shards import DataError
from model.data.table import SampleTable
from model.training._groups import Ranks, on_any_rank
from model.training._output import Folder, output_folder
from model.training.checkpoints.manifest import (
    RETUNED,
    Manifest,
    compare_settings,
    newest_manifest,
)
from model.training.checkpoints.results import origin_settings
from model.training.family import as_family
from model.training.migrations import ACCURATE_COLORS, RESAMPLES, migrated_settings
from model.training.run_file.config import DataConfig, LoraConfig, StageConfig, TrainConfig, compute_of, data_of
from model.training.run_file.config_file import ConfigError
from model.training.stage import run_settings
from model.training.stage_data.latents_check import check_autoencoder
from model.training.stage_data.run_data import RunData
from model.training.stage_data.samples import StageData, stage_data, unused_data
from model.training.stage_data.stage_shards import StageShards, held_out_shards
from model.training.step.costs import MemoryEstimate, StageCosts
from model.training.step.layout import Hardware, Layout, choose_layout
from model.training.validation import clips_to_sample

log = logging.getLogger("clipmill.train")


def stage_folder(config: TrainConfig, number: int) -> Folder:
    """`OUTPUT/02-video-256`, stages counted from 1."""
    return output_folder(config.output) / f"{number:02d}-{config.stages[number - 1].name}"


def checked_data(config: TrainConfig, stage: StageConfig, model: Any) -> StageData:
    """A stage's data, and that of its validation. Raises ConfigError or DataError that name the stage."""
    family, began = as_family(model), _settings_begun_with(config, stage)
    try:
        pinned, held_out = _pinned_data(config, stage)
        data = stage_data(
            pinned, replace(stage, data=None), seed=config.seed, size_multiple=family.size_multiple,
            held_out=held_out, accurate_colors=began is None or began[ACCURATE_COLORS], motion=family.needs_motion,
            resample=family.resamples and (began is None or began[RESAMPLES]),
        )  # fmt: skip
        if stage.name == config.stages[0].name:
            data.warnings += unused_data(config)
        others = [data.held_out, clips_to_sample(config.data, stage, data) if config.saving.validate_every else None]
        tables = {data.table, data.pictures, *(each.table for each in others if each is not None)}
        check_autoencoder(SampleTable.joined(sorted(tables, key=lambda table: table.urls)), family.autoencoder)
    except ValueError as error:
        raise ConfigError(f"stage {stage.name}: {error}") from error
    except DataError as error:
        raise DataError(f"stage {stage.name}: {error}") from error
    return data


def _pinned_data(config: TrainConfig, stage: StageConfig) -> tuple[DataConfig, list[str]]:
    """Return a stage's data and the run's held-out shards, in the versions that the run reads."""
    run_data = RunData(config.output)
    alone = run_data.pinned(replace(config, stages=(stage,)))
    return data_of(alone.data, alone.stages[0]), held_out_shards(run_data.pinned(config))


def _settings_begun_with(config: TrainConfig, stage: StageConfig) -> Mapping[str, Any] | None:
    """The settings of the stage's checkpoint, if it has one."""
    if stage not in config.stages:
        return None
    folder = stage_folder(config, config.stages.index(stage) + 1) / "checkpoints"
    manifest = newest_manifest(folder)
    return migrated_settings(manifest.settings) if manifest else None


def settings_like(config: TrainConfig, stage: StageConfig, folder: Folder, manifest: Manifest | None) -> dict[str, Any]:
    """Return the run file's settings, to be compared with a manifest's. Without one, the data is left out."""
    of_data: dict[str, Any] = {}
    if manifest is not None:
        data, held_out = _pinned_data(config, stage)
        shards = StageShards.open(data, replace(stage, data=None), held_out)
        of_data = shards.settings_to_compare(manifest.settings, folder)
    return run_settings(config, stage, of_data) | origin_settings(config, stage, folder)


def check_resumable(config: TrainConfig, stage: StageConfig, folder: Folder) -> None:
    """Refuse a checkpoint of another configuration before captions are encoded for it. Raises CheckpointProblem."""
    if (manifest := newest_manifest(folder / "checkpoints")) is not None:
        now = settings_like(config, stage, folder, manifest)
        compare_settings(manifest, {key: now[key] for key in now.keys() - RETUNED}, folder / "checkpoints")


def suited_to_gpus(config: TrainConfig, ranks: Ranks) -> TrainConfig:
    """Return the run in float32 if a rank's GPU has no bfloat16. All ranks call this together."""
    if not on_any_rank(fast_dtype(ranks.device) == torch.float16, ranks.control):
        return config
    log.info("computing in float32, since a GPU has no bfloat16")
    return replace(config, compute=replace(config.compute, precision="fp32", frozen_precision="fp32"))


def check_trainable(stage: StageConfig, model: Any) -> None:
    """Refuse a stage that trains nothing, or that the model's family cannot train. Raises ConfigError."""
    as_family(model).check([stage])


def checked_layout(
    config: TrainConfig, stage: StageConfig, model: Any, hardware: Hardware, buckets: Sequence[Bucket] = ()
) -> Layout:
    """Return the stage's layout for the buckets that have samples. Raises ConfigError if not even the smallest fits."""
    family = as_family(model)
    layout = choose_layout(config, family.costs(stage, buckets), hardware)
    if layout.memory.total > hardware.memory:
        refusal = too_large(stage, layout.memory, hardware.memory)
        raise ConfigError(f"{refusal} {ways_to_fit(layout, family.costs, family.size_multiple)}")
    return layout


def memory_of(config: TrainConfig, stage: StageConfig, model: Any, ranks: int) -> MemoryEstimate:
    """The memory one rank needs for a stage, with the defaults of the keys that are `auto`."""
    return as_family(model).costs(stage).memory(compute_of(config.compute, stage), ranks)


def too_large(stage: StageConfig, estimate: MemoryEstimate, free: int) -> str:
    """Say that a stage does not fit."""
    return f"stage {stage.name} cannot fit: about {estimate} per rank, but {free / 2**30:.1f} GiB are available."


# ----------------------------------------------------------------------------------------------------------------------
# What to change when a stage does not fit its device. Each change is estimated, so only those that help are named.

_COMPUTE_CHANGES: dict[str, dict[str, Any]] = {
    "compute.checkpointing: full": {"checkpointing": "full", "checkpointed_blocks": None},
    "compute.micro_batch: 1": {"micro_batch": 1},
    "compute.precision: bf16": {"precision": "bf16"},
    "compute.frozen_precision: bf16": {"frozen_precision": "bf16"},
    "compute.replicate: 1": {"replicate": 1},
    "compute.fp8_base: true": {"fp8_base": True},
    "a higher compute.cached_captions": {"cached_captions": sys.maxsize},
}
_MORE_RANKS = 8  # times as many
_WORTH_NAMING = 0.05  # of the estimate


def ways_to_fit(layout: Layout, costs_of: Callable[[StageConfig], StageCosts], size_multiple: int) -> str:
    """Return a sentence with the changes that make a stage fit, or else with those that bring it nearer."""
    costs, hardware, compute = layout.planner.workload, layout.planner.hardware, layout.compute
    estimates = {}
    for words, changes in _COMPUTE_CHANGES.items():
        estimates[words] = costs.memory(replace(compute, **changes), hardware.ranks).total
    sharded = replace(compute, replicate=1, reshard_after_forward=True)
    estimates["more ranks"] = costs.memory(sharded, _MORE_RANKS * hardware.ranks).total
    for words, stage in _smaller_stages(costs.stage, size_multiple).items():
        estimates[words] = costs_of(stage).memory(compute, hardware.ranks).total
    if enough := [words for words, total in estimates.items() if total <= hardware.memory]:
        return f"Try {' or '.join(enough)}"
    if helpful := [words for words, total in estimates.items() if total < (1 - _WORTH_NAMING) * layout.memory.total]:
        return f"No one change is enough, but each of these helps: {', '.join(helpful)}"
    return "No setting helps: this model needs a device with more memory"


def _smaller_stages(stage: StageConfig, multiple: int) -> dict[str, StageConfig]:
    height, width = (max(1, side // 2 // multiple) * multiple for side in (stage.height, stage.width))
    stages = {}
    if height * width < stage.height * stage.width:
        stages["a smaller size"] = replace(stage, height=height, width=width)
    if stage.frames > 2:
        stages["fewer frames"] = replace(stage, frames=stage.frames // 2 + 1, frame_buckets=())
    if stage.lora is None:
        stages["a LoRA"] = replace(stage, lora=LoraConfig())
    return stages

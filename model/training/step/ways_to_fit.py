"""What to change when a stage does not fit its device. Each change is estimated, so only those that help are named."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from model.training.run_file.config import LoraConfig, StageConfig
from model.training.step.costs import StageCosts
from model.training.step.layout import Layout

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

"""What a stage needs beside its device: the host's memory, and space on the disk. Both are estimates."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from curation.plural import plural
from model.training._output import output_folder
from model.training.run_file.config import TrainConfig
from model.training.step.layout import Layout

_PROCESS_BYTES = 4 * 2**30  # assumed for PyTorch with CUDA's libraries, and the held-out latents
_DECODER_BYTES = 2**28  # assumed for a decoding process, without the frames that it has ready
_FURTHER_CHECKPOINTS = 4  # beside `saving.keep`: the best, two by elapsed time, and one that is being written


def host_bytes(layout: Layout) -> int:
    """Return what one rank on a GPU needs of the host's memory, with its decoding processes."""
    costs, compute = layout.planner.workload, layout.compute
    largest = costs.largest_first[0]
    ready = (layout.prefetch + 1) * compute.micro_batch * largest.frames * largest.height * largest.width * 3
    decoders = layout.workers * (_DECODER_BYTES + ready)
    return _PROCESS_BYTES + decoders + costs.host_bytes(compute, layout.planner.hardware.ranks)


def host_line(layout: Layout) -> str:
    """Say how much memory the fullest node needs."""
    ranks = max(layout.planner.hardware.nodes)
    return f"about {_gigabytes(ranks * host_bytes(layout))} of a host's memory, for {plural(ranks, 'rank')}"


def disk_bytes(config: TrainConfig, layout: Layout) -> dict[str, int]:
    """Return the most that a stage writes into the output, by what it is."""
    costs, saving = layout.planner.workload, config.saving
    stage = costs.stage
    parts = {"checkpoints": min(stage.steps, saving.keep + _FURTHER_CHECKPOINTS) * costs.checkpoint_bytes}
    if stage.lora is None:
        parts["result"] = costs.result_bytes
    else:
        saved_steps = min(
            saving.keep_loras, -(-stage.steps // min(saving.every, saving.validate_every or saving.every))
        )
        parts["LoRAs"] = int((1 + saved_steps) * costs.gradient_bytes)
    parts["captions"] = costs.cache_bytes(layout.compute)
    return {name: size for name, size in parts.items() if size}


def disk_line(parts: dict[str, int]) -> str:
    """Say what a stage writes."""
    listed = ", ".join(f"{name} {_gigabytes(size)}" for name, size in parts.items())
    return f"up to {_gigabytes(sum(parts.values()))} in the output ({listed})"


def space_warning(config: TrainConfig, needed: int) -> str:
    """Return a warning if a local output has less room than all stages need, or else nothing."""
    folder = output_folder(config.output)
    if not isinstance(folder, Path):
        return ""
    folder = Path(os.path.abspath(folder))
    free = shutil.disk_usage(next(each for each in (folder, *folder.parents) if each.exists())).free
    if needed <= free:
        return ""
    return (
        f"{config.output} has {_gigabytes(free)} free, and the run may write {_gigabytes(needed)}; "
        "lower saving.keep, or choose another `output`"
    )


def _gigabytes(size: int) -> str:
    return f"{size / 1e9:.3g} GB" if size >= 1e8 else f"{size / 1e6:.2g} MB"

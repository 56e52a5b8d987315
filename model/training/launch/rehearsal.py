"""The estimate proposes a layout, and the device decides: each rank tries one pass before the first step.

A rank that runs out of memory in a real step leaves the others waiting in a collective operation, from which NCCL
does not return. So this pass exchanges nothing, and the ranks then tell each other how it went.

The pass is of the largest bucket. A compiled stage also tries all others, since each shape is compiled for itself.
"""

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from model.data.buckets import Bucket
from model.errors import first_line
from model.training._groups import Ranks
from model.training.launch.failures import CompilerFailed, unwrapped
from model.training.step.layout import Layout
from model.training.step.passes import Passes

log = logging.getLogger("clipmill.train")
_NCCL_BYTES = 2 * 2**30  # its buffers come with the first collective operation


class _Failure(NamedTuple):
    rank: int
    is_memory: bool  # or else the compiler's
    message: str


def rehearse(
    passes: Passes, layout: Layout, ranks: Ranks, mark: Callable[[str], None] = lambda _: None
) -> Layout | None:
    """Return None if the layout works on all ranks, or else the one that they try next, with a fresh network.

    All ranks call this together. It changes no weight.

    Args:
        mark: is told what begins now, so that compiling many shapes is not taken for a hang.

    Raises:
        CompilerFailed: compiled code has left this rank's GPU unusable.
        torch.OutOfMemoryError: there is no smaller layout; on every rank.
    """
    name, smaller = passes.encoder.stage.name, layout.smaller()
    if smaller is None and not layout.compute.compile:
        return None
    failure = _first_failure(replace(passes, places=passes.places[:1], flops_of=None), layout, ranks, mark)
    if failure is None:
        # A forward pass that is compiled again later, and fails, runs uncompiled with torch's warning.
        torch._dynamo.config.suppress_errors = layout.compute.compile
        return None
    if not failure.is_memory:
        log.warning("%s: compiling failed on rank %d, so it runs uncompiled: %s", name, failure.rank, failure.message)
        return layout.uncompiled()
    if smaller is None:
        raise torch.OutOfMemoryError(f"rank {failure.rank}: {failure.message}")
    log.warning("%s: rank %d ran out of memory, so all ranks take a smaller layout", name, failure.rank)
    return smaller


def _first_failure(one_pass: Passes, layout: Layout, ranks: Ranks, mark: Callable[[str], None]) -> _Failure | None:
    buckets = layout.planner.workload.largest_first
    for bucket in buckets if layout.compute.compile else buckets[:1]:
        if layout.compute.compile:
            log.info("%s: compiling for %s, which takes minutes", one_pass.encoder.stage.name, bucket)
            mark("compiling")
        everyone: list[Any] = [None] * ranks.world
        dist.all_gather_object(everyone, _try_alone(one_pass, bucket, layout, ranks), group=ranks.control)
        failure: _Failure | None = next(filter(None, everyone), None)
        if failure is not None:
            return failure
        torch.cuda.empty_cache()  # NCCL allocates beside torch's cache, which still has what was reserved for it
        one_pass.run(iter([one_pass.blank_batch(bucket)]))  # collects the gradients that FSDP2 still holds
        one_pass.gradients.begin_step()
    return None


def _try_alone(one_pass: Passes, bucket: Bucket, layout: Layout, ranks: Ranks) -> _Failure | None:
    assert one_pass.gradients.exchange is not None
    torch._dynamo.config.suppress_errors = False
    is_largest = bucket == layout.planner.workload.largest_first[0]
    try:
        reserved = torch.empty(_later_bytes(layout) if is_largest else 0, dtype=torch.uint8, device=ranks.device)
        with one_pass.gradients.exchange.offline():
            one_pass.run(iter([one_pass.blank_batch(bucket)]))
        del reserved
    except Exception as error:  # compiled code raises any kind; one that is not its fault comes again without it
        is_memory = isinstance(unwrapped(error), torch.OutOfMemoryError)
        if not is_memory and not layout.compute.compile:
            raise
        if not is_memory and not _is_usable(ranks.device):
            raise CompilerFailed.of(one_pass.encoder.stage.name, unwrapped(error)) from error
        return _Failure(ranks.rank, is_memory, first_line(unwrapped(error)))
    return None


def _is_usable(device: torch.device) -> bool:
    """After a kernel's illegal memory access, CUDA refuses all work until the process ends."""
    try:
        torch.ones((), device=device).item()
    except RuntimeError:
        return False
    return True


def _later_bytes(layout: Layout) -> int:
    """What later passes hold besides: AdamW's two moments, the gradients of earlier micro-steps, and NCCL's buffers."""
    hardware = layout.planner.hardware
    gradients = layout.planner.workload.gradient_bytes
    shard = gradients / (hardware.ranks // layout.compute.replicate)
    accumulated = gradients if layout.compute.defer_reduce else shard
    return int(2 * shard + accumulated + (_NCCL_BYTES if hardware.has_gpus and hardware.ranks > 1 else 0))

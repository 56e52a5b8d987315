"""The estimate proposes a layout, and the device decides: each rank tries one pass before the first step.

A rank that runs out of memory in a real step leaves the others waiting in a collective operation, from which NCCL
does not return. So this pass exchanges nothing, and the ranks then tell each other how it went.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from model.training.launch.ranks import Ranks
from model.training.step.layout import Layout
from model.training.step.update import Passes

log = logging.getLogger("clipmill.train")
_NCCL_BYTES = 2 * 2**30  # its buffers come with the first collective operation


class _Failure(NamedTuple):
    rank: int
    is_memory: bool  # or else the compiler's
    message: str


def rehearse(passes: Passes, layout: Layout, ranks: Ranks) -> Layout | None:
    """Return None if the layout works on all ranks, or else the one that they try next, with a fresh network.

    All ranks call this together. It changes no weight.

    Raises:
        torch.OutOfMemoryError: there is no smaller layout; on every rank.
    """
    name, smaller = passes.encoder.stage.name, layout.smaller()
    if smaller is None and not layout.compute.compile:
        return None
    if layout.compute.compile:
        log.info("%s: compiling, which takes minutes", name)
    one_pass = replace(passes, places=passes.places[:1], flops_of=None)
    everyone: list[Any] = [None] * ranks.world
    dist.all_gather_object(everyone, _try_alone(one_pass, layout, ranks), group=ranks.control)
    failure: _Failure | None = next(filter(None, everyone), None)
    if failure is None:
        torch.cuda.empty_cache()  # NCCL allocates beside torch's cache, which still has what was reserved for it
        one_pass.run(iter([one_pass.blank_batch()]))  # collects the gradients that FSDP2 still holds
        passes.gradients.begin_step()
        # A later shape that fails runs uncompiled, with torch's warning.
        torch._dynamo.config.suppress_errors = layout.compute.compile
        return None
    if not failure.is_memory:
        log.warning("%s: compiling failed on rank %d, so it runs uncompiled: %s", name, failure.rank, failure.message)
        return replace(layout, compute=replace(layout.compute, compile=False))
    if smaller is None:
        raise torch.OutOfMemoryError(f"rank {failure.rank}: {failure.message}")
    log.warning("%s: rank %d ran out of memory, so all ranks take a smaller layout", name, failure.rank)
    return smaller


def _try_alone(one_pass: Passes, layout: Layout, ranks: Ranks) -> _Failure | None:
    assert one_pass.gradients.exchange is not None
    torch._dynamo.config.suppress_errors = False
    try:
        reserved = torch.empty(_later_bytes(layout), dtype=torch.uint8, device=ranks.device)
        with one_pass.gradients.exchange.offline():
            one_pass.run(iter([one_pass.blank_batch()]))
        del reserved
    except torch.OutOfMemoryError as error:
        return _Failure(ranks.rank, True, _first_line(error))
    except torch._dynamo.exc.TorchDynamoException as error:
        cause = getattr(error, "inner_exception", error)  # tuning a kernel takes memory too
        return _Failure(ranks.rank, isinstance(cause, torch.OutOfMemoryError), _first_line(cause))
    return None


def _later_bytes(layout: Layout) -> int:
    """What later passes hold besides: AdamW's two moments, the gradients of earlier micro-steps, and NCCL's buffers."""
    hardware = layout.planner.hardware
    gradients = layout.planner.workload.gradient_bytes
    shard = gradients / (hardware.ranks // layout.compute.replicate)
    accumulated = gradients if layout.compute.defer_reduce else shard
    return int(2 * shard + accumulated + (_NCCL_BYTES if hardware.has_gpus and hardware.ranks > 1 else 0))


def _first_line(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}".strip().splitlines()[0]

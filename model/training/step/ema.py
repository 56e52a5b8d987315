"""Averaged weights, sharded like the weights themselves: a float32 copy of every trained parameter's local shard."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.tensor import DTensor


class Ema:
    """e <- d e + (1 - d) w with d = min(decay, (1 + n) / (10 + n)) at update n, as generative-models has it."""

    def __init__(self, parameters: Mapping[str, nn.Parameter], decay: float) -> None:
        self.decay, self.updates = decay, 0
        self._parameters = dict(parameters)
        self.averages: dict[str, Tensor] = {name: p.detach().clone() for name, p in self._parameters.items()}

    @torch.no_grad()
    def update(self) -> None:
        """After every optimizer step."""
        self.updates += 1
        d = min(self.decay, (1 + self.updates) / (10 + self.updates))
        averages, weights = [local(a) for a in self.averages.values()], [local(p) for p in self._parameters.values()]
        # e + (1 - d) (w - e) in steps that round once each: the same on any number of ranks (see adamw.py).
        change = torch._foreach_sub(weights, averages)
        torch._foreach_mul_(change, 1 - d)
        torch._foreach_add_(averages, change)

    @contextmanager
    def swapped_in(self) -> Iterator[None]:
        """Run with the averages in place of the weights."""
        self._swap()
        try:
            yield
        finally:
            self._swap()

    @torch.no_grad()
    def _swap(self) -> None:
        for name, parameter in self._parameters.items():
            weight, average = local(parameter), local(self.averages[name])
            kept = weight.clone()
            weight.copy_(average)
            average.copy_(kept)


def local(tensor: Tensor) -> Tensor:
    """This rank's shard of a DTensor, or the tensor itself; shares memory with it."""
    return tensor.to_local() if hasattr(tensor, "to_local") else tensor.detach()


def whole(tensor: Tensor) -> Tensor:
    """All of a tensor that FSDP2 has sharded, or the tensor itself; a collective operation, and faster than
    `full_tensor`, which first works out for each shape how to gather it."""
    if not isinstance(tensor, DTensor):
        return tensor.detach()
    mesh = tensor.device_mesh
    across = mesh.ndim - 1  # along the other dimension, if there is one, are replicas
    block = padded(tensor, mesh.size(across))
    gathered = block.new_empty(mesh.size(across) * len(block), *block.shape[1:])
    dist.all_gather_into_tensor(gathered, block, group=mesh.get_group(across))
    return gathered[: tensor.shape[0]]


def padded(tensor: DTensor, shards: int) -> Tensor:
    """This rank's shard with zeros behind it, as large as any rank's: FSDP2 shards along the first dimension, in chunks
    of ceil(rows / shards)."""
    mine = local(tensor).detach()
    block = mine.new_zeros(-(-tensor.shape[0] // shards), *tensor.shape[1:])
    block[: len(mine)] = mine
    return block

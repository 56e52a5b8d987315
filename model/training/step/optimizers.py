"""What updates the weights: the optimizers, and the average."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.tensor import DTensor, distribute_tensor

# ----------------------------------------------------------------------------------------------------------------------
# The optimizers: AdamW and Muon.

# ----------------------------------------------------------------------------------------------------------------------
# AdamW (Loshchilov and Hutter 2019, algorithm 2) of sharded parameters: PyTorch's, and one whose result does not depend
# on how they are sharded, to the last bit. Both have the arithmetic and the state of `torch.optim.AdamW`.


class ShardedAdamW(torch.optim.AdamW):
    """PyTorch's, on each rank's own shards: before its first step on DTensors, PyTorch works out for many seconds how
    they are laid out."""

    def _init_group(self, group: dict[str, Any], *lists: list[Tensor]) -> bool:
        has_complex = super()._init_group(group, *lists)
        for tensors in lists:
            tensors[:] = map(local, tensors)
        return has_complex


class ExactAdamW(torch.optim.Optimizer):
    """For training whose result must not depend on the number of ranks.

    PyTorch's fused and vectorised updates use fused multiply-adds in their vector part and not in its scalar tail (or
    the other way round), so an element's update depends on its place in its shard. Here every operation rounds once.
    """

    def __init__(
        self,
        params: Iterable[nn.Parameter] | Iterable[dict[str, Any]],
        *,
        lr: float,
        betas: tuple[float, float] = (0.9, 0.999),
        eps: float = 1e-8,
        weight_decay: float = 0.01,
    ) -> None:
        super().__init__(params, {"lr": lr, "betas": betas, "eps": eps, "weight_decay": weight_decay})

    @torch.no_grad()
    def step(self, closure: Any = None) -> None:
        """One update of every parameter that has a gradient."""
        # PyTorch would convert a Python number anew for each operation, which takes as long as a small tensor's update.
        scalar = cache(partial(torch.tensor, dtype=torch.float32))
        for group in self.param_groups:
            (beta1, beta2), lr = group["betas"], group["lr"]
            chosen = [p for p in group["params"] if p.grad is not None]
            for p in chosen:
                state = self.state[p]
                if not state:
                    state["step"] = torch.zeros(())
                    state["exp_avg"], state["exp_avg_sq"] = torch.zeros_like(p), torch.zeros_like(p)
                state["step"] += 1
            for p in chosen:
                state = self.state[p]
                t = int(state["step"])
                w, g = local(p), local(p.grad)
                m, v = local(state["exp_avg"]), local(state["exp_avg_sq"])
                m.mul_(scalar(beta1)).add_(g.mul(scalar(1 - beta1)))
                v.mul_(scalar(beta2)).add_(g.square().mul_(scalar(1 - beta2)))
                scale = v.div(scalar(1 - beta2**t)).sqrt_().add_(scalar(group["eps"]))
                w.mul_(scalar(1 - lr * group["weight_decay"]))
                w.sub_(m.div(scalar(1 - beta1**t)).div_(scale).mul_(scalar(lr)))


# ----------------------------------------------------------------------------------------------------------------------
# Muon (Jordan et al. 2024), with the step size of AdamW (Liu et al. 2025, arXiv 2502.16982).
#
# PyTorch's takes no convolutions, and computes in bfloat16, which is slow on most CPUs.

_ADAMW_RMS = 0.2  # of a typical update, in learning rates


class Muon(ShardedAdamW):
    """Weight matrices follow their orthogonalized Nesterov momentum, and other parameters AdamW."""

    @torch.no_grad()
    def step(self, closure: Any = None) -> None:
        """One update. Every rank orthogonalizes all matrices whole, which suits small networks."""
        (group,) = self.param_groups
        rate, beta = group["lr"], group["betas"][0]
        by_shape = defaultdict(list)
        for weight in (each for each in group["params"] if each.ndim > 1 and each.grad is not None):
            momentum = local(self.state[weight].setdefault("exp_avg", torch.zeros_like(weight)))
            local(weight.grad).lerp_(momentum.lerp_(local(weight.grad), 1 - beta), beta)
            by_shape[weight.shape].append(weight)
        for weights in by_shape.values():
            updates = _orthogonalized(torch.stack([whole(each.grad).flatten(1) for each in weights]))
            for weight, matrix in zip(weights, updates, strict=True):
                update = matrix.reshape(weight.shape) * (_ADAMW_RMS * max(matrix.shape) ** 0.5)
                if isinstance(weight, DTensor):
                    update = distribute_tensor(update, weight.device_mesh, weight.placements, src_data_rank=None)
                local(weight).mul_(1 - rate * group["weight_decay"]).sub_(local(update), alpha=rate)
                weight.grad = None  # AdamW then skips it
        super().step()


def _orthogonalized(x: Tensor) -> Tensor:
    """Matrices (N, rows, columns) with singular values near 1, by Jordan's five Newton-Schulz steps."""
    if x.shape[1] > x.shape[2]:
        return _orthogonalized(x.mT).mT
    x = torch.nn.functional.normalize(x, dim=(1, 2))
    for _ in range(5):
        gram = x @ x.mT
        x = 3.4445 * x + (2.0315 * gram @ gram - 4.775 * gram) @ x
    return x


# ----------------------------------------------------------------------------------------------------------------------
# Averaged weights, sharded like the weights themselves: a float32 copy of every trained parameter's local shard.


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

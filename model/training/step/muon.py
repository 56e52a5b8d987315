"""Muon (Jordan et al. 2024), with the step size of AdamW (Liu et al. 2025, arXiv 2502.16982).

PyTorch's takes no convolutions, and computes in bfloat16, which is slow on most CPUs.
"""

from collections import defaultdict
from typing import Any

import torch
from torch import Tensor
from torch.distributed.tensor import DTensor, distribute_tensor

from model.training.step.adamw import ShardedAdamW
from model.training.step.ema import local, whole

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

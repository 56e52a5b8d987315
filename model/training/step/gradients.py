"""The gradients of one update: accumulated over micro-steps, summed over ranks, clipped."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.fsdp import FSDPModule
from torch.distributed.fsdp._fully_shard._fsdp_collectives import DefaultAllGather, DefaultReduceScatter
from torch.distributed.tensor import DTensor

from model.training.step.optimizers import local, padded
from model.training.step.sharding import OrderedReduceScatter, add_replicated

# ----------------------------------------------------------------------------------------------------------------------
# When the ranks exchange weights and gradients during the micro-steps of one update.


class Exchange:
    """Puts off what FSDP2 would do in every micro-step until the last one. Replicas always add up only then.

    Args:
        reductions: those of `parallelize`, one for each sharded module, or none.
        keep_weights: gather the weights once a step.
        defer_reduce: keep whole gradients, and reduce them once a step.
    """

    def __init__(
        self,
        network: nn.Module,
        reductions: Sequence[OrderedReduceScatter],
        *,
        keep_weights: bool,
        defer_reduce: bool,
    ) -> None:
        self._modules = [module for module in network.modules() if isinstance(module, FSDPModule)]
        self._reductions, self._keep_weights, self._defer_reduce = reductions, keep_weights, defer_reduce
        self.is_offline = False
        self.is_halfway = False
        """Whether FSDP2 holds gradients that only a step's last micro-step collects."""

    def before_pass(self, *, is_last: bool) -> None:
        """Set what the next forward and backward pass exchange."""
        is_last = is_last and not self.is_offline
        for module in self._modules:
            module.set_requires_gradient_sync(is_last or not self._defer_reduce, recurse=False)
            module.set_requires_all_reduce(is_last, recurse=False)
            module.set_reshard_after_backward(is_last or not self._keep_weights, recurse=False)
        self.is_halfway = bool(self._modules) and not is_last and not self.is_offline

    @contextmanager
    def offline(self) -> Iterator[None]:
        """Let passes run without any other rank, with their usual memory and arithmetic, on weights of zero.

        Their gradients mean nothing, and the next step collects them. Discard that step's too.
        """
        for module in self._modules:
            module.set_custom_all_gather(_Zeros())
            module.set_custom_reduce_scatter(_Zeros())
        self.is_offline = True
        yield  # after an error FSDP2 is in the middle of a pass, and the network cannot be used again
        self.is_offline = False
        for number, module in enumerate(self._modules):
            module.reshard()
            module.set_custom_all_gather(DefaultAllGather())
            module.set_custom_reduce_scatter(self._reductions[number] if self._reductions else DefaultReduceScatter())


class _Zeros:
    """What FSDP2 calls in place of a collective operation."""

    def allocate(self, size: Sequence[int], *, dtype: torch.dtype, device: torch.device) -> Tensor:
        return torch.empty(*size, dtype=dtype, device=device)

    def __call__(self, output_tensor: Tensor, input_tensor: Tensor, **_: Any) -> None:
        output_tensor.zero_()


# ----------------------------------------------------------------------------------------------------------------------


class Gradients:
    """Call begin_step, then begin_micro_step / end_micro_step around each backward pass, then clip.

    Args:
        sharded: parameters of the network (FSDP2 sums their gradients; on one rank they are plain).
        replicated: small parameters beside it, which every rank holds whole.
        reductions: see parallelize.parallelize.
        exact: sums and norm do not depend on the number of ranks, to the last bit.
        exchange: puts off the network's communication until the last micro-step.
    """

    def __init__(
        self,
        sharded: Sequence[nn.Parameter],
        replicated: Sequence[nn.Parameter],
        reductions: Sequence[OrderedReduceScatter],
        *,
        exact: bool,
        exchange: Exchange | None = None,
    ) -> None:
        self.exchange, self._is_last = exchange, True
        self._sharded, self._replicated = list(sharded), list(replicated)
        self._reductions, self._exact = list(reductions), exact
        self._totals: dict[int, Tensor] = {}

    def begin_step(self) -> None:
        """Forget the last update's gradients."""
        if self.exchange is not None and self.exchange.is_halfway:
            raise RuntimeError(
                "a step was abandoned halfway, and this one would add its gradients: build a new trainer"
            )
        for parameter in (*self._sharded, *self._replicated):
            parameter.grad = None
        for reduction in self._reductions:
            reduction.begin_step()
        self._totals.clear()

    def begin_micro_step(self, *, is_last: bool = True) -> None:
        """Call this before the forward pass. `is_last`: of its step."""
        self._is_last = is_last
        if self.exchange is not None:
            self.exchange.before_pass(is_last=is_last)
        if self._reductions:  # FSDP is handed the running sum each time: it must not add it to itself
            for parameter in self._sharded:
                parameter.grad = None

    def end_micro_step(self) -> None:
        """Add up the replicated parameters' gradients over ranks: once a step, unless sums are ordered."""
        is_offline = self.exchange is not None and self.exchange.is_offline
        if self._replicated and (self._exact or self._is_last) and not is_offline:
            assert dist.group.WORLD is not None
            add_replicated(self._replicated, self._totals, dist.group.WORLD)

    @torch.no_grad()
    def clip(self, max_norm: float) -> float:
        """Scale all gradients so that their joint norm is at most max_norm; returns the norm before."""
        for i, parameter in enumerate(self._replicated):
            parameter.grad = self._totals.get(i)
        grads = [p.grad for p in (*self._sharded, *self._replicated) if p.grad is not None]
        norm = _exact_norm(grads) if self._exact else _norm(grads)
        scale = min(1.0, max_norm / (norm + 1e-6))
        if scale < 1.0:
            torch._foreach_mul_([local(g) for g in grads], scale)
        return norm


def _norm(grads: Sequence[Tensor]) -> float:
    """Each rank's share, added up. Of DTensors, PyTorch would first work out for seconds how they are laid out."""
    sharded = [g for g in grads if isinstance(g, DTensor)]
    plain = [g for g in grads if not isinstance(g, DTensor)]
    total = 0.0
    if sharded:
        square = torch.nn.utils.get_total_norm([g.to_local() for g in sharded]).double().square()
        for dim, placement in enumerate(sharded[0].placements):  # replicas of shards hold the same
            if placement.is_shard():
                dist.all_reduce(square, group=sharded[0].device_mesh.get_group(dim))
        total += float(square)
    if plain:
        total += float(torch.nn.utils.get_total_norm(plain)) ** 2
    return total**0.5


def _exact_norm(grads: Sequence[Tensor]) -> float:
    """The norm over whole gradients, laid out and added up in the same order on any number of ranks."""
    flat = torch.cat([part.reshape(-1) for part in _whole(grads)])
    return float(flat.double().square().sum().sqrt())


def _whole(grads: Sequence[Tensor]) -> list[Tensor]:
    """Whole gradients of sharded ones, on every rank, in one message."""
    sharded = [g for g in grads if isinstance(g, DTensor)]
    if not sharded:
        return [g.contiguous() for g in grads]
    mesh = sharded[0].device_mesh
    world = mesh.size()
    blocks = [padded(g, world).reshape(-1) for g in sharded]
    buffer = torch.cat(blocks)
    gathered = buffer.new_empty(world * buffer.numel())
    dist.all_gather_into_tensor(gathered, buffer, group=mesh.get_group())
    columns, at, whole = gathered.view(world, -1), 0, iter([])  # type: ignore[var-annotated]
    found = []
    for g, block in zip(sharded, blocks, strict=True):
        n = block.numel()
        found.append(columns[:, at : at + n].reshape(-1)[: g.numel()])
        at += n
    whole = iter(found)
    return [next(whole) if isinstance(g, DTensor) else g.contiguous() for g in grads]

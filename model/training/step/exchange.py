"""When the ranks exchange weights and gradients during the micro-steps of one update."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch.distributed.fsdp import FSDPModule
from torch.distributed.fsdp._fully_shard._fsdp_collectives import DefaultAllGather, DefaultReduceScatter

from model.training.step.ordered_reduce import OrderedReduceScatter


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

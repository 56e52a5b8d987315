"""How much memory training will need for activations, counted without running anything.

The forward pass is traced with fake tensors (shapes, no data), and every tensor that autograd keeps for the backward
pass is counted once per storage, parameters excepted. What a GPU needs beyond this is parameters, gradients, optimiser
state, work space, and the allocator's fragmentation.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from model.network.unet_config import UNetConfig


@dataclass(frozen=True)
class ActivationBytes:
    """Bytes kept for the backward pass."""

    kept: int
    """Kept from the forward pass until the backward pass gets there."""
    largest_recompute: int
    """What the largest checkpointed module keeps while it is recomputed; 0 without checkpointing."""
    by_module: tuple[int, ...] = ()
    """The same for each of the checkpointed modules, in their order."""

    @property
    def peak(self) -> int:
        """Upper bound of both together."""
        return self.kept + self.largest_recompute


def count_activations(
    forward: Callable[[], object], parameters: Iterable[Tensor], checkpointed: Iterable[nn.Module] = ()
) -> ActivationBytes:
    """Count what `forward()` keeps for its backward pass.

    Args:
        forward: runs the network; call this inside a `FakeTensorMode`, or pay for the run.
        parameters: not counted.
        checkpointed: the modules whose own activations are dropped and recomputed one at a time.
    """
    weights = {p.untyped_storage()._cdata for p in parameters}
    outer = _SavedTensors(weights)
    checkpointed = list(checkpointed)
    held = dict.fromkeys(checkpointed, 0)
    handles = []
    for module in checkpointed:
        inner = _SavedTensors(weights)

        def before(_module: nn.Module, _args: object, inner: _SavedTensors = inner) -> None:
            inner.start()

        def after(module: nn.Module, _args: object, _out: object, inner: _SavedTensors = inner) -> None:
            held[module] = max(held[module], inner.stop())

        handles += [module.register_forward_pre_hook(before), module.register_forward_hook(after)]
    try:
        outer.start()
        result = forward()
    finally:
        kept = outer.stop()
        for handle in handles:
            handle.remove()
    del result
    return ActivationBytes(kept, max(held.values(), default=0), tuple(held.values()))


def sampling_at_least(config: UNetConfig, *, frames: int, height: int, width: int, element_size: int) -> int:
    """Bytes that the network needs to sample at the very least: what the finest level keeps for the way up.

    Args:
        height, width: of the latent.
    """
    kept = config.layers_per_block + 1
    return kept * frames * config.block_out_channels[0] * height * width * element_size


class _SavedTensors:
    """Collects what autograd saves between start() and stop()."""

    def __init__(self, ignore: set[int]) -> None:
        self._ignore = ignore
        self._kept: dict[int, torch.UntypedStorage] = {}

    def start(self) -> None:
        self._kept = {}
        self._hooks = torch.autograd.graph.saved_tensors_hooks(self._pack, lambda x: x)
        self._hooks.__enter__()

    def stop(self) -> int:
        self._hooks.__exit__(None, None, None)
        total = sum(storage.nbytes() for storage in self._kept.values())
        self._kept = {}
        return total

    def _pack(self, x: Tensor) -> Tensor:
        storage = x.untyped_storage()
        if storage._cdata not in self._ignore:
            self._kept[storage._cdata] = storage  # alive, and hence its address no other's
        return x

"""What a step of Wan costs. All blocks are the same, so a network of one block is counted, with fake tensors."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

import torch
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.utils.flop_counter import FlopCounterMode

from curation.weights.unfilled import Unfilled
from model.data.buckets import Bucket
from model.families.wan.encode import latent_shape
from model.families.wan.lora import LAYERS
from model.families.wan.model import WanModel, dtype_of
from model.families.wan.prompts import TOKENS
from model.network.activation_memory import count_activations
from model.training.run_file.config import ComputeConfig, StageConfig
from model.training.step.costs import MemoryEstimate, NetworkSizes, WeightCosts


class _Activations(NamedTuple):
    """Bytes that one sample keeps for the backward pass."""

    outside_blocks: int
    in_block: int
    block_input: int


class WanCosts(WeightCosts):
    """A stage with its model. It holds no weights."""

    counts_activations = True

    def __init__(
        self, stage: StageConfig, buckets: Sequence[Bucket], sizes: NetworkSizes, trained_share: float, model: WanModel
    ) -> None:
        super().__init__(stage, buckets, sizes, trained_share)
        self._network = network_json(model.transformer)
        self._largest = latent_shape(model.autoencoder, self.largest_first[0])
        self._autoencoder_bytes = sum(p.nbytes for p in model.autoencoder.parameters())
        self._text_parameters = sum(p.numel() for p in model.prompts.encoder.parameters())

    @property
    def sample_flops(self) -> float:
        return (2 + self.trained_share) * forward_flops(self._network, self._largest)

    def memory(self, compute: ComputeConfig, ranks: int) -> MemoryEstimate:
        one = _activations(self._network, self._largest, compute.precision, self.stage.lora is not None)
        recomputed = 0  # also for `selective`, which makes its estimate an upper limit
        if compute.checkpointing == "full":
            asked = compute.checkpointed_blocks
            recomputed = self.blocks if asked is None else min(asked, self.blocks)
        kept = one.outside_blocks + recomputed * one.block_input + (self.blocks - recomputed) * one.in_block
        activations = compute.micro_batch * kept
        recompute = compute.micro_batch * one.in_block if recomputed else 0
        # The text encoder is on the device only before a pass, so it has the memory of the activations.
        text = self._text_parameters * dtype_of(compute.frozen_precision).itemsize
        frozen = self._autoencoder_bytes + max(0, text - activations - recompute)
        weights = super().memory(compute, ranks)
        return MemoryEstimate(frozen, weights.states, weights.gathered, activations, recompute)


def network_json(transformer: Any) -> str:
    """Return the transformer's configuration, without where and by which version it was read."""
    return json.dumps({key: value for key, value in sorted(transformer.config.items()) if not key.startswith("_")})


@lru_cache
def forward_flops(network: str, latents: tuple[int, ...]) -> float:
    """Return the operations of a forward pass on one sample's latents (T, C, h, w). A multiply-add counts 2."""
    by_blocks = []
    for blocks in (0, 1):
        with torch.device("meta"):
            _, forward = _without_memory(network, blocks, latents, torch.float32)
        with FlopCounterMode(display=False) as counter, torch.no_grad():
            forward()
        by_blocks.append(counter.get_total_flops())
    return float(by_blocks[0] + json.loads(network)["num_layers"] * (by_blocks[1] - by_blocks[0]))


@lru_cache
def _activations(network: str, latents: tuple[int, ...], precision: str, is_lora: bool) -> _Activations:
    with FakeTensorMode():
        transformer, forward = _without_memory(network, 1, latents, dtype_of(precision))
        if is_lora:  # a frozen layer keeps no input; one with an adapter keeps what a trained one does
            for name, parameter in transformer.named_parameters():
                parameter.requires_grad_(re.match(LAYERS, name) is not None)
        inputs = []

        def note_input(_block: Any, args: tuple[Any, ...]) -> None:
            inputs.append(args[0].requires_grad_().nbytes)  # as in every block but the first

        transformer.blocks[0].register_forward_pre_hook(note_input)
        counted = count_activations(forward, transformer.parameters(), transformer.blocks)
    return _Activations(counted.kept, counted.largest_recompute, inputs[0])


def _without_memory(
    network: str, blocks: int, latents: tuple[int, ...], dtype: torch.dtype
) -> tuple[Any, Callable[[], Any]]:
    """Return the network with so many blocks, and its pass over zeros. Call it where tensors have no data."""
    from diffusers import WanTransformer3DModel

    default = torch.get_default_dtype()
    torch.set_default_dtype(dtype)  # fake parameters cannot be converted in place
    try:
        with Unfilled():
            transformer = WanTransformer3DModel.from_config(json.loads(network), num_layers=blocks)
    finally:
        torch.set_default_dtype(default)
    noisy = torch.zeros(1, *latents, dtype=dtype).transpose(1, 2)
    context = torch.zeros(1, TOKENS, transformer.config.text_dim, dtype=dtype)
    return transformer, partial(transformer, noisy, torch.zeros(1), context)

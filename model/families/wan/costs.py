"""What a step of Wan costs. All blocks are the same, so a network of one block is counted, with fake tensors."""

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import Any, NamedTuple

import torch
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.utils.flop_counter import FlopCounterMode

from curation.weights.unfilled import Unfilled
from model.data.buckets import Bucket
from model.families.wan._first_frame import times_by_token
from model.families.wan.encode import latent_shape
from model.families.wan.lora import LAYERS
from model.families.wan.model import WanModel
from model.families.wan.prompts import TOKENS
from model.families.wan.published import ClipShape
from model.network.activation_memory import count_activations
from model.training.run_file.config import ComputeConfig, StageConfig
from model.training.step.costs import MemoryEstimate, NetworkSizes, WeightCosts, stores_fp8
from model.training.step.encoding import dtype_of

_IMAGE_TOKENS = 257  # of CLIP's ViT-H/14
_TOKENS_OF_A_CAPTION = 100  # assumed, for the size of the cache


class _Activations(NamedTuple):
    """Bytes that one sample keeps for the backward pass."""

    outside_blocks: int
    in_block: int
    block_input: int


class WanCosts(WeightCosts):
    """A stage with its model. It holds no weights.

    Args:
        captions: how many texts the stage can give the model.
    """

    counts_activations = True
    compile_s = 40.0  # all blocks are the same

    def __init__(
        self, stage: StageConfig, buckets: Sequence[Bucket], sizes: NetworkSizes, trained_share: float, model: WanModel,
        captions: int = 0,
    ) -> None:  # fmt: skip
        super().__init__(stage, buckets, sizes, trained_share)
        self._network = network_json(model.transformer)
        largest, autoencoder = self.largest_first[0], model.autoencoder
        self._largest = latent_shape(autoencoder, largest)
        self._has_token_times = model.expand_timesteps and stage.task == "image_to_video"
        self._has_other_expert = model.experts is not None
        self._encoder_bytes = sum(p.nbytes for p in autoencoder.parameters())
        if model.image_encoder is not None:
            self._encoder_bytes += sum(p.nbytes for p in model.image_encoder.model.parameters())
        shape = (largest.frames, largest.height, largest.width)
        self._working_bytes = max(autoencoder.encoding_bytes(*shape), autoencoder.decoding_bytes(*shape))
        self._captions, self._token_width = captions, model.prompts.token_width
        self._text_parameters, self._text_bytes = model.prompts.parameter_count, model.prompts.stored_bytes
        self._block_parameters = sum(p.numel() for p in model.transformer.blocks[0].parameters())

    @property
    def sample_flops(self) -> float:
        return (2 + self.trained_share) * forward_flops(self._network, self._largest)

    def memory(self, compute: ComputeConfig, ranks: int) -> MemoryEstimate:
        one = _activations(
            self._network, self._largest, compute.precision, self.stage.lora is not None, self._has_token_times
        )
        recomputed = 0  # also for `selective`, which makes its estimate an upper limit
        if compute.checkpointing == "full":
            asked = compute.checkpointed_blocks
            recomputed = self.blocks if asked is None else min(asked, self.blocks)
        kept = one.outside_blocks + recomputed * one.block_input + (self.blocks - recomputed) * one.in_block
        activations = compute.micro_batch * kept
        recompute = compute.micro_batch * one.in_block if recomputed else 0
        weights = super().memory(compute, ranks)
        states = weights.states
        if stores_fp8(compute, self.stage, ranks):  # only a block that is not recomputed keeps its converted weights
            width = dtype_of(compute.precision).itemsize
            states -= (width - 1) * self.blocks * self._block_parameters
            activations += width * (self.blocks - recomputed) * self._block_parameters
        # The autoencoder runs between the passes, so it has the memory of the activations.
        frozen = self._encoder_bytes + max(0, self._working_bytes - activations - recompute)
        training = MemoryEstimate(frozen, states, weights.gathered, activations, recompute)
        text = self._text_parameters * dtype_of(compute.frozen_precision).itemsize
        if self._captions <= compute.cached_captions:  # the text encoder is gone before anything else comes
            text = max(0, text - training.total)
        return replace(training, frozen=frozen + text)

    def host_bytes(self, compute: ComputeConfig, ranks: int) -> int:
        """The other expert stays on the host from the first validation video on."""
        other = self.sizes.parameters * dtype_of(compute.precision).itemsize if self._has_other_expert else 0
        return max(super().host_bytes(compute, ranks), other + self.checkpoint_bytes // ranks)

    @property
    def result_bytes(self) -> int:
        return super().result_bytes + self._encoder_bytes + self._text_bytes

    def cache_bytes(self, compute: ComputeConfig) -> int:
        if self._captions > compute.cached_captions:
            return 0
        return self._captions * _TOKENS_OF_A_CAPTION * self._token_width * dtype_of(compute.frozen_precision).itemsize


def sampling_bytes(model: WanModel, shape: ClipShape, dtype: torch.dtype) -> int:
    """Estimate a video's memory on the device, beside the weights. A block needs at most what training keeps."""
    latents = latent_shape(model.autoencoder, Bucket(shape.frames, shape.height, shape.width))
    precision = "fp32" if dtype == torch.float32 else "bf16"
    one = _activations(network_json(model.transformer), latents, precision, True, model.expand_timesteps)
    decoding = model.autoencoder.decoding_bytes(shape.frames, shape.height, shape.width)
    return max(one.in_block + one.outside_blocks, decoding)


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
def _activations(
    network: str, latents: tuple[int, ...], precision: str, is_lora: bool, has_token_times: bool
) -> _Activations:
    with FakeTensorMode():
        transformer, forward = _without_memory(
            network, 1, latents, dtype_of(precision), has_token_times=has_token_times
        )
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
    network: str, blocks: int, latents: tuple[int, ...], dtype: torch.dtype, *, has_token_times: bool = False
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
    config, (frames, _, height, width) = transformer.config, latents
    noisy = torch.zeros(1, frames, config.in_channels, height, width, dtype=dtype)
    time = times_by_token(torch.zeros(1), noisy, config.patch_size) if has_token_times else torch.zeros(1)
    context = torch.zeros(1, TOKENS, config.text_dim, dtype=dtype)
    image = torch.zeros(1, _IMAGE_TOKENS, config.image_dim, dtype=dtype) if config.image_dim else None
    return transformer, partial(transformer, noisy.transpose(1, 2), time, context, image)

"""What a step costs, before it is run: floating-point operations and bytes.

Nothing is estimated by formula: the network is built without memory, one sample is sent through it, and operations and
tensors saved for the backward pass are counted as PyTorch itself does them, with the run's own checkpointing. Only what
is small enough to be run in less time than that takes is run.
"""

import math
import re
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open
from torch import Tensor, nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils.flop_counter import FlopCounterMode

from curation.weights.unfilled import Unfilled
from model.conditioning.latents import KLAutoencoder
from model.data.buckets import Bucket
from model.data.buckets import sizes as bucket_sizes
from model.families.json_files import read_json
from model.families.svd.encode import frozen_parts
from model.network.activation_memory import ActivationBytes, count_activations
from model.network.attention import MAX_SEQUENCES, Attention, VideoTransformer
from model.network.checkpoints import is_temporal
from model.network.unet import UNetConfig, VideoUNet
from model.network.unet_config import DIFFUSERS_CLASS
from model.tasks.camera_lora import ALL_LAYERS, TEMPORAL_ATTENTION
from model.tasks.video_model import VideoModel
from model.training.run_file.config import ComputeConfig, LoraConfig, StageConfig
from model.training.step.costs import MemoryEstimate, NetworkSizes, StageCosts, weight_memory
from model.training.step.sharding import KEPT, Blocks, recompute

SMALL_CHANNELS, SMALL_PLACES = 64, 1024
"""Networks and batches up to this size (batch x frames x height x width) are run on the CPU to count their bytes."""
_FLASH_TILE = 128


@dataclass(frozen=True)
class Shape:
    """What goes through the network at once."""

    batch: int
    frames: int
    height: int  # of the latent
    width: int
    tokens: int


@lru_cache
def forward_flops(config: UNetConfig, shape: Shape) -> float:
    """Floating-point operations of one forward pass (a multiply-add counts 2)."""
    with torch.device("meta"):
        _, forward = _without_memory(config, shape, torch.float32)
    with FlopCounterMode(display=False) as counter, torch.no_grad():
        forward()
    return float(counter.get_total_flops())


def shape_of(x: Tensor, context: Tensor) -> Shape:
    """Of a batch of latents (B, T, C, h, w) and its context (B, S, D)."""
    return Shape(x.shape[0], x.shape[1], x.shape[3], x.shape[4], context.shape[1])


def step_flops(config: UNetConfig, shape: Shape, trained_share: float = 1.0) -> float:
    """Of a forward and a backward pass: forward, gradients of activations and gradients of the weights that are
    trained cost the same each. Recomputation does not count as useful work."""
    return (2 + trained_share) * shape.batch * forward_flops(config, replace(shape, batch=1))


def activation_bytes(
    config: UNetConfig, shape: Shape, compute: ComputeConfig, adapted: str | None = None
) -> ActivationBytes:
    """Bytes kept from forward to backward with the run's own checkpointing, and by the largest recomputed block.

    Counts the storages that autograd saves, each once, parameters not. Workspace of kernels comes on top.
    One sample is counted, once: the bytes grow in proportion to the batch.
    """
    one = _counted(config, replace(shape, batch=1), compute.precision, compute.checkpointing, adapted)
    kept, largest = one.kept, one.largest_recompute
    if (blocks := compute.checkpointed_blocks) is not None:
        kept += sum(one.by_module[blocks:])
        largest = min(largest, max(one.by_module[:blocks], default=0))
    return ActivationBytes(shape.batch * kept, shape.batch * largest)


@lru_cache
def _counted(
    config: UNetConfig, shape: Shape, precision: str, checkpointing: str, adapted: str | None
) -> ActivationBytes:
    places = shape.batch * shape.frames * shape.height * shape.width
    small = places <= SMALL_PLACES and max(config.block_out_channels) <= SMALL_CHANNELS
    with nullcontext() if small else FakeTensorMode():
        network, forward = _without_memory(config, shape, torch.bfloat16 if precision == "bf16" else torch.float32)
        if small:
            for parameter in network.parameters():  # memory may hold denormal numbers, which are slow to compute with
                parameter.detach().zero_()
        if adapted:  # a frozen layer keeps no input; one with an adapter keeps what a trained one does
            for name, parameter in network.named_parameters():
                parameter.requires_grad_(re.match(adapted, name) is not None)
        if checkpointing == "none":
            return count_activations(forward, network.parameters())
        blocks = blocks_to_recompute(network)
        with _KeptOutputs() as products:
            whole = count_activations(forward, network.parameters(), blocks)
        checkpoint_blocks(network, "full")
        kept = count_activations(forward, network.parameters()).kept
        if checkpointing == "selective":  # what it keeps beyond `full` is held outside of autograd's sight
            largest = max(0, whole.largest_recompute - products.total // len(blocks))
            return ActivationBytes(kept + products.total, largest, whole.by_module)
        return replace(whole, kept=kept)


class _KeptOutputs(TorchDispatchMode):
    """Adds up the outputs of the operations that selective checkpointing keeps."""

    def __init__(self) -> None:
        super().__init__()
        self.total = 0

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if func in KEPT:
            outputs = result if isinstance(result, tuple) else (result,)
            self.total += sum(t.numel() * t.element_size() for t in outputs if isinstance(t, Tensor))
        return result


def _without_memory(config: UNetConfig, shape: Shape, dtype: torch.dtype) -> tuple[VideoUNet, Callable[[], Tensor]]:
    """The network, its weights as memory has them, and its pass over zeros; call it where tensors have little data."""
    default = torch.get_default_dtype()
    torch.set_default_dtype(dtype)  # fake parameters cannot be converted in place
    try:
        with Unfilled():
            network = VideoUNet(config)
    finally:
        torch.set_default_dtype(default)
    sample = torch.zeros(shape.batch, shape.frames, config.in_channels, shape.height, shape.width, dtype=dtype)
    context = torch.zeros(shape.batch, shape.tokens, config.cross_attention_dim, dtype=dtype)
    inputs = (sample, torch.zeros(shape.batch), context, torch.zeros(shape.batch, config.num_vector_ids))
    return network, partial(network.__call__, *inputs, image_only=shape.frames == 1)


@lru_cache
def network_sizes(config: UNetConfig, images_only: bool = False) -> NetworkSizes:
    """Count a network without building its weights."""
    with torch.device("meta"), Unfilled():
        network = VideoUNet(config)
    used = {p for name, p in network.named_parameters() if not (images_only and is_temporal(name))}
    units = network.fsdp_units()
    largest = max(sum(p.numel() for block in unit for p in block.parameters() if p in used) for unit in units)
    parameters = sum(p.numel() for p in network.parameters())
    return NetworkSizes(parameters, sum(p.numel() for p in used), largest, sum(map(len, units)))


def estimate_memory(
    config: UNetConfig,
    shape: Shape,
    compute: ComputeConfig,
    *,
    ranks: int,
    trained_share: float = 1.0,
    ema: bool = True,
    frozen: int = 0,
    lora: bool = False,
    adapted: str = TEMPORAL_ATTENTION,
) -> MemoryEstimate:
    """Memory of one rank during a step.

    Args:
        frozen: bytes of the networks around the trained one.
        lora: only adapters are trained, and the network's own weights are stored in the compute precision.
        adapted: a regular expression of the layers that have those adapters.
    """
    sharded = ranks > 1 or compute.precision == "bf16"
    sizes = network_sizes(config, sharded and shape.frames == 1)
    states, gathered = weight_memory(sizes, compute, ranks, trained_share=trained_share, ema=ema, lora=lora)
    counted = activation_bytes(config, shape, compute, adapted if lora else None)
    return MemoryEstimate(
        frozen=frozen,
        states=states,
        gathered=gathered,
        activations=counted.kept,
        recompute=counted.largest_recompute + _attention_workspace_bytes(config, shape, compute),
    )


def _attention_workspace_bytes(config: UNetConfig, shape: Shape, compute: ComputeConfig) -> int:
    """Flash attention's backward pass sums the gradients of queries in float32, with the frames padded to a tile."""
    if shape.frames == 1 or compute.precision != "bf16":
        return 0
    heads = config.num_attention_heads[0]
    sequences = min(shape.height * shape.width * heads, MAX_SEQUENCES)
    return shape.batch * sequences * _FLASH_TILE * (config.block_out_channels[0] // heads) * torch.float32.itemsize


# ----------------------------------------------------------------------------------------------------------------------
# The parts of the video UNet that are recomputed, compiled and sharded.


def blocks_of(network: VideoUNet, *, images_only: bool = False) -> Blocks:
    """`images_only`: the temporal layers never run, so they are not sharded, and stay on the host."""
    return Blocks(
        units=network.fsdp_units(),
        to_recompute=blocks_to_recompute(network),
        unused={p for name, p in network.named_parameters() if images_only and is_temporal(name)},
        is_random=False,
        compile=network.compile_blocks,
        suit_cpus=_suit_cpus,
    )


def checkpoint_blocks(network: VideoUNet, mode: str) -> None:
    """Recompute residual blocks and transformers, spatial and temporal, in the backward pass."""
    recompute(blocks_of(network), mode, None)


def blocks_to_recompute(network: VideoUNet) -> list[nn.Module]:
    """Return all blocks, the narrowest first: these free the most memory for the arithmetic that they cost again."""

    def channels(block: Any) -> int:
        norm = block.norm if isinstance(block, VideoTransformer) else block.spatial_res_block.norm2
        return int(norm.num_channels)

    return sorted((block for unit in network.fsdp_units() for block in unit), key=channels)


def _suit_cpus(network: VideoUNet) -> None:
    """Two kernels of PyTorch's CPU build are slow in bfloat16 (measured on one core of a Zen 4): the backward pass of
    attention takes 2 to 4 times as long as in float32, that of group normalisation of channels-last tensors 15 times as
    long as of contiguous ones."""
    for module in network.modules():
        if isinstance(module, Attention):
            module.in_float32 = True
        elif isinstance(module, nn.GroupNorm):
            module.register_forward_pre_hook(lambda _module, args: tuple(x.contiguous() for x in args))


# ----------------------------------------------------------------------------------------------------------------------
# What a stage asks of its ranks, as numbers: the memory, the arithmetic and the traffic of any layout.


def adapted_layers(lora: LoraConfig | None) -> str:
    """Return the regular expression of the layers that get an adapter."""
    return ALL_LAYERS if lora and lora.all_layers else TEMPORAL_ATTENTION


def is_trained(stage: StageConfig, name: str) -> bool:
    """Whether a stage without adapters trains a parameter of the network. One of single images leaves the temporal
    layers out: their gradients are zero, by which AdamW would do nothing but decay them."""
    return re.fullmatch(stage.trainable, name) is not None and not (stage.frames == 1 and is_temporal(name))


@dataclass(frozen=True)
class Workload(StageCosts):
    """A stage with its model. It holds no weights."""

    stage: StageConfig
    network: UNetConfig
    sample: Shape
    trained_share: float
    frozen_bytes: int
    has_learned_autoencoder: bool
    buckets: Sequence[Bucket] = ()
    """The shapes of its batches, if they are not just that of `sample`, which has the base size."""

    @classmethod
    def of(cls, stage: StageConfig, model: VideoModel, buckets: Sequence[Bucket] = ()) -> Workload:
        """Count a stage's parameters. `buckets`: those that have samples; by default, any size may have some."""
        if stage.aspect_buckets and not buckets:
            possible = bucket_sizes(stage.height, stage.width, model.size_multiple, by_aspect=True)
            buckets = [Bucket(stage.frames, height, width) for height, width in possible]
        frozen_bytes = sum(p.nbytes for part in frozen_parts(model, stage) for p in part.parameters())
        is_learned = isinstance(model.autoencoder, KLAutoencoder)
        return cls._of_parts(stage, model.unet, model.autoencoder.factor, frozen_bytes, is_learned, buckets)

    @classmethod
    def of_folder(cls, start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> Workload | None:
        """Return the same without loading weights, or None unless the folder has a video UNet."""
        if (found := network_of_folder(start)) is None:
            return None
        unet, factor = found
        is_haar = "levels" in read_json(start / "vae/config.json")
        encoder = "text_encoder" if stage.task == "text_to_video" else "image_encoder"
        frozen_bytes = _float32_bytes(start / "vae") + _float32_bytes(start / encoder)
        return cls._of_parts(stage, unet, factor, frozen_bytes, not is_haar, buckets)

    @classmethod
    def _of_parts(
        cls, stage: StageConfig, unet: VideoUNet, factor: int, frozen_bytes: int, has_learned_autoencoder: bool,
        buckets: Sequence[Bucket],
    ) -> Workload:  # fmt: skip
        """The network needs no weights, and `factor` is the autoencoder's."""
        tokens = {"text_to_video": 77, "interpolation": 2}.get(stage.task, 1)
        sizes = {name: p.numel() for name, p in unet.named_parameters()}
        if stage.lora is None:
            trained = sum(size for name, size in sizes.items() if is_trained(stage, name))
        else:
            adapted = re.compile(rf"{adapted_layers(stage.lora)}\.weight")
            weights = [p for name, p in unet.named_parameters() if adapted.fullmatch(name)]
            trained = stage.lora.rank * sum(len(weight) + math.prod(weight.shape[1:]) for weight in weights)
        return cls(
            stage=stage,
            network=unet.config,
            sample=Shape(1, stage.frames, stage.height // factor, stage.width // factor, tokens),
            trained_share=trained / sum(sizes.values()),
            frozen_bytes=frozen_bytes,
            has_learned_autoencoder=has_learned_autoencoder,
            buckets=tuple(buckets),
        )

    @property
    def sizes(self) -> NetworkSizes:
        """Single images leave the temporal layers out."""
        return network_sizes(self.network, self.stage.frames == 1)

    @property
    def sample_flops(self) -> float:
        """The operations of one sample's forward and backward pass. Counting them takes seconds, once."""
        return step_flops(self.network, self.sample, self.trained_share)

    def memory(self, compute: ComputeConfig, ranks: int) -> MemoryEstimate:
        """Return what one rank needs for the largest bucket."""
        largest = self.largest_first[0]
        height = self.sample.height * largest.height // self.stage.height
        width = self.sample.width * largest.width // self.stage.width
        shape = replace(self.sample, batch=compute.micro_batch, height=height, width=width)
        return estimate_memory(
            self.network, shape, compute, ranks=ranks,
            trained_share=self.trained_share, ema=self.stage.ema_decay > 0, frozen=self.frozen_bytes,
            lora=self.stage.lora is not None, adapted=adapted_layers(self.stage.lora),
        )  # fmt: skip


def network_of_folder(start: Path) -> tuple[VideoUNet, int] | None:
    """Return a folder's video UNet on the meta device and its autoencoder's factor, if it has both."""
    files = [start / part / "config.json" for part in ("unet", "vae")]
    if not all(file.is_file() for file in files):
        return None
    network, vae = map(read_json, files)
    if network.get("_class_name") != DIFFUSERS_CLASS:
        return None
    with torch.device("meta"), Unfilled():
        unet = VideoUNet(UNetConfig.from_diffusers(network))
    return unet, 2 ** (vae["levels"] if "levels" in vae else len(vae["block_out_channels"]) - 1)


def _float32_bytes(folder: Path) -> int:
    """A folder may hold the same tensors in two precisions, so each name counts once."""
    elements: dict[str, int] = {}
    for path in folder.glob("*.safetensors"):
        with safe_open(path, "pt") as file:
            elements |= {name: math.prod(file.get_slice(name).get_shape()) for name in file.keys()}  # noqa: SIM118
    return torch.float32.itemsize * sum(elements.values())

"""What a stage asks of its ranks, as numbers: the memory, the arithmetic and the traffic of any layout."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, NamedTuple

from torch import nn

from model.data.buckets import Bucket
from model.training.run_file.config import ComputeConfig, StageConfig
from model.training.step.sharding import Blocks


class NetworkSizes(NamedTuple):
    """Numbers of parameters, and of blocks."""

    parameters: int
    used: int  # by the stage
    largest_unit: int  # of those that are sharded together
    blocks: int


@dataclass(frozen=True)
class MemoryEstimate:
    """Bytes of one rank."""

    frozen: int  # autoencoder and encoder, whole on every rank
    states: int  # weights, gradients, optimizer, averages, sharded
    gathered: int  # in the compute precision, two units or all of the network; and the gradients on their way
    activations: int
    recompute: int

    @property
    def total(self) -> int:
        """Everything; real peaks add workspace and fragmentation, some 10 to 20 %."""
        return self.frozen + self.states + self.gathered + self.activations + self.recompute

    def __str__(self) -> str:
        parts = ("frozen", "states", "gathered", "activations", "recompute")
        listed = ", ".join(f"{name} {getattr(self, name) / 2**30:.2f}" for name in parts)
        return f"{self.total / 2**30:.2f} GiB ({listed})"


class StageCosts(ABC):
    """A family's numbers for one stage. They hold no weights."""

    counts_activations: ClassVar[bool] = True
    """Without them no layout can be chosen, and the keys of `compute` that are `auto` keep their defaults."""
    compile_s: ClassVar[float] = 240.0
    """About how long the compiler takes for one shape."""
    stage: StageConfig
    trained_share: float
    has_learned_autoencoder: bool
    """Whether `compute.encode_chunk` decides how much memory encoding takes."""
    buckets: Sequence[Bucket]

    @property
    @abstractmethod
    def sizes(self) -> NetworkSizes:
        """Of the network."""

    @property
    @abstractmethod
    def sample_flops(self) -> float:
        """The operations of one sample's forward and backward pass."""

    @abstractmethod
    def memory(self, compute: ComputeConfig, ranks: int) -> MemoryEstimate:
        """Return what one rank needs for the largest bucket."""

    @property
    def blocks(self) -> int:
        """How many blocks of the network can be recomputed."""
        return self.sizes.blocks

    @property
    def largest_first(self) -> list[Bucket]:
        """The shapes of its batches, by their pixels. The first one decides the memory."""
        buckets = self.buckets or [Bucket(self.stage.frames, self.stage.height, self.stage.width)]
        return sorted(buckets, key=lambda each: each.frames * each.height * each.width, reverse=True)

    @property
    def result_bytes(self) -> int:
        """Of the model that a stage of all weights writes."""
        return 4 * self.sizes.parameters

    def micro_steps(self, compute: ComputeConfig, ranks: int) -> int:
        """Return how many passes each rank makes in a step."""
        return -(-self.stage.global_batch // (compute.micro_batch * ranks))

    def bytes_among_shards(self, compute: ComputeConfig, ranks: int) -> float:
        """Return what a rank sends in a step to gather weights and to reduce gradients, in a ring."""
        sizes, shards = self.sizes, ranks // compute.replicate
        steps = self.micro_steps(compute, ranks)
        weights = sizes.used * (2 if compute.precision == "bf16" else 4)
        gathers = 2 * steps if compute.reshard_after_forward else 1
        reductions = 1 if compute.defer_reduce else steps
        return (shards - 1) / shards * (gathers * weights + reductions * self.gradient_bytes)

    def bytes_among_replicas(self, compute: ComputeConfig, ranks: int) -> float:
        """Return what a rank sends in a step to add up its shard of the gradients, in a ring."""
        replicas = compute.replicate
        return 2 * (replicas - 1) / replicas * self.gradient_bytes / (ranks // replicas)

    @property
    def gradient_bytes(self) -> float:
        """The size of all gradients, in float32."""
        return 4 * self.trained_share * self.sizes.parameters

    @property
    def checkpoint_bytes(self) -> int:
        """The size of a checkpoint: what is trained, its two moments, and its average if it has one."""
        return int(self.gradient_bytes * (4 if self.stage.ema_decay else 3))

    def host_bytes(self, compute: ComputeConfig, ranks: int) -> int:
        """Return what a rank on a GPU holds on the host: all weights at its start, and later a checkpoint's copy."""
        width = 2 if self.stage.lora is not None and compute.precision == "bf16" else 4
        return max(width * self.sizes.parameters, self.checkpoint_bytes // ranks)

    def cache_bytes(self, compute: ComputeConfig) -> int:
        """Return the size of the encoded captions on the disk."""
        return 0


class WeightCosts(StageCosts):
    """The costs of any network, as far as its parameters tell them."""

    counts_activations: ClassVar[bool] = False

    def __init__(
        self, stage: StageConfig, buckets: Sequence[Bucket], sizes: NetworkSizes, trained_share: float
    ) -> None:
        self.stage, self.buckets, self.trained_share, self._sizes = stage, tuple(buckets), trained_share, sizes
        self.has_learned_autoencoder = False

    @property
    def sizes(self) -> NetworkSizes:
        return self._sizes

    @property
    def sample_flops(self) -> float:
        return 0.0

    def memory(self, compute: ComputeConfig, ranks: int) -> MemoryEstimate:
        ema, lora = self.stage.ema_decay > 0, self.stage.lora is not None
        states, gathered = weight_memory(
            self.sizes, compute, ranks, trained_share=self.trained_share, ema=ema, lora=lora
        )
        return MemoryEstimate(frozen=0, states=states, gathered=gathered, activations=0, recompute=0)


def stores_fp8(compute: ComputeConfig, stage: StageConfig, ranks: int) -> bool:
    """Return whether `compute.fp8_base` applies. Several ranks shard the frozen weights instead."""
    return compute.fp8_base and stage.lora is not None and ranks == 1


def sizes_of(network: nn.Module, blocks: Blocks) -> NetworkSizes:
    """Count a network's parameters."""
    parameters = sum(p.numel() for p in network.parameters())
    units = [sum(p.numel() for block in unit for p in block.parameters()) for unit in blocks.units]
    used = parameters - sum(p.numel() for p in blocks.unused)
    return NetworkSizes(parameters, used, max([*units, parameters - sum(units)]), len(blocks.to_recompute))


def weight_memory(
    sizes: NetworkSizes, compute: ComputeConfig, ranks: int, *, trained_share: float, ema: bool, lora: bool
) -> tuple[int, int]:
    """Return `states` and `gathered` of a MemoryEstimate.

    Args:
        lora: only adapters are trained, and the network's own weights are stored in the compute precision.
    """
    sharded = ranks > 1 or compute.precision == "bf16"
    shards = ranks // compute.replicate
    width = 2 if compute.precision == "bf16" else 4
    gradients = 4 * trained_share * sizes.parameters
    states = (width if lora else 4) * sizes.used + gradients * (3 + ema)  # weights; gradient, two moments, average
    gathered = 0.0
    if sharded:
        reshard = compute.reshard_after_forward and (shards > 1 or (lora and width == 2))  # as parallelize() does
        gathered = width * (2 * sizes.largest_unit if reshard else sizes.used)
        gathered += 4 * sizes.largest_unit * trained_share + (gradients if compute.defer_reduce else 0)
    return int(states / shards), int(gathered)

"""How a stage is laid out on its hardware: the values of the keys that the run file leaves on `auto`.

Of all layouts that fit the memory, the best is the first by these criteria, in this order:

1. It sends the fewest bytes to other nodes. That means shards within a node and replicas across nodes, if they fit.
2. Its micro-steps are long enough for the host to keep up with the GPU.
3. It keeps the gathered weights from the first micro-step to the last.
4. It computes least: few recomputed blocks, and little padding.
5. It sends the fewest bytes within a node, and has the largest micro-batch.

With `compute.exact`, results must not depend on the hardware, so only the decoding processes follow it.
"""

import bisect
import itertools
import math
import os
import socket
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

import torch.distributed as dist

from curation.machine import cpu_count
from curation.plural import plural
from model.training._groups import Ranks
from model.training.run_file.config import ComputeConfig, StageConfig, TrainConfig, auto_keys, compute_of, data_of
from model.training.step.costs import MemoryEstimate, StageCosts, stores_fp8

# ----------------------------------------------------------------------------------------------------------------------
# The machines that a stage runs on, as far as its layout depends on them.

H100_TFLOPS = 989.0
"""Assumed for a GPU that is not known. A slower one gets larger micro-batches than it needs, which costs little."""


class _Rank(NamedTuple):
    """What one rank finds."""

    host: str
    allowed_cores: frozenset[int]
    cores: int
    memory: int
    peak_tflops: float | None


@dataclass(frozen=True)
class Hardware:
    """The same on all ranks, so that they choose the same layout.

    Attributes:
        nodes: how many ranks each node has, in the order of the ranks.
        memory: bytes that each rank may use.
        cores: CPU cores for each rank and its decoding processes.
        peak_tflops: of one GPU in bfloat16; None for CPUs.
    """

    nodes: tuple[int, ...]
    memory: int
    cores: int
    peak_tflops: float | None

    @property
    def ranks(self) -> int:
        """How many there are."""
        return sum(self.nodes)

    @property
    def has_gpus(self) -> bool:
        """Whether the ranks compute on GPUs."""
        return self.peak_tflops is not None

    @classmethod
    def of(cls, ranks: Ranks, memory: int, peak_tflops: float | None) -> Hardware:
        """Ask all ranks, which call this together. The least memory and the fewest cores count."""
        allowed = frozenset(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else frozenset()
        peak = (peak_tflops or H100_TFLOPS) if ranks.device.type == "cuda" else None
        gathered: list[Any] = [None] * ranks.world
        mine = _Rank(socket.gethostname(), allowed, cpu_count(), memory, peak)
        dist.all_gather_object(gathered, mine, group=ranks.control)
        # Slurm binds each rank to cores of its own; under torchrun, those of a node share all.
        places = [(each.host, each.allowed_cores) for each in gathered]
        cores = min(each.cores // places.count(place) for each, place in zip(gathered, places, strict=True))
        return cls(
            nodes=tuple(len(list(same)) for _, same in itertools.groupby(each.host for each in gathered)),
            memory=min(each.memory for each in gathered),
            cores=max(1, cores),
            peak_tflops=None if peak is None else max(each.peak_tflops for each in gathered),
        )


def even_nodes(ranks: int, nodes: int) -> tuple[int, ...]:
    """Return the sizes of so many nodes that hold these ranks as evenly as they can."""
    return tuple(ranks // nodes + (node < ranks % nodes) for node in range(nodes))


# ----------------------------------------------------------------------------------------------------------------------

ASSUMED_MFU = 0.3
LEAST_MICRO_STEP_S = 0.25
"""The host needs about this long to launch a pass of the published network, whatever the batch."""
MOST_DECODERS = 32
"""An H100 takes about 560 images a second in stage I, and a core decodes about 30."""
AT_MOST_WORKERS = "at most workers"
"""In `TrainConfig.auto`: a launcher has set `data.workers` to the cores that it reserves, and a stage may use fewer."""
_FRAME_CPU_S = 0.1  # three times the cost at 720p (`training_feed loader`), which leaves room for larger sources
_LEAST_SAMPLE_CPU_S = 0.5  # for a phone's photo, or a frame long after its keyframe
_SAVED_BY_COMPILING = 0.4  # of the time of a sample's arithmetic
_FEW_DECODERS = 4  # they also wait for a store
_GPU_FILL, _CPU_FILL = 0.8, 0.5  # of the memory; the rest is for workspaces, fragmentation and NCCL, or for decoders
_SHRINK = 0.85  # of the estimate, after a layout has run out of memory
_CHUNK_PIXELS = 4 * 576 * 1024  # enough to fill a GPU
_AUTOENCODER_BYTES_PER_PIXEL = 6 * 2**30 / _CHUNK_PIXELS  # counted for Stable Diffusion's, in float32
_BATCHES_AHEAD = 8  # of all decoding processes of a rank together; each has at least two


@dataclass(frozen=True)
class Footprint:
    """The size of a layout on one rank, by which it compares with those for another number of ranks too."""

    estimated_bytes: int
    encode_chunk: int


@dataclass(frozen=True)
class Layout:
    """A stage's values of all keys that can be `auto`."""

    compute: ComputeConfig
    workers: int
    prefetch: int
    planner: Planner

    @property
    def memory(self) -> MemoryEstimate:
        """What one rank needs."""
        return self.planner.memory(self.compute)

    @property
    def footprint(self) -> Footprint:
        return Footprint(int(self.memory.total), self.compute.encode_chunk)

    @property
    def micro_steps(self) -> int:
        """How many passes each rank makes in a step."""
        return self.planner.workload.micro_steps(self.compute, self.planner.hardware.ranks)

    @property
    def idle_ranks(self) -> int:
        """How many ranks compute only padding, as the batch has no micro-batch left for them."""
        micro_batches = math.ceil(self.planner.workload.stage.global_batch / self.compute.micro_batch)
        return max(0, self.planner.hardware.ranks - micro_batches)

    @property
    def bytes_between_nodes(self) -> float:
        """The most that a rank sends to other nodes in a step."""
        return self.planner.bytes_between_nodes(self.compute)

    @property
    def most_samples_per_s(self) -> float:
        """What one GPU takes at the assumed MFU, if the autoencoder and communication cost nothing."""
        return self.planner.most_samples_per_s(self.compute.micro_batch)

    def applied_to(self, config: TrainConfig) -> TrainConfig:
        """Return the run as this stage sees it, with no key left on `auto`."""
        data = replace(config.data, workers=self.workers, prefetch=self.prefetch)
        return replace(config, compute=self.compute, data=data, auto=())

    def smaller(self) -> Layout | None:
        """Return the layout to try if this one runs out of memory, or None if there is none."""
        found = self.below(self.footprint)
        is_smaller = found.memory.total < self.memory.total or found.compute.encode_chunk < self.compute.encode_chunk
        return found if is_smaller else None

    def below(self, too_large: Footprint) -> Layout:
        """Return the best layout that is clearly smaller than one that ran out of memory, or else the smallest."""
        budget = min(_SHRINK * too_large.estimated_bytes, self.memory.total)
        most_chunk = min(too_large.encode_chunk // 2, self.compute.encode_chunk)
        found = self.planner.best(budget, most_chunk=most_chunk)
        return replace(self, compute=replace(found.compute, compile=self.compute.compile))

    def uncompiled(self) -> Layout:
        """Return the same layout without the compiler."""
        return replace(self, compute=replace(self.compute, compile=False))

    def __str__(self) -> str:
        compute, blocks = self.compute, self.planner.workload.blocks
        shards = self.planner.hardware.ranks // compute.replicate
        parts = [f"micro_batch {compute.micro_batch} x {self.micro_steps}"]
        if self.planner.hardware.ranks > 1:
            parts.append(f"replicate {compute.replicate} x {plural(shards, 'shard')}")
        if shards > 1:
            parts.append(f"reshard_after_forward {str(compute.reshard_after_forward).lower()}")
            parts.append(f"defer_reduce {str(compute.defer_reduce).lower()}")
        if compute.checkpointing == "none" or compute.checkpointed_blocks is None:
            parts.append(f"checkpointing {compute.checkpointing}")
        else:
            parts.append(f"checkpointed_blocks {compute.checkpointed_blocks} of {blocks}")
        parts += [f"encode_chunk {compute.encode_chunk}", f"workers {self.workers}"]
        if compute.fp8_base and self.planner.workload.stage.lora is not None:
            is_used = stores_fp8(compute, self.planner.workload.stage, self.planner.hardware.ranks)
            parts.append("frozen weights in fp8" if is_used else "frozen weights sharded, and not in fp8")
        if compute.compile:
            parts.append("compiled")
        if self.idle_ranks:
            parts.append(f"no sample for {self.idle_ranks} of {self.planner.hardware.ranks} ranks")
        if self.bytes_between_nodes:
            parts.append(f"a rank sends {self.bytes_between_nodes / 1e9:.3g} GB a step to other nodes")
        return ", ".join(parts)


def choose_layout(config: TrainConfig, workload: StageCosts, hardware: Hardware) -> Layout:
    """Return the best layout that fits. If none does, return the smallest: the caller checks its `memory`."""
    fill = _GPU_FILL if hardware.has_gpus else _CPU_FILL
    return Planner(config, workload, hardware).best(fill * hardware.memory)


def decoders_for(cores: int) -> int:
    """Return the decoding processes of a rank on a GPU that has so many cores. One core is for the rank itself."""
    return max(1, min(cores - 1, MOST_DECODERS))


class Planner:
    """Compares the layouts of one stage."""

    def __init__(self, config: TrainConfig, workload: StageCosts, hardware: Hardware) -> None:
        self.workload, self.hardware = workload, hardware
        self._stage: StageConfig = workload.stage
        self._data = data_of(config.data, self._stage)
        given = compute_of(config.compute, self._stage)
        exact = given.exact if given.exact is not None else not hardware.has_gpus and given.replicate == 1
        self._given = replace(given, exact=exact, defer_reduce=given.defer_reduce and not exact)
        self._auto = auto_keys(config, self._stage)
        has_own_workers = self._stage.data is not None and self._stage.data.workers is not None
        self._may_use_fewer_workers = AT_MOST_WORKERS in config.auto and not has_own_workers
        if exact or not workload.counts_activations:
            self._auto &= {"workers", "prefetch"}
        self._part = math.ceil(self._stage.global_batch / hardware.ranks)
        if "compile" in self._auto:
            self._given = replace(self._given, compile=self._is_worth_compiling())

    def best(self, budget: float, most_chunk: float = math.inf) -> Layout:
        """Return the best layout that needs at most `budget` bytes, or else the smallest."""
        candidates = [self._with_least_recomputed(each, budget) for each in self._candidates()]
        fitting = [each for each in candidates if self.memory(each).total <= budget]
        if fitting:
            compute = min(fitting, key=self._rank)
        else:
            compute = min(candidates, key=lambda each: self.memory(each).total)
        if "encode_chunk" in self._auto and self.workload.has_learned_autoencoder:
            compute = replace(compute, encode_chunk=self._chunk(compute, budget, most_chunk))
        workers, prefetch = self._data.workers, self._data.prefetch
        if "workers" in self._auto and self.hardware.has_gpus:
            workers = min(decoders_for(self.hardware.cores), self._needed_decoders(compute))
        elif self._may_use_fewer_workers and self.hardware.has_gpus:
            workers = min(workers, self._needed_decoders(compute))
        if "prefetch" in self._auto and workers > 2:
            prefetch = max(2, _BATCHES_AHEAD // workers)
        return Layout(compute, workers, prefetch, self)

    @property
    def sample_s(self) -> float:
        """The time of one sample's arithmetic on a GPU, at the assumed MFU."""
        assert self.hardware.peak_tflops is not None
        return self.workload.sample_flops / (ASSUMED_MFU * self.hardware.peak_tflops * 1e12)

    def most_samples_per_s(self, micro_batch: int) -> float:
        """Return what one GPU takes at the assumed MFU."""
        return micro_batch / max(micro_batch * self.sample_s, LEAST_MICRO_STEP_S)

    def _is_worth_compiling(self) -> bool:
        """Each shape is compiled for itself. The casts of weights in fp8 cannot be compiled."""
        if not self.hardware.has_gpus or stores_fp8(self._given, self._stage, self.hardware.ranks):
            return False
        saved_s = _SAVED_BY_COMPILING * self._stage.steps * self._part * self.sample_s
        return saved_s > len(self.workload.largest_first) * self.workload.compile_s

    def _needed_decoders(self, compute: ComputeConfig) -> int:
        """Return how many keep up with a GPU. Each further one only holds decoded clips in the host's memory."""
        if self.hardware.peak_tflops is None:
            return MOST_DECODERS
        sample_cpu_s = max(_LEAST_SAMPLE_CPU_S, self.workload.largest_first[0].frames * _FRAME_CPU_S)
        return max(_FEW_DECODERS, math.ceil(self.most_samples_per_s(compute.micro_batch) * sample_cpu_s))

    def memory(self, compute: ComputeConfig) -> MemoryEstimate:
        """Return what one rank needs."""
        return self.workload.memory(compute, self.hardware.ranks)

    def bytes_between_nodes(self, compute: ComputeConfig) -> float:
        """Return the most that a rank sends to other nodes in a step."""
        nodes, ranks = self.hardware.nodes, self.hardware.ranks
        if len(nodes) == 1:
            return 0.0
        sent = self.workload.bytes_among_replicas(compute, ranks)
        if math.gcd(*nodes) % (ranks // compute.replicate):  # some group of shards spans nodes
            sent += self.workload.bytes_among_shards(compute, ranks)
        return sent

    def _candidates(self) -> Iterator[ComputeConfig]:
        """Yield every combination of the keys that divide the work."""
        given, ranks = self._given, self.hardware.ranks
        micro_batches, replicas = [given.micro_batch], [given.replicate]
        if "micro_batch" in self._auto:
            micro_batches = sorted({math.ceil(self._part / steps) for steps in range(1, self._part + 1)})
        if "replicate" in self._auto:
            within_node = math.gcd(*self.hardware.nodes)
            replicas = [ranks // shards for shards in range(within_node, ranks + 1, within_node) if not ranks % shards]
        for micro_batch, replicate in itertools.product(micro_batches, replicas):
            reshards, defers = [given.reshard_after_forward], [given.defer_reduce]
            if "reshard_after_forward" in self._auto and replicate < ranks:
                reshards = [False, True]
            if "defer_reduce" in self._auto and replicate < ranks:
                defers = [False, True]
            for reshard, defer in itertools.product(reshards, defers):
                yield replace(
                    given, micro_batch=micro_batch, replicate=replicate, reshard_after_forward=reshard,
                    defer_reduce=defer,
                )  # fmt: skip

    def _with_least_recomputed(self, compute: ComputeConfig, budget: float) -> ComputeConfig:
        """Recompute the fewest blocks with which it fits, or else all."""
        if not {"checkpointing", "checkpointed_blocks"} <= self._auto:
            return compute

        def fits(blocks: int) -> bool:
            return self.memory(replace(compute, checkpointed_blocks=blocks)).total <= budget

        return replace(compute, checkpointed_blocks=bisect.bisect_left(range(self.workload.blocks), True, key=fits))

    def _rank(self, compute: ComputeConfig) -> tuple[float, ...]:
        """The criteria of this module's docstring; less is better."""
        workload, ranks = self.workload, self.hardware.ranks
        recomputed = (compute.checkpointed_blocks or 0) / max(1, workload.blocks)
        samples = workload.micro_steps(compute, ranks) * compute.micro_batch
        return (
            self.bytes_between_nodes(compute),
            max(0, self._least_micro_batch - compute.micro_batch),
            compute.reshard_after_forward and compute.replicate < ranks,
            samples * (3 + recomputed),  # a backward pass costs two forward passes
            workload.bytes_among_shards(compute, ranks),
            -compute.micro_batch,
            compute.defer_reduce,
        )

    @cached_property
    def _least_micro_batch(self) -> int:
        if self.hardware.peak_tflops is None or "micro_batch" not in self._auto:
            return 1
        return min(self._part, math.ceil(LEAST_MICRO_STEP_S / self.sample_s))

    def _chunk(self, compute: ComputeConfig, budget: float, most: float) -> int:
        """The autoencoder runs before the network's pass, so it has the memory of the activations."""
        memory = self.memory(compute)
        room = max(budget - memory.total, 0) + memory.activations + memory.recompute
        pixels = min(_CHUNK_PIXELS, room / _AUTOENCODER_BYTES_PER_PIXEL)
        bucket = self.workload.largest_first[0]
        largest = max(1, int(min(most, pixels / (bucket.height * bucket.width))))
        frames = compute.micro_batch * self._stage.frames
        return math.ceil(frames / math.ceil(frames / largest))  # chunks of equal size, as far as they can be

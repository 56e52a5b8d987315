"""The machines that a stage runs on, as far as its layout depends on them."""

from __future__ import annotations

import itertools
import os
import socket
from dataclasses import dataclass
from typing import Any, NamedTuple

import torch.distributed as dist

from curation.machine import cpu_count
from model.training._groups import Ranks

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

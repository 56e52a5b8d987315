"""Divide a job's actors among several coordinators, each of which runs all stages on its fraction of the cluster."""

import math
import sys
from collections.abc import Sequence
from dataclasses import replace

from pipelines.job.execution.executor import Stage
from pipelines.job.resources.demands import Pool
from pipelines.job.resources.placement import Card
from pipelines.job.resources.share import Claim, Need, Share

CPUS_PER_COORDINATOR = 128
"""One is saturated by 240 CPUs on videos of 13 s (tests/benchmarks/clusters/cluster.py)."""
_SMALLEST_CARD_GB = 15.0
LEAST_GPUS = 2  # of a coordinator: what fails on one GPU is tried on another of its own
_CARDS_PER_COORDINATOR = 16  # then a card that only holds cheap models wastes at most a sixteenth


def coordinators_for(cpus: float) -> int:
    return max(1, math.ceil(cpus / CPUS_PER_COORDINATOR))


def coordinators_for_gpus(stages: Sequence[Stage], gpus: float) -> float:
    """How many coordinators can divide so many GPUs, without leaving a large fraction of them idle.

    Each needs every model. Where these may not fit on one card together, it must have enough cards to balance them.
    """
    footprints = [each.pool.footprint for each in stages if each.pool.footprint]
    if not footprints:
        return math.inf
    share_one = sum(each.share_of(Card(_SMALLEST_CARD_GB)) for each in footprints) <= 1
    return max(1, int(gpus) // (1 if share_one else _CARDS_PER_COORDINATOR))


def narrowest(stages: Sequence[Stage]) -> tuple[str, int]:
    """The stage that limits the number of coordinators, since each needs one of its actors; and that number.

    A pool that the spec has sized never gets more actors than in a single job.
    """
    sized = [(each.name, each.pool.most) for each in stages[:-1] if not (each.balanced or each.servers)]
    return min(sized, key=lambda pair: pair[1], default=(stages[0].name, sys.maxsize))


def divided(stages: Sequence[Stage], cpus: float, number: int) -> list[tuple[list[Stage], float]]:
    """For each of `number` coordinators, its stages and how many of the job's `cpus` it may use."""
    stages = [replace(each, servers=math.ceil(each.servers / number)) for each in stages]
    parts = [[replace(each, pool=_part(each.pool, index, number)) for each in stages] for index in range(number)]
    return [(part, part_of(Share(cpus), index, number).cpus) for index, part in enumerate(parts)]


def joint_claim(claims: Sequence[Claim | None]) -> Claim:
    """Return a job's claim from those of its coordinators. One that has not spoken yet counts as the first that has."""
    first = next(filter(None, claims), Claim())
    cpus, gpus, _ = zip(*(claim or first for claim in claims), strict=True)
    return Claim(_together(cpus), _together(gpus))


def _together(needs: Sequence[Need]) -> Need:
    return Need(*map(sum, zip(*needs, strict=True)))


def part_of(share: Share, index: int, number: int) -> Share:
    """Return one coordinator's part of a job's share. Each has a GPU, or its videos would wait for another job."""

    def part(amount: float) -> float:
        return amount if math.isinf(amount) else amount // number + (index < int(amount % number))

    return Share(max(1, part(share.cpus)), max(min(1, share.gpus), part(share.gpus)))


def _part(pool: Pool, place: int, number: int) -> Pool:
    def part(actors: int) -> int:
        return max(1, actors // number + (place < actors % number))

    between = None if pool.between is None else (part(pool.between[0]), part(pool.between[1]))
    return replace(pool, actors=part(pool.actors), between=between)

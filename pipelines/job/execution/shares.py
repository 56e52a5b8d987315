"""Divide a job's actors among several coordinators, each of which runs all stages on its fraction of the cluster."""

import math
from collections.abc import Sequence
from dataclasses import replace

from pipelines.job.execution.executor import Stage
from pipelines.job.execution.placement import Card
from pipelines.job.execution.pools import Pool, countable

CPUS_PER_COORDINATOR = 128
"""One is saturated by 240 CPUs on videos of 13 s (tests/benchmarks/cluster.py)."""
_SMALLEST_CARD_GB = 15.0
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

    A pool that the spec or a caption server has sized never gets more actors than in a single job.
    """
    source, *scoring, _ = stages
    sized = [source, *(each for each in scoring if not each.balanced or each.pool.between)]
    return min(((each.name, each.pool.most) for each in sized), key=lambda pair: pair[1])


def divided(stages: Sequence[Stage], cpus: float, number: int) -> list[tuple[list[Stage], float]]:
    """For each of `number` coordinators, its stages and how many of the job's `cpus` it may use."""
    source, *others = stages
    parts = [[replace(each, pool=_part(each.pool, k, number)) for each in others] for k in range(number)]
    readers = _fitted(source.pool, cpus - sum(map(_cpus, parts)), number)
    shares = [[replace(source, pool=_part(readers, k, number)), *part] for k, part in enumerate(parts)]
    spare = max(0.0, cpus - sum(map(_cpus, shares))) / number
    return [(share, _cpus(share) + spare) for share in shares]


def _cpus(stages: Sequence[Stage]) -> float:
    return sum(each.pool.actors * each.pool.cpus for each in stages)


def _part(pool: Pool, place: int, number: int) -> Pool:
    def part(actors: int) -> int:
        return max(1, actors // number + (place < actors % number))

    between = None if pool.between is None else (part(pool.between[0]), part(pool.between[1]))
    return replace(pool, actors=part(pool.actors), between=between)


def _fitted(readers: Pool, cpus: float, number: int) -> Pool:
    """The source actors make room for the first actor that every coordinator has in each of the other stages."""
    cpus = max(0.0, cpus)
    actors = max(number, min(readers.actors, round(cpus / readers.cpus)))
    return replace(readers, actors=actors, cpus=min(readers.cpus, countable(cpus / actors)))

"""Divide a job's actors among several coordinators, each of which runs all stages on its fraction of the cluster."""

import math
from collections.abc import Sequence
from dataclasses import replace

from pipelines.job.execution.executor import Stage
from pipelines.job.execution.pools import Pool, countable

CPUS_PER_COORDINATOR = 128
"""One is saturated by 240 CPUs on videos of 13 s (tests/benchmarks/cluster.py)."""


def coordinators_for(cpus: float) -> int:
    return max(1, math.ceil(cpus / CPUS_PER_COORDINATOR))


def narrowest(stages: Sequence[Stage]) -> tuple[str, int]:
    """The stage that limits the number of coordinators, since each needs one of its actors; and that number.

    A pool that the spec, the GPUs or a caption server have sized never gets more actors than in a single job.
    """
    source, *scoring, _ = stages
    sized = [source, *(each for each in scoring if not each.balanced or each.pool.between)]
    return min(((each.name, _most(each.pool)) for each in sized), key=lambda pair: pair[1])


def divided(stages: Sequence[Stage], cpus: float, number: int) -> list[tuple[list[Stage], float]]:
    """For each of `number` coordinators, its stages and how many of the job's `cpus` it may use."""
    source, *others = stages
    parts = [[replace(each, pool=_part(each.pool, k, number)) for each in others] for k in range(number)]
    readers = _fitted(source.pool, cpus - sum(map(_cpus, parts)), number)
    shares = [[replace(source, pool=_part(readers, k, number)), *part] for k, part in enumerate(parts)]
    spare = max(0.0, cpus - sum(map(_cpus, shares))) / number
    return [(share, _cpus(share) + spare) for share in shares]


def _most(pool: Pool) -> int:
    return pool.between[1] if pool.between else pool.actors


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

"""Size the pools that the spec leaves open by what their stages cost, so that no CPU waits for one stage."""

import math
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Load:
    """What is known of a pool.

    Attributes:
        cost: actor seconds per unit of work; the unit is the same for all pools.
        cpus, memory: of one actor.
        actors: how many it has.
        wanted: how many it has work for now.
        most: how many it can ever use.
    """

    cost: float
    cpus: float = 1.0
    memory: float = 0.0
    actors: int = 1
    wanted: float = math.inf
    most: float = math.inf


def targets(loads: Sequence[Load], cpus: float, memory: float = math.inf, *, overlap: bool = False) -> list[int]:
    """Actors per pool for the highest rate that fits; at least one each.

    `overlap`: an actor counts only for the time that it works, as where one operating system schedules them all.
    """

    def at(rate: float) -> list[int]:
        return [int(max(1, min(math.ceil(rate * load.cost - 1e-6), load.most))) for load in loads]

    busy = sum(load.cost * load.cpus for load in loads)
    if not busy:
        return at(0)
    low, high = 0.0, cpus / busy
    for _ in range(50):
        middle = (low + high) / 2
        low, high = (middle, high) if _fits(loads, at(middle), math.inf if overlap else cpus, memory) else (low, middle)
    return at(low)


def next_sizes(loads: Sequence[Load], cpus: float, memory: float, *, overlap: bool = False) -> list[int]:
    """A step towards `targets`. A pool grows only while work waits for it, and shrinks only to make room for that."""
    goals = targets(loads, cpus, memory, overlap=overlap)
    sizes = [max(load.actors, int(min(goal, load.wanted))) for load, goal in zip(loads, goals, strict=True)]
    if sizes != [load.actors for load in loads]:
        while not _fits(loads, sizes, math.inf if overlap else cpus, memory):
            largest = max(range(len(loads)), key=lambda k: sizes[k] - goals[k])
            if sizes[largest] <= goals[largest]:
                break
            sizes[largest] -= 1
    return sizes


def _fits(loads: Sequence[Load], sizes: Sequence[int], cpus: float, memory: float) -> bool:
    if sum(n * load.cpus for load, n in zip(loads, sizes, strict=True)) > cpus + 1e-6:
        return False
    return sum(n * load.memory for load, n in zip(loads, sizes, strict=True)) <= memory

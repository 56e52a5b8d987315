"""The built-in scorers, found in `curation/scorers/`: a file there, or a folder's `scorer.py`, adds a scorer."""

import graphlib
import importlib
import pkgutil
from collections.abc import Iterable
from functools import cache

from curation.scoring.column import Column
from curation.scoring.scorer import Scorer

SOURCE = "source"
"""The stage that decodes the source video. Its scorers are on unless `scores.motion` is off."""
STAGES = (SOURCE, "text", "flow", "captions", "images")
"""In order. `images` comes after `captions` so that CLIP is loaded once, for both frames and captions."""


class BuiltIn(Scorer):
    """A scorer that takes a whole segment at once, in the actor's own process."""

    batch = 64
    timeout_s = None


@cache
def built_in() -> tuple[Scorer, ...]:
    """All of them, in the order in which they run."""
    package = importlib.import_module("curation.scorers")
    listed = pkgutil.iter_modules(package.__path__, f"{package.__name__}.")
    names = [f"{each.name}.scorer" if each.ispkg else each.name for each in listed]
    found = [
        kind()
        for name in names
        for kind in vars(importlib.import_module(name)).values()
        if isinstance(kind, type) and issubclass(kind, Scorer) and kind.__module__ == name and kind.columns
    ]
    return tuple(sorted(in_order(found), key=lambda scorer: STAGES.index(scorer.stage)))


def columns_of(scorers: Iterable[Scorer]) -> dict[str, Column]:
    """Their columns, by the names in Parquet."""
    return {column.column: column for scorer in scorers for column in scorer.columns}


def inputs_of(scorer: Scorer, column: Column) -> tuple[str, ...]:
    """The columns that one is computed from, by their names in Parquet."""
    return tuple(name.replace(".", "_") for name in (*scorer.needs, *column.made_of))


def in_order(scorers: list[Scorer]) -> list[Scorer]:
    """Each after those whose columns it needs. Raises graphlib.CycleError."""
    place = {name: number for number, scorer in enumerate(scorers) for name in columns_of([scorer])}
    order = graphlib.TopologicalSorter[int](dict.fromkeys(range(len(scorers)), ()))
    for number, scorer in enumerate(scorers):
        needed = {place.get(name, number) for column in scorer.columns for name in inputs_of(scorer, column)}
        order.add(number, *sorted(needed - {number}))
    return [scorers[number] for number in order.static_order()]

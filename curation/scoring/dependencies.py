"""Which columns scorers give and read, and the order that follows from it."""

import graphlib
from collections.abc import Iterable

from curation.scoring.column import Column
from curation.scoring.scorer import Scorer, follows_crop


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


def recording_crops(*scorers: Scorer) -> tuple[Scorer, ...]:
    """Give the field `scored_on` to the columns of the scorers that see the crop, or read a column that did."""
    recorded: set[str] = set()
    for scorer in scorers:
        if follows_crop(scorer.frames) or recorded.intersection(scorer.needs):
            scorer.columns = tuple(column.recording_crop() for column in scorer.columns)
            recorded.update(columns_of([scorer]))
    return scorers

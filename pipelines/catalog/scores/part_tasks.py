"""A call on one part of a snapshot, which can be sent to another process."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pyarrow as pa

from curation.dataset.schema import Score
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores import part_cache
from pipelines.catalog.scores.part_cache import PartCache
from pipelines.catalog.scores.part_scores import PartScores

EMBEDDINGS = frozenset({"embedding", "copy_signature"})
"""The columns that are most of a row's bytes."""


class ClipsChanged(DatasetError):
    """A file of the dataset was replaced while a query read it."""

    @classmethod
    def of(cls, dataset: Dataset | str) -> ClipsChanged:
        """Return the error for this dataset."""
        return cls(f"{dataset} changed while its clips were being read; try again")


@dataclass(frozen=True)
class HeldPart(ClipPart):
    """A part that is kept in memory without its embeddings, because opening its files costs more than decoding them.

    Attributes:
        stamp: of a compacted file, as the part was listed.
    """

    cache: PartCache = field(kw_only=True)
    stamp: tuple[Any, ...] | None = None

    def read(self, columns: Sequence[str], encoded: Iterable[str] = ()) -> pa.Table:
        if not EMBEDDINGS.isdisjoint(columns):
            return self._from_files(columns)
        key = ("held", bool(self.corrections), self.uncommitted)  # a copy without these has the same cache
        held = [name for name in self.schema.names if name not in EMBEDDINGS]
        (table,) = self.cache.columns([key], lambda _: [self._from_files(held)])
        return table.select(list(dict.fromkeys(columns)))

    def take(self, rows: np.ndarray, columns: Sequence[str]) -> pa.Table:
        return self.read(columns).take(rows)

    def _from_files(self, columns: Sequence[str]) -> pa.Table:
        if not self.name:
            return self.schema.empty_table().select(list(dict.fromkeys(columns)))
        table = super().read(columns)
        if self.stamp is not None and Dataset(self.root).storage.stamps("clips").get(self.name) != self.stamp:
            raise ClipsChanged.of(self.root)
        return table


@dataclass(frozen=True)
class Task:
    """What a part is told of the whole dataset (see `PartScores`), and the arguments of the call on it.

    Attributes:
        rows: its places among all clips.
        schema_cache: for what all parts with the same columns share.
    """

    file: ClipPart
    cache: PartCache
    is_exploring: bool
    rows: slice
    wanted: tuple[Score, ...]
    gates: list[str]
    labels: dict[str, list[str]]
    schema_cache: PartCache
    arguments: tuple[Any, ...]


def run[T](task: Task, function: Callable[..., T]) -> T:
    """Call the function on the task's part."""
    part = PartScores(
        task.file,
        task.rows.stop - task.rows.start,
        task.cache,
        start=task.rows.start,
        wanted=task.wanted,
        gates=task.gates,
        labels=task.labels,
    )
    part.by_name = task.schema_cache.once("by name", lambda: part.by_name)  # it takes longer than many a call
    with part_cache.exploring(task.is_exploring):
        return function(part, *task.arguments)


def of_part(argument: Any, rows: slice) -> Any:
    """Return an argument of a call, narrowed to a part's rows if it can be."""
    if isinstance(argument, list):
        return [of_part(each, rows) for each in argument]
    return argument.of_part(rows) if hasattr(argument, "of_part") else argument

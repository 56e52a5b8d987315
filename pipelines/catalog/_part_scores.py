"""The scores of one file of a large dataset, as a task sees them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa

from curation.dataset.schema import Score
from curation.dataset.storage import Storage
from curation.decisions.by_part import reusable
from curation.decisions.columns import OTHER, WITHOUT_COLUMN, Column, filterable
from curation.decisions.ranks import first_digits
from curation.decisions.score_columns import Columns, columns_of, from_table, needed, recoded
from curation.decisions.score_table import ScoreTable
from pipelines.catalog import _part_cache
from pipelines.catalog.parts import ClipPart

_T = TypeVar("_T")


@dataclass(frozen=True)
class Task:
    """What a part is told of the whole dataset, and the call to make on it.

    Attributes:
        state: is another one once the file or its corrections change.
        rows: its places among all clips.
        wanted: the scores that are read together.
        gates, labels: those of all parts, so that a code means the same in each; empty while they are not known.
    """

    file: ClipPart
    state: str
    rows: slice
    wanted: tuple[Score, ...]
    gates: list[str]
    labels: dict[str, list[str]]
    arguments: tuple[Any, ...]


def run(task: Task, function: Callable[..., _T]) -> _T:
    """Call the function on the task's part."""
    return function(PartScores(task), *task.arguments)


class PartScores(ScoreTable):
    """A `ScoreTable` that reads nothing until it is asked, and has no DuckDB: most tasks need a column or two."""

    def __init__(self, task: Task) -> None:
        self.task, self.storage, self.clip_schema = task, Storage(task.file.root), task.file.schema
        self.start, self.clips = task.rows.start, task.rows.stop - task.rows.start
        self.starts, self.known, self.labels = np.array([0, self.clips]), task.wanted, dict(task.labels)
        self.measured, self._answers = {}, {}

    @cached_property
    def filterable(self) -> tuple[Score, ...]:  # type: ignore[override]
        return filterable(self.clip_schema)

    @cached_property
    def columns(self) -> Columns:  # type: ignore[override]
        return self.read_columns(models=False)

    def read_columns(self, *, models: bool) -> Columns:
        """The wanted scores. `models`: with the names of their models, which take as long to read as the values."""
        scores = [score for score in self.known if not isinstance(score, Column)]
        names = [name for name in needed(scores) if models or not name.endswith("_model")]
        texts = {name for name in names if self.clip_schema.field(name).type == pa.string()}
        found = from_table(self.task.file.read(names, encoded=texts), scores)
        if self.task.gates:
            found.gate, found.gates = recoded(found.gate, found.gates, self.task.gates), self.task.gates
        for name in found.labels.keys() & self.labels.keys():
            codes = found.values[name].astype(np.min_scalar_type(len(self.labels[name])))
            found.values[name] = recoded(codes, found.labels[name], self.labels[name])
        self.labels = found.labels | self.labels
        for column in (score for score in self.known if isinstance(score, Column)):
            self._add_column(found, column)
        return found

    def score(self, name: str) -> Score:
        """Of the scores, only the wanted ones can be asked for; plain columns are read now."""
        found = next(each for each in (*self.known, *self.filterable, *WITHOUT_COLUMN.values()) if each.name == name)
        if isinstance(found, Column) and name not in self.columns.values:
            self._add_column(self.columns, found)
        return found

    def _frequent(self, name: str) -> list[str]:
        return [label for label in self.task.labels[name] if label != OTHER]

    def part(self, number: int, names: Sequence[str]) -> pa.Table:
        return self.task.file.read(names)

    def reused(self, function: Callable[..., _T], *arguments: Any) -> _T:
        task = self.task
        wanted = [score.name for score in task.wanted]
        return self._reused(function, arguments, wanted, task.gates, task.labels)

    def shared(self, function: Callable[..., _T], *arguments: Any) -> _T:
        return self._reused(function, arguments)

    def _reused(self, function: Callable[..., _T], arguments: tuple[Any, ...], *context: Any) -> _T:
        call = (function.__module__, function.__name__, arguments, *context)
        result: _T = _part_cache.reused(self.storage, self.task.state, call, lambda: function(self, *arguments))
        return result


@reusable
def count_clips(part: PartScores) -> dict[str, Any]:
    """The first call on a part, which does not know its rows yet."""
    columns = part.columns
    return {"clips": len(columns), "ungated": int(np.count_nonzero(columns.gate == 0)), "gates": columns.gates}


@reusable
def survey(part: PartScores) -> dict[str, dict[str, Any]]:
    """For each wanted score, what does not depend on a rule."""
    columns = part.read_columns(models=True)
    found = {}
    for score in part.known:
        values = [columns.values[name] for name in columns_of(score)]
        is_absent = values[0] == 0 if score.kind == "label" else np.isnan(values[0])
        told = columns.provenance[score.name]
        found[score.name] = {
            "provenance": vars(told) | {"models": dict(told.models), "errors": dict(told.errors)},
            "unscored": int(np.count_nonzero(is_absent & (columns.gate == 0))),
            "labels": part.labels.get(score.name, []),
            "digits": [first_digits(each) for each in values] if told.scored and score.kind != "label" else [],
        }
    return found

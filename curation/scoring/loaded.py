"""A scorer with its models loaded, whose results are checked and turned into columns."""

import copy
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa

from curation.errors import CannotScore
from curation.scoring.batching import Batches
from curation.scoring.column import Column, failure, stored_value
from curation.scoring.plan import Task
from curation.scoring.scorer import Context, Scorer


class Loaded:
    """`score` gives a result for each clip, in batches that fit the GPU, and raises what the scorer raises."""

    def __init__(self, scorer: Scorer, columns: Sequence[Column], context: Context) -> None:
        self.scorer, self._columns = copy.copy(scorer), columns  # the declaration stays free of models
        weights = [Path(path).expanduser() for path in scorer.weights]
        self.scorer.setup(replace(context, columns=[column.column for column in columns], weights=weights))
        self.score = partial(Batches(scorer.batch, scorer.name).map, self.scorer.score)

    def row_of(self, result: Any) -> dict[str, Any]:
        """Return the value or the error of each column."""
        row: dict[str, Any] = {}
        for column in self._columns:
            try:
                if isinstance(result, Mapping):
                    row |= {field.name: _fitted(field, result) for field in column.beside if field.name in result}
                row[column.column] = stored_value(column, self._value(column, result))
            except CannotScore as error:
                row[f"{column.column}_error"] = str(error.reason)
        return row

    def _value(self, column: Column, result: Any) -> Any:
        if isinstance(result, Mapping):
            if reason := result.get(f"{column.column}_error"):
                raise CannotScore(reason, reason)
            return result.get(column.name, result.get(column.column))
        if len(self.scorer.columns) > 1 and not isinstance(result, CannotScore):
            raise failure("wrong_type", f"expected a dict by column name, got {type(result).__name__}")
        return result


def load(task: Task, context: Context, models: dict[str, Any]) -> Loaded:
    """Set a task's scorer up. `models`: those that this process has loaded, by role; new ones are added."""
    for role, choice in task.choices.items():
        if role not in models:
            models[role] = task.scorer.load_role(choice, context)
    return Loaded(task.scorer, task.columns, replace(context, models={role: models[role] for role in task.choices}))


def _fitted(field: pa.Field, result: Mapping[str, Any]) -> Any:
    try:
        return pa.scalar(result[field.name], field.type).as_py()
    except ValueError, TypeError:
        raise failure("wrong_type", f"{field.name} must be {field.type}") from None

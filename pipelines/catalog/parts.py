"""A dataset part by part: each file of `clips/` is one part, and one task.

    for kept in over_parts(count_kept, clip_parts(dataset), threshold, step="counting"):
        ...

A part has whole rows, but not always whole videos: the last video of a file may continue in the next one.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from operator import length_hint
from typing import Any, TypeVar

import pyarrow as pa

from curation.dataset.storage import Storage
from curation.decisions.score_columns import THREADS
from pipelines.catalog._column_reader import read_columns
from pipelines.catalog.corrected_rows import CorrectedRows
from pipelines.catalog.dataset import Dataset, is_compacted
from pipelines.catalog.edits import Edits
from workers.tasks import each

SMALL_FILES = 8
"""A dataset with up to so many files of `clips/`, a million clips, is handled in one piece."""

_T = TypeVar("_T")
Show = Callable[[str, int, int], None]
"""Is told a step, how many of its parts are done, and how many there are."""


def _quiet(step: str, done: int, parts: int) -> None:
    pass


_show: ContextVar[Show] = ContextVar("show", default=_quiet)


@dataclass(frozen=True)
class ClipPart:
    """One file of `clips/`. It holds no rows, so it can be sent to a task.

    Attributes:
        root: of the dataset.
        schema: of all clips of the dataset.
        corrections: the dataset's, if they change this part.
    """

    root: str
    name: str
    schema: pa.Schema
    corrections: CorrectedRows | None = None

    def read(self, columns: Sequence[str], encoded: Collection[str] = ()) -> pa.Table:
        """These columns, with the corrections applied. Nothing else is read, also on a store. Raises SchemaError.

        `encoded`: text columns with few values, which may be given as dictionaries. That is several times as fast.
        """
        names = dict.fromkeys([*columns, "clip_id"] if self.corrections else columns)
        wanted = pa.schema(map(self.schema.field, names), self.schema.metadata)
        table = read_columns(Storage(self.root), self.name, wanted, () if self.corrections else encoded)
        return self.corrections.applied(table).select(list(dict.fromkeys(columns))) if self.corrections else table


def is_large_table(files: int) -> bool:
    """Whether a table that has, or will have, so many compacted files is handled file by file."""
    return files > SMALL_FILES


def is_large(dataset: Dataset) -> bool:
    """Whether the dataset is handled part by part. One that a job is adding to has no parts yet."""
    clips, sources = dataset.part_files("clips"), dataset.part_files("sources")
    return all(map(is_compacted, [*clips, *sources])) and is_large_table(len(clips))


def clip_parts(dataset: Dataset, edits: Edits | None = None) -> list[ClipPart]:
    """The parts of a compacted dataset, in order."""
    schema = dataset.clip_schema()
    parts = [ClipPart(dataset.storage.uri, name, schema) for name in dataset.part_files("clips")]
    if not (corrections := CorrectedRows(dataset, edits)):
        return parts
    changed = over_parts(_is_corrected, parts, corrections, step="finding corrected clips")
    return [replace(part, corrections=corrections) if yes else part for part, yes in zip(parts, changed, strict=True)]


def _is_corrected(part: ClipPart, corrections: CorrectedRows) -> bool:
    return corrections.changes(part.read(["clip_id"])["clip_id"])


def over_parts(
    function: Callable[..., _T], parts: Iterable[Any], *arguments: Any, step: str, number: int | None = None
) -> Iterator[_T]:
    """`function(part, *arguments)` for each part, in order: as Ray tasks where there is a cluster, else in threads.

    `step` names the work for `showing`. `number`: of the parts, if they are made one by one.
    """
    show, number = _show.get(), length_hint(parts) if number is None else number
    if number == 1:  # it is over at once
        show = _quiet
    show(step, 0, number)
    for done, result in enumerate(each(function, ((part, *arguments) for part in parts), local_threads=THREADS), 1):
        show(step, done, number)
        yield result


@contextmanager
def showing(show: Show) -> Iterator[None]:
    """In this block, `over_parts` reports its progress."""
    token = _show.set(show)
    try:
        yield
    finally:
        _show.reset(token)

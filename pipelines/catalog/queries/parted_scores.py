"""All scores of a dataset for a decision or a report. A small one is one part in memory, a large one many in tasks."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import chain
from typing import Any, TypeVar

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.schema import CLIPS, Score
from curation.dataset.storage import Storage
from curation.decisions.by_part import ClipSet, Scores, stored_rows
from curation.decisions.part_scores import PartScores
from curation.decisions.score_table import ScoreTable, connect, text
from curation.decisions.statistics import open_sources
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.sets import read_set
from pipelines.catalog.queries.cache import Catalog
from pipelines.catalog.queries.snapshot import Stamps, current_files, readable
from pipelines.catalog.rows import part_cache
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.parts import ClipPart, clip_parts, is_large, joined_parts, over_parts
from pipelines.catalog.tables.local_files import current_source_files

_T = TypeVar("_T")
_MEMORY_LIMIT = "1500MB"  # of DuckDB; what it sorts beyond that goes to a temporary folder
_LIVE_SOURCES = "sources/part-live-"


def whole_scores(catalog: Catalog, *, every_score: bool = False) -> Scores:
    """The dataset as it is now. The caller holds `catalog.lock` while it asks. Raises DatasetError or SchemaError.

    `every_score`: statistics are to follow, for which a small dataset is best read in one go.
    """
    if is_large(catalog.dataset):
        return PartedScores(catalog.dataset, catalog.edits)
    return catalog.now().all_scores if every_score else catalog.now().scores


def forget_parts(dataset: Dataset) -> None:
    """Delete what is stored of files that are gone: it may quote their error messages."""
    if is_large(dataset):
        PartedScores(dataset, Edits(dataset))
    else:
        part_cache.sweep(dataset.storage)


@dataclass(frozen=True)
class _Task:
    """What a part is told of the whole dataset (see `PartScores`), and the arguments of the call on it.

    Attributes:
        state: is another one once the part's files or its corrections change.
        rows: its places among all clips.
    """

    file: ClipPart
    state: str
    rows: slice
    wanted: tuple[Score, ...]
    gates: list[str]
    labels: dict[str, list[str]]
    arguments: tuple[Any, ...]


def run(task: _Task, function: Callable[..., _T]) -> _T:
    """Call the function on the task's part."""
    part = PartScores(
        [task.file],
        [0, task.rows.stop - task.rows.start],
        task.file.schema,
        start=task.rows.start,
        wanted=task.wanted,
        gates=task.gates,
        labels=task.labels,
        cache=partial(part_cache.reused, Storage(task.file.root), task.state),
    )
    return function(part, *task.arguments)


class PartedScores(Scores):
    """The clips of a large dataset as of its creation. Each call on a part is a task, and no clip stays in memory."""

    def __init__(self, dataset: Dataset, edits: Edits) -> None:
        super().__init__()
        self._dataset, self._edits, self._stamps = dataset, edits, current_files(dataset, edits)
        with readable(dataset):
            self._files = clip_parts(dataset, edits)
        if any(name.startswith(_LIVE_SOURCES) for name in self._stamps):
            _ = self.con  # later, it would have the videos that the job commits meanwhile
        self._schema = self._files[0].schema
        self._extra_columns = pa.schema(list(self._schema)[len(CLIPS) :]).serialize().to_pybytes()
        self._states = [self._state(each) for each in self._files]
        part_cache.sweep(dataset.storage, set(self._states))
        self.sets, self.joined_parts = partial(read_set, dataset, edits=edits), joined_parts(self._files)
        self._gathered: dict[str, str] = {}  # by relation, the call whose tables its file holds
        self._count(self._schema, len(self._files))

    def _state(self, file: ClipPart) -> str:
        corrections = _corrections(self._stamps) if file.corrections else None
        stamps = [(name, self._stamps.get(f"clips/{name}")) for name in file.names]
        return part_cache.state_of(stamps, file.uncommitted, self._extra_columns, corrections)

    def map(
        self,
        function: Callable[..., _T],
        *arguments: Any,
        step: str,
        columns: Iterable[str] = (),
        only: ClipSet | None = None,
    ) -> Iterator[_T]:
        """As `Scores.map`. Raises DatasetError if the dataset has changed since this was created."""
        wanted = tuple({score.name: score for score in map(self._score_of.__getitem__, sorted(columns))}.values())
        labels = {score.name: self.labels[score.name] for score in wanted if score.name in self.labels}
        rows = list(map(slice, self.part_starts, self.part_starts[1:]))
        numbers = [number for number, its in enumerate(rows) if only is None or only.of_part(its)]

        def tasks() -> Iterator[_Task]:
            for number in numbers:
                own = tuple(_of_part(each, rows[number]) for each in arguments)
                yield _Task(self._files[number], self._states[number], rows[number], wanted, self.gates, labels, own)

        try:
            yield from over_parts(run, tasks(), function, step=step, number=len(numbers))
        except Exception:
            self._check_files()  # which would explain any failure
            raise
        self._check_files()

    def _check_files(self) -> None:
        """Files that a job has added since do no harm, nor do its files of `sources/`, which it merges."""
        now = current_files(self._dataset, self._edits)
        read = {name: stamp for name, stamp in self._stamps.items() if not name.startswith(_LIVE_SOURCES)}
        if not read.items() <= now.items() or _corrections(now) != _corrections(self._stamps):
            raise DatasetError(f"{self._dataset} changed while its clips were being read; try again")

    @cached_property
    def _folder(self) -> tempfile.TemporaryDirectory[str]:
        return tempfile.TemporaryDirectory(prefix="clipmill-")

    @cached_property
    def con(self) -> duckdb.DuckDBPyConnection:  # type: ignore[override]  # a cached property can be set
        con = connect(memory_limit=_MEMORY_LIMIT)
        with readable(self._dataset):
            open_sources(con, current_source_files(self._dataset, self._folder.name))
        return con

    @contextmanager
    def gathered(
        self, relation: str, function: Callable[..., pa.Table], *arguments: Any, step: str, columns: Iterable[str] = ()
    ) -> Iterator[None]:
        """As `Scores.gathered`. The file stays, for the next block that asks the same."""
        path, call = f"{self._folder.name}/{relation}.parquet", part_cache.digest_of(function, arguments)
        if self._gathered.pop(relation, None) != call:
            tables = self.map(function, *arguments, step=step, columns=columns)
            first = next(tables)
            with pq.ParquetWriter(path, first.schema, compression="lz4", use_dictionary=False) as writer:
                for table in chain([first], tables):
                    writer.write_table(table)
        self._gathered[relation] = call
        self.con.execute(f"CREATE OR REPLACE VIEW {relation} AS FROM read_parquet({text(path)})")
        yield

    def rows(self, places: Iterable[int], *, embeddings: bool = True) -> list[dict[str, Any]]:
        wanted = [place for place in places if 0 <= place < self.clips]
        if not wanted:
            return []
        names = [name for name in self._schema.names if embeddings or name not in ("embedding", "copy_signature")]
        table = pa.concat_tables(stored_rows(self, ClipSet.at(self.clips, [np.array(wanted)]), names))
        clips = ScoreTable(table.drop_columns("place").replace_schema_metadata(CLIPS.metadata), scores=())
        found = clips.rows(np.searchsorted(table["place"].to_numpy(), wanted).tolist(), embeddings=embeddings)
        return [row | {"place": place} for row, place in zip(found, wanted, strict=True)]


def _corrections(files: Stamps) -> Stamps:
    return {name: stamp for name, stamp in files.items() if not name.startswith(("clips/", "sources/"))}


def _of_part(argument: Any, rows: slice) -> Any:
    if isinstance(argument, list):
        return [_of_part(each, rows) for each in argument]
    return argument.of_part(rows) if hasattr(argument, "of_part") else argument

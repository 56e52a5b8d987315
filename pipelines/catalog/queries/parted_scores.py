"""The clips of a dataset of any size, for queries. Each file is a part, and each call on a part is a task."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any, Protocol, TypeVar, cast

import duckdb
import numpy as np
import pyarrow as pa

from curation.dataset.schema import CLIPS, Score
from curation.storage.store_cache import SMALL_BYTES, as_listed
from pipelines.catalog.dataset import Dataset, DatasetError, is_segment
from pipelines.catalog.decisions.sets import read_set
from pipelines.catalog.queries.database import Database
from pipelines.catalog.queries.stamps import Stamps, readable, table_files
from pipelines.catalog.rows import part_cache
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.part_cache import PartCache
from pipelines.catalog.rows.parts import ClipPart, clip_parts, is_large, joined_parts
from pipelines.catalog.scores.by_part import EMBEDDINGS, Scores
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, digest_of, score_of
from pipelines.catalog.tables.tasks import over_parts

_T = TypeVar("_T")
_LIVE_SOURCES = "sources/part-live-"


class ClipsChanged(DatasetError):
    """A file of the dataset was replaced while a query read it."""

    @classmethod
    def of(cls, dataset: Dataset | str) -> ClipsChanged:
        """Return the error for this dataset."""
        return cls(f"{dataset} changed while its clips were being read; try again")


class _Catalog(Protocol):
    """What is needed here of `Catalog`, which builds on this module."""

    def now(self) -> Any: ...


def whole_scores(catalog: _Catalog, *, every_score: bool = False) -> Scores:
    """The dataset as it is now. Raises DatasetError or SchemaError.

    `every_score`: statistics are to follow, so all scores are read in one pass.
    """
    scores: Scores = catalog.now().parts
    if every_score:
        scores.read(score.name for score in scores.known)
    return scores


def forget_parts(dataset: Dataset) -> None:
    """Delete what is stored of files that are gone: it may quote their error messages."""
    if is_large(dataset):
        PartedScores(dataset, Edits(dataset))
    else:
        part_cache.sweep(dataset.storage)


@dataclass(frozen=True)
class _HeldPart(ClipPart):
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
class _Task:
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
        cache=task.cache,
    )
    part.by_name = task.schema_cache.once("by name", lambda: part.by_name)  # it takes longer than many a call
    with part_cache.exploring(task.is_exploring):
        return function(part, *task.arguments)


class PartedScores(Scores):
    """The clips of a dataset as of its creation. No clip stays in memory, except in the cache of recent results.

    Attributes:
        clip_files: its parts.
        states: for each part, a name that changes with its rows.
    """

    def __init__(self, dataset: Dataset, edits: Edits) -> None:
        super().__init__()
        self._dataset = dataset
        with as_listed(), readable(dataset):
            corrections_stamp, before = edits.refresh().corrections_stamp, table_files(dataset)
            self.clip_files = clip_parts(dataset, edits)
            self._stamps = table_files(dataset) | before  # a running job may have added files meanwhile
        self._database = Database(dataset)
        self._has_failed = False
        if any(name.startswith(_LIVE_SOURCES) for name in self._stamps):
            self._database.connection()  # later, it would have the videos that the job commits meanwhile
        self._open_parts(corrections_stamp)
        self.sets, self.joined_parts = partial(read_set, dataset, edits=edits), joined_parts(self.clip_files)
        self.tagged = edits.tagged
        self._count(self._parts[0].schema, len(self._parts))

    def _open_parts(self, corrections_stamp: tuple[Any, ...]) -> None:
        storage, stores = self._dataset.storage, is_large(self._dataset)
        files = self.clip_files or [ClipPart(storage.uri, "", CLIPS)]
        extra_columns = pa.schema(list(files[0].schema)[len(CLIPS) :]).serialize().to_pybytes()
        state_of = part_cache.state_of if stores else digest_of
        states = self.states = list[str]()
        for file in files:
            stamps = [(name, self._stamp(name)) for name in file.names if name]
            states.append(state_of(stamps, file.uncommitted, extra_columns, file.corrections and corrections_stamp))
        sources = [item for item in self._stamps.items() if item[0].startswith("sources/")]
        whole = state_of(list(map(part_cache.without_code, states)), sources)
        if stores:
            part_cache.sweep(storage, {whole, *states})
        self.results = PartCache(storage.uri, whole, stores=stores)
        self._schema_cache = PartCache(storage.uri, digest_of(extra_columns), stores=False)
        self._caches = [PartCache(storage.uri, state, stores=stores) for state in states]
        self._parts = list(map(self._held_if_small, files, self._caches))
        in_place = [f"clips/{part.name}" for part in self._parts if not isinstance(part, _HeldPart)]
        if storage.is_local:  # elsewhere, DuckDB reads copies
            in_place += [name for name in self._stamps if name.startswith("sources/")]
        self._in_place: Stamps = {name: self._stamps[name] for name in in_place if not name.startswith(_LIVE_SOURCES)}

    def _stamp(self, name: str) -> tuple[Any, ...]:
        if (stamp := self._stamps.get(f"clips/{name}")) is None:
            raise ClipsChanged.of(self._dataset)
        return stamp

    def _held_if_small(self, file: ClipPart, cache: PartCache) -> ClipPart:
        if is_segment(file.name):
            return _HeldPart(**vars(file), cache=cache)
        size_bytes, *_ = stamp = self._stamp(file.name)
        if self._dataset.storage.is_local or size_bytes > SMALL_BYTES:
            return file
        return _HeldPart(**vars(file), cache=cache, stamp=stamp)

    def map(
        self,
        function: Callable[..., _T],
        *arguments: Any,
        step: str,
        columns: Iterable[str] = (),
        only: ClipSet | None = None,
    ) -> Iterator[_T]:
        """As `Scores.map`. Raises DatasetError if a file that it reads has been replaced since this was created."""
        scores = (score_of(self.by_name, column) for column in sorted(columns))
        wanted = tuple({score.name: score for score in scores}.values())
        labels = {score.name: self.labels[score.name] for score in wanted if score.name in self.labels}
        rows, is_exploring = self.part_rows(), part_cache.is_exploring()
        numbers = [number for number, its in enumerate(rows) if only is None or only.of_part(its)]

        def tasks() -> Iterator[_Task]:
            for number in numbers:
                own = tuple(_of_part(each, rows[number]) for each in arguments)
                part = self._parts[number], self._caches[number], is_exploring, rows[number]
                yield _Task(*part, wanted, self.gates, labels, self._schema_cache, own)

        try:
            yield from over_parts(run, tasks(), function, step=step, number=len(numbers))
        except (OSError, ValueError, LookupError) as error:
            if isinstance(error, ClipsChanged) or self._has_lost(self._stamps):  # which would explain any failure
                self._has_failed = True
                raise ClipsChanged.of(self._dataset) from error
            raise
        if self._has_lost({name: stamp for name, stamp in self._in_place.items() if name.startswith("clips/")}):
            raise ClipsChanged.of(self._dataset)

    def is_replaced(self) -> bool:
        """Whether a file that it would read has been replaced or deleted. Files that a job has added do no harm."""
        return self._has_failed or self._has_lost(self._in_place)

    def _has_lost(self, files: Stamps) -> bool:
        lasting = {name: stamp for name, stamp in files.items() if not name.startswith(_LIVE_SOURCES)}
        return bool(lasting) and not lasting.items() <= table_files(self._dataset).items()

    @cached_property
    def con(self) -> duckdb.DuckDBPyConnection:  # type: ignore[override]  # a cached property can be set
        """Each thread that uses it has a connection of its own."""
        return cast("duckdb.DuckDBPyConnection", self._database)

    @contextmanager
    def gathered(
        self, relation: str, function: Callable[..., pa.Table], *arguments: Any, step: str, columns: Iterable[str] = ()
    ) -> Iterator[None]:
        """As `Scores.gathered`. The file of several parts stays, for the next block that asks the same."""
        if len(self._parts) == 1:
            block = super().gathered(relation, function, *arguments, step=step, columns=columns)
        else:
            tables = self.map(function, *arguments, step=step, columns=columns)
            block = self._database.on_disk(relation, tables, digest_of(function, arguments))
        with block:
            yield


def _of_part(argument: Any, rows: slice) -> Any:
    if isinstance(argument, list):
        return [_of_part(each, rows) for each in argument]
    return argument.of_part(rows) if hasattr(argument, "of_part") else argument

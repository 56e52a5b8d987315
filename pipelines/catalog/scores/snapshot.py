"""A dataset's tables at one moment. Nothing else opens them for queries.

Each file of clips is a *part*. `Snapshot.map` calls a function `f(part, ...)` on the `PartScores` of each, as a task,
and the caller adds up the results. A clip's *place* is its row number in a snapshot. It means nothing in another one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Self, cast

import numpy as np
import pyarrow as pa

from curation.dataset.column_reader import without_halves
from curation.dataset.large_columns import reordered
from curation.dataset.schema import CLIPS, Score, scores_of
from curation.rules.columns import CROPPED, DERIVED, MASKED, OTHER, WITHOUT_COLUMN, Column, filterable, precision
from curation.storage.store_cache import SMALL_BYTES, as_listed
from pipelines.catalog.dataset import Dataset, check_is_dataset, is_segment
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.parts import ClipPart, clip_parts, is_large, joined_parts
from pipelines.catalog.scores import part_cache
from pipelines.catalog.scores.clip_set import ClipSet, Spaced
from pipelines.catalog.scores.database import Database, LocalTables, join_edits
from pipelines.catalog.scores.part_cache import PartCache
from pipelines.catalog.scores.part_scores import PartScores, Results, digest_of, lasting, reusable, score_of
from pipelines.catalog.scores.part_tasks import EMBEDDINGS, ClipsChanged, HeldPart, Task, of_part, run
from pipelines.catalog.scores.ranks import CountedRanks, select
from pipelines.catalog.scores.score_columns import (
    Provenance,
    columns_of,
    most_first,
    nullable,
    sorted_codes,
    value_counts,
    whole_us,
)
from pipelines.catalog.scores.stamps import CORRECTIONS, Stamps, current_files, readable, table_files
from pipelines.catalog.scores.survey import Survey, group_of, survey_part
from pipelines.catalog.tables.tasks import over_parts

if TYPE_CHECKING:
    import duckdb


_LIVE_SOURCES = "sources/part-live-"
_FREQUENT = 12  # values of a text column that are counted one by one
_TEXTS_READ = 200_000  # to find those; evenly spaced ones where there are more
_SAMPLED_ABOVE = 1 << 20  # clips; up to here, exact counts follow a slider
_SAMPLE_CLIPS = 1 << 18  # at most, and at least half as many


@dataclass(frozen=True)
class Measured:
    """How many clips have a score, have an error instead, or were never looked at; and how many have no score though
    no gate stopped them."""

    scored: int
    failed: int
    not_measured: int
    unscored: int


class Snapshot:
    """The clips and sources as of its creation, with the manual corrections applied. Any thread may query it.

    It holds sums over the parts. No clip stays in memory, except in the cache of recent results.

    Attributes:
        files: what it was made from.
        clip_files: its parts.
        states: for each part, a name that changes with its rows.
        con: has the relation `sources`. Each thread that uses it has a connection of its own.
        ungated: the clips that no gate stopped.
        us: the duration of all clips, in microseconds.
        gates, labels: what the codes of every part stand for, from 1 on.
        measured: of the scores that were read.
        known: the scores that statistics describe.
        filterable: every score and column that a rule can name.
        joined_parts: the stored rows that a join has taken out, each after the id of the clip that has its frames.
        part_starts: the place of each part's first clip, and the number of clips.
        results: what is kept of earlier queries on all these clips.
        sample: by value column that was read, its values in a uniform sample; empty without `sample_stride`.
    """

    def __init__(self, dataset: Dataset, edits: Edits | None = None) -> None:
        """Raises DatasetError if there is no such dataset, and SchemaError if its tables cannot be read."""
        self.dataset, self.edits = dataset, edits or Edits(dataset)
        with as_listed():
            self.files = current_files(dataset, self.edits)
            check_is_dataset(dataset)
            with readable(dataset):
                self.clip_files = clip_parts(dataset, self.edits)
                self._stamps = table_files(dataset) | self.files  # a running job may have added files meanwhile
        corrections_stamp = self._stamps.pop(CORRECTIONS, ())
        self._database = Database(dataset)
        self.con = cast("duckdb.DuckDBPyConnection", self._database)
        if any(name.startswith(_LIVE_SOURCES) for name in self._stamps):
            self._database.connection()  # later, it would have the videos that the job commits meanwhile
        self.joined_parts = joined_parts(self.clip_files)
        self.gates: list[str] = []
        self.labels: dict[str, list[str]] = {}
        self.sample: dict[str, np.ndarray] = {}
        self._provenance: dict[str, Provenance] = {}
        self._ranks: dict[str, CountedRanks] = {}
        self._answers: dict[Hashable, Any] = {}  # apart from `results`, which may evict an answer
        self._has_failed = False
        self._open_parts(corrections_stamp)
        self._count()

    def _open_parts(self, corrections_stamp: tuple[Any, ...]) -> None:
        storage, stores = self.dataset.storage, is_large(self.dataset)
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
        self.results: Results = PartCache(storage.uri, whole, stores=stores)
        self._schema_cache = PartCache(storage.uri, digest_of(extra_columns), stores=False)
        self._caches = [PartCache(storage.uri, state, stores=stores) for state in states]
        self._parts = list(map(self._held_if_small, files, self._caches))
        in_place = [f"clips/{part.name}" for part in self._parts if not isinstance(part, HeldPart)]
        if storage.is_local:  # elsewhere, DuckDB reads copies
            in_place += [name for name in self._stamps if name.startswith("sources/")]
        self._in_place: Stamps = {name: self._stamps[name] for name in in_place if not name.startswith(_LIVE_SOURCES)}

    def _stamp(self, name: str) -> tuple[Any, ...]:
        if (stamp := self._stamps.get(f"clips/{name}")) is None:
            raise ClipsChanged.of(self.dataset)
        return stamp

    def _held_if_small(self, file: ClipPart, cache: PartCache) -> ClipPart:
        if is_segment(file.name):
            return HeldPart(**vars(file), cache=cache)
        size_bytes, *_ = stamp = self._stamp(file.name)
        if self.dataset.storage.is_local or size_bytes > SMALL_BYTES:
            return file
        return HeldPart(**vars(file), cache=cache, stamp=stamp)

    def _count(self) -> None:
        schema = self.clip_schema = self._parts[0].schema
        self.known = scores_of(schema)
        self.filterable = filterable(schema)
        self.by_name = WITHOUT_COLUMN | {each.name: each for each in (*self.filterable, *self.known)}
        self.part_starts = [0] * (len(self._parts) + 1)
        counted = list(self.map(_count_clips, step="counting clips"))
        self.part_starts = [0, *accumulate(each["clips"] for each in counted)]
        self.clips = self.part_starts[-1]
        self.ungated: int = sum(each["ungated"] for each in counted)
        self.us: int = sum(each["us"] for each in counted)
        self.gates = sorted({gate for each in counted for gate in each["gates"]})
        self.measured = dict.fromkeys(WITHOUT_COLUMN, Measured(self.clips, 0, 0, 0))

    @property
    def seconds(self) -> float:
        """Seconds of all candidate clips."""
        return self.us / 1e6

    @property
    def sample_stride(self) -> int | None:
        """The sample has one of so many clips. It is None if the clips are too few to need a sample."""
        return Spaced.up_to(_SAMPLE_CLIPS, self.clips).stride if self.clips > _SAMPLED_ABOVE else None

    def part_rows(self) -> list[slice]:
        """Return the places of each part's clips."""
        return list(map(slice, self.part_starts, self.part_starts[1:]))

    def read(self, names: Iterable[str]) -> None:
        """Read the scores and columns with these names, in one pass for each kind. It ignores other names."""
        unread = sorted(set(names).difference(self.measured).intersection(self.by_name))
        if not (scores := [self.by_name[name] for name in unread]):
            return
        for score in scores:
            if isinstance(score, Column) and score.kind == "label":
                self.labels.setdefault(score.name, frequent_values(self, score.name))
        for group in sorted(set(map(group_of, scores))):
            self._survey(group, [score for score in scores if group_of(score) == group])

    def with_all_scores(self) -> Self:
        """Read all scores in one pass, as statistics need them."""
        self.read(score.name for score in self.known)
        return self

    def _survey(self, group: str, scores: Sequence[Score]) -> None:
        def add_up(missing: list[int]) -> list[dict[str, Any]]:
            return self._summed(group, [scores[number] for number in missing])

        # The sums are much faster to read again than the results of hundreds of parts.
        sums = self.results.each(("sums", group), [score.name for score in scores], add_up, is_lasting=True)
        for score, found in zip(scores, sums, strict=True):
            survey = Survey(score)
            survey.add(found)
            self._publish(score, survey)

    def _summed(self, group: str, scores: Sequence[Score]) -> list[dict[str, Any]]:
        """Return for all clips what `survey_part` does for those of a part."""
        surveys = [Survey(score) for score in scores]
        columns = [columns_of(score)[0] for score in scores]
        asked = (group, [score.name for score in scores], self.sample_stride)
        for found in self.map(survey_part, *asked, step="reading scores", columns=columns):
            for survey, some in zip(surveys, found, strict=True):
                survey.add(some)
        return [survey.as_one_part() for survey in surveys]

    def _publish(self, score: Score, survey: Survey) -> None:
        """Other threads see a score only once it is whole, so an interrupted pass leaves nothing behind."""
        if score.kind == "label":
            self.labels[score.name] = survey.labels()
        for column, digits in survey.digits.items():
            self._ranks[column] = CountedRanks(self, column, precision(score), digits)
        self.sample.update(survey.sample())
        self._provenance[score.name] = survey.provenance
        scored, failed = survey.provenance.scored, survey.provenance.failed
        self.measured[score.name] = Measured(scored, failed, self.clips - scored - failed, survey.unscored)

    def score(self, name: str) -> Score:
        """The score or column called `name`, which is read now. Raises KeyError naming the known ones."""
        if name not in self.by_name:
            raise KeyError(f"no score is called {name!r}; known: {', '.join(score.name for score in self.known)}")
        if name not in self.measured:
            self.read([name])
        return self.by_name[name]

    def provenance(self, score: Score) -> Provenance:
        """What measured a score, and why it could not be."""
        return self._provenance[score.name]

    def ranked(self, column: str) -> CountedRanks:
        """The finite values of a numeric column in order."""
        return self._ranks[column]

    def find_ranks(self, places: Iterable[tuple[str, int]]) -> None:
        """Announce that `ranked` columns will be asked for these places, so that the parts are read once."""
        select(self, [(self._ranks[column], place) for column, place in places])

    def once[T](self, key: Hashable, answer: Callable[[], T]) -> T:
        """An answer that depends on the clips and on `key` alone: worked out at the first call."""
        if key not in self._answers:
            self._answers.setdefault(key, answer())  # two threads get the same object
        kept: T = self._answers[key]
        return kept

    def lasting(self, key: str, answer: Callable[[], Any]) -> Any:
        """Return what `once` does, for an answer that other processes may reuse. See `reusable` for its types."""
        return self.once(key, lambda: self.results.reused((key,), answer, is_lasting=True))

    def rows(self, places: Iterable[int], *, embeddings: bool = True) -> list[dict[str, Any]]:
        """Whole rows with the derived columns, in the order given. Places that are none are left out.

        The embeddings take longer to read than all the rest.
        """
        wanted = np.array([place for place in places if 0 <= place < self.clips], np.int64)
        if not len(wanted):
            return []
        names = [name for name in self.clip_schema.names if embeddings or name not in EMBEDDINGS]
        table = without_halves(self.take_rows(wanted, names)).append_column("place", pa.array(wanted))
        for column in (*DERIVED, *CROPPED, *MASKED):
            if column.column not in self.clip_schema.names:
                table = table.append_column(column.column, nullable(column.numbers(table)))
        return list(table.to_pylist())

    def take_rows(self, places: np.ndarray, names: Sequence[str]) -> pa.Table:
        """Return these stored columns of these clips, in the order given. Only their row groups are read."""
        if not len(places):
            return pa.schema(map(self.clip_schema.field, dict.fromkeys(names))).empty_table()
        return at_places(self, places, PartScores.take, names, step="reading clips")

    def map[T](
        self,
        function: Callable[..., T],
        *arguments: Any,
        step: str,
        columns: Iterable[str] = (),
        only: ClipSet | None = None,
    ) -> Iterator[T]:
        """`function(part, *arguments)` for each part, in order.

        Args:
            arguments: one with the method `of_part`, also in a list, is narrowed to the part's rows.
            step: what a progress bar calls it.
            columns: the value columns that the function reads with `part.column`.
            only: parts without a clip of this set may be left out.

        Raises:
            ClipsChanged: a file that it reads has been replaced.
        """
        scores = (score_of(self.by_name, column) for column in sorted(columns))
        wanted = tuple({score.name: score for score in scores}.values())
        labels = {score.name: self.labels[score.name] for score in wanted if score.name in self.labels}
        rows, is_exploring = self.part_rows(), part_cache.is_exploring()
        numbers = [number for number, its in enumerate(rows) if only is None or only.of_part(its)]

        def tasks() -> Iterator[Task]:
            for number in numbers:
                own = tuple(of_part(each, rows[number]) for each in arguments)
                part = self._parts[number], self._caches[number], is_exploring, rows[number]
                yield Task(*part, wanted, self.gates, labels, self._schema_cache, own)

        try:
            yield from over_parts(run, tasks(), function, step=step, number=len(numbers))
        except (OSError, ValueError, LookupError) as error:
            if isinstance(error, ClipsChanged) or self._has_lost(self._stamps):  # which would explain any failure
                self._has_failed = True
                raise ClipsChanged.of(self.dataset) from error
            raise
        if self._has_lost({name: stamp for name, stamp in self._in_place.items() if name.startswith("clips/")}):
            raise ClipsChanged.of(self.dataset)

    @contextmanager
    def gathered(
        self, relation: str, function: Callable[..., pa.Table], *arguments: Any, step: str, columns: Iterable[str] = ()
    ) -> Iterator[None]:
        """While the block runs, `con` has the tables of `map` as one relation.

        Those of several parts go to a file, which stays for the next block that asks the same.
        """
        tables = self.map(function, *arguments, step=step, columns=columns)
        if len(self._parts) > 1:
            with self._database.on_disk(relation, tables, digest_of(function, arguments)):
                yield
            return
        self.con.register(relation, pa.concat_tables(tables))
        try:
            yield
        finally:
            self.con.unregister(relation)

    def connect(self, places: np.ndarray | None = None) -> duckdb.DuckDBPyConnection:
        """A new connection whose relation `clips` has these rows, by default all. Where captions or transcripts were
        edited, it has the column `caption_edited` or `transcript_edited`."""
        con = self.once("local tables", lambda: LocalTables(self.dataset, self.clip_files)).connect()
        join_edits(con, (self.edits.refresh().captions(), self.edits.transcripts()), places)
        return con

    def is_replaced(self) -> bool:
        """Whether a file that it would read has been replaced or deleted. Files that a job has added do no harm."""
        return self._has_failed or self._has_lost(self._in_place)

    def is_readable(self) -> bool:
        """Whether its rows can still be read. After a correction they are never those of now."""
        is_corrected = self.edits.refresh().corrections_stamp != self.files.get(CORRECTIONS, ())
        return not is_corrected and not self.is_replaced()

    def _has_lost(self, files: Stamps) -> bool:
        lasting = {name: stamp for name, stamp in files.items() if not name.startswith(_LIVE_SOURCES)}
        return bool(lasting) and not lasting.items() <= table_files(self.dataset).items()


@lasting
def _count_clips(part: PartScores) -> dict[str, Any]:
    """The first call on a part, which may not know its rows yet."""
    table = part.read(["gate", "duration_s"])
    return {
        "clips": len(table),
        "ungated": table["gate"].null_count,
        "gates": sorted_codes(table["gate"])[0],
        "us": int(whole_us(table["duration_s"]).sum()),
    }


def frequent_values(scores: Snapshot, name: str) -> list[str]:
    """The values of a text column that get a code of their own, sorted."""
    counts = Counter[str]()
    for some in scores.map(_some_texts, name, Spaced.up_to(_TEXTS_READ, scores.clips), step=f"reading {name}"):
        counts.update(some)
    return sorted(label for label in list(most_first(counts))[:_FREQUENT] if label != OTHER)


@reusable
def _some_texts(part: PartScores, name: str, sample: Spaced) -> dict[str, int]:
    return value_counts(part.every(sample, [name])[name].cast(pa.string()))


def at_places(
    scores: Snapshot,
    places: np.ndarray,
    function: Callable[..., pa.Table],
    *arguments: Any,
    step: str,
    columns: Iterable[str] = (),
) -> pa.Table:
    """Return a row for each of these clips, in their order. There must be at least one.

    `function(part, rows, *arguments)` gives the rows for some ascending rows of a part.
    """
    wanted = ClipSet.at(scores.clips, [places])
    tables = scores.map(_at_rows, wanted, function, *arguments, step=step, columns=columns, only=wanted)
    table = pa.concat_tables(tables)
    if (places[1:] > places[:-1]).all():
        return table
    return reordered(table, np.searchsorted(np.unique(places), places))


def _at_rows(part: PartScores, wanted: ClipSet, function: Callable[..., pa.Table], *arguments: Any) -> pa.Table:
    return function(part, wanted.places(), *arguments)


def stored_rows(scores: Snapshot, wanted: ClipSet, names: Sequence[str]) -> Iterator[pa.Table]:
    """These stored columns of some clips, and `place`, in ascending places: a table at a time."""
    return filter(len, scores.map(_at_rows, wanted, _placed_rows, names, step="reading clips", only=wanted))


def _placed_rows(part: PartScores, rows: np.ndarray, names: Sequence[str]) -> pa.Table:
    return part.take(rows, names).append_column("place", pa.array(part.start + rows, pa.int64()))


def forget_parts(dataset: Dataset) -> None:
    """Delete what is stored of files that are gone: it may quote their error messages."""
    if is_large(dataset):
        Snapshot(dataset)
    else:
        part_cache.sweep(dataset.storage)

"""Questions about all clips, asked part by part, with answers that add up.

`Scores` is what decisions, statistics, selections and pages need of a dataset. It calls a function `f(part, ...)` on
the `PartScores` of each part, and keeps only the result. A dataset's parts are its files, and each call is a task
(`pipelines.catalog.queries.parted_scores`).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import wraps
from itertools import accumulate
from typing import TYPE_CHECKING, Any, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import without_halves
from curation.dataset.large_columns import reordered
from curation.dataset.schema import Score, scores_of
from curation.rules.columns import CROPPED, DERIVED, MASKED, OTHER, WITHOUT_COLUMN, Column, filterable, precision
from pipelines.catalog.scores.clip_set import ClipSet, Spaced
from pipelines.catalog.scores.part_scores import PartScores, Results
from pipelines.catalog.scores.ranks import CountedRanks, select
from pipelines.catalog.scores.score_columns import Provenance, _codes, columns_of, nullable, whole_us
from pipelines.catalog.scores.survey import Survey, group_of, survey_part

if TYPE_CHECKING:
    import duckdb


_T = TypeVar("_T")
_Function = TypeVar("_Function", bound=Callable[..., Any])
_FREQUENT = 12  # values of a text column that are counted one by one
_TEXTS_READ = 200_000  # to find those; evenly spaced ones where there are more
_SAMPLED_ABOVE = 1 << 20  # clips; up to here, exact counts follow a slider
_SAMPLE_CLIPS = 1 << 18  # at most, and at least half as many
EMBEDDINGS = frozenset({"embedding", "copy_signature"})
"""The columns that are most of a row's bytes."""


@dataclass(frozen=True)
class Measured:
    """How many clips have a score, have an error instead, or were never looked at; and how many have no score though
    no gate stopped them."""

    scored: int
    failed: int
    not_measured: int
    unscored: int


class Scores(ABC):
    """All clips of a dataset. It holds sums over the parts; a subclass says how a part is reached.

    Attributes:
        con: has the relation `sources`.
        ungated: the clips that no gate stopped.
        us: the duration of all clips, in microseconds.
        gates, labels: what the codes of every part stand for, from 1 on.
        measured: of the scores that were read.
        known: the scores that statistics describe.
        filterable: every score and column that a rule can name.
        sets: gives the clip ids of a set, by its name. It raises RulesError.
        tagged: gives those with a tag, without reading anything.
        joined_parts: the stored rows that a join has taken out, each after the id of the clip that has its frames.
        part_starts: the place of each part's first clip, and the number of clips.
        results: what is kept of earlier queries on all these clips.
        sample: by value column that was read, its values in a uniform sample; empty without `sample_stride`.

    Several threads may query it at once, if the subclass gives each its own `con`.
    """

    con: duckdb.DuckDBPyConnection
    clips: int
    ungated: int
    gates: list[str]
    labels: dict[str, list[str]]
    measured: dict[str, Measured]
    known: tuple[Score, ...]
    filterable: tuple[Score, ...]
    sets: Callable[[str], pa.Array]
    tagged: Callable[[str], pa.Array]
    joined_parts: Sequence[tuple[str, dict[str, Any]]]
    part_starts: list[int]
    clip_schema: pa.Schema

    def __init__(self) -> None:
        """The subclass then calls `_count`."""
        self.gates, self.labels = [], {}
        self._provenance: dict[str, Provenance] = {}
        self._ranks: dict[str, CountedRanks] = {}
        self.results, self.sample = Results(), dict[str, np.ndarray]()
        self._answers = Results()  # apart from `results`, which may evict an answer

    def _count(self, schema: pa.Schema, parts: int) -> None:
        self.clip_schema = schema
        self.known = scores_of(schema)
        self.filterable = filterable(schema)
        self.by_name = WITHOUT_COLUMN | {each.name: each for each in (*self.filterable, *self.known)}
        self.part_starts = [0] * (parts + 1)
        counted = list(self.map(_count_clips, step="counting clips"))
        self.part_starts = [0, *accumulate(each["clips"] for each in counted)]
        self.clips, self.ungated = self.part_starts[-1], sum(each["ungated"] for each in counted)
        self.us = sum(each["us"] for each in counted)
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

    def once(self, key: Hashable, answer: Callable[[], Any]) -> Any:
        """An answer that depends on the clips and on `key` alone: worked out at the first call."""
        return self._answers.once(key, answer)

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
        """Return these stored columns of these clips, in the order given."""
        if not len(places):
            return pa.schema(map(self.clip_schema.field, dict.fromkeys(names))).empty_table()
        return at_places(self, places, PartScores.take, names, step="reading clips")

    @abstractmethod
    def map(
        self,
        function: Callable[..., _T],
        *arguments: Any,
        step: str,
        columns: Iterable[str] = (),
        only: ClipSet | None = None,
    ) -> Iterator[_T]:
        """`function(part, *arguments)` for each part, in order.

        Args:
            arguments: one with the method `of_part`, also in a list, is narrowed to the part's rows.
            step: what a progress bar calls it.
            columns: the value columns that the function reads from `part.columns`.
            only: parts without a clip of this set may be left out.
        """

    @contextmanager
    def gathered(
        self, relation: str, function: Callable[..., pa.Table], *arguments: Any, step: str, columns: Iterable[str] = ()
    ) -> Iterator[None]:
        """While the block runs, `con` has the tables of `map` as one relation. A subclass may keep them on disk."""
        self.con.register(relation, pa.concat_tables(self.map(function, *arguments, step=step, columns=columns)))
        try:
            yield
        finally:
            self.con.unregister(relation)


def reusable(function: _Function) -> _Function:
    """Marks a function of a part whose result may be stored, and given again for the same file and arguments.

    The result is an Arrow table, or JSON data and arrays, in which a tuple may come back as a list. It must not depend
    on `part.start`.
    """

    @wraps(function)
    def reused(part: PartScores, *arguments: Any) -> Any:
        return part.reused(function, *arguments)

    return reused  # type: ignore[return-value]


def lasting(function: _Function) -> _Function:
    """Marks a `reusable` function whose result depends on no threshold, gate or label: see `PartScores.shared`."""

    @wraps(function)
    def shared(part: PartScores, *arguments: Any) -> Any:
        return part.shared(function, *arguments)

    return shared  # type: ignore[return-value]


@lasting
def _count_clips(part: PartScores) -> dict[str, Any]:
    """The first call on a part, which may not know its rows yet."""
    tables = [table for _, table in part.stream(["gate", "duration_s"])]
    return {
        "clips": sum(map(len, tables)),
        "ungated": sum(table["gate"].null_count for table in tables),
        "gates": sorted({name for table in tables for name in _codes(table["gate"])[0]}),
        "us": sum(int(whole_us(table["duration_s"]).sum()) for table in tables),
    }


def frequent_values(scores: Scores, name: str) -> list[str]:
    """The values of a text column that get a code of their own, sorted."""
    counts = Counter[str]()
    for some in scores.map(_some_texts, name, Spaced.up_to(_TEXTS_READ, scores.clips), step=f"reading {name}"):
        counts.update(some)
    return sorted(label for label in list(most_first(counts))[:_FREQUENT] if label != OTHER)


@reusable
def _some_texts(part: PartScores, name: str, sample: Spaced) -> dict[str, int]:
    return value_counts(part.every(sample, [name])[name].cast(pa.string()))


def clips_where(
    scores: Scores, function: Callable[..., np.ndarray], *arguments: Any, step: str, columns: Iterable[str] = ()
) -> ClipSet:
    """The clips for which `function(part, *arguments)`, bool (clips,), is true. The rules of `reusable` apply."""
    return ClipSet.joined(scores.part_starts, scores.map(_bits, function, *arguments, step=step, columns=columns))


@reusable
def _bits(part: PartScores, function: Callable[..., np.ndarray], *arguments: Any) -> np.ndarray:
    return _packed(part, function, *arguments)


def as_set(scores: Scores, clips: ClipSet | np.ndarray) -> ClipSet:
    """Return clips as a set, also if they are given as places, or as a boolean for each clip."""
    if isinstance(clips, ClipSet):
        return clips
    return ClipSet.of(clips) if clips.dtype == bool else ClipSet.at(scores.clips, [clips.astype(np.int64)])


def select_clips(
    scores: Scores, function: Callable[..., np.ndarray], *arguments: Any, step: str, columns: Iterable[str] = ()
) -> ClipSet:
    """Return what `clips_where` does, for a query that is too rarely repeated to keep its result."""
    bits = scores.map(_packed, function, *arguments, step=step, columns=columns)
    return ClipSet.joined(scores.part_starts, bits)


def _packed(part: PartScores, function: Callable[..., np.ndarray], *arguments: Any) -> np.ndarray:
    return np.packbits(function(part, *arguments))


def at_places(
    scores: Scores,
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


def stored_rows(scores: Scores, wanted: ClipSet, names: Sequence[str]) -> Iterator[pa.Table]:
    """These stored columns of some clips, and `place`, in ascending places: a table at a time."""
    return filter(len, scores.map(_at_rows, wanted, _placed_rows, names, step="reading clips", only=wanted))


def _placed_rows(part: PartScores, rows: np.ndarray, names: Sequence[str]) -> pa.Table:
    return part.take(rows, names).append_column("place", pa.array(part.start + rows, pa.int64()))


def tallies(scores: Scores, names: Sequence[str]) -> dict[str, Counter[str]]:
    """For each of these text columns, how many clips have each value."""
    found = {name: Counter[str]() for name in names}
    for counted in scores.map(_tallies, tuple(names), step="counting models and errors"):
        for name, counts in counted.items():
            found[name].update(counts)
    return found


@reusable
def _tallies(part: PartScores, names: Sequence[str]) -> dict[str, dict[str, int]]:
    table = part.stored(names)
    return {name: value_counts(table[name]) for name in names}


def value_counts(texts: pa.Array | pa.ChunkedArray) -> dict[str, int]:
    """How often each text occurs, without the nulls."""
    counted = pc.value_counts(texts.drop_null())
    return dict(zip(counted.field("values").to_pylist(), counted.field("counts").to_pylist(), strict=True))


def most_first(counts: Counter[str]) -> dict[str, int]:
    """Ties are in alphabetical order."""
    return dict(sorted(counts.items(), key=lambda item: (-item[1], item[0])))

"""Questions about all clips, asked part by part, with answers that add up.

`Scores` is what decisions and statistics need of a dataset. A `ScoreTable` is one: it has its clips in memory, and is
its own only part. A large dataset (`pipelines.catalog.parted_scores`) holds no clip, and gives each task a `ScoreTable`
of one file. So a function `f(part, ...)` runs unchanged in both, and only its result is kept.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property, wraps
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import Score
from curation.decisions.score_columns import Provenance

if TYPE_CHECKING:
    import duckdb

_T = TypeVar("_T")
_Function = TypeVar("_Function", bound=Callable[..., Any])
ODD = np.uint64(0x9E3779B97F4A7C15)  # 2^64 over the golden ratio: spreads the bits of what it multiplies


class ClipSet:
    """Some of a dataset's clips, by their places: one bit for each clip. A task gets the bits of its part."""

    def __init__(self, clips: int, bits: np.ndarray | None = None) -> None:
        self.clips = clips
        self.bits = np.zeros(-(-clips // 8), np.uint8) if bits is None else bits

    @classmethod
    def of(cls, where: np.ndarray) -> ClipSet:
        """From bool (clips,)."""
        return cls(len(where), np.packbits(where))

    @classmethod
    def at(cls, clips: int, places: Iterable[np.ndarray]) -> ClipSet:
        """From places, given an array at a time."""
        made = cls(clips)
        for some in places:
            np.bitwise_or.at(made.bits, some >> 3, (128 >> (some & 7)).astype(np.uint8))
        return made

    @classmethod
    def joined(cls, starts: Sequence[int], bits: Iterable[np.ndarray]) -> ClipSet:
        """From the `bits` of each part. `starts`: as `Scores.part_starts`."""
        made = cls(starts[-1])
        for start, some in zip(starts[:-1], bits, strict=True):
            shifted = np.packbits(np.concatenate([np.zeros(start % 8, np.uint8), np.unpackbits(some)]))
            target = made.bits[start // 8 :][: len(shifted)]
            target |= shifted[: len(target)]
        return made

    def of_part(self, rows: slice) -> ClipSet:
        """The clips among these rows, by their places in them."""
        around = np.unpackbits(self.bits[rows.start // 8 : -(-rows.stop // 8)])
        return ClipSet.of(around[rows.start % 8 :][: rows.stop - rows.start])

    @cached_property
    def where(self) -> np.ndarray:
        """bool (clips,). For a part: it takes a byte for each clip."""
        return np.unpackbits(self.bits, count=self.clips).view(bool)

    def has(self, places: np.ndarray) -> np.ndarray:
        """Which of these places are in the set."""
        return np.asarray(self.bits[places >> 3] & (128 >> (places & 7)) != 0)

    def __call__(self, places: np.ndarray) -> np.ndarray:
        """`has`, faster for all places of a part."""
        return np.asarray(self.where[places])

    def __len__(self) -> int:
        return int(np.bitwise_count(self.bits).sum(dtype=np.int64))

    def __and__(self, other: ClipSet) -> ClipSet:
        return ClipSet(self.clips, self.bits & other.bits)

    def __or__(self, other: ClipSet) -> ClipSet:
        return ClipSet(self.clips, self.bits | other.bits)

    def __sub__(self, other: ClipSet) -> ClipSet:
        return ClipSet(self.clips, self.bits & ~other.bits)

    def __reduce__(self) -> tuple[Any, ...]:
        return ClipSet, (self.clips, self.bits)


@dataclass(frozen=True)
class Spaced:
    """Evenly spaced clips: the one at `first`, and every `stride`-th after it."""

    stride: int
    first: int = 0

    @classmethod
    def up_to(cls, most: int, clips: int) -> Spaced:
        """The stride is a power of two, so that a dataset that grows keeps its sample until it has doubled."""
        return cls(1 << (max(clips - 1, 0) // most).bit_length())

    def of_part(self, rows: slice) -> Spaced:
        """The same clips, by their places in these rows."""
        return Spaced(self.stride, (self.first - rows.start) % self.stride)


class Sorted(Protocol):
    """The finite values of a column in ascending order."""

    count: int
    kind: Any

    def at(self, place: int) -> float: ...


class Scores(Protocol):
    """All clips of a dataset. The members are those of `ScoreTable`, which describes them."""

    clips: int
    ungated: int
    gates: list[str]
    labels: dict[str, list[str]]
    measured: dict[str, Any]
    known: tuple[Score, ...]
    filterable: tuple[Score, ...]
    sets: Callable[[str], pa.Array]
    joined_parts: Sequence[tuple[str, dict[str, Any]]]

    @property
    def con(self) -> duckdb.DuckDBPyConnection:
        """Has the relation `sources`."""

    @property
    def part_starts(self) -> list[int]:
        """The place of each part's first clip, and the number of clips."""

    def read(self, names: Iterable[str]) -> None: ...
    def score(self, name: str) -> Score: ...
    def provenance(self, score: Score) -> Provenance: ...
    def ranked(self, column: str) -> Sorted: ...
    def find_ranks(self, places: Iterable[tuple[str, int]]) -> None: ...
    def once(self, key: Hashable, answer: Callable[[], Any]) -> Any: ...
    def rows(self, places: Iterable[int], *, embeddings: bool = True) -> list[dict[str, Any]]: ...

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

    def gathered(
        self, relation: str, function: Callable[..., pa.Table], *arguments: Any, step: str, columns: Iterable[str] = ()
    ) -> AbstractContextManager[None]:
        """While the block runs, `con` has the tables of `map` as one relation. Those of many parts are on disk."""


def reusable(function: _Function) -> _Function:
    """Marks a function of a part whose result may be stored, and given again for the same file and arguments.

    The result is an Arrow table, or JSON data and arrays, in which a tuple may come back as a list. It must not depend
    on `part.start`.
    """

    @wraps(function)
    def reused(part: Any, *arguments: Any) -> Any:
        return part.reused(function, *arguments)

    return reused  # type: ignore[return-value]


def clips_where(
    scores: Scores, function: Callable[..., np.ndarray], *arguments: Any, step: str, columns: Iterable[str] = ()
) -> ClipSet:
    """The clips for which `function(part, *arguments)`, bool (clips,), is true. The rules of `reusable` apply."""
    return ClipSet.joined(scores.part_starts, scores.map(_bits, function, *arguments, step=step, columns=columns))


@reusable
def _bits(part: Any, function: Callable[..., np.ndarray], *arguments: Any) -> np.ndarray:
    return np.packbits(function(part, *arguments))


def with_ids(scores: Scores, clip_ids: Sequence[str]) -> ClipSet:
    """The clips that have one of these ids."""
    return clips_where(scores, _among, tuple(clip_ids), step="finding clips") if clip_ids else ClipSet(scores.clips)


def _among(part: Any, clip_ids: Sequence[str]) -> np.ndarray:
    return np.asarray(part.among(clip_ids))


def stored_rows(scores: Scores, wanted: ClipSet, names: Sequence[str]) -> Iterator[pa.Table]:
    """These stored columns of some clips, and `place`, in ascending places: a table at a time."""
    for tables in scores.map(_stored_rows, wanted, names, step="reading clips", only=wanted):
        yield from tables


def _stored_rows(part: Any, wanted: ClipSet, names: Sequence[str]) -> list[pa.Table]:
    tables = []
    for number, (start, stop) in enumerate(zip(part.starts, part.starts[1:], strict=False)):
        if len(rows := np.flatnonzero(wanted.where[start:stop])):
            table = part.part(number, names).take(rows).cast(pa.schema(map(part.clip_schema.field, names)))
            tables.append(table.append_column("place", pa.array(part.start + start + rows, pa.int64())))
    return tables


def tallies(scores: Scores, names: Sequence[str]) -> dict[str, Counter[str]]:
    """For each of these text columns, how many clips have each value."""
    found = {name: Counter[str]() for name in names}
    for counted in scores.map(_tallies, tuple(names), step="counting models and errors"):
        for name, counts in counted.items():
            found[name].update(counts)
    return found


@reusable
def _tallies(part: Any, names: Sequence[str]) -> dict[str, dict[str, int]]:
    table = part.stored(names)
    return {name: value_counts(table[name]) for name in names}


def value_counts(texts: pa.Array | pa.ChunkedArray) -> dict[str, int]:
    """How often each text occurs, without the nulls."""
    counted = pc.value_counts(texts.drop_null())
    return dict(zip(counted.field("values").to_pylist(), counted.field("counts").to_pylist(), strict=True))


def most_first(counts: Counter[str]) -> dict[str, int]:
    """Ties are in alphabetical order."""
    return dict(sorted(counts.items(), key=lambda item: (-item[1], item[0])))


def id_numbers(clip_ids: pa.ChunkedArray) -> np.ndarray:
    """Half of each id as a number: uint64."""
    if not len(clip_ids):
        return np.empty(0, np.uint64)
    halves = pc.binary_slice(pc.ascii_rpad(clip_ids, 16).cast(pa.binary()), 0, 16)
    halves = halves.combine_chunks().cast(pa.binary(16))
    words = np.frombuffer(halves.buffers()[1], np.uint64, 2 * (halves.offset + len(halves))).reshape(-1, 2)
    return np.asarray(words[halves.offset :, 0] ^ words[halves.offset :, 1] * ODD)


def clip_numbers(part: Any) -> np.ndarray:
    """`id_numbers` of a part's clips: (clips,)."""

    def read() -> np.ndarray:
        return np.concatenate([id_numbers(table["clip_id"]) for _, table in part.stream(["clip_id"])])

    return np.asarray(part.once("clip numbers", read))

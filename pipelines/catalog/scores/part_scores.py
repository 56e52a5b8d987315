"""The scores of one part of a dataset's clips: what a function that `Snapshot.map` calls can ask for."""

import hashlib
import io
import pickle
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property, partial, wraps
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import Score
from curation.rules.columns import OTHER, WITHOUT_COLUMN, Column, filterable, precision
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.scores.clip_set import Spaced
from pipelines.catalog.scores.score_columns import (
    Provenance,
    ScoreValues,
    gather,
    is_absent,
    recoded,
    repetitive,
    sorted_codes,
    whole_us,
)

# ----------------------------------------------------------------------------------------------------------------------
# Where the results of queries on some clips are kept, so that they are not computed again.

Call = tuple[Any, ...]
"""A function's name and its arguments."""
Missing = Callable[[list[int]], Sequence[Any]]
"""Given the positions of some keys in their list, computes a result for each."""


def digest_of(*values: Any) -> str:
    """The same for equal values, in any process."""
    written = io.BytesIO()
    pickler = pickle.Pickler(written)
    pickler.fast = True  # without references between equal objects, which depend on how these were made
    pickler.dump(values)
    return hashlib.sha256(written.getbuffer()).hexdigest()[:32]


class Results:
    """The results for one set of clips. A caller must not change a result, because the next caller may get it too.

    This class keeps only those of `once`. A dataset's parts have a subclass that keeps the others as well.
    """

    def __init__(self) -> None:
        self._answers: dict[Hashable, Any] = {}

    def once(self, key: Hashable, compute: Callable[[], Any]) -> Any:
        """Return a result that is kept in memory only."""
        if key not in self._answers:
            self._answers[key] = compute()
        return self._answers[key]

    def columns(self, keys: Sequence[Hashable], compute: Missing) -> list[Any]:
        """Return a large result for each key. They are kept in memory only, and apart from the small ones."""
        return list(compute(list(range(len(keys)))))

    def reused(self, call: Call, compute: Callable[[], Any], *, is_lasting: bool = False) -> Any:
        """Return a result that may be stored: an Arrow table, or JSON data and arrays.

        Args:
            is_lasting: it depends on no threshold, so it is worth storing also while a person tries some.
        """
        return compute()

    def each(self, call: Call, keys: Sequence[str], compute: Missing, *, is_lasting: bool = False) -> list[Any]:
        """Return a result for each key, as `reused` does. Only those that no earlier call has given are computed."""
        return list(compute(list(range(len(keys)))))


# ----------------------------------------------------------------------------------------------------------------------


class _Durations(NamedTuple):
    """What is known of clips without any score. The codes in `gate` stand for `gates`, from 1 on."""

    us: np.ndarray
    gate: np.ndarray
    gates: list[str]


def score_of(by_name: Mapping[str, Score], column: str) -> Score:
    """Return the score that a value column belongs to."""
    return by_name.get(column) or by_name[column.rpartition("|")[0]]


class PartScores:
    """Some clips. A score is read when it is first asked for, and then kept.

    Attributes:
        file: where they are stored.
        clips: their number.
        start: the place of its first clip among all parts.
        gates, labels: those of all parts, so that a code means the same in each; empty while they are not known.
        results: what is kept of earlier calls on the same clips.
    """

    def __init__(
        self,
        file: ClipPart,
        clips: int,
        results: Results,
        *,
        start: int = 0,
        wanted: Sequence[Score] = (),
        gates: Sequence[str] = (),
        labels: Mapping[str, list[str]] | None = None,
    ) -> None:
        """`wanted`: the scores that are read together."""
        self.file, self.clip_schema = file, file.schema
        self.start, self.clips = start, clips
        self.gates, self.labels = list(gates), dict(labels or {})
        self.results = results
        self._wanted = wanted
        self._context = [score.name for score in wanted], list(gates), dict(self.labels)
        self._values: dict[str, np.ndarray] = {}
        self._provenance_of: dict[str, Provenance] = {}
        self._with_models = set[str]()

    # --- scores ---

    @property
    def durations_us(self) -> np.ndarray:
        """Each clip's duration in whole microseconds: float64 (clips,)."""
        return self._without_scores.us

    @property
    def gate_codes(self) -> np.ndarray:
        """For each clip 0, or the number of the gate in `gates` that stopped it: (clips,)."""
        return self._without_scores.gate

    @cached_property
    def _without_scores(self) -> _Durations:
        found = self.results.once("durations", self._read_durations)
        gates = self.gates or found.gates
        return _Durations(found.us, recoded(found.gate, found.gates, gates), gates)

    def _read_durations(self) -> _Durations:
        stored = self.shared(PartScores._durations_table)
        gates = stored["gate"].combine_chunks()
        codes, names = gates.indices.to_numpy(), gates.dictionary.to_pylist()[1:]
        return _Durations(stored["us"].to_numpy(), codes, names)

    def _durations_table(self) -> pa.Table:
        """Nearly every query needs these, and they are read much faster from the cache than from Parquet."""
        table = self.read(["duration_s", "gate"])
        names, codes = sorted_codes(table["gate"])
        gates = pa.DictionaryArray.from_arrays(codes, ["", *names])
        return pa.table({"us": whole_us(table["duration_s"]), "gate": gates})

    def column(self, name: str) -> np.ndarray:
        """A value column, `gate` or `place`: (clips,)."""
        if name == "place":
            return np.arange(self.clips)
        if name == "gate":
            return self.gate_codes
        if name not in self._values:
            self.read_ahead([*self._wanted, score_of(self.by_name, name)])
        return self._values[name]

    @cached_property
    def by_name(self) -> dict[str, Score]:
        """Every score and column that a rule can name."""
        return WITHOUT_COLUMN | {each.name: each for each in (*filterable(self.clip_schema), *self._wanted)}

    def score(self, name: str) -> Score:
        """The score or column called `name`, whose values are read now."""
        if name not in WITHOUT_COLUMN:
            self.read_ahead([self.by_name[name]])
        return self.by_name[name]

    def provenance_of(self, score: Score) -> Provenance:
        """Return what measured a score that was loaded, and why it could not."""
        return self._provenance_of[score.name]

    def frequent_labels(self, name: str) -> list[str]:
        """Return the values of a text column that have a code of their own. For a score, there are none."""
        if not isinstance(self.by_name[name], Column):
            return []
        return [label for label in self.labels.get(name, ()) if label != OTHER]

    def read_ahead(self, scores: Iterable[Score], *, models: bool = False) -> None:
        """Read these scores together, which is faster than one by one.

        `models`: with the names of their models, which take as long as the values.
        """
        there = self._with_models if models else self._provenance_of
        new = list({each.name: each for each in scores if each.name not in there}.values())
        keys = [(each.name, *self.frequent_labels(each.name)) for each in new]
        if models:  # what is kept may lack them
            found = self._read(new, models=True)
            self.results.columns(keys, lambda missing: [found[number] for number in missing])
            self._with_models.update(each.name for each in new)
        else:
            found = self.results.columns(keys, lambda missing: self._read([new[number] for number in missing]))
        for score, read in zip(new, found, strict=True):
            self._add(score, read)

    def _add(self, score: Score, read: ScoreValues) -> None:
        self._values.update(read.values)
        if score.kind == "label" and isinstance(score, Column):
            self.labels[score.name] = read.labels
        elif score.kind == "label":
            shared = self.labels.setdefault(score.name, read.labels)
            codes = read.values[score.name].astype(np.min_scalar_type(len(shared)), copy=False)
            self._values[score.name] = recoded(codes, read.labels, shared)
        self._provenance_of[score.name] = read.provenance

    def _read(self, scores: Sequence[Score], *, models: bool = False) -> list[ScoreValues]:
        found = {each.name: self._read_column(each) for each in scores if isinstance(each, Column)}
        if measured := [each for each in scores if each.name not in found]:
            gathered = gather(measured, self._columns_of_scores(measured, models))
            found |= zip([each.name for each in measured], gathered, strict=True)
        return [found[each.name] for each in scores]

    def _columns_of_scores(self, scores: Sequence[Score], models: bool) -> pa.Table:
        endings, stored = ("", "_error", "_model") if models else ("", "_error"), set(self.clip_schema.names)
        columns = [score.column + ending for score in scores for ending in endings]
        names = [name for name in columns if name in stored] or ["gate"]  # without a column, a table has no rows
        encoded = [*repetitive(names), *(score.column for score in scores if score.kind == "label")]
        return self.file.read(names, encoded)

    def _read_column(self, column: Column) -> ScoreValues:
        values, labels = self._codes(column) if column.kind == "label" else (self._numbers(column), [])
        return ScoreValues({column.name: values}, Provenance(int(np.count_nonzero(~is_absent(values)))), labels)

    def _numbers(self, column: Column) -> np.ndarray:
        return np.array(column.numbers(self.read(column.reads)), precision(column))

    def _codes(self, column: Column) -> tuple[np.ndarray, list[str]]:
        """A text column as codes of its most frequent values and OTHER: millions of captions are not held in memory."""
        labels = self.frequent_labels(column.name)
        texts = self.read(column.reads)[column.name].cast(pa.string())
        found = pc.index_in(texts, pa.array(labels, pa.string())).fill_null(len(labels))
        codes = np.where(texts.is_valid(), np.asarray(found) + 1, 0).astype(np.uint8)
        return codes, labels + [OTHER] * bool((codes > len(labels)).any())

    # --- stored columns ---

    def read(self, names: Sequence[str]) -> pa.Table:
        """These columns of all clips. Those with few different texts may be dictionaries."""
        return self.file.read(names, repetitive(names))

    def stored(self, names: Sequence[str]) -> pa.Table:
        """These columns of all clips, in the types of the schema."""
        return self.every(Spaced(1), names)

    def every(self, sample: Spaced, names: Sequence[str]) -> pa.Table:
        """These columns of some clips."""
        table = self.read(names)
        if sample.stride > 1:
            table = table.take(np.arange(sample.first, len(table), sample.stride))
        return table.cast(pa.schema(map(self.clip_schema.field, names)))

    def take(self, rows: np.ndarray, names: Sequence[str]) -> pa.Table:
        """Return these columns of these ascending rows. Where the file can, it skips the other rows."""
        types = pa.schema(map(self.clip_schema.field, dict.fromkeys(names)))
        return self.file.take(rows, types.names).cast(types) if len(rows) else types.empty_table()

    def among(self, clip_ids: Sequence[str] | pa.Array) -> np.ndarray:
        """Which clips have one of these ids: bool (clips,)."""
        return np.array(pc.is_in(self.stored(["clip_id"])["clip_id"], pa.array(clip_ids, pa.string())), bool)

    # --- results that are kept ---

    def once(self, key: Hashable, answer: Callable[[], Any]) -> Any:
        """An answer that depends on the clips and on `key` alone: worked out at the first call."""
        return self.results.once(key, answer)

    def reused[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """The result of a `reusable` function, from the cache if there is one."""
        call = (function.__module__, function.__name__, arguments, *self._context)
        result: T = self.results.reused(call, partial(function, self, *arguments))
        return result

    def shared[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """`reused`, for a result that depends on no threshold, gate or label, nor on which scores are read."""
        call = (function.__module__, function.__name__, arguments)
        result: T = self.results.reused(call, partial(function, self, *arguments), is_lasting=True)
        return result


def reusable[Function: Callable[..., Any]](function: Function) -> Function:
    """Marks a function of a part whose result may be stored, and given again for the same file and arguments.

    The result is an Arrow table, or JSON data and arrays, in which a tuple may come back as a list. It must not depend
    on `part.start`.
    """

    @wraps(function)
    def reused(part: PartScores, *arguments: Any) -> Any:
        return part.reused(function, *arguments)

    return reused  # type: ignore[return-value]


def lasting[Function: Callable[..., Any]](function: Function) -> Function:
    """Marks a `reusable` function whose result depends on no threshold, gate or label: see `PartScores.shared`."""

    @wraps(function)
    def shared(part: PartScores, *arguments: Any) -> Any:
        return part.shared(function, *arguments)

    return shared  # type: ignore[return-value]

"""Score columns in memory: the clips' scores as flat arrays, read once from Parquet, file by file.

A value is NaN (0 for a label's code) unless it is a finite number: an error, a NaN, an infinity, an empty list or a
list with a hole is "could not be scored", never a value. So a comparison with a bound is false for it by itself.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset import schema
from curation.dataset.column_reader import ColumnReader, naming_damage
from curation.dataset.schema import merged_schema
from curation.errors import NO_AUDIO
from curation.rules.rules import Frames
from pipelines.catalog.tables.tasks import THREADS

_LOW = {"any": "low", "all": "high", "mean": "mean"}
_HIGH = {"any": "high", "all": "low", "mean": "mean"}
ROWS = 1 << 16  # of a block: its columns stay in a core's cache while several questions are asked about them


@dataclass
class Provenance:
    """What measured a score, why it could not be, and how many clips have a value."""

    scored: int = 0
    failed: int = 0
    models: Counter[str] = field(default_factory=Counter)
    errors: Counter[str] = field(default_factory=Counter)  # by the word before the first colon
    examples: dict[str, str] = field(default_factory=dict)  # of each such word, the first message in order
    without_audio: int = 0  # no value, and no failure either

    def add(self, other: Provenance) -> None:
        self.scored += other.scored
        self.failed += other.failed
        self.without_audio += other.without_audio
        self.models += other.models
        self.errors += other.errors
        for reason, text in other.examples.items():
            self.examples[reason] = min(text, self.examples.get(reason, text))


class ScoreValues(NamedTuple):
    """One score of some clips: floats (n,) for each of `columns_of`, or unsigned codes of its `labels`, from 1 on."""

    values: dict[str, np.ndarray]
    provenance: Provenance
    labels: list[str]


def columns_of(score: schema.Score) -> list[str]:
    """The names of a score's columns: one, or three for a value per frame."""
    return [f"{score.name}|{what}" for what in ("low", "high", "mean")] if score.kind == "per_frame" else [score.name]


def read_table(path: str, columns: Sequence[str]) -> pa.Table:
    """Columns of one Parquet file, those that it lacks as null, in the types of the schema."""
    with pa.OSFile(path) as file, naming_damage(path):
        reader = ColumnReader(file)
        return reader.read(columns, merged_schema([reader.stored, schema.CLIPS]), repetitive(columns))


def repetitive(columns: Iterable[str]) -> list[str]:
    """Those of these columns that have few different texts."""
    return [name for name in columns if name.endswith(("_error", "_model", "gate"))]


def is_absent(values: np.ndarray) -> np.ndarray:
    """Where a column of `ScoreValues.values` has no value."""
    return np.asarray(values == 0 if values.dtype.kind == "u" else np.isnan(values))


def nullable(values: np.ndarray) -> pa.Array:
    """An array over the same memory whose nulls are NaN, or 0 for codes."""
    bits = np.packbits(~is_absent(values), bitorder="little")
    buffers = [pa.py_buffer(bits), pa.py_buffer(values)]
    return pa.Array.from_buffers(pa.from_numpy_dtype(values.dtype), len(values), buffers)


def whole_us(seconds: pa.ChunkedArray) -> np.ndarray:
    """Return durations in whole microseconds, as float64: sums below 2**53 are exact."""
    return np.asarray(np.floor(np.nan_to_num(_floats(seconds, np.float64)) * 1e6 + 0.5))


def gather(known: Sequence[schema.Score], table: pa.Table) -> list[ScoreValues]:
    """Return these scores of a table's clips. A column that the table lacks counts as null."""
    nulls = pa.chunked_array([pa.nulls(len(table))])
    columns = defaultdict(lambda: nulls, zip(table.column_names, table.columns, strict=True))
    return [_score_values(score, columns) for score in known]


def _score_values(score: schema.Score, columns: Mapping[str, pa.ChunkedArray]) -> ScoreValues:
    column, error = columns[score.column], columns[f"{score.column}_error"]
    labels: list[str] = []
    if score.kind == "label":
        labels, codes = sorted_codes(column)
        made, good = {score.name: codes}, codes > 0
    else:
        made = _numbers(score, column)
        good = np.logical_and.reduce([np.isfinite(values) for values in made.values()])
    wrong = _valid(error)
    good &= ~wrong
    for values in made.values():
        values[~good] = 0 if score.kind == "label" else np.nan
    wrong |= _valid(column) & ~good
    provenance = _provenance(int(good.sum()), int(wrong.sum()), columns[f"{score.column}_model"], error)
    return ScoreValues(made, provenance, labels)


def _provenance(scored: int, failed: int, model: pa.ChunkedArray, error: pa.ChunkedArray) -> Provenance:
    told = Provenance(scored, failed, Counter(dict(_counts(model))))
    for text, clips in _counts(error):
        reason = text.partition(":")[0]
        if reason == NO_AUDIO:
            told.failed, told.without_audio = told.failed - clips, clips
            continue
        told.errors[reason] += clips
        told.examples[reason] = min(text, told.examples.get(reason, text))
    return told


def _counts(column: pa.ChunkedArray) -> Iterable[tuple[str, int]]:
    if column.null_count == len(column):
        return []
    counted = pc.value_counts(column.drop_null())
    return zip(counted.field("values").to_pylist(), counted.field("counts").to_pylist(), strict=True)


def _valid(column: pa.ChunkedArray) -> np.ndarray:
    if column.null_count == 0:
        return np.ones(len(column), bool)
    if column.null_count == len(column):
        return np.zeros(len(column), bool)
    return np.asarray(column.is_valid().to_numpy())


def _floats(column: pa.ChunkedArray, kind: Any) -> np.ndarray:
    """A column of numbers with NaN for null; a copy that may be written to."""
    array = column.cast(pa.from_numpy_dtype(kind)).combine_chunks()
    return np.array(array.to_numpy(zero_copy_only=False), kind)


def sorted_codes(column: pa.ChunkedArray) -> tuple[list[str], np.ndarray]:
    """The different texts of a column in order, and for each row the 1-based place of its text, or 0 for null."""
    if column.null_count == len(column):
        return [], np.zeros(len(column), np.uint8)
    encoded = column.combine_chunks()
    if not pa.types.is_dictionary(encoded.type):
        encoded = encoded.dictionary_encode()
    names = encoded.dictionary.to_pylist()
    codes = pc.fill_null(encoded.indices, -1).to_numpy(zero_copy_only=False) + 1
    return sorted(names), recoded(codes, names, sorted(names)).astype(np.min_scalar_type(len(names)))


def recoded(codes: np.ndarray, old: list[str], new: list[str]) -> np.ndarray:
    """Codes of the texts `old` as codes of `new`, which has them all."""
    if old == new:
        return codes
    places = {name: place for place, name in enumerate(new, start=1)}
    return np.array([0, *(places[name] for name in old)], codes.dtype)[codes]


def _numbers(score: schema.Score, column: pa.ChunkedArray) -> dict[str, np.ndarray]:
    if score.kind == "number":
        return {score.name: _floats(column, np.float32)}
    names = columns_of(score)
    made = {name: np.full(len(column), np.nan, np.float32) for name in names}
    if column.null_count == len(column):
        return made
    lists = column.cast(pa.list_(pa.float32())).combine_chunks()
    lengths = pc.fill_null(pc.list_value_length(lists), 0).to_numpy(zero_copy_only=False)
    there = np.flatnonzero(lengths)
    if len(there):
        flat = lists.flatten().to_numpy(zero_copy_only=False)
        if (lengths[there] == lengths[there[0]]).all():
            frames = np.ascontiguousarray(flat.reshape(len(there), -1).T)  # along the clips: many at once
            low, high, mean = frames.min(0), frames.max(0), frames.mean(0, dtype=np.float64)
        else:
            edges = np.concatenate([[0], np.cumsum(lengths[there])[:-1]])
            low, high = np.minimum.reduceat(flat, edges), np.maximum.reduceat(flat, edges)
            mean = np.add.reduceat(flat.astype(np.float64), edges) / lengths[there]
        for name, values in zip(names, (low, high, mean), strict=True):
            made[name][there] = values
    return made


def blocks(rows: int) -> Iterator[slice]:
    """Consecutive slices of ROWS rows."""
    return (slice(start, min(start + ROWS, rows)) for start in range(0, rows, ROWS))


def over_blocks(rows: int, work: Callable[[slice], Any]) -> list[Any]:
    """`work` on every block, in several threads (numpy leaves the interpreter alone while it computes), in order."""
    if rows <= 4 * ROWS:
        return [work(block) for block in blocks(rows)]
    shares = np.array_split(np.arange(-(-rows // ROWS)), THREADS)

    def some(share: np.ndarray) -> list[Any]:
        return [work(slice(int(k) * ROWS, min((int(k) + 1) * ROWS, rows))) for k in share]

    with ThreadPoolExecutor(THREADS) as pool:
        return [each for share in pool.map(some, shares) for each in share]


def scattered(places: np.ndarray, most: int) -> list[int]:
    """Up to `most` of these places: scattered over all of them, always the same ones, and asking for more gives those
    and more."""
    places = places.astype(np.uint64)
    keys = places * np.uint64(0x9E3779B97F4A7C15)  # the golden ratio's multiples lie evenly between 0 and 2**64
    nearest = np.argpartition(keys, most)[:most] if len(keys) > most else np.arange(len(keys))
    return [int(place) for place in places[nearest[np.argsort(keys[nearest])]]]


def value_counts(texts: pa.Array | pa.ChunkedArray) -> dict[str, int]:
    """How often each text occurs, without the nulls."""
    counted = pc.value_counts(texts.drop_null())
    return dict(zip(counted.field("values").to_pylist(), counted.field("counts").to_pylist(), strict=True))


def most_first(counts: Counter[str]) -> dict[str, int]:
    """Ties are in alphabetical order."""
    return dict(sorted(counts.items(), key=lambda item: (-item[1], item[0])))


def low_column(score: schema.Score, frames: Frames) -> str:
    """The value column that a lower bound is compared with."""
    return f"{score.name}|{_LOW[frames]}" if score.kind == "per_frame" else score.name


def high_column(score: schema.Score, frames: Frames) -> str:
    """The value column that an upper bound is compared with."""
    return f"{score.name}|{_HIGH[frames]}" if score.kind == "per_frame" else score.name

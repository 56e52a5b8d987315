"""`summary.parquet` beside many shards: what a trainer needs to plan its epochs without opening their indexes.

Which samples a stage can use depends on its settings, so the file cannot hold counts. It holds three small codes per
sample instead, each a row of a table of distinct values (`GROUPS`). A stage judges the distinct values, and counts the
codes. One row of the file is a `Block` of shards, and is written and read by itself.
"""

import hashlib
import json
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import IO, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.storage.storage import Storage

NAME = "summary.parquet"
FROM_SHARDS = 256
"""A folder with fewer shards gets no summary: its indexes are read in about a second."""
BLOCK_SHARDS = 256
CAPTION_COLUMNS = {role: f"caption_{role}" for role in ("spatial", "temporal", "merged", "short", "long", "source")}
"""By role, the key of a caption in a sample's JSON."""
FACTS = pa.schema(
    [
        ("key", pa.string()),
        ("media", pa.string()),  # extension of the media member
        ("media_size", pa.int64()),
        ("frames", pa.int32()),
        ("rate_fps", pa.float32()),
        ("width", pa.int32()),
        ("height", pa.int32()),
        ("motion", pa.float32()),
        ("camera", pa.string()),
        ("captions", pa.list_(pa.string())),  # roles of the captions that are there
        ("elevation_deg", pa.float32()),
    ]
)
"""What a summary is made from, one row per sample."""
GROUPS = {
    "length": ("media", "frames", "rate_fps"),
    "size": ("width", "height"),
    "labels": ("camera", "captions", "has_motion", "has_elevation"),
}
_KNOTS = 33  # quantiles of the motion scores, as many as a motion map has
_HALF = 16  # bits of a float32 that one pass of `quantiles` looks at
_SPOOLED = 1 << 22  # bytes of motion scores at once


class Coded(NamedTuple):
    """Distinct `values`, and for each sample its row among them, (samples,)."""

    values: pa.Table
    codes: np.ndarray


@dataclass(frozen=True)
class Block:
    """Some shards.

    Attributes:
        shards: one row each: `name`, `size` of the tar, number of `samples`, and their `digest`.
        groups: by the names of `GROUPS`.
        motion: the samples' motion scores, float32, NaN where there is none.
    """

    shards: pa.Table
    groups: dict[str, Coded]
    motion: np.ndarray

    def only(self, chosen: np.ndarray) -> Block:
        """The shards where `chosen` is true."""
        if chosen.all():
            return self
        kept = np.repeat(chosen, self.shards["samples"].to_numpy())
        groups = {name: Coded(values, codes[kept]) for name, (values, codes) in self.groups.items()}
        return Block(self.shards.filter(chosen), groups, self.motion[kept] if len(self.motion) else self.motion)


class Quantiles(NamedTuple):
    """Equally spaced quantiles of `scores` finite values, from the lowest to the highest."""

    scores: int
    values: list[float]


def roles(keys: Collection[str]) -> list[str]:
    """The captions to draw from, given a sample's keys that hold text. An edit is its .txt and replaces all others."""
    return ["text"] if "caption_edited" in keys else [role for role, key in CAPTION_COLUMNS.items() if key in keys]


def facts_of_export(index: pa.Table) -> pa.Table:
    """`FACTS` from the index that an export writes beside a shard."""
    has_text = pc.greater(index["txt_size"], 0)
    kinds = _coded(pa.table({"keys": pc.binary_join(index["captions"], " "), "has_text": has_text}))
    captions = [
        roles(kind["keys"].split()) or (["text"] if kind["has_text"] else []) for kind in kinds.values.to_pylist()
    ]
    columns = dict(zip(index.column_names, index.columns, strict=True))
    columns |= {"key": index["clip_id"], "media": pa.repeat("mp4", len(index)), "media_size": index["mp4_size"]}
    columns["motion"] = columns.get("motion_coarse")
    columns["captions"] = pa.array(captions, FACTS.field("captions").type).take(kinds.codes)
    found = [pa.nulls(len(index)) if columns.get(name) is None else columns[name] for name in FACTS.names]
    return pa.table(found, FACTS.names).cast(FACTS)


def digest(facts: pa.Table) -> int:
    """Of the keys and sizes of a shard's samples."""
    keys = "\0".join(facts["key"].to_pylist()).encode()
    sizes = facts["media_size"].to_numpy().astype("<i8").tobytes()
    return int.from_bytes(hashlib.sha256(keys + sizes).digest()[:8], "little", signed=True)


def summarize(names: Sequence[str], sizes: Sequence[int], facts: Sequence[pa.Table]) -> Block:
    """The block of these tars, given their sizes in bytes and the `FACTS` of each."""
    shards = {"name": names, "size": sizes, "samples": list(map(len, facts)), "digest": list(map(digest, facts))}
    rows = pa.concat_tables(each.select(FACTS.names) for each in facts).combine_chunks()
    rows = rows.set_column(FACTS.get_field_index("captions"), "captions", pc.binary_join(rows["captions"], " "))
    rows = rows.append_column("has_motion", pc.is_finite(rows["motion"]).fill_null(False))
    rows = rows.append_column("has_elevation", pc.is_finite(rows["elevation_deg"]).fill_null(False))
    groups = {name: _coded(rows.select(columns)) for name, columns in GROUPS.items()}
    return Block(pa.table(shards), groups, rows["motion"].to_numpy())


def _coded(rows: pa.Table) -> Coded:
    texts = [column.cast(pa.string()) for column in rows.columns]
    joined = pc.binary_join_element_wise(*texts, "\0", null_handling="replace", null_replacement="\1")
    encoded = pc.dictionary_encode(joined.combine_chunks())
    codes = encoded.indices.to_numpy().astype(_code_type(len(encoded.dictionary)))
    example = np.empty(len(encoded.dictionary), np.int64)
    example[codes] = np.arange(len(codes))
    return Coded(rows.take(example), codes)


def _code_type(values: int) -> np.dtype:
    return np.min_scalar_type(values).newbyteorder("<")


def write_summary(storage: Storage, name: str, blocks: Iterable[Block]) -> None:
    """Write one or more blocks, with the quantiles of all their motion scores. Raises OSError."""
    with storage.new_file(name) as file, tempfile.TemporaryFile() as motion:
        writer = None
        for block in blocks:
            row = _as_row(block)
            # Codes hardly compress, and every rank reads them.
            options = {"compression": "none", "use_dictionary": False, "write_statistics": False}
            writer = writer or pq.ParquetWriter(file, row.schema, **options)
            writer.write_table(row)
            motion.write(block.motion.astype("<f4").tobytes())
        assert writer is not None
        writer.add_key_value_metadata({"motion": json.dumps(quantiles(lambda: _spooled(motion)))})
        writer.close()


def _spooled(file: IO[bytes]) -> Iterator[np.ndarray]:
    file.seek(0)
    while data := file.read(_SPOOLED):
        yield np.frombuffer(data, "<f4")


def _as_row(block: Block) -> pa.Table:
    def nested(table: pa.Table) -> pa.Array:
        return pa.ListArray.from_arrays([0, len(table)], table.to_struct_array().combine_chunks())

    columns = {"shards": nested(block.shards), "motion": [block.motion.astype("<f4").tobytes()]}
    for name, (values, codes) in block.groups.items():
        columns |= {name: nested(values), f"{name}_codes": [codes.tobytes()]}
    return pa.table(columns)


def read_shards(file: pq.ParquetFile) -> pa.Table:
    """`Block.shards` of all blocks."""
    return _unnested(file.read(["shards"], use_threads=False)["shards"])


def read_quantiles(file: pq.ParquetFile) -> Quantiles:
    """Of the motion scores of all blocks."""
    return Quantiles(*json.loads(file.metadata.metadata[b"motion"]))


def read_blocks(file: pq.ParquetFile, parts: Collection[str]) -> Iterator[Block]:
    """One after the other, with only these `parts`: names of `GROUPS`, and `motion`."""
    groups = [name for name in GROUPS if name in parts]
    columns = ["shards", *parts, *(f"{name}_codes" for name in groups)]
    for number in range(file.num_row_groups):
        row = file.read_row_group(number, columns, use_threads=False)
        coded = {}
        for name in groups:
            values = _unnested(row[name])
            coded[name] = Coded(values, np.frombuffer(row[f"{name}_codes"][0].as_buffer(), _code_type(len(values))))
        motion = row["motion"][0].as_buffer() if "motion" in parts else b""
        yield Block(_unnested(row["shards"]), coded, np.frombuffer(motion, "<f4"))


def _unnested(column: pa.ChunkedArray) -> pa.Table:
    return pa.Table.from_struct_array(pc.list_flatten(column))


def quantiles(pieces: Callable[[], Iterable[np.ndarray]]) -> Quantiles:
    """Exact quantiles of the finite values among float32 `pieces`, interpolated linearly.

    Radix selection: one pass counts the upper halves of the values' bits, and a second one the lower halves of those
    that can be a quantile.
    """
    upper = np.zeros(1 << _HALF, np.int64)
    for piece in pieces():
        upper += np.bincount(_ordered_bits(piece) >> _HALF, minlength=len(upper))
    ends, count = np.cumsum(upper), int(upper.sum())
    if not count:
        return Quantiles(0, [])
    at = np.arange(_KNOTS) / (_KNOTS - 1) * (count - 1)
    ranks = np.concatenate([at.astype(np.int64), np.minimum(at.astype(np.int64) + 1, count - 1)])
    halves, half_of = np.unique(np.searchsorted(ends, ranks, "right"), return_inverse=True)
    row_of = np.full(len(upper), -1)
    row_of[halves] = np.arange(len(halves))
    lower = np.zeros((len(halves), len(upper)), np.int64)
    for piece in pieces():
        bits = _ordered_bits(piece)
        rows = row_of[bits >> _HALF]
        np.add.at(lower, (rows[rows >= 0], bits[rows >= 0] % len(upper)), 1)
    inside = ranks - (ends - upper)[halves[half_of]]
    rest = [np.searchsorted(np.cumsum(lower[row]), rank, "right") for row, rank in zip(half_of, inside, strict=True)]
    low, high = _from_ordered_bits((halves[half_of] << _HALF) + rest).astype(np.float64).reshape(2, -1)
    return Quantiles(count, (low + (at - np.floor(at)) * (high - low)).tolist())


def _ordered_bits(values: np.ndarray) -> np.ndarray:
    """The finite values as uint32 that sort as they do."""
    bits = values[np.isfinite(values)].view(np.uint32)
    return np.where(bits >> 31, ~bits, bits | 1 << 31)


def _from_ordered_bits(ordered: np.ndarray) -> np.ndarray:
    bits = ordered.astype(np.uint32)
    return np.where(bits >> 31, bits ^ 1 << 31, ~bits).view(np.float32)

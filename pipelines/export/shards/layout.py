"""Which clips go into which shard.

`sorted`: ascending clip_id, in a large dataset within each group of files. A new clip changes all shards after it.
`append`: a clip stays in the shard that has it, and new clips go into new shards. Only a shard that loses a clip, or
whose samples change, is written again. The shards' own indexes say where the clips are.
"""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset import shard_summary
from curation.dataset.versions import Versions
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from pipelines.catalog.tables.tasks import over_parts
from pipelines.export.shards._samples import Sample

LAYOUTS = ("auto", "sorted", "append")
"""`auto`: that of the existing export, `sorted` for a new one, and `append` once a version is held."""
MARKER = "layout-append"
"""An empty file. index.json cannot say it, because an interrupted export has none."""
GROUPS = "groups.json"
"""Of a large dataset: see `pipelines.export.shards._plans`."""
SOURCES = b"clipmill_sources"
"""In the metadata of a shard's index: the lowest and the highest source_id of its clips, as JSON."""
OWN_DIGEST = b"clipmill_own"
"""Also there: see `pipelines.export.shards._shard`."""
_ANY_SOURCE = ("", "~")
_INDEXES_AT_ONCE = 1024
_PLACED = pa.schema([("clip_id", pa.string()), ("shard", pa.int32()), ("bucket", pa.string())])


class ShardLimits(NamedTuple):
    """A new shard is closed before it would exceed one of these."""

    bytes: int = 500 * 10**6
    clips: int = 1000


def appends(storage: Storage, name: str, layout: str) -> bool:
    """Whether the shards of decision `name` get the layout `append`. Raises ValueError for an unknown one."""
    if layout not in LAYOUTS:
        raise ValueError(f"layout must be one of {', '.join(LAYOUTS)} (got {layout!r})")
    if layout != "auto":
        return layout == "append"
    return storage.exists(f"shards/{name}/{MARKER}") or bool(Versions(storage, name).holds())


def shard_numbers(storage: Storage, folder: str) -> list[int]:
    """Of the shards that have an index."""
    return [int(name.partition(".")[0]) for name in storage.list(folder) if re.fullmatch(r"\d+\.index\.parquet", name)]


def placed_among(
    storage: Storage, folder: str, shards: Sequence[int], clip_ids: pa.ChunkedArray | None = None
) -> pa.Table:
    """`clip_id`, `shard` and its `bucket`, of the clips in these shards: of these clips, or of all."""

    def read(name: str) -> pa.Table:
        data = arrow_file(storage.read(f"{folder}/{name}"))
        try:
            index = pq.ParquetFile(data).read(["clip_id"], use_threads=False)
            ids, entry = index["clip_id"], json.loads((index.schema.metadata or {}).get(b"clipmill_shard", b"{}"))
        except ValueError, OSError, KeyError:  # damaged: its clips count as new
            return _PLACED.empty_table()
        bucket = pa.repeat(entry.get("bucket", ""), len(ids))
        return pa.table([ids, pa.repeat(int(name.partition(".")[0]), len(ids)), bucket], schema=_PLACED)

    found = [_PLACED.empty_table()]
    for start in range(0, len(shards), _INDEXES_AT_ONCE):
        rows = pa.concat_tables(storage.each(read, map(_index_name, shards[start : start + _INDEXES_AT_ONCE])))
        found.append(rows if clip_ids is None else rows.filter(pc.is_in(rows["clip_id"], clip_ids)))
    # An interrupted sorted export can leave a clip in two shards.
    by_clip = pa.concat_tables(found).sort_by("shard").group_by("clip_id", use_threads=False)
    lowest = by_clip.aggregate([("shard", "first"), ("bucket", "first")])
    return lowest.rename_columns({"shard_first": "shard", "bucket_first": "bucket"})


def _index_name(shard: int) -> str:
    return f"{shard:06d}.index.parquet"


def source_ranges(storage: Storage, folder: str, shards: Sequence[int]) -> dict[str, np.ndarray]:
    """The numbers of these shards as `shard`, and the `first` and the `last` source_id that each can have."""
    stems = [f"{folder}/{shard:06d}" for shard in shards]
    return ranges_by_path(storage, stems) | {"shard": np.array(shards, np.int64)}


def ranges_by_path(storage: Storage, stems: Sequence[str]) -> dict[str, np.ndarray]:
    """Return the same for shards of any folders, with their paths without an extension as `shard`."""
    batches = [stems[start : start + _INDEXES_AT_ONCE] for start in range(0, len(stems), _INDEXES_AT_ONCE)]
    found = [row for rows in over_parts(_ranges, batches, storage.uri, step="reading indexes") for row in rows]
    first, last = np.array(found, str).reshape(-1, 2).T
    return {"shard": np.array(stems, object), "first": first, "last": last}


def _ranges(stems: Sequence[str], root: str) -> Sequence[Sequence[str]]:
    storage = Storage(root)

    def read(stem: str) -> Sequence[str]:
        try:
            data = arrow_file(storage.read(f"{stem}.index.parquet"))
            return list(json.loads(pq.read_metadata(data).metadata[SOURCES]))
        except ValueError, OSError, KeyError, TypeError:  # of an earlier release, damaged, or just being replaced
            return _ANY_SOURCE

    return storage.each(read, stems)


def plan(
    samples: Iterator[Sample], shard_bytes: int, shard_clips: int, first: int
) -> Iterator[tuple[int, list[Sample]]]:
    """Each shard's number and samples. New shards are numbered from `first`, and take as many samples as fit."""
    numbers = count(first)
    held: list[Sample] = []
    number = size = 0
    for sample in samples:
        full = sample.shard is None and (size + sample.tar_bytes > shard_bytes or len(held) >= shard_clips)
        if held and (full or (sample.shard, sample.bucket) != (held[0].shard, held[0].bucket)):
            yield number, held
            held, size = [], 0
        if not held:
            number = next(numbers) if sample.shard is None else sample.shard
        held.append(sample)
        size += sample.tar_bytes
    if held:
        yield number, held


# ----------------------------------------------------------------------------------------------------------------------
# The summary of a folder of many shards, from which the trainer starts (`curation.dataset.shard_summary`).

_READ = (*shard_summary.FACTS.names, "clip_id", "mp4_size", "txt_size", "motion_coarse")


def write_summary(storage: Storage, folder: str, shards: Sequence[dict[str, Any]]) -> None:
    """Of these entries of index.json, if they are many and their indexes have what it needs."""
    if len(shards) < shard_summary.FROM_SHARDS:
        return
    size = shard_summary.BLOCK_SHARDS
    batches = [shards[start : start + size] for start in range(0, len(shards), size)]
    blocks = over_parts(_block, batches, storage.uri, folder, step="summarizing shards")
    with suppress(KeyError):
        shard_summary.write_summary(storage, f"{folder}/{shard_summary.NAME}", blocks)


def _block(shards: Sequence[dict[str, Any]], root: str, folder: str) -> shard_summary.Block:
    storage = Storage(root)
    indexes = storage.each(storage.read, [f"{folder}/{each['index']}" for each in shards])
    tables = (pq.ParquetFile(arrow_file(each)).read(_READ, use_threads=False) for each in indexes)
    facts = list(map(shard_summary.facts_of_export, tables))
    return shard_summary.summarize([each["url"] for each in shards], [each["filesize"] for each in shards], facts)

"""Which clips go into which shard.

`sorted`: ascending clip_id throughout. The shards depend on the kept clips alone, and a new clip changes all of them.
`append`: a clip stays in the shard that has it, and new clips go into new shards. Only a shard that loses a clip, or
whose samples change, is written again. The shards' own indexes say where the clips are, so there is no other state.
"""

import re
from collections.abc import Iterator
from itertools import count

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.arrow_memory import arrow_file
from curation.dataset.storage import Storage
from pipelines.export.shards._samples import Sample

LAYOUTS = ("auto", "sorted", "append")
"""`auto`: that of the existing export, and `sorted` for a new one."""
MARKER = "layout-append"
"""An empty file. index.json cannot say it, because an interrupted export has none."""
RELATIVE = ("near_duplicate", "duplicate_of", "nearest_clip")
"""Columns that change when other clips are added. In appended shards they are null, or no shard would stay."""
_PLACED = pa.schema([("clip_id", pa.string()), ("shard", pa.int32())])


def appends(storage: Storage, name: str, layout: str) -> bool:
    """Whether the shards of decision `name` get the layout `append`. Raises ValueError for an unknown one."""
    if layout not in LAYOUTS:
        raise ValueError(f"layout must be one of {', '.join(LAYOUTS)} (got {layout!r})")
    return layout == "append" or (layout == "auto" and storage.exists(f"shards/{name}/{MARKER}"))


def placed(storage: Storage, folder: str, append: bool) -> pa.Table:
    """`clip_id` and `shard` of the clips that are to stay where they are."""

    def read(name: str) -> pa.Table:
        data = arrow_file(storage.read(f"{folder}/{name}"))
        try:
            ids = pq.ParquetFile(data).read(["clip_id"])["clip_id"]
        except (ValueError, OSError, KeyError):  # damaged: its clips count as new
            return _PLACED.empty_table()
        return pa.table([ids, pa.repeat(int(name.partition(".")[0]), len(ids))], schema=_PLACED)

    names = [name for name in storage.list(folder) if re.fullmatch(r"\d+\.index\.parquet", name)] if append else []
    found = pa.concat_tables([_PLACED.empty_table(), *storage.each(read, names)])
    # An interrupted sorted export can leave a clip in two shards.
    return found.group_by("clip_id").aggregate([("shard", "min")]).rename_columns({"shard_min": "shard"})


def plan(
    samples: Iterator[Sample], shard_bytes: int, shard_clips: int, first: int
) -> Iterator[tuple[int, list[Sample]]]:
    """Each shard's number and samples. New shards are numbered from `first`, and take as many samples as fit."""
    numbers = count(first)
    held: list[Sample] = []
    number = size = 0
    for sample in samples:
        full = sample.shard is None and (size + sample.tar_bytes > shard_bytes or len(held) >= shard_clips)
        if held and (full or sample.shard != held[0].shard):
            yield number, held
            held, size = [], 0
        if not held:
            number = next(numbers) if sample.shard is None else sample.shard
        held.append(sample)
        size += sample.tar_bytes
    if held:
        yield number, held

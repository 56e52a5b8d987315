"""Take clips out of a folder of precomputed latents, which also holds frames and captions. Nothing is encoded."""

import uuid
from collections.abc import Collection

import pyarrow as pa

from curation.dataset import shard_summary
from curation.dataset.copies import LATENTS_CHANGED
from curation.dataset.segment import parquet_bytes
from curation.storage.storage import Storage
from curation.storage.tars import copy_without, key, members
from pipelines.changes.removal.shards import _index

_INDEX = ".samples.parquet"
_SPLITS = ("", "validation/")


def shards_with(folder: Storage, clip_ids: Collection[str]) -> list[str]:
    """Return the shards that hold one of these clips, also those that a killed `precompute` has left unfinished."""
    found = []
    for split in _SPLITS:
        for name in (split + name for name in folder.list(split.rstrip("/"))):
            if name.endswith((".tar", ".tmp")) and any(each in clip_ids for each in _keys(folder, name)):
                found.append(name)
    return found


def purge(folder: Storage, clip_ids: Collection[str]) -> None:
    """Rewrite the shards that hold these clips. After a kill, the same call finishes the work."""
    for name in shards_with(folder, clip_ids):
        if name.endswith(".tmp"):
            folder.remove(name)
            continue
        _tell_runs(folder)  # before a read of theirs can fail
        _rewrite(folder, name, clip_ids)
        _tell_runs(folder)
    for split in _SPLITS:
        folder.remove_leftovers(split.rstrip("/"))


def _tell_runs(folder: Storage) -> None:
    folder.write(LATENTS_CHANGED, uuid.uuid4().hex.encode())


def _keys(folder: Storage, name: str) -> list[str]:
    index = _own_index(folder, name)
    return [key(member) for member, _ in members(folder, name)] if index is None else list(index["key"].to_pylist())


def _own_index(folder: Storage, name: str) -> pa.Table | None:
    """Return a shard's index, unless that is missing, or a kill has left it newer than the shard."""
    index = _index(folder, name.removesuffix(".tar") + _INDEX)
    if index is None or (index.schema.metadata or {}).get(b"tar_size") != str(folder.size(name)).encode():
        return None
    return index


def _rewrite(folder: Storage, name: str, clip_ids: Collection[str]) -> None:
    """The index goes first and comes last. Without one, the trainer reads through the shard."""
    index, index_name = _own_index(folder, name), name.removesuffix(".tar") + _INDEX
    folder.remove(name[: name.rfind("/") + 1] + shard_summary.NAME)
    folder.remove(index_name)
    if all(each in clip_ids for each in _keys(folder, name)):
        folder.remove(name)
        return
    with folder.new_file(name) as file:
        offsets = copy_without(folder, name, clip_ids, file)
    if index is not None:
        folder.write(index_name, parquet_bytes(_updated(index, offsets, folder.size(name))))


def _updated(index: pa.Table, offsets: dict[str, int], size: int) -> pa.Table:
    """Return the index of the rewritten shard."""
    rows = [row for row in index.to_pylist() if f"{row['key']}.{row['media']}" in offsets]
    for row in rows:
        for column, extension in (("media_offset", row["media"]), ("json_offset", "json"), ("txt_offset", "txt")):
            row[column] = offsets.get(f"{row['key']}.{extension}")
    return pa.Table.from_pylist(rows, index.schema.with_metadata({"tar_size": str(size)}))

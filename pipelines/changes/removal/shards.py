"""Take clips out of exported shards, whatever decision, layout and shard size these were written with.

Only a shard that holds such a clip is rewritten, and nothing is encoded. While that happens, its index and the
folder's index.json are set aside under other names: a reader finds a whole tar, and no index that contradicts it.
"""

import json
import logging
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset import shard_summary
from curation.dataset.segment import parquet_bytes
from curation.dataset.shard_listing import (
    VersionError,
    add_version,
    check_format,
    read_index,
    read_listing,
    totals,
    write_listing,
)
from curation.dataset.versions import Versions
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.storage.tars import copy_without, key, members
from pipelines.catalog.words.formatting import clip_count
from pipelines.changes.removal.media import Show
from pipelines.export.shards.layout import GROUPS, OWN_DIGEST, SOURCES, write_summary

_ASIDE = ".removing"
_MEMBERS = ("mp4", "json", "txt")
log = logging.getLogger("clipmill.remove")


def _export_folders(storage: Storage) -> list[str]:
    """Every folder below shards/. Raises NewerFormat."""
    for name in storage.folders("shards"):
        check_format(storage, f"shards/{name}")
    return sorted(_with_files(storage, "shards"))


def _with_files(storage: Storage, folder: str) -> Iterator[str]:
    inner = storage.folders(folder)
    if len(storage.names(folder)) > len(inner):
        yield folder
    for name in inner:
        yield from _with_files(storage, f"{folder}/{name}")


def folders(storage: Storage) -> list[str]:
    """Return every folder that has shards of an export, or of an earlier version of one."""
    return [*_export_folders(storage), *(versions.pool for versions in Versions.all_of(storage))]


def contents(storage: Storage, folder: str) -> Iterator[tuple[str, list[str]]]:
    """Each shard of a folder, without `.tar`, and the ids of its clips."""
    stems = [f"{folder}/{name[:-4]}" for name in storage.list(folder) if name.endswith(".tar")]
    for start in range(0, len(stems), 256):
        some = stems[start : start + 256]
        yield from zip(some, storage.each(lambda stem: _clip_ids(storage, stem), some), strict=True)


def _clip_ids(storage: Storage, stem: str) -> list[str]:
    if (index := _index(storage, f"{stem}.index.parquet")) is not None:
        return list(index["clip_id"].to_pylist())
    return list(dict.fromkeys(key(member) for member, _ in members(storage, f"{stem}.tar")))


def _index(storage: Storage, name: str) -> pa.Table | None:
    """None if it is missing or damaged."""
    try:
        data = arrow_file(storage.read(name))
    except FileNotFoundError:
        return None
    try:
        return pq.read_table(data)
    except ValueError, OSError:
        return None


def origins(storage: Storage, stem: str, clip_ids: Collection[str]) -> Iterator[dict[str, Any]]:
    """The JSON of these samples of a shard."""
    for _, data in members(
        storage, f"{stem}.tar", lambda member: member.name.endswith(".json") and key(member) in clip_ids
    ):
        try:
            yield from [json.loads(data)] if data else []
        except ValueError:
            continue


def purge(storage: Storage, clip_ids: Collection[str], show: Show) -> None:
    """Rewrite the shards that hold these clips. After a kill, the same call finishes the work."""
    doomed = set(clip_ids)
    for folder in _export_folders(storage):
        storage.remove_leftovers(folder)
        ending = f".index.parquet{_ASIDE}"
        stems = {f"{folder}/{name.removesuffix(ending)}" for name in storage.list(folder) if name.endswith(ending)}
        stems |= {stem for stem, ids in contents(storage, folder) if not doomed.isdisjoint(ids)}
        errors = _index(storage, f"{folder}/errors.parquet")
        listed = errors is not None and not doomed.isdisjoint(errors["clip_id"].to_pylist())
        if stems or listed:
            _set_aside(storage, f"{folder}/index.json")
            storage.remove(f"{folder}/{shard_summary.NAME}")
            storage.remove(f"{folder}/{GROUPS}")
        for stem in sorted(stems):
            show(f"rewriting {stem}.tar")
            _rewrite(storage, stem, doomed)
        if errors is not None and listed:
            errors = errors.filter(pc.invert(pc.is_in(errors["clip_id"], pa.array(doomed, pa.string()))))
            _replace(storage, f"{folder}/errors.parquet", errors)
        _restore_summary(storage, folder, 0 if errors is None else errors.num_rows)
    for name in storage.folders("shards"):
        with suppress(VersionError, FileNotFoundError, KeyError):  # a damaged export must not stop a takedown
            _renew_version(storage, f"shards/{name}")


def _renew_version(storage: Storage, export: str) -> None:
    """Give an export that has lost clips its new version, which both of its splits state."""
    listing = read_listing(storage, export)
    stated = {index.get("version") for index in listing.values()}
    if stated - {None} and stated != {add_version(storage, export, listing)}:
        write_listing(storage, export, listing)


def _set_aside(storage: Storage, name: str) -> None:
    if storage.exists(name):
        storage.rename(name, name + _ASIDE)


def _replace(storage: Storage, name: str, table: pa.Table) -> None:
    if table.num_rows:
        storage.write(name, parquet_bytes(table))
    else:
        storage.remove(name)


def _rewrite(storage: Storage, stem: str, doomed: set[str]) -> None:
    name = f"{stem}.index.parquet"
    storage.remove(f"{stem}.samples.parquet")  # the trainer's own index
    _set_aside(storage, name)
    offsets: dict[str, int] = {}
    if storage.exists(f"{stem}.tar") and any(key(each) not in doomed for each, _ in members(storage, f"{stem}.tar")):
        with storage.new_file(f"{stem}.tar") as file:
            offsets = copy_without(storage, f"{stem}.tar", doomed, file)
    index = _index(storage, name + _ASIDE)
    if index is not None and (lost := _unreadable(index, offsets, doomed)):
        tar = storage.url(f"{stem}.tar")
        log.warning("warning: %s was damaged, and lost %s of other videos; export again", tar, clip_count(lost))
    if not offsets:
        storage.remove(f"{stem}.tar")
    elif index is not None:
        _replace(storage, name, _updated(index, offsets, storage.size(f"{stem}.tar")))
    storage.remove(name + _ASIDE)


def _is_copied(clip_id: str, offsets: dict[str, int]) -> bool:
    return all(f"{clip_id}.{kind}" in offsets for kind in _MEMBERS)


def _unreadable(index: pa.Table, offsets: dict[str, int], doomed: set[str]) -> int:
    """Count the clips that should have stayed in a shard, and could not be copied."""
    return sum(not _is_copied(clip_id, offsets) for clip_id in set(index["clip_id"].to_pylist()) - doomed)


def _updated(index: pa.Table, offsets: dict[str, int], size: int) -> pa.Table:
    """A shard's index for its new tar. It names no plan, so the next export looks at the shard again."""
    rows = [row for row in index.to_pylist() if _is_copied(row["clip_id"], offsets)]
    for row in rows:
        row |= {f"{kind}_offset": offsets[f"{row['clip_id']}.{kind}"] for kind in _MEMBERS}
    outdated = (b"clipmill_plan", SOURCES, OWN_DIGEST)
    notes = {name: text for name, text in index.schema.metadata.items() if name not in outdated}
    seconds = sum(round(row["duration_s"] * 1e6) for row in rows) / 1e6
    entry = json.loads(notes[b"clipmill_shard"]) | {"nsamples": len(rows), "filesize": size, "seconds": seconds}
    return pa.Table.from_pylist(rows, index.schema.with_metadata(notes | {b"clipmill_shard": json.dumps(entry)}))


def _restore_summary(storage: Storage, folder: str, errors: int) -> None:
    name = f"{folder}/index.json"
    if not storage.exists(name + _ASIDE):
        return
    try:
        summary = read_index(storage, name + _ASIDE)
    except VersionError:  # a damaged export must not stop a takedown
        log.warning("warning: %s is damaged; delete its folder, and export again", storage.url(name))
        storage.rename(name + _ASIDE, name)
        return
    shards = []
    for shard in summary["shardlist"]:
        if (index := _index(storage, f"{folder}/{shard['index']}")) is not None:
            now = json.loads(index.schema.metadata[b"clipmill_shard"])
            shards.append({each: now.get(each, value) for each, value in shard.items() if each != "id"})
    summary.pop("buckets", None)  # none may be left
    summary |= totals(shards) | {"errors": errors}
    write_summary(storage, folder, shards)
    storage.write(name, (json.dumps(summary, indent=1) + "\n").encode())
    storage.remove(name + _ASIDE)

"""Take clips out of the held versions of exports, while trainers read them.

A shard without the clips is added to the pool, the holds are pointed to it, and only then is the old one deleted. So a
hold can be read at any moment, also after a kill. This comes before the newest exports are rewritten in place.
"""

import json
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

import numpy as np

from curation.dataset import shard_summary
from curation.dataset.held_copies import HeldCopies
from curation.dataset.segment import parquet_bytes
from curation.dataset.shard_listing import (
    INDEX,
    SPLITS,
    TAR,
    Entry,
    chosen_rows,
    entries,
    inside,
    shard_id,
    stored_id,
    totals,
    version_of,
    with_rows,
    write_listing,
)
from curation.dataset.versions import Hold, Versions
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from curation.storage.tars import copy_without
from pipelines.changes.removal.media import Show
from pipelines.changes.removal.shards import _index, _updated, contents, log

_DAMAGED = (
    "warning: %s of the export %s has no intact copy, so these versions keep only the clips that can be read of it: "
    "%s; export again, and keep that version instead"
)


class _Cleared(NamedTuple):
    """A shard without the removed clips: what changes in its entry, which rows stay, and their durations."""

    entry: Entry
    stays: np.ndarray
    durations_s: np.ndarray


def purge_versions(storage: Storage, clip_ids: Collection[str], show: Show) -> None:
    """Remove these clips from every hold and pool. After a kill, the same call finishes the work."""
    exports = Versions.all_of(storage)
    cleared = [_cleared_shards(versions, set(clip_ids), show) for versions in exports]
    changed = []
    for versions, shards in zip(exports, cleared, strict=True):
        for hold in versions.holds(caches=True):
            if hold.kind == "cache" and hold.export_version not in versions.named():
                versions.drop(hold.name)
            elif _update(versions, hold, shards):
                changed.append((versions, hold))
    for versions, hold in changed:  # trainers reopen their data at this, so all of it must be ready
        versions.record(hold, versions.listing(hold.name))
    for versions in exports:
        storage.remove_leftovers(versions.pool)
        versions.collect(is_removal=True)


def _cleared_shards(versions: Versions, doomed: set[str], show: Show) -> dict[str, _Cleared | None]:
    """Return, by its id, what becomes of each held shard that has such a clip; None if nothing is left of it."""
    storage, held = versions.storage, versions.held_shards()
    cleared: dict[str, _Cleared | None] = {}
    if not held:
        return cleared
    copies, listed = HeldCopies(versions), {}
    holders: dict[str, list[str]] = defaultdict(list)
    pooled = set(storage.list(versions.pool))
    for hold in versions.holds():
        for entry in entries(versions.listing(hold.name)):
            listed[entry["id"]] = entry
            holders[entry["id"]].append(hold.name)
            if hold.kind == "name" and not pooled.issuperset([entry["id"] + TAR, entry["id"] + INDEX]):
                copies.repair(entry, verify=False)  # its only copy can be in the hold's folder
    for folder in (*(inside(versions.export, split) for split in ("", *SPLITS)), versions.pool):
        for stem, clip_ids in contents(storage, folder):
            if doomed.isdisjoint(clip_ids):
                continue
            its_id = stem.rpartition("/")[2] if folder == versions.pool else stored_id(storage, stem)
            if its_id in held and its_id not in cleared:
                show(f"rewriting {stem}{TAR} for its holders")
                intact = copies.repair(listed[its_id], verify=True)
                if intact is None:
                    log.warning(_DAMAGED, listed[its_id]["shard"] + TAR, versions.name, ", ".join(holders[its_id]))
                cleared[its_id] = _clear(versions, intact or stem, doomed)
    return cleared


def _clear(versions: Versions, stem: str, doomed: set[str]) -> _Cleared | None:
    storage, index = versions.storage, _index(versions.storage, stem + INDEX)
    if index is None:
        return None
    unnamed = f"{versions.pool}/{TEMPORARY_PREFIX}cleared{TAR}"  # its id follows from its content
    with storage.new_file(unnamed) as file:
        offsets = copy_without(storage, stem + TAR, doomed, file)
    updated = _updated(index, offsets, storage.size(unnamed))
    if not updated.num_rows:
        return None
    data = parquet_bytes(updated)
    its_id = shard_id(data)
    storage.rename(unnamed, f"{versions.pool}/{its_id}{TAR}")
    storage.write(f"{versions.pool}/{its_id}{INDEX}", data)
    now = json.loads(updated.schema.metadata[b"clipmill_shard"])
    entry = {key: now[key] for key in ("nsamples", "filesize", "seconds")} | {"id": its_id}
    stays = np.isin(index["clip_id"].to_pylist(), updated["clip_id"].to_pylist())
    return _Cleared(entry, stays, updated["duration_s"].to_numpy())


def _update(versions: Versions, hold: Hold, cleared: dict[str, _Cleared | None]) -> bool:
    """Point a hold to the cleared shards. Returns whether it has other shards than its hold.json says."""
    storage, folder, listing = versions.storage, versions.folder(hold.name), versions.listing(hold.name)
    for split, index in listing.items():
        if any(entry["id"] in cleared for entry in index["shardlist"]):
            shards = (_entry_after(entry, cleared) for entry in index["shardlist"])
            index |= totals([entry for entry in shards if entry["nsamples"]])
            storage.remove(inside(folder, split, shard_summary.NAME))
            write_listing(storage, folder, {split: index})
    if version_of(entry["id"] for entry in entries(listing)) == hold.shards:
        return False
    with suppress(KeyError, FileNotFoundError):  # early indexes, or lost shards, must not stop a takedown
        versions.write_summaries(hold.name)
    if hold.kind == "name":
        list(versions.publish(hold.name))
    return True


def _entry_after(entry: Entry, cleared: dict[str, _Cleared | None]) -> Entry:
    if entry["id"] not in cleared:
        return entry
    shard = cleared[entry["id"]]
    if shard is None:
        return entry | {"nsamples": 0}
    if "rows" not in entry:
        return entry | shard.entry
    chosen = chosen_rows(entry["rows"], len(shard.stays))[shard.stays]
    return with_rows(entry | shard.entry, chosen, shard.durations_s)

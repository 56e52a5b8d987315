"""The copies of a held shard, and their repair.

A held shard can be in the export, in the pool, and in the folder of each named version. On a disk these are hard links
to one file, so damage reaches them all, while a rewrite replaces only one.
"""

import os
import zlib
from collections.abc import Collection
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.shard_listing import INDEX, TAR, Entry, shard_id, stored_id
from curation.dataset.versions import Versions
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.storage.tars import BLOCK, TarWriter, parse_header

_MEMBERS = ("mp4", "json", "txt")
_Row = dict[str, Any]


def matches_index(storage: Storage, tar: str, index: pa.Table) -> bool:
    """Return whether a tar's members are those that its index has the checksums of."""
    with storage.fs.open(storage.path(tar), "rb") as file:
        for row in index.to_pylist():
            for kind in _MEMBERS:
                file.seek(row[f"{kind}_offset"] - BLOCK)
                header, content = file.read(BLOCK), file.read(row[f"{kind}_size"])
                if zlib.crc32(content) != row[f"{kind}_crc32"]:
                    return False
                member = parse_header(header)
                if member is None or (member.name, member.size) != (f"{row['clip_id']}.{kind}", len(content)):
                    return False
    return True


class HeldCopies:
    """Finds an intact copy of a held shard, and replaces the others with it. Paths have no extension."""

    def __init__(self, versions: Versions) -> None:
        self._versions, self._storage = versions, versions.storage
        self._named = [versions.folder(hold.name) for hold in versions.holds() if hold.kind == "name"]

    def repair(self, entry: Entry, *, verify: bool, verified: Collection[str] = ()) -> str | None:
        """Restore a shard's copies in `versions/`. Returns the path of an intact copy, or None if the shard is lost.

        Args:
            verify: compare checksums too. Without it, only missing and truncated files are found.
            verified: paths of shards that need not be read again.
        """
        exported, pooled = self._versions.places(entry["shard"], entry["id"])
        linked = self._linked(entry)
        is_exported = stored_id(self._storage, exported) == entry["id"]
        in_versions = list(linked)
        if linked or not is_exported or self._is_there(pooled):
            in_versions.insert(0, pooled)
        intact = [exported] if is_exported and exported in verified else []
        for stem in in_versions:
            if self._is_link_to(stem, intact) or self._is_intact(stem, entry, verify):
                intact.append(stem)
        if not intact and self._is_intact(exported, entry, verify):
            intact.append(exported)
        if not intact and verify and self._rebuild(entry, [pooled, *linked, exported]):
            intact.append(pooled)
        if not intact:
            return None
        for stem in in_versions:
            if stem not in intact:
                self._versions.copy_shard(intact[0], stem)
        return intact[0]

    def _rebuild(self, entry: Entry, stems: list[str]) -> bool:
        """Put the pool's copy together from the intact members of these shards, and return whether all were found.

        The shard that an export has written in its place can have another id, and still have the damaged member.
        """
        storage, pooled = self._storage, f"{self._versions.pool}/{entry['id']}"
        if stored_id(storage, pooled) != entry["id"]:
            return False
        rows = {stem: _rows_by_clip(storage, stem) for stem in stems}
        try:
            with storage.new_file(pooled + TAR) as file, TarWriter(file) as tar:
                for wanted in rows[pooled].values():
                    for kind in _MEMBERS:
                        tar.add(f"{wanted['clip_id']}.{kind}", _find_member(storage, rows, wanted, kind))
        except LookupError:
            return False
        return True

    def _linked(self, entry: Entry) -> list[str]:
        """Return the shard's paths in named versions, which can have other shards under the same name."""
        stems = [f"{folder}/{entry['shard']}" for folder in self._named]
        return [stem for stem in stems if stored_id(self._storage, stem) == entry["id"]]

    def _is_there(self, stem: str) -> bool:
        return self._storage.exists(stem + TAR) or self._storage.exists(stem + INDEX)

    def _is_link_to(self, stem: str, others: list[str]) -> bool:
        if not self._storage.is_local:
            return False
        path = self._storage.path
        try:
            return any(
                os.path.samefile(path(stem + TAR), path(other + TAR))
                and os.path.samefile(path(stem + INDEX), path(other + INDEX))
                for other in others
            )
        except FileNotFoundError:
            return False

    def _is_intact(self, stem: str, entry: Entry, verify: bool) -> bool:
        try:
            index = self._storage.read(stem + INDEX)
            if shard_id(index) != entry["id"] or self._storage.size(stem + TAR) != entry["filesize"]:
                return False
            return not verify or matches_index(self._storage, stem + TAR, pq.read_table(arrow_file(index)))
        except FileNotFoundError:
            return False


def _rows_by_clip(storage: Storage, stem: str) -> dict[str, _Row]:
    """Return a shard's index, or nothing if that is missing or damaged."""
    try:
        return {row["clip_id"]: row for row in pq.read_table(arrow_file(storage.read(stem + INDEX))).to_pylist()}
    except OSError, ValueError:
        return {}


def _find_member(storage: Storage, rows: dict[str, dict[str, _Row]], wanted: _Row, kind: str) -> bytes:
    """Return the member with the wanted checksum from any of these shards. Raises LookupError."""
    for stem, by_clip in rows.items():
        if row := by_clip.get(wanted["clip_id"]):
            with suppress(FileNotFoundError):
                data = storage.read_range(stem + TAR, row[f"{kind}_offset"], row[f"{kind}_size"])
                if (len(data), zlib.crc32(data)) == (wanted[f"{kind}_size"], wanted[f"{kind}_crc32"]):
                    return data
    raise LookupError(f"{wanted['clip_id']}.{kind}")

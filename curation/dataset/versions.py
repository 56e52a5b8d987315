"""The versions of an export that somebody holds.

    shards/NAME/                        the newest export
    versions/NAME/HOLD/hold.json        who holds which version; it is written last
    versions/NAME/HOLD/index.json       that version's shards, by id; with a split, in train/ and validation/
    versions/NAME/.shards/ID.tar        the pool: held shards that the newest export no longer has, with their indexes

A shard is copied into the pool before an export replaces it (on a disk, as a hard link). So a reader finds a held shard
at its path in the export or in the pool, and knows it by its checksums.

There is no lock. An export deletes its index.json before it reads the holds, and a new hold counts only if index.json
still has its version after the hold was written. The journal of a removal works in the same way.
"""

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from typing import Literal

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset import shard_summary
from curation.dataset.shard_listing import (
    INDEX,
    SPLITS,
    TAR,
    Entry,
    Listing,
    VersionError,
    add_version,
    chosen_rows,
    entries,
    inside,
    read_listing,
    shard_id,
    stored_id,
    version_of,
    write_listing,
)
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.storage.store_cache import afresh
from curation.stored_records import DamagedRecord, NewerFormat, parse_record

FOLDER = "versions"
HOLD_FILE = "hold.json"
_HOLD_FORMAT = 1  # of hold.json, also where it names none. New keys do not raise it.
URLS_FILE = "shards.txt"
"""Lists the tars of a named version where there are no hard links."""
REMOVAL = ".removal.json"
"""The plan of a removal that is not finished."""
_POOL = ".shards"


@dataclass(frozen=True)
class Hold:
    """One holder's claim on a version.

    Attributes:
        name: of its folder.
        version: of the export. That of a subset goes on with `-DECISION-HASH`.
        kind: a `cache` is the index of a subset, from which runs start. It keeps no shard.
        holder: a run's output, or a user.
        clips, shards: how many clips it has now, and a hash of its shards. Only a removal changes these.
    """

    name: str
    version: str
    kind: Literal["run", "name", "cache"]
    holder: str = ""
    since: str = ""
    clips: int = 0
    shards: str = ""

    @property
    def export_version(self) -> str:
        return self.version.partition("-")[0]


class Versions:
    """The versions of the export `name` of a dataset. All methods raise OSError, such as a VersionError."""

    def __init__(self, storage: Storage, name: str) -> None:
        self.storage, self.name = storage, name
        self.export, self.pool = f"shards/{name}", f"{FOLDER}/{name}/{_POOL}"

    @classmethod
    def all_of(cls, storage: Storage) -> list[Versions]:
        """Return those of every export, also of one whose `shards/NAME` was deleted."""
        return [cls(storage, name) for name in sorted({*storage.folders("shards"), *storage.folders(FOLDER)})]

    def folder(self, hold: str) -> str:
        """Return the folder of a hold, or for "" that of the newest export."""
        return f"{FOLDER}/{self.name}/{hold}" if hold else self.export

    def hold_names(self) -> list[str]:
        """Return the names of the holds' folders, complete or not."""
        return sorted(set(self.storage.folders(f"{FOLDER}/{self.name}")) - {_POOL})

    def hold(self, name: str) -> Hold | None:
        """Return the hold of this name, if there is one."""
        path = f"{self.folder(name)}/{HOLD_FILE}"
        try:
            stored = parse_record(dict, self.storage.read(path), self.storage.url(path), newest=_HOLD_FORMAT)
            return parse_record(Hold, stored | {"name": name}, path, newest=_HOLD_FORMAT)
        except FileNotFoundError:
            return None
        except NewerFormat as error:
            raise VersionError(str(error)) from None
        except DamagedRecord:
            raise VersionError(f"{self.storage.url(path)} is damaged; restore it, or delete its folder") from None

    def holds(self, *, caches: bool = False) -> list[Hold]:
        """Return the holds of runs and names, and if asked the caches."""
        found = filter(None, map(self.hold, self.hold_names()))
        return [hold for hold in found if caches or hold.kind != "cache"]

    def named(self) -> set[str]:
        """Return the versions that are kept by name. Their caches stay too, for runs that cannot write here."""
        return {hold.version for hold in self.holds() if hold.kind == "name"}

    def listing(self, hold: str = "") -> Listing:
        """Return the shards of a hold, or of the newest export. An unfinished export has none."""
        if hold:
            return read_listing(self.storage, self.folder(hold))
        try:
            listing = read_listing(self.storage, self.export)
            add_version(self.storage, self.export, listing)
        except VersionError, FileNotFoundError, KeyError:  # it is not as an export left it
            return {}
        for split, index in listing.items():
            for entry in index["shardlist"]:
                entry["shard"] = inside(split, entry["url"].removesuffix(TAR))
        return listing

    def newest(self) -> str | None:
        """Return the version of the newest export, if that is complete."""
        return next((index["version"] for index in self.listing().values()), None)

    def has_only_listed_tars(self) -> bool:
        """Return false if somebody has added, deleted or repacked a tar of the newest export."""
        listing = self.listing()
        for split in listing or ("", *SPLITS):
            stamps = self.storage.stamps(inside(self.export, split))
            sizes = {name: size for name, (size, *_) in stamps.items() if name.endswith(TAR)}
            if listing and sizes != {entry["url"]: entry["filesize"] for entry in listing[split]["shardlist"]}:
                return False
            if not all(name.removesuffix(TAR).isdecimal() for name in sizes):
                return False
        return True

    def held_shards(self) -> set[str]:
        """Return the ids of the shards that must not be lost."""
        return set().union(*self.held_by_path().values())

    def held_by_path(self) -> dict[str, set[str]]:
        """Return the same ids by the path that each shard has or had in the export, without an extension."""
        found: dict[str, set[str]] = {}
        for hold in self.holds():
            for entry in entries(self.listing(hold.name)):
                found.setdefault(f"{self.export}/{entry['shard']}", set()).add(entry["id"])
        return found

    def places(self, shard: str, its_id: str) -> tuple[str, str]:
        """Return where a held shard can be, without an extension, in the order in which it moves."""
        return f"{self.export}/{shard}", f"{self.pool}/{its_id}"

    def index_of(self, shard: str, its_id: str) -> pa.Table:
        """Return the whole index of a held shard. Raises FileNotFoundError if it is lost."""
        exported, pooled = self.places(shard, its_id)
        for stem in (exported, pooled, exported):  # `settle` may take it out of the pool just now
            with suppress(FileNotFoundError):
                data = self.storage.read(stem + INDEX)
                if shard_id(data) == its_id:
                    return pq.ParquetFile(arrow_file(data)).read(use_threads=False)
        raise FileNotFoundError(f"{self.storage.url(exported + INDEX)} was changed or deleted, and no copy was kept")

    def write_summaries(self, hold: str) -> None:
        """Summarize those splits of a hold that have many shards."""
        for split, index in self.listing(hold).items():
            shards, size = index["shardlist"], shard_summary.BLOCK_SHARDS
            if len(shards) >= shard_summary.FROM_SHARDS:
                blocks = (self._block(shards[start : start + size]) for start in range(0, len(shards), size))
                shard_summary.write_summary(self.storage, inside(self.folder(hold), split, shard_summary.NAME), blocks)

    def _block(self, shards: list[Entry]) -> shard_summary.Block:
        def facts(entry: Entry) -> pa.Table:
            index = self.index_of(entry["shard"], entry["id"])
            return shard_summary.facts_of_export(index.filter(chosen_rows(entry.get("rows"), len(index))))

        names, sizes = [entry["url"] for entry in shards], [entry["filesize"] for entry in shards]
        return shard_summary.summarize(names, sizes, self.storage.each(facts, shards))

    def take(self, hold: Hold, source: str = "") -> Hold:
        """Hold the version that the hold `source` has, or the newest export."""
        listing = self.listing(source)
        try:
            for split in listing:
                summary = inside(split, shard_summary.NAME)
                with suppress(FileNotFoundError):  # few shards have none
                    _copy(self.storage, f"{self.folder(source)}/{summary}", f"{self.folder(hold.name)}/{summary}")
            write_listing(self.storage, self.folder(hold.name), listing)
            hold = self.record(replace(hold, since=datetime.now(UTC).isoformat(timespec="seconds")), listing)
            self._check_unchanged(hold, source, listing)
        except BaseException:
            with suppress(OSError):
                self.drop(hold.name)
            raise
        return hold

    def record(self, hold: Hold, listing: Listing) -> Hold:
        """Write hold.json, which completes the hold."""
        clips = sum(index["clips"] for index in listing.values())
        hold = replace(hold, clips=clips, shards=version_of(entry["id"] for entry in entries(listing)))
        stored = {"format": _HOLD_FORMAT} | asdict(hold)
        self.storage.write(f"{self.folder(hold.name)}/{HOLD_FILE}", (json.dumps(stored) + "\n").encode())
        return hold

    def _check_unchanged(self, hold: Hold, source: str, listing: Listing) -> None:
        if self.storage.exists(REMOVAL):
            raise VersionError(f"{self.storage.root}: `clipmill remove` is running or did not finish; finish it first")
        safe = {self.newest(), *(other.version for other in self.holds() if other.name != hold.name)}
        is_other = not source and any(index["version"] != hold.export_version for index in listing.values())
        has_changed = not listing or is_other or self.listing(source) != listing
        if has_changed or safe.isdisjoint({hold.version, hold.export_version}):
            raise VersionError(f"{self.storage.url(self.export)} is being exported; try again when that has finished")

    def preserve(self, stem: str, its_id: str) -> None:
        """Put the shard at this path into the pool, unless it is there."""
        pooled = f"{self.pool}/{its_id}"
        if not (self.storage.exists(pooled + INDEX) and self.storage.exists(pooled + TAR)):
            with suppress(FileNotFoundError):  # there is nothing to lose
                self.copy_shard(stem, pooled)

    def copy_shard(self, stem: str, new_stem: str) -> None:
        """Copy or link a shard, its index last. Raises FileNotFoundError."""
        for extension in (TAR, INDEX):
            _copy(self.storage, stem + extension, new_stem + extension)

    def publish(self, hold: str) -> Iterator[Entry]:
        """Give a hold tars whose paths stay, for readers that cannot follow a shard. Yields each shard when done."""
        storage = self.storage
        for split, index in self.listing(hold).items():
            folder, urls, links = inside(self.folder(hold), split), [], set()
            own = set()  # files that cannot be linked, and may be the shard's last copy
            for entry in index["shardlist"]:
                exported, pooled = self.places(entry["shard"], entry["id"])
                if stored_id(storage, exported) == entry["id"]:
                    self.preserve(exported, entry["id"])
                if stored_id(storage, f"{self.folder(hold)}/{entry['shard']}") == entry["id"]:
                    own |= {entry["url"], entry["index"]}
                for extension, name in ((TAR, entry["url"]), (INDEX, entry["index"])):
                    if _link(storage, pooled + extension, f"{folder}/{name}"):
                        links.add(name)
                urls.append(storage.url(pooled + TAR) + "\n")
                yield entry
            self._unlink(folder, keep=links | own)
            if len(links) < 2 * len(urls) or storage.exists(f"{folder}/{URLS_FILE}"):
                storage.write(f"{folder}/{URLS_FILE}", "".join(urls).encode())

    def _unlink(self, folder: str, keep: set[str]) -> None:
        self.storage.remove_leftovers(folder)
        for name in set(self.storage.list(folder)) - keep:
            if name.endswith((TAR, INDEX)):
                self.storage.remove(f"{folder}/{name}")

    def drop(self, hold: str) -> None:
        """Delete a hold's folder. Its tars go first, as a removal would not find them without hold.json."""
        for split in ("", *SPLITS):
            self._unlink(inside(self.folder(hold), split), keep=set())
        self.storage.remove(f"{self.folder(hold)}/{HOLD_FILE}")
        self.storage.remove_tree(self.folder(hold))

    def collect(self, *, is_removal: bool = False) -> None:
        """Delete the shards of the pool that nobody holds. While a removal adds some, only it may do that."""
        pooled = self.storage.list(self.pool)
        if pooled and (is_removal or not self.storage.exists(REMOVAL)):
            with afresh():
                held = self.held_shards()
            self.storage.remove_all([f"{self.pool}/{name}" for name in pooled if name.partition(".")[0] not in held])

    def settle(self, exported: Listing, version: str) -> None:
        """End an export, before its index.json is written: delete outdated caches, and what the pool need not have."""
        paths: dict[str, str] = {}
        for split, index in exported.items():
            paths |= {entry["id"]: inside(split, entry["url"].removesuffix(TAR)) for entry in index["shardlist"]}
        twice = paths.keys() & {name.partition(".")[0] for name in self.storage.list(self.pool)}
        for hold in self.holds(caches=True):
            if hold.kind == "cache" and hold.export_version not in {version, *self.named()}:
                self.drop(hold.name)
            elif twice:
                for entry in entries(self.listing(hold.name)):
                    if hold.kind == "name" or paths.get(entry["id"]) != entry["shard"]:
                        twice.discard(entry["id"])
        for its_id in twice:
            for extension in (INDEX, TAR):
                self.storage.remove(f"{self.pool}/{its_id}{extension}")
        self.collect()


def _link(storage: Storage, old: str, new: str) -> bool:
    """Make a hard link, and return whether that is possible."""
    if not storage.is_local:
        return False
    try:
        if not (storage.exists(new) and storage.local(old).samefile(storage.local(new))):
            with storage.writing(new) as temporary:
                os.link(storage.path(old), temporary)
    except OSError:
        return False
    return True


def _copy(storage: Storage, old: str, new: str) -> None:
    if not _link(storage, old, new):
        storage.copy(old, new)

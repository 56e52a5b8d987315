"""The `index.json` files of an export, which list its shards, and the version that follows from them."""

import base64
import hashlib
import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import numpy as np

from curation.storage.storage import Storage
from curation.stored_records import parse_record

FILE = "index.json"
TAR, INDEX = ".tar", ".index.parquet"
FORMAT = "format.json"
"""Beside the shards, unless they have the default format: a later export or job must not undo it."""
SPLITS = ("train", "validation")

Entry = dict[str, Any]
"""A shard in index.json. In a held version, `shard` is its path in the export, and `rows` marks those of a subset."""
Listing = dict[str, dict[str, Any]]
"""The content of index.json by split, which is "" for an export without splits."""


class VersionError(OSError):
    """A version cannot be found, held or released. The message names the way out."""


def inside(*names: str) -> str:
    """Join the parts of a path, of which the split can be empty."""
    return "/".join(filter(None, names))


def shard_id(index: bytes) -> str:
    """Identify a shard by its index file, which has a checksum of every member."""
    return hashlib.sha256(index).hexdigest()[:24]


def stored_id(storage: Storage, stem: str) -> str | None:
    """Return the id of the shard at this path without an extension, or None if it has no index."""
    try:
        return shard_id(storage.read(stem + INDEX))
    except FileNotFoundError:
        return None


def version_of(shard_ids: Iterable[str]) -> str:
    """Return the version of an export that has these shards."""
    return hashlib.sha256("".join(sorted(shard_ids)).encode()).hexdigest()[:12]


def read_listing(storage: Storage, folder: str) -> Listing:
    """Return the listing of an export or a held version; it is empty for an incomplete one. Raises VersionError."""
    for splits in (("",), SPLITS):
        try:
            return {split: read_index(storage, inside(folder, split, FILE)) for split in splits}
        except FileNotFoundError, NotADirectoryError:
            continue
    return {}


def check_format(storage: Storage, folder: str) -> None:
    """Raise NewerFormat if a newer Clipmill has written this export. A damaged one may be replaced."""
    with suppress(VersionError):
        read_listing(storage, folder)


def read_index(storage: Storage, name: str) -> dict[str, Any]:
    """Return one index.json. Raises FileNotFoundError, NewerFormat, or VersionError if it is damaged."""
    try:
        index = parse_record(dict, storage.read(name), storage.url(name))
        index["shardlist"] = list(index["shardlist"])
    except ValueError, TypeError, KeyError:
        raise VersionError(f"{storage.url(name)} is damaged; restore it, or delete its folder") from None
    return index


def write_listing(storage: Storage, folder: str, listing: Listing) -> None:
    """Write the index.json of each split."""
    for split, index in listing.items():
        storage.write(inside(folder, split, FILE), (json.dumps(index, indent=1) + "\n").encode())


def entries(listing: Listing) -> Iterator[Entry]:
    """Yield the shards of all splits."""
    for index in listing.values():
        yield from index["shardlist"]


def add_version(storage: Storage, folder: str, listing: Listing) -> str:
    """Put an export's version into its listing, and return it. Shards that are listed without an id get theirs."""
    for split, index in listing.items():
        unknown = [entry for entry in index["shardlist"] if "id" not in entry]
        names = [inside(folder, split, entry["index"]) for entry in unknown]
        ids = storage.each(lambda name: shard_id(storage.read(name)), names)
        for entry, its_id in zip(unknown, ids, strict=True):
            entry["id"] = its_id
    version = version_of(entry["id"] for entry in entries(listing))
    for index in listing.values():
        index["version"] = version
    return version


def totals(shards: list[Entry]) -> dict[str, Any]:
    """Return the keys of index.json that follow from its shards."""
    found = {
        "shardlist": shards,
        "clips": sum(shard["nsamples"] for shard in shards),
        "seconds": round(sum(shard["seconds"] for shard in shards), 6),
        "bytes": sum(shard["filesize"] for shard in shards),
    }
    buckets: dict[str, dict[str, Any]] = {}
    for shard in shards:
        if name := shard.get("bucket"):
            width, height, frames = map(int, name.split("x"))
            empty = {"width": width, "height": height, "frames": frames, "clips": 0, "shards": []}
            bucket = buckets.setdefault(name, empty)
            bucket["clips"] += shard["nsamples"]
            bucket["shards"].append(shard["url"])
    return found | {"buckets": buckets} if buckets else found


def with_rows(entry: Entry, chosen: np.ndarray, durations_s: np.ndarray) -> Entry:
    """Return the entry of those rows of a shard where `chosen` is true."""
    rows = base64.b64encode(np.packbits(chosen).tobytes()).decode()
    return entry | {"rows": rows, "nsamples": int(chosen.sum()), "seconds": round(float(durations_s[chosen].sum()), 6)}


def chosen_rows(rows: str | None, count: int) -> np.ndarray:
    """Decode an entry's `rows` for a shard of `count` samples. Without any, all are chosen."""
    if rows is None:
        return np.ones(count, bool)
    return np.unpackbits(np.frombuffer(base64.b64decode(rows), np.uint8), count=count).astype(bool)

"""Shards of a held version (`curation.dataset.versions`), which the trainer names as if they were in the hold's folder.

`DATASET/versions/NAME/HOLD/train/000007.tar` need not be a file. The index.json beside it says which shard is meant.
"""

import hashlib
import re
from typing import NamedTuple

import pyarrow as pa

from curation.dataset.shard_listing import FILE, TAR, VersionError, chosen_rows, inside
from curation.dataset.versions import FOLDER, Versions
from curation.stored_records import parse_record
from model.data.input_storage import InputStorage

_HOLD = re.compile(rf"(.+)/{FOLDER}/([^/]+)/([^/]+?)(?:/(train|validation))?/*")


class HeldShard(NamedTuple):
    """An entry of a hold's index.json."""

    dataset: str
    export: str
    shard: str
    id: str
    size: int
    rows: str | None

    @property
    def versions(self) -> Versions:
        """Opened anew each time, as a decoding process cannot use its parent's connection to a store."""
        return Versions(InputStorage(self.dataset), self.export)

    def tars(self) -> list[str]:
        """Return the URLs at which it can be."""
        versions = self.versions
        return [versions.storage.url(stem + TAR) for stem in versions.places(self.shard, self.id)]

    def read_index(self) -> pa.Table:
        """Return the rows of its export's index that the hold has. Raises FileNotFoundError."""
        index = self.versions.index_of(self.shard, self.id)
        return index.filter(chosen_rows(self.rows, len(index)))


_listed: dict[str, dict[str, HeldShard]] = {}  # by folder and name
_digests: dict[str, bytes] = {}  # of each folder's index.json, which takes seconds to parse for 500,000 shards


def list_held(folder: str) -> dict[str, HeldShard]:
    """Return the shards that a hold's folder has now, by name; none for any other folder. Raises OSError."""
    match = _HOLD.fullmatch(folder)
    if match is None:
        return {}
    dataset, export, hold, split = match.groups()
    versions = Versions(InputStorage(dataset), export)
    try:
        data = versions.storage.read(inside(versions.folder(hold), split, FILE)) if versions.hold(hold) else b""
    except FileNotFoundError, NotADirectoryError:
        data = b""
    digest = hashlib.sha256(data).digest()
    if _digests.get(folder) != digest:
        try:
            _listed[folder] = _parsed(dataset, export, data, f"{folder}/{FILE}") if data else {}
        except ValueError, KeyError, TypeError:
            raise VersionError(f"{folder}/{FILE} is damaged; restore it, or release {hold}") from None
        _digests[folder] = digest
    return _listed[folder]


def _parsed(dataset: str, export: str, data: bytes, url: str) -> dict[str, HeldShard]:
    return {
        entry["url"]: HeldShard(dataset, export, entry["shard"], entry["id"], entry["filesize"], entry.get("rows"))
        for entry in parse_record(dict, data, url)["shardlist"]
    }


def held_shard(url: str) -> HeldShard | None:
    """Return the shard that a URL meant when its folder was last listed, or None if it is a plain tar."""
    folder, _, name = url.rpartition("/")
    return (_listed[folder] if folder in _listed else list_held(folder)).get(name)

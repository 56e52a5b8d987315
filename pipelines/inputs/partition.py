"""`input.partition`: which of a job's inputs belong to one of N independent runs.

A hash of a source's name decides, so no machine needs to know of the others, and adding videos moves none. The name is
the path below the folder or glob that the job was given, or what a list says: it is the same under every mount point.
An archive has one name for all that is in it, so that only its owner lists it. A signature is no part of a name.
"""

import hashlib
import json
import posixpath
import re
import unicodedata
from typing import NamedTuple

from curation.fetch.location import local_path
from curation.fetch.member import member_of
from curation.fetch.store_urls import unsigned
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, NewerFormat, parse_record
from curation.url_secrets import MAY_HAVE_SECRETS
from pipelines.catalog.migrations.run import read_migrated

NAME = "partition.json"
_HASH_BYTES = 8


class Partition(NamedTuple):
    """`N/N` is `0/N`, so a scheduler may count from 0 or from 1."""

    number: int
    total: int

    @classmethod
    def parse(cls, text: str) -> Partition:
        """Of a valid `input.partition`."""
        number, total = map(int, text.split("/"))
        return cls(number % total, total)


class Seen(NamedTuple):
    """The inputs of all partitions, as one of them saw them. Partitions that agree in this leave nothing out."""

    inputs: int = 0
    digest: int = 0


class Owner:
    """Is asked once about each source or archive. Without a partition it owns them all."""

    def __init__(self, partition: str | None) -> None:
        self.hashes_secrets = False
        self._partition = None if partition is None else Partition.parse(partition)
        self.seen = Seen()

    @property
    def owns_all(self) -> bool:
        return self._partition is None

    def owns_file(self, uri: str, top: str) -> bool:
        """A file or folder that was found below the folder `top`."""
        return self.owns_all or self._owns(_path(uri).removeprefix(_path(top).rstrip("/") + "/"))

    def owns_input(self, uri: str) -> bool:
        """A video, web page or archive that is an input by itself."""
        is_web = uri.startswith(("http://", "https://"))
        return self._owns(uri if is_web else posixpath.basename(_path(uri)))

    def owns_row(self, name: str) -> bool:
        """What a row of a list names, as it is written there."""
        if self.owns_all:
            return True
        member = member_of(name)
        if member and not {"*", "["}.intersection(member.archive):  # with a glob, the row does not tell its archive
            name = member.archive
        return self._owns(name if "://" in name else posixpath.normpath(name.replace("\\", "/")))

    def _owns(self, name: str) -> bool:
        """Changing this hash would move videos between the partitions of unfinished jobs."""
        if self._partition is None:
            return True
        if not self.hashes_secrets and re.search(MAY_HAVE_SECRETS, name):
            name = unsigned(name)
        text = unicodedata.normalize("NFC", name).encode(errors="surrogateescape")  # macOS writes accents apart
        hashed = int.from_bytes(hashlib.blake2b(text, digest_size=_HASH_BYTES).digest())
        self.seen = Seen(self.seen.inputs + 1, (self.seen.digest + hashed) % 256**_HASH_BYTES)
        return hashed % self._partition.total == self._partition.number


def _path(uri: str) -> str:
    return local_path(uri) or uri


def write_seen(storage: Storage, seen: Seen, hashes_secrets: bool = False) -> None:
    storage.write(NAME, (json.dumps(seen._asdict() | {"hashes_secrets": hashes_secrets}) + "\n").encode())


def hashes_secrets(dataset: str) -> bool:
    """Whether a partition's videos were divided by their whole URLs. They must stay in it."""
    try:
        storage = Storage(dataset)
        return bool(parse_record(dict, read_migrated(storage, NAME), storage.url(NAME)).get("hashes_secrets"))
    except NewerFormat:  # it may divide the videos in another way
        raise
    except OSError, ValueError, ImportError:
        return False


def read_seen(storage: Storage) -> Seen | None:
    """None where the file is missing or damaged: it only serves a warning."""
    try:
        stored = parse_record(dict, storage.read(NAME), storage.url(NAME))
        return Seen(stored["inputs"], stored["digest"])
    except FileNotFoundError, DamagedRecord, KeyError:
        return None

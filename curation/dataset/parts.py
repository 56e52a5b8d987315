"""`parts.json`: the datasets that `clipmill merge` has joined into this one. Other datasets have no such file."""

import json
import os
from dataclasses import asdict, dataclass, field

from curation.fetch.location import local_path, local_uri
from curation.fetch.store_urls import canonical
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record

NAME = "parts.json"


@dataclass(frozen=True)
class Part:
    """One of the joined datasets.

    Attributes:
        key: what the `media_file` of its clips starts with, before a slash.
        uri: where it was at the merge.
        relative: the way there from the merged dataset, if both are local, so that they can be moved together.
        models: by column, the models that its scores came from at the merge.
    """

    key: str
    uri: str
    relative: str | None = None
    models: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def at(cls, key: str, part: Storage, merged: Storage) -> Part:
        uri = canonical_uri(part)
        if not (part.is_local and merged.is_local):
            return cls(key, uri)
        return cls(key, uri, os.path.relpath(os.path.realpath(part.path()), os.path.realpath(merged.path())))

    def location(self, merged: Storage) -> str:
        """Where it is now."""
        if self.relative is not None and merged.is_local:
            beside = os.path.normpath(os.path.join(os.path.realpath(merged.path()), self.relative))
            if os.path.exists(f"{beside}/job.yaml"):
                return local_uri(beside)
        return self.uri


@dataclass(frozen=True)
class Parts:
    """What the last merge joined.

    Attributes:
        copied: it was merged with `--copy`, so it copies the media of partitions too.
        left_out: what `--partial` went on without, in words.
    """

    parts: tuple[Part, ...] = ()
    copied: bool = False
    left_out: tuple[str, ...] = ()


def canonical_uri(storage: Storage) -> str:
    """The same for all names of one folder."""
    path = local_path(storage.uri)
    return canonical(storage.url()) if path is None else local_uri(os.path.realpath(path))


def read_parts(storage: Storage) -> Parts | None:
    """None for a dataset that is not merged. Raises OSError, also for a damaged file."""
    try:
        fields = parse_record(dict, storage.read(NAME), storage.url(NAME))
        required = {"parts": None, "copied": None}  # with their defaults, an emptied file would pass
        return parse_record(Parts, required | fields, storage.url(NAME))
    except FileNotFoundError, NotADirectoryError:
        return None
    except DamagedRecord:
        raise OSError(f"{storage.url(NAME)} is damaged; restore it, or merge the parts into a new folder") from None


def partial_notice(storage: Storage) -> str | None:
    """What a reader must know if the last merge went on without some parts."""
    if left_out := (read_parts(storage) or Parts()).left_out:
        return f"was merged with --partial: {'; '.join(left_out)}"
    return None


def write_parts(storage: Storage, parts: Parts) -> None:
    storage.write(NAME, (json.dumps(asdict(parts), indent=1) + "\n").encode())

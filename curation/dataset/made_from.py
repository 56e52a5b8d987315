"""What a result was made from, and whether it is still current.

Shards, a trainer's folder, latents and report.html each record `made_from` as it was before they read the dataset.
`why_stale` compares such a record with that of now. A record holds hashes of content, and no paths or times, so it
stays valid in a moved or copied dataset. It takes a few listings and small files at any size.

Equal records mean an equal result. Different ones may still give the same, as after an edit of a dropped clip. So
whatever renews a result compares its files first, and leaves those that are right.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.versions import Versions
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.stored_records import parse_record

MadeFrom = Mapping[str, str]
"""Hashes, by what they are of."""

DIGESTS = "clip-digests.txt"
"""A hash of each file of `clips/` that a commit has written: see `pipelines.catalog.tables.commit`."""
OF_SHARDS = ".made-from.json"
"""The record of an export, beside its shards."""
UNFINISHED = "the export is being written, or was interrupted"
UNRECORDED = "it has no record of what it was made from"
_CHANGES = {
    "clips": "clips were added, removed or scored since",
    "edits": "clips were edited since",
    "decision": "the decision has changed since",
    "choices": "it was written with other choices",
    "shards": "the shards were changed since",
}
"""Causes come before their effects: a decision's rows follow the clips and their edits."""
_NOTES = ("tag:", "reviewed:", "audit:", "concept:")
"""Fields of the journal that reach a result only by way of a decision or a column."""


def made_from(dataset: Storage, decision: str) -> dict[str, str]:
    """Return the state of all that the results of a decision depend on. Raises OSError."""
    return {"decision": _decision(dataset, decision), "edits": _edits(dataset), "clips": _clips(dataset)}


def why_stale(recorded: MadeFrom, now: MadeFrom) -> str:
    """Return what has changed since a result was made, as a clause; "" if the result is current."""
    if not recorded:
        return UNRECORDED
    return next((why for key, why in _CHANGES.items() if key in now and recorded.get(key) != now[key]), "")


def digest(*values: Any) -> str:
    """Hash plain data."""
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]


def _content(dataset: Storage, name: str) -> str | None:
    try:
        return hashlib.sha256(dataset.read(name)).hexdigest()
    except FileNotFoundError:
        return None


def _sizes(dataset: Storage, folder: str) -> dict[str, int]:
    return {name: size for name, (size, *_) in dataset.stamps(folder).items()}


def _decision(dataset: Storage, name: str) -> str:
    if own := _content(dataset, f"decisions/{name}.parquet"):
        return digest(own)
    # A job's decision also answers to the name of its preset.
    files = [file for file in dataset.list("decisions") if file.endswith(".parquet")]
    return digest([_content(dataset, f"decisions/{file}") for file in files])


def _edits(dataset: Storage) -> str:
    """The journal only grows, but for takedowns. So its sizes and its last change stand for all of it."""
    sizes = {name: size for name, size in _sizes(dataset, "edits").items() if name.endswith(".parquet")}
    journal = [name for name in sizes if re.fullmatch(r"\d+\.parquet", name)]
    of_corrected_clips = sorted(sizes.keys() - journal)
    while journal and _has_only_notes(dataset, journal[-1]):
        journal.pop()
    contents = [_content(dataset, f"edits/{name}") for name in [*journal[-1:], *of_corrected_clips]]
    return digest([sizes[name] for name in journal], contents)


def _has_only_notes(dataset: Storage, change: str) -> bool:
    try:
        data = arrow_file(dataset.read(f"edits/{change}"))
    except FileNotFoundError:  # a later change has taken it in just now
        return False
    try:
        return are_notes(pq.ParquetFile(data).read(["field"], use_threads=False))
    except ValueError, OSError, KeyError:  # whoever opens the dataset names the damage
        return False


def are_notes(edits: pa.Table) -> bool:
    """Return whether these rows of the journal leave all results current."""
    return all(field.startswith(_NOTES) for field in edits["field"].unique().to_pylist())


def _clips(dataset: Storage) -> str:
    """Only a commit replaces a file, and that changes `DIGESTS`. A running job adds files, whose names count."""
    uncommitted = [name for name in dataset.list("sources") if name.startswith("part-live-")]
    files = {name: size for name, size in _sizes(dataset, "clips").items() if name.startswith(("part-", ".compaction"))}
    return digest(uncommitted, files, _content(dataset, DIGESTS), _sizes(dataset, "").get("removed.jsonl"))


# ----------------------------------------------------------------------------------------------------------------------
# The record of an export, which the trainer reads too.


def export_record(versions: Versions) -> dict[str, Any]:
    """Return an export's `made_from` and the limits of its shards; nothing if it has no intact record."""
    name = f"{versions.export}/{OF_SHARDS}"
    with suppress(FileNotFoundError, ValueError):
        return parse_record(dict, versions.storage.read(name), versions.storage.url(name))
    return {}


def record_export(versions: Versions, state: MadeFrom, version: str, limits: Mapping[str, int]) -> None:
    """Note that this version of the shards is what the dataset gives in this state."""
    record = {"made_from": {**state, "shards": version}, "limits": limits}
    versions.storage.write(f"{versions.export}/{OF_SHARDS}", (json.dumps(record, indent=1) + "\n").encode())


def why_export_is_stale(versions: Versions) -> str:
    """Return `why_stale` for the newest shards."""
    version = versions.newest()
    if version is None:
        return UNFINISHED
    now = made_from(versions.storage, versions.name) | {"shards": version}
    return why_stale(export_record(versions).get("made_from", {}), now)

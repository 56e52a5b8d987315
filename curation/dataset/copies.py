"""Folders outside a dataset that hold copies of its clips, so that `clipmill remove` can find them.

Each folder is one small file in `exports/.locations/`: commands that run at once never write the same one. The file
holds its URI, and its name begins with its kind.
"""

import hashlib
import logging
from pathlib import Path
from typing import Literal, get_args

import pyarrow.parquet as pq

from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage

Kind = Literal["export", "latents", "study", "run", "preview"]
KINDS: tuple[Kind, ...] = get_args(Kind)
LOCATIONS = "exports/.locations"
LATENTS_NOTE = "latents.json"
"""The file by which a folder of precomputed latents is known."""
LATENTS_CHANGED = ".last-removal"
"""A file there whose content changes whenever `clipmill remove` rewrites a shard. Runs then open them again."""
log = logging.getLogger("clipmill.export")


def note_copy(dataset: Storage, folder: Path | str, kind: Kind) -> None:
    """Note a folder in the dataset. One that is read-only can be copied from all the same."""
    uri = _uri(folder)
    try:
        dataset.write(_note(uri, kind), uri)
    except OSError as error:
        log.warning("%s cannot be written to (%s), so clipmill remove will not know of %s", dataset.uri, error, folder)


def noted_copies(dataset: Storage) -> list[tuple[str, Kind | None]]:
    """Return the URI of each noted place, and its kind if the note has one."""
    kinds: dict[str, Kind] = {kind: kind for kind in KINDS}
    found = []
    for name in dataset.list(LOCATIONS):
        uri = dataset.read(f"{LOCATIONS}/{name}").decode(errors="surrogateescape")
        found.append((uri, kinds.get(name.partition("-")[0])))
    return found


def forget_copy(dataset: Storage, folder: Path | str) -> None:
    """Delete the notes of a folder that has been deleted. Raises OSError."""
    dataset.remove_all([_note(_uri(folder), kind) for kind in (*KINDS, None)])


def _uri(folder: Path | str) -> bytes:
    return Storage(folder).uri.encode(errors="surrogateescape")


def _note(uri: bytes, kind: Kind | None) -> str:
    prefix = f"{kind}-" if kind else ""
    return f"{LOCATIONS}/{prefix}{hashlib.sha256(uri).hexdigest()[:16]}"


def clips_in_latents(folder: Storage) -> set[str]:
    """The clip ids in a folder of latents, from the index of each shard."""
    indexes = (path for path in folder.fs.find(folder.path()) if path.endswith(".samples.parquet"))
    tables = (pq.ParquetFile(arrow_file(folder.fs.cat_file(path))).read(["key"]) for path in indexes)
    return {key for table in tables for key in table["key"].to_pylist()}

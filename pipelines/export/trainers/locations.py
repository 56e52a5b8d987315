"""Where a dataset's clips have been exported to, so that `clipmill remove` can name the copies.

Each folder is one small file in `exports/.locations/`: exports that run at once never write the same one.
"""

import hashlib
import logging
from collections.abc import Collection
from pathlib import Path

from curation.dataset.storage import Storage
from pipelines.catalog.dataset import Dataset

_FOLDER = "exports/.locations"
log = logging.getLogger("clipmill.export")


def remember(dataset: Dataset, folder: Path | str) -> None:
    """Note an export's folder in the dataset. One that is read-only can be exported all the same."""
    uri = Storage(folder).uri.encode(errors="surrogateescape")
    try:
        dataset.storage.write(f"{_FOLDER}/{hashlib.sha256(uri).hexdigest()[:16]}", uri)
    except OSError as error:
        log.warning("%s cannot be written to (%s), so clipmill remove will not know of %s", dataset, error, folder)


def holding(dataset: Dataset, clip_ids: Collection[str]) -> dict[str, int]:
    """By exported folder, how many of these clips it has files of; -1 for a folder that cannot be reached from here."""
    storage = dataset.storage
    uris = {storage.read(f"{_FOLDER}/{name}").decode(errors="surrogateescape") for name in storage.list(_FOLDER)}
    for record in storage.fs.glob(storage.path("exports/*/*/.clipmill.json")):  # also those of earlier releases
        uris.add(Storage(storage.url(record.removeprefix(f"{storage.path()}/").rpartition("/")[0])).uri)
    found = {}
    for uri in sorted(uris) if clip_ids else ():
        try:
            folder = Storage(uri)
            if not folder.exists():
                found[uri] = -1
                continue
            names = (path.rpartition("/")[2].removeprefix(".partial-") for path in folder.fs.find(folder.path()))
            if held := {name.partition(".")[0].partition("-")[0] for name in names}.intersection(clip_ids):
                found[uri] = len(held)
        except (OSError, ImportError, ValueError):
            found[uri] = -1
    return found

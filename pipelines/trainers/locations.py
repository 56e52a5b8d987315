"""Where a dataset's clips have been exported or encoded to, so that `clipmill remove` can name the copies."""

import glob
from collections.abc import Collection
from pathlib import Path

from curation.dataset.copies import LATENTS_NOTE, LOCATIONS, clips_in_latents, note_copy
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset


def remember(dataset: Dataset, folder: Path | str) -> None:
    """Note an export's folder in the dataset."""
    note_copy(dataset.storage, folder)


def noted_places(dataset: Dataset) -> set[str]:
    """Return the URIs of the files and folders that have got copies of the dataset's clips."""
    storage = dataset.storage
    uris = {storage.read(f"{LOCATIONS}/{name}").decode(errors="surrogateescape") for name in storage.list(LOCATIONS)}
    for record in storage.fs.glob(f"{glob.escape(storage.path())}/exports/*/*/.clipmill.json"):
        uris.add(Storage(storage.url(record.removeprefix(f"{storage.path()}/").rpartition("/")[0])).uri)
    return uris


def holding(dataset: Dataset, clip_ids: Collection[str], places: Collection[str] | None = None) -> dict[str, int]:
    """Count, by exported folder, the clips that it has files of; -1 for a folder that cannot be reached from here.

    Args:
        places: where to look; by default in all `noted_places`.
    """
    uris = noted_places(dataset) if places is None else places
    found = {}
    for uri in sorted(uris) if clip_ids else ():
        try:
            folder = Storage(uri)
            if not folder.exists():
                found[uri] = -1
                continue
            if held := _clips_in(folder).intersection(clip_ids):
                found[uri] = len(held)
        except (OSError, ImportError, ValueError):
            found[uri] = -1
    return found


def _clips_in(folder: Storage) -> set[str]:
    if folder.exists(LATENTS_NOTE):
        return clips_in_latents(folder)
    names = (path.rpartition("/")[2].removeprefix(".partial-") for path in folder.fs.find(folder.path()))
    return {name.partition(".")[0].partition("-")[0] for name in names}

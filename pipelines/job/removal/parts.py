"""What a removal from a merged dataset has to do with its parts."""

from collections.abc import Iterator, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.media import is_in_part
from curation.dataset.parts import Parts, read_parts
from pipelines.catalog.dataset import Dataset
from pipelines.job.sources.removed import Removed, is_removed
from pipelines.job.store.commit import Complete
from pipelines.job.store.files import read_columns
from pipelines.job.store.small_sources import LOCATION_COLUMNS, with_new_locations

JOURNAL = ".removal.json"
"""Is in a dataset while a removal is under way: see `pipelines.job.removal.remove`."""


def parts_holding(dataset: Dataset, videos: Sequence[Removed]) -> dict[str, list[str] | None]:
    """By the place of each part that has any of these videos, or an unfinished removal, its names of them.

    None for a part that cannot be found.
    """
    found: dict[str, list[str] | None] = {}
    for place in _places(dataset).values():
        try:
            part = Dataset(place)
            if not part.storage.exists("job.yaml"):
                found[place] = None
            elif (uris := uris_of(part, videos)) or part.storage.exists(JOURNAL) or parts_holding(part, videos):
                found[place] = uris
        except (OSError, ValueError, ImportError):  # the removal from the other datasets must not depend on it
            found[place] = None
    return found


def uris_of(dataset: Dataset, videos: Sequence[Removed]) -> list[str]:
    """Under which names a dataset has the videos that another one removes."""
    tables = dataset.source_parts(["source_uri", "source_id", "status"]) if videos else ()
    return [uri for table in tables for uri in table.filter(is_removed(table, videos))["source_uri"].to_pylist()]


def uses_parts(dataset: Dataset) -> bool:
    """Whether the media of any clip lie in a part."""
    if not _places(dataset):
        return False
    tables = (dataset.clip_part(name, ["media_file"]) for name in dataset.part_files("clips"))
    return any(is_in_part(name) for table in tables for name in pc.unique(table["media_file"]).to_pylist())


def relocated(dataset: Dataset) -> Complete:
    """For `compact`: follow the clips that their part has moved into other tars."""
    there, places = dataset.media.names(), _places(dataset)

    def rows_in(key: str, clip_ids: pa.ChunkedArray) -> Iterator[dict[str, Any]]:
        part = Dataset(places[key])
        for name in part.part_files("clips"):
            for rows in read_columns(part.storage, name, LOCATION_COLUMNS):
                yield from rows.filter(pc.is_in(rows["clip_id"], clip_ids)).to_pylist()

    def complete(clips: pa.Table) -> pa.Table:
        gone = [name for name in pc.unique(clips["media_file"]).to_pylist() if is_in_part(name) and name not in there]
        lost = clips["clip_id"].filter(pc.is_in(clips["media_file"], pa.array(gone, pa.string())))
        moved = [
            row | {"media_file": f"{key}/{row['media_file']}"}
            for key in sorted({name.partition("/")[0] for name in gone} & places.keys())
            for row in rows_in(key, lost)
        ]
        moved = [row for row in moved if row["media_file"] in there]
        return with_new_locations(clips, moved) if moved else clips

    return complete


def _places(dataset: Dataset) -> dict[str, str]:
    return {part.key: part.location(dataset.storage) for part in (read_parts(dataset.storage) or Parts()).parts}

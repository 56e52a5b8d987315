"""What a removal from a merged dataset has to do with its parts."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.media import is_in_part
from curation.dataset.parts import Parts, read_parts
from curation.dataset.schema import CLIPS
from curation.dataset.segment import PRUNED
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.change import Change, Complete, FileContents, unchanged
from pipelines.catalog.tables.unfinished import REMOVAL
from pipelines.changes.removal._copies import find_copies
from pipelines.changes.removal._takedown import Takedown
from pipelines.errors import Refused
from pipelines.inputs.removed import COLUMNS, Removed, identities, is_removed, read_removed
from pipelines.store.commit import compact
from pipelines.store.dependents import Dependent, is_part_of_original, media_in_use, register
from pipelines.store.small_sources import LOCATION_COLUMNS, with_new_locations


@as_listed()
def parts_holding(dataset: Dataset, videos: Sequence[Removed]) -> dict[str, list[str] | None]:
    """By the place of each part that has any of these videos, or an unfinished removal, its names of them.

    None for a part that cannot be found, or that belongs to the dataset of which this one is a copy.
    """
    found: dict[str, list[str] | None] = {}
    for place in _places(dataset).values():
        try:
            part = Dataset(place)
            if not part.storage.exists("job.yaml") or is_part_of_original(part.storage, dataset):
                found[place] = None
            elif (uris := uris_to_clear(part, videos)) or part.storage.exists(REMOVAL) or parts_holding(part, videos):
                found[place] = uris
        except OSError, ValueError, ImportError:  # the removal from the other datasets must not depend on it
            found[place] = None
    return found


def uris_of(dataset: Dataset, videos: Sequence[Removed]) -> list[str]:
    """Under which names a dataset has the videos that another one removes."""
    tables = dataset.source_parts(COLUMNS) if videos else ()
    return [uri for table in tables for uri in table.filter(is_removed(table, videos))["source_uri"].to_pylist()]


def uris_to_clear(dataset: Dataset, videos: Sequence[Removed]) -> list[str]:
    """`uris_of`, or the names under which it has removed them before, if that has left copies of their clips."""
    if uris := uris_of(dataset, videos):
        return uris
    known = identities(videos)
    with suppress(Refused):  # its own next job reports a damaged list
        earlier = [each for each in read_removed(dataset.storage) if identities([each]) & known]
        if earlier and any(trace.fails or not trace.remains for trace in find_copies(Takedown(dataset, earlier, {}))):
            return [each.source_uri for each in earlier]
    return []


def stranded_clips(part: Dataset, dependent: Dependent, tars: Collection[str], videos: Sequence[Removed]) -> set[str]:
    """The clips that a merged dataset reads in these tars of its part, which itself no longer has them.

    Those of `videos` are left out.
    """
    files = [
        f"{dependent.key}/{name}" for name in tars if name in dependent.media and part.storage.exists(f"media/{name}")
    ]
    if not files or not dependent.is_found:
        return set()
    merged, found = Dataset(dependent.place), set()
    is_staying = ~pc.field("source_uri").isin(pa.array(uris_of(merged, videos), pa.string()))
    for name in merged.part_files("clips"):
        clips = merged.clip_part(name, ["clip_id", "source_uri", "media_file"])
        found.update(clips.filter(pc.field("media_file").isin(files) & is_staying)["clip_id"].to_pylist())
    for name in part.part_files("clips"):
        found.difference_update(part.clip_part(name, ["clip_id"])["clip_id"].to_pylist())
    return found


def uses_parts(dataset: Dataset) -> bool:
    """Whether the media of any clip lie in a part."""
    return bool(_places(dataset)) and any(map(is_in_part, media_in_use(dataset)))


def follow_parts(dataset: Dataset) -> None:
    """Point a merged dataset's rows to where its parts have their clips now. The caller holds its lock."""
    if uses_parts(dataset):
        compact(dataset, relocated(dataset))
    if _places(dataset):
        register(dataset, is_merge=False)


def relocated(dataset: Dataset) -> Complete:
    """For `compact`: follow the clips that their part has moved into other tars, or pruned."""
    places = _places(dataset)
    there = {f"{key}/{name}" for key, place in places.items() for name in _media_of(place)}
    found = {name.partition("/")[0] for name in there}

    def for_file(contents: FileContents) -> Complete:
        gone = [name for name in contents.media if is_in_part(name) and name not in there]
        keys = sorted(found.intersection(name.partition("/")[0] for name in gone))
        locations = {key: _locations(Dataset(places[key]), contents.sources) for key in keys}
        return partial(_with_locations, pa.array(gone, pa.string()), locations) if locations else unchanged

    return Change(for_file)


def _locations(part: Dataset, sources: pa.Array) -> pa.Table:
    """Return where a part has the clips of these videos."""
    tables = [CLIPS.empty_table().select(LOCATION_COLUMNS)]
    for name in part.part_files("clips"):
        rows = part.clip_part(name, list(LOCATION_COLUMNS))
        tables.append(rows.filter(pc.is_in(rows["source_id"], sources)))
    return pa.concat_tables(tables)


def _with_locations(gone: pa.Array, locations: dict[str, pa.Table], clips: pa.Table) -> pa.Table:
    """Point the clips whose tars are gone to their `locations`, which are given by the key of a part."""
    lost, moved = clips["clip_id"].filter(pc.is_in(clips["media_file"], gone)), []
    for key, rows in locations.items():
        for row in rows.filter(pc.is_in(rows["clip_id"], lost)).to_pylist():
            moved.append(row if row["media_file"] == PRUNED else row | {"media_file": f"{key}/{row['media_file']}"})
    moved.sort(key=lambda row: row["media_file"] != PRUNED)  # of two parts, the one that has the clip counts
    return with_new_locations(clips, moved) if moved else clips


def _media_of(place: str) -> set[str]:
    try:
        return media_in_use(Dataset(place))
    except OSError, ValueError, ImportError:
        return set()


def _places(dataset: Dataset) -> dict[str, str]:
    return {part.key: part.location(dataset.storage) for part in (read_parts(dataset.storage) or Parts()).parts}

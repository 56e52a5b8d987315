"""`dependents/`: the datasets that were merged from this one, and the tars in which each reads its clips.

A part deletes no tar that is listed here, except to remove a video. Each merge renews its entry.
"""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.parts import Part, Parts, canonical_uri, read_parts
from curation.scoring.column import SCORED_ON
from curation.storage.storage import Storage
from curation.stored_records import NewerFormat, parse_record
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.identity import dataset_id
from pipelines.errors import Refused

_FOLDER = "dependents"


@dataclass(frozen=True)
class Dependent:
    """A merged dataset, as one of its parts knows it.

    Attributes:
        file: its entry in the part.
        key: the part's key in its `parts.json`.
        place: where it is now, or where it was if it is not found.
        media: the `media_file` values of the part that its rows point to.
    """

    file: str
    id: str
    key: str
    place: str
    is_found: bool
    media: list[str]


def media_in_use(dataset: Dataset) -> set[str]:
    """Return every `media_file` that a row of the dataset has."""
    columns = (dataset.clip_part(name, ["media_file"])["media_file"] for name in dataset.part_files("clips"))
    return {name for column in columns for name in pc.unique(column.drop_null()).to_pylist()}


def register(merged: Dataset, *, is_merge: bool = True) -> list[str]:
    """Tell each part that this dataset depends on it. Returns a warning for each that cannot be written to.

    Only a merge gives a copy of a merged dataset the parts of its original.
    """
    media: dict[str, list[str]] = defaultdict(list)
    for name in sorted(media_in_use(merged)):
        key, _, inside = name.partition("/")
        media[key].append(inside)
    identity, warnings = dataset_id(merged), []
    for part in (read_parts(merged.storage) or Parts()).parts:
        try:
            storage = Storage(part.location(merged.storage))
            if is_merge or not is_part_of_original(storage, merged):
                _register(storage, merged, identity, part.key, media[part.key])
        except (OSError, ValueError, ImportError) as error:
            warnings.append(f"{part.uri} cannot note that {merged} depends on it ({error}); do not prune it")
    return warnings


def _register(part: Storage, merged: Dataset, identity: str, key: str, media: list[str]) -> None:
    if not part.exists("job.yaml"):
        return
    here = Part.at("", merged.storage, part)
    name = f"{_FOLDER}/{hashlib.sha256(here.uri.encode(errors='surrogateescape')).hexdigest()[:16]}.json"
    earlier = list(_entries(part))
    entry = {"id": identity, "key": key, "uri": here.uri, "relative": here.relative, "media": media}
    part.write(name, (json.dumps(entry, indent=1) + "\n").encode())
    for each in earlier:
        has_moved_here = each.id == identity and (not each.is_found or canonical_uri(Storage(each.place)) == here.uri)
        if has_moved_here and each.file != name:
            part.remove(each.file)


def is_part(storage: Storage) -> bool:
    """Whether any dataset has been merged from this one."""
    return bool(storage.list(_FOLDER))


def pinned_media(storage: Storage) -> set[str]:
    """Return the names in `media/` that a merged dataset still reads."""
    return {name for each in dependents(storage) for name in each.media}


def dependents(storage: Storage) -> list[Dependent]:
    """Return the datasets that were merged from this one. A copy of a part has none. Raises Refused."""
    return [each for each in _entries(storage) if not each.is_found or _uses(each, storage)]


def is_part_of_original(storage: Storage, merged: Dataset) -> bool:
    """Whether a part belongs only to the dataset that `merged` is a copy of. Raises Refused."""
    places = {
        canonical_uri(Storage(each.place))
        for each in _entries(storage)
        if each.is_found and each.id == dataset_id(merged)
    }
    return bool(places) and canonical_uri(merged.storage) not in places


def was_part(storage: Storage, merged: Dataset, key: str) -> bool:
    """Whether a dataset, or the one that it was copied from, has been the part with this key. Raises Refused."""
    return any(each.key == key and each.id == dataset_id(merged) for each in _entries(storage))


def _entries(storage: Storage) -> Iterator[Dependent]:
    for name in (f"{_FOLDER}/{name}" for name in storage.list(_FOLDER)):
        try:
            entry = parse_record(dict, storage.read(name), storage.url(name))
            place = Part("", entry["uri"], entry["relative"]).location(storage)
            yield Dependent(name, entry["id"], entry["key"], place, _is_there(place), entry["media"])
        except ValueError, KeyError, TypeError:
            raise Refused(f"{storage.url(name)} is damaged; delete it and run `clipmill merge` again") from None


def _is_there(place: str) -> bool:
    try:
        return read_parts(Storage(place)) is not None
    except NewerFormat:
        return True
    except OSError, ValueError, ImportError:
        return False


def _uses(dependent: Dependent, part: Storage) -> bool:
    """Where the merged dataset does not find its part, this is that part under a new name."""
    merged = Storage(dependent.place)
    parts = (read_parts(merged) or Parts()).parts
    places = (Storage(each.location(merged)) for each in parts if each.key == dependent.key)
    return any(canonical_uri(each) == canonical_uri(part) or not each.exists("job.yaml") for each in places)


# ----------------------------------------------------------------------------------------------------------------------
# Clear the custom scores whose inputs have changed, so that the next run of their scorer computes them again.
#
# Their scorer need not be there when an input changes: a join runs none, and `score` only those that it is given.


def score_inputs(schema: pa.Schema) -> dict[str, list[str]]:
    """Return the columns that each custom score is computed from."""
    return {each.name: json.loads(text) for each in schema if (text := (each.metadata or {}).get(b"needs"))}


def without_outdated(clips: pa.Table, changed: Mapping[str, np.ndarray]) -> pa.Table:
    """The clips with null in every score that was computed, directly or not, from a value that has been replaced.

    Args:
        changed: by column, the rows that have a new value. Those of one call were computed together.
    """
    needs = score_inputs(clips.schema)
    outdated = {name: np.zeros(clips.num_rows, bool) for name in needs}
    for _ in needs:  # no chain is longer
        for name, inputs in needs.items():
            for each in inputs:
                outdated[name] |= outdated.get(each, False)
                outdated[name] |= name not in changed and changed.get(each, False)
    for name, rows in outdated.items():
        fields = {name, f"{name}_error", f"{name}_model", name + SCORED_ON}.intersection(clips.column_names)
        for column in fields if rows.any() else ():
            kept = clips[column].take(pa.array(np.arange(len(rows)), mask=rows))
            clips = clips.set_column(clips.schema.get_field_index(column), clips.field(column), kept)
    return clips


def differing(old: pa.ChunkedArray, new: pa.ChunkedArray) -> np.ndarray:
    """The rows in which two scalar columns differ. Null equals null, and NaN equals NaN."""
    same = pc.and_(old.is_null(nan_is_null=True), new.is_null(nan_is_null=True))
    if old.type == new.type:
        same = pc.or_(same, pc.fill_null(pc.equal(old, new), False))
    return ~np.asarray(same)

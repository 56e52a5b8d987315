"""What a takedown knows of the places that hold copies."""

import posixpath
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from curation.dataset.copies import KINDS, LATENTS_NOTE, Kind, noted_copies
from curation.dataset.parts import canonical_uri
from curation.dataset.versions import Versions
from curation.runs.files import DATASETS
from curation.storage.storage import Storage
from curation.storage.store_cache import as_listed
from curation.stored_records import NewerFormat, parse_record
from pipelines.catalog.dataset import Dataset
from pipelines.changes.removal.media import Show
from pipelines.inputs.removed import Removed
from pipelines.trainers.write import RECORD

# ----------------------------------------------------------------------------------------------------------------------
# Find the places that a dataset knows by a note or a hold, and say what each of them is.

UNREACHABLE = (OSError, ImportError, ValueError)
_PAGE_START = b"<!doctype html>"
_RUN_DATA = "data.json"


@dataclass
class Noted:
    """The places that were made from a dataset.

    Attributes:
        found: the URIs of each kind. A folder can be of two, as when a run writes into an export's.
        missing: those that were deleted, or moved without the dataset.
        unreachable: by URI, why it cannot be looked at.
    """

    found: dict[Kind, set[str]] = field(default_factory=lambda: {kind: set() for kind in KINDS})
    missing: set[str] = field(default_factory=set)
    unreachable: dict[str, str] = field(default_factory=dict)

    def of(self, kind: Kind) -> list[Storage]:
        return [Storage(uri) for uri in sorted(self.found[kind])]


@as_listed()
def find_noted(dataset: Storage) -> Noted:
    """Look up every place. One whose note names no kind is known by the records that Clipmill has written into it."""
    noted = Noted()
    for uri, kind in {*noted_copies(dataset), *_own_exports(dataset), *_holding_runs(dataset)}:
        try:
            _add(noted, dataset, Storage(uri), (kind,) if kind else KINDS)
        except UNREACHABLE as error:
            noted.unreachable[uri] = str(error)
    return noted


def record_in(place: Storage, name: str) -> dict[str, Any]:
    """Return a JSON file of a place, or nothing if that is missing or damaged."""
    try:
        return parse_record(dict, place.read(name), place.url(name))
    except FileNotFoundError, ValueError, NewerFormat:
        return {}


def _add(noted: Noted, dataset: Storage, place: Storage, candidates: Iterable[Kind]) -> None:
    is_there = place.exists()
    present = place if is_there else _beside(dataset, place)
    kinds = [kind for kind in candidates if _is_kind(present, kind)]
    for kind in kinds:
        if _is_among(dataset, _origins(present, kind)):
            noted.found[kind].add(present.uri)
    if kinds or place.uri.endswith(".html"):
        return
    if not is_there:
        noted.missing.add(place.uri)
    elif "export" in candidates:  # its record may be lost, or not written yet
        noted.found["export"].add(place.uri)


def _beside(dataset: Storage, place: Storage) -> Storage:
    """Return where a place is that has moved together with the dataset, as in a service's folder."""
    return Storage(f"{posixpath.dirname(dataset.url())}/{posixpath.basename(place.url())}")


def _is_kind(place: Storage, kind: Kind) -> bool:
    if place.fs.isfile(place.path()):
        return kind == "preview" and place.read_range("", 0, len(_PAGE_START)).lower() == _PAGE_START
    if kind == "run":
        return place.exists(DATASETS) or "exports" in record_in(place, _RUN_DATA)
    records = {"export": RECORD, "latents": LATENTS_NOTE, "study": "asked.json"}
    return kind in records and place.exists(records[kind])


def _origins(place: Storage, kind: Kind) -> list[str]:
    """Return the datasets that a place says it was made from. An export says that of each of its files."""
    if kind == "latents":
        return list(record_in(place, LATENTS_NOTE).get("datasets", ()))
    if kind == "run":
        held = [export["dataset"] for export in record_in(place, _RUN_DATA).get("exports", ())]
        return [*held, *record_in(place, DATASETS).get("datasets", ())]
    if kind == "study" and (asked := record_in(place, "study.json").get("asked")):
        return [asked["dataset"]]
    return []


def _is_among(dataset: Storage, origins: Iterable[str]) -> bool:
    """Return whether a place was made from this dataset. A copy of a dataset has the notes of its original too."""
    known = list(map(Storage, origins))
    has_moved = not known or not all(origin.exists("decisions") for origin in known)
    return has_moved or canonical_uri(dataset) in map(canonical_uri, known)


def _own_exports(dataset: Storage) -> Iterator[tuple[str, Kind]]:
    """Yield the exports inside the dataset, whose notes name their old places once it has moved."""
    for outer in (f"exports/{name}" for name in dataset.folders("exports")):
        for folder in (outer, *(f"{outer}/{name}" for name in dataset.folders(outer))):
            if dataset.exists(f"{folder}/{RECORD}"):
                yield Storage(dataset.url(folder)).uri, "export"


def _holding_runs(dataset: Storage) -> Iterator[tuple[str, Kind]]:
    """Yield the runs that hold a version. Not all of them have left a note."""
    for versions in Versions.all_of(dataset):
        with suppress(OSError):
            yield from ((hold.holder, "run") for hold in versions.holds() if hold.kind == "run" and hold.holder)


# ----------------------------------------------------------------------------------------------------------------------
# What every place is told about a takedown, and what it answers.


class Trace(NamedTuple):
    """A file or folder that holds something of a video, and what that is.

    Attributes:
        remains: a takedown leaves it there.
        fails: that is, or may be, a copy of the footage, so the takedown is incomplete.
    """

    place: str
    what: str
    remains: bool = False
    fails: bool = False


@dataclass
class Takedown:
    """The removal of videos from one dataset.

    Attributes:
        seconds: the duration of each of their clips that the dataset still knows.
        media: the files of `media/` that hold these.
        exports: the names of the exports whose shards do.
        report: the decision that report.html shows.
        failures: why places outside the dataset's own files could not be changed.
    """

    dataset: Dataset
    videos: list[Removed]
    seconds: dict[str, float]
    media: list[str] = field(default_factory=list)
    exports: list[str] = field(default_factory=list)
    report: str | None = None
    show: Show = lambda step: None
    failures: list[str] = field(default_factory=list)

    @cached_property
    def noted(self) -> Noted:
        return find_noted(self.dataset.storage)

    @cached_property
    def clip_ids(self) -> set[str]:
        """Every id that their clips have had, also those that an earlier takedown has recorded."""
        return set(self.seconds).union(*(video.clip_ids for video in self.videos))

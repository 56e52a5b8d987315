"""The places that a dataset knows by a note or a hold: runs, latents, previews, and folders for other trainers.

Clipmill clears what it has made for its own use. A folder that was exported out of the dataset is the user's.
"""

import io
import posixpath
import tarfile
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from typing import Any, Literal

import pyarrow as pa

from curation.data_files import read_yaml
from curation.dataset import shard_summary
from curation.dataset.copies import LATENTS_CHANGED, LATENTS_NOTE, forget_copy
from curation.dataset.parts import canonical_uri
from curation.dataset.segment import parquet_bytes
from curation.dataset.versions import Versions
from curation.plural import plural
from curation.runs.files import CAPTIONS, DATASETS, SAMPLES, caption_files_of
from curation.runs.sample_files import ORDER
from curation.runs.videos import delete_files_showing, files_showing
from curation.storage.storage import Storage
from curation.stored_records import NewerFormat, parse_record
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.words.formatting import clip_count
from pipelines.changes.removal._takedown import Takedown, Trace
from pipelines.changes.removal.media import key, members
from pipelines.changes.removal.shards import _index
from pipelines.trainers import takedown as trainer_folders
from pipelines.trainers.locations import holding, noted_places

Kind = Literal["run", "latents", "preview", "own export", "export"]
_UNREACHABLE = (OSError, ImportError, ValueError)
_PAGE_START = b"<!doctype html>"
_RUN_FILE, _RUN_DATA = "config.yaml", "data.json"


def find_in_runs(takedown: Takedown) -> Iterator[Trace]:
    """Yield the validation videos and encoded captions of these clips, and what a run has learned or sent."""
    for run in _places(takedown.dataset, "run"):
        with suppress(*_UNREACHABLE):
            for stage in _stages(run):
                if files := files_showing(stage, takedown.clip_ids):
                    videos = plural(max(1, sum(name.endswith(".mp4") for name in files)), "validation video")
                    yield Trace(stage.url(SAMPLES), f"{videos} of its clips, with the prompts")
            if files := caption_files_of(run, takedown.clip_ids):
                yield Trace(run.url(CAPTIONS), plural(len(files), "encoded caption"))
        learned = "trained weights, which may have learned from it: checkpoints, models, LoRAs, and what they generate"
        yield Trace(run.url(), learned, remains=True)
        for sample in _samples_of(run):
            yield Trace(sample.url(), "a sample of that run, with the prompt or image that was given", remains=True)
        if _uses_wandb(run):
            yield Trace(run.url(), "the validation videos that it has sent to Weights & Biases", remains=True)


def clear_runs(takedown: Takedown) -> None:
    """Delete the validation videos and encoded captions of these clips."""

    def clear(run: Storage) -> None:
        for stage in _stages(run):
            delete_files_showing(stage, takedown.clip_ids)
        run.remove_all(caption_files_of(run, takedown.clip_ids))

    _clear_each(takedown, "run", clear)


def find_in_latents(takedown: Takedown) -> Iterator[Trace]:
    """Yield the folders of latents that hold these clips."""
    for folder in _places(takedown.dataset, "latents"):
        try:
            if shards := shards_with(folder, takedown.clip_ids):
                yield Trace(folder.url(), f"its latents, frames and captions in {plural(len(shards), 'shard')}")
        except OSError as error:
            yield Trace(folder.url(), f"latents that cannot be read ({error})", remains=True)


def clear_latents(takedown: Takedown) -> None:
    """Rewrite the shards of latents that hold these clips."""
    _clear_each(takedown, "latents", lambda folder: purge(folder, takedown.clip_ids))


def find_in_previews(takedown: Takedown) -> Iterator[Trace]:
    """Yield the pages of `train preview` that show one of these clips."""
    for page in _places(takedown.dataset, "preview"):
        with suppress(OSError):
            if _shows(page, takedown):
                yield Trace(page.url(), "a preview of training samples that shows it")


def clear_previews(takedown: Takedown) -> None:
    """Delete those pages."""

    def clear(page: Storage) -> None:
        if _shows(page, takedown):
            page.remove("")
            forget_copy(takedown.dataset.storage, page.uri)

    _clear_each(takedown, "preview", clear)


def find_in_own_exports(takedown: Takedown) -> Iterator[Trace]:
    """Yield the folders for other trainers in the dataset's `exports/` that hold these clips."""
    for folder in _places(takedown.dataset, "own export"):
        try:
            found = trainer_folders.files_of(folder, takedown.clip_ids)
        except (OSError, DatasetError) as error:
            yield Trace(folder.url(), f"an export that cannot be read ({error})", remains=True)
            continue
        if found.own or found.lists:
            yield Trace(folder.url(), "its exported clips and captions")
        for name in found.edited:
            yield Trace(folder.url(name), "a list that was edited manually, and names its clips", remains=True)


def clear_own_exports(takedown: Takedown) -> None:
    """Take these clips out of those folders."""
    _clear_each(takedown, "own export", lambda folder: trainer_folders.delete_clips(folder, takedown.clip_ids))


def held_in_exports(takedown: Takedown) -> dict[str, int]:
    """Return `holding` for the folders that a takedown does not change."""
    places = [uri for uri, kind in _kinds(takedown.dataset).items() if kind == "export"]
    return holding(takedown.dataset, takedown.clip_ids, places)


def find_in_exports(takedown: Takedown) -> Iterator[Trace]:
    """Yield the exported folders that hold these clips, and the noted places that are gone."""
    for place, clips in held_in_exports(takedown).items():
        what = f"still holds {clip_count(clips)}" if clips > 0 else "not found; a copy may hold clips"
        yield Trace(place, what, remains=True)


def _clear_each(takedown: Takedown, kind: Kind, clear: Callable[[Storage], None]) -> None:
    """A place that is locked or read-only must not keep the video in all the others."""
    for place in _places(takedown.dataset, kind):
        takedown.show(f"clearing {place.url()}")
        try:
            clear(place)
        except (OSError, DatasetError) as error:
            takedown.failures.append(f"{place.url()}: {error}")


def _places(dataset: Dataset, kind: Kind) -> list[Storage]:
    return [Storage(uri) for uri, its_kind in _kinds(dataset).items() if its_kind == kind]


def _kinds(dataset: Dataset) -> dict[str, Kind]:
    """Return what each place is. One that cannot be told or reached counts as an export, so it is named."""
    found: dict[str, Kind] = {}
    for uri in sorted({*noted_places(dataset), *_holding_runs(dataset.storage)}):
        try:
            place = _present_place(dataset.storage, uri)
            if kind := _kind(dataset.storage, place):
                found[place.uri] = kind
        except _UNREACHABLE:
            found[uri] = "export"
    return found


def _present_place(dataset: Storage, uri: str) -> Storage:
    """Return the place of that URI, or where it has moved together with the dataset, as in a service's folder."""
    place = Storage(uri)
    if place.exists():
        return place
    beside = Storage(f"{posixpath.dirname(dataset.url())}/{posixpath.basename(place.url())}")
    return beside if _kind(dataset, beside) in ("run", "latents", "preview") else place


def _kind(dataset: Storage, place: Storage) -> Kind | None:
    """Return None for a place that holds nothing of this dataset."""
    if not place.exists():
        return None if place.uri.endswith(".html") else "export"
    if place.fs.isfile(place.path()):
        return "preview" if place.read_range("", 0, len(_PAGE_START)).lower() == _PAGE_START else None
    if place.exists(LATENTS_NOTE):
        return "latents" if _is_among(dataset, _record(place, LATENTS_NOTE).get("datasets", ())) else "export"
    if any(map(place.exists, (_RUN_FILE, _RUN_DATA, DATASETS))):
        return "run" if _is_among(dataset, _datasets_of_run(place)) else None
    is_inside = canonical_uri(place).startswith(f"{canonical_uri(dataset)}/exports/")
    return "own export" if is_inside else "export"


def _is_among(dataset: Storage, origins: Iterable[str]) -> bool:
    """Return whether a place was made from this dataset. A copy of a dataset has the notes of its original too."""
    known = list(map(Storage, origins))
    has_moved = not known or not all(origin.exists("decisions") for origin in known)
    return has_moved or canonical_uri(dataset) in map(canonical_uri, known)


def _datasets_of_run(run: Storage) -> list[str]:
    """Return every dataset that a run has read. Before 0.11, it recorded only those whose exports it holds."""
    held = [export["dataset"] for export in _record(run, _RUN_DATA).get("exports", ())]
    return [*held, *_record(run, DATASETS).get("datasets", ())]


def _record(place: Storage, name: str) -> dict[str, Any]:
    try:
        return parse_record(dict, place.read(name), place.url(name))
    except (FileNotFoundError, ValueError, NewerFormat):
        return {}


def _holding_runs(dataset: Storage) -> Iterator[str]:
    """Yield the runs that hold a version. Those of releases before 0.11 have left no note."""
    for versions in Versions.all_of(dataset):
        with suppress(OSError):
            yield from (hold.holder for hold in versions.holds() if hold.kind == "run" and hold.holder)


def _stages(run: Storage) -> list[Storage]:
    return [Storage(run.url(name)) for name in sorted(run.folders("")) if name[:2].isdecimal()]


def _samples_of(run: Storage) -> list[Storage]:
    """Return the folders of the samples that were asked for on the page of a service's run."""
    found = []
    with suppress(OSError):
        root = Storage(posixpath.dirname(run.url()))
        for name in sorted(root.folders("")) if run.exists("service.json") else ():
            folder = Storage(root.url(name))
            if posixpath.basename(_record(folder, ORDER).get("output", "")) == posixpath.basename(run.url()):
                found.append(folder)
    return found


def _uses_wandb(run: Storage) -> bool:
    try:
        return bool(read_yaml(run.read(_RUN_FILE))["saving"]["wandb"])
    except (OSError, ValueError, KeyError, TypeError):
        return False


def _shows(page: Storage, takedown: Takedown) -> bool:
    text = page.read("")
    return any(clip_id.encode() in text for clip_id in takedown.clip_ids)


# ----------------------------------------------------------------------------------------------------------------------
# Take clips out of a folder of precomputed latents, which also holds frames and captions. Nothing is encoded.

_INDEX = ".samples.parquet"
_SPLITS = ("", "validation/")


def shards_with(folder: Storage, clip_ids: Collection[str]) -> list[str]:
    """Return the shards that hold one of these clips, also those that a killed `precompute` has left unfinished."""
    found = []
    for split in _SPLITS:
        for name in (split + name for name in folder.list(split.rstrip("/"))):
            if name.endswith((".tar", ".tmp")) and any(each in clip_ids for each in _keys(folder, name)):
                found.append(name)
    return found


def purge(folder: Storage, clip_ids: Collection[str]) -> None:
    """Rewrite the shards that hold these clips. After a kill, the same call finishes the work."""
    for name in shards_with(folder, clip_ids):
        if name.endswith(".tmp"):
            folder.remove(name)
            continue
        _tell_runs(folder)  # before a read of theirs can fail
        _rewrite(folder, name, clip_ids)
        _tell_runs(folder)
    for split in _SPLITS:
        folder.remove_leftovers(split.rstrip("/"))


def _tell_runs(folder: Storage) -> None:
    folder.write(LATENTS_CHANGED, uuid.uuid4().hex.encode())


def _keys(folder: Storage, name: str) -> list[str]:
    index = _own_index(folder, name)
    return [key(member) for member, _ in members(folder, name)] if index is None else list(index["key"].to_pylist())


def _own_index(folder: Storage, name: str) -> pa.Table | None:
    """Return a shard's index, unless that is missing, or a kill has left it newer than the shard."""
    index = _index(folder, name.removesuffix(".tar") + _INDEX)
    if index is None or (index.schema.metadata or {}).get(b"tar_size") != str(folder.size(name)).encode():
        return None
    return index


def _rewrite(folder: Storage, name: str, clip_ids: Collection[str]) -> None:
    """The index goes first and comes last. Without one, the trainer reads through the shard."""
    index, index_name = _own_index(folder, name), name.removesuffix(".tar") + _INDEX
    folder.remove(name[: name.rfind("/") + 1] + shard_summary.NAME)
    folder.remove(index_name)
    if all(each in clip_ids for each in _keys(folder, name)):
        folder.remove(name)
        return
    with folder.new_file(name) as file, tarfile.open(fileobj=file, mode="w") as tar:
        for member, data in members(folder, name, lambda member: key(member) not in clip_ids):
            if key(member) not in clip_ids:
                tar.addfile(member, io.BytesIO(data))
    if index is not None:
        folder.write(index_name, parquet_bytes(_updated(index, folder, name)))


def _updated(index: pa.Table, folder: Storage, name: str) -> pa.Table:
    """Return the index of the rewritten shard."""
    offsets = {member.name: member.offset_data for member, _ in members(folder, name)}
    rows = [row for row in index.to_pylist() if f"{row['key']}.{row['media']}" in offsets]
    for row in rows:
        for column, extension in (("media_offset", row["media"]), ("json_offset", "json"), ("txt_offset", "txt")):
            row[column] = offsets.get(f"{row['key']}.{extension}")
    return pa.Table.from_pylist(rows, index.schema.with_metadata({"tar_size": str(folder.size(name))}))

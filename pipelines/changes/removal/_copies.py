"""What a takedown does in each kind of place outside the dataset's own files.

It deletes only what Clipmill has written there, or has made a trainer cache. A person's own files are named.
"""

import posixpath
import re
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress

import pyarrow as pa

from curation.data_files import read_yaml
from curation.dataset import shard_summary
from curation.dataset.copies import LATENTS_CHANGED, Kind, forget_copy
from curation.dataset.segment import parquet_bytes
from curation.plural import plural
from curation.runs.files import (
    CAPTIONS,
    CLIPS,
    NO_START,
    ORDER,
    SAMPLES,
    caption_files_of,
    delete_files_showing,
    files_showing,
)
from curation.storage.storage import Storage
from curation.storage.tars import copy_without, key, members
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.words.formatting import clip_count
from pipelines.changes.removal._takedown import UNREACHABLE, Takedown, Trace, record_in
from pipelines.changes.removal.shards import _index
from pipelines.trainers import takedown as trainer_folders

_STUDY_VIDEO = re.compile(r"[^/]+/(raters-)?videos/[^/]+/\.?(?P<clip>[^-./]+)(-\d+)?\.mp4(\.\w+/.*)?")
_FOR_RATERS = re.compile(r"[^/]+/(raters|\.raters\.partial)/videos/[^/]+")
_STUDY_PAGE = "report.html"


def find_copies(takedown: Takedown) -> Iterator[Trace]:
    """Yield what the noted places hold of these clips."""
    for kind, (find, _) in _BY_KIND.items():
        for place in takedown.noted.of(kind):
            try:
                yield from find(place, takedown)
            except (*UNREACHABLE, DatasetError) as error:
                yield _unreadable(place.url(), error)
    for uri, reason in sorted(takedown.noted.unreachable.items()):
        yield _unreadable(uri, reason)
    for uri in sorted(takedown.noted.missing):
        yield Trace(uri, "not found; a copy may hold clips", remains=True)


def clear_copies(takedown: Takedown) -> None:
    """Clear the noted places. One that is locked or read-only must not keep the video in all the others."""
    for kind, (_, clear) in _BY_KIND.items():
        for place in takedown.noted.of(kind):
            takedown.show(f"clearing {place.url()}")
            try:
                clear(place, takedown)
            except (*UNREACHABLE, DatasetError) as error:
                takedown.failures.append(f"{place.url()}: {error}")


def uncleared_exports(takedown: Takedown) -> dict[str, int]:
    """Count the clips in each folder that a takedown does not change; -1 for one that cannot be reached."""
    found = dict.fromkeys(sorted({*takedown.noted.missing, *takedown.noted.unreachable}), -1)
    for folder in takedown.noted.of("export"):
        with suppress(*UNREACHABLE, DatasetError):  # `find_copies` reports it
            if trainer_folders.is_of_another_copy(folder, takedown.dataset, takedown.clip_ids):
                found[folder.uri] = trainer_folders.files_of(folder, takedown.clip_ids).clips
    return found


def _unreadable(place: str, reason: object) -> Trace:
    return Trace(place, f"cannot be read, and may hold its clips ({reason})", remains=True, fails=True)


def _find_in_export(folder: Storage, takedown: Takedown) -> Iterator[Trace]:
    found = trainer_folders.files_of(folder, takedown.clip_ids)
    if trainer_folders.is_of_another_copy(folder, takedown.dataset, takedown.clip_ids):
        what = f"{clip_count(found.clips)} that another copy of this dataset has exported; remove the video there"
        yield Trace(folder.url(), what, remains=True)
        return
    if found.own or found.lists:
        yield Trace(folder.url(), "its exported clips and captions, and what a trainer has cached of them")
    for name in found.edited:
        yield Trace(folder.url(name), "a list that was edited manually, and names its clips", remains=True)
    for name in found.foreign:
        what = "a file that is named after one of its clips, and that Clipmill has not written"
        yield Trace(folder.url(name), what, remains=True, fails=not name.endswith(".txt"))


def _clear_export(folder: Storage, takedown: Takedown) -> None:
    if not trainer_folders.is_of_another_copy(folder, takedown.dataset, takedown.clip_ids):
        trainer_folders.delete_clips(folder, takedown.clip_ids)


def _find_in_latents(folder: Storage, takedown: Takedown) -> Iterator[Trace]:
    if shards := shards_with(folder, takedown.clip_ids):
        yield Trace(folder.url(), f"its latents, frames and captions in {plural(len(shards), 'shard')}")


def _clear_latents(folder: Storage, takedown: Takedown) -> None:
    purge(folder, takedown.clip_ids)


def _find_in_study(study: Storage, takedown: Takedown) -> Iterator[Trace]:
    if _study_files(study, takedown):
        what = "its held-out clips, the videos that were generated from them, the page, and all videos for raters"
        yield Trace(study.url(), what)


def _clear_study(study: Storage, takedown: Takedown) -> None:
    for name in _study_files(study, takedown):
        study.remove(name)


def _study_files(study: Storage, takedown: Takedown) -> list[str]:
    """The page embeds videos, and the raters' have random names. So these go first, while the others still tell."""
    paths = study.files_below("")
    matches = filter(None, map(_STUDY_VIDEO.fullmatch, paths))
    videos = [match[0] for match in matches if match["clip"] in takedown.clip_ids]
    comparisons = {path.partition("/")[0] for path in videos}
    for_raters = [path for path in filter(_FOR_RATERS.fullmatch, paths) if path.partition("/")[0] in comparisons]
    return [_STUDY_PAGE, *for_raters, *videos] if videos else []


def _find_in_run(run: Storage, takedown: Takedown) -> Iterator[Trace]:
    for stage in _stages(run):
        if files := files_showing(stage, takedown.clip_ids):
            videos = plural(max(1, sum(name.endswith(".mp4") for name in files)), "validation video")
            yield Trace(stage.url(SAMPLES), f"{videos} of its clips, with the prompts")
    if files := caption_files_of(run, takedown.clip_ids):
        yield Trace(run.url(CAPTIONS), plural(len(files), "encoded caption"))
    learned = "trained weights, which may have learned from it: checkpoints, models, LoRAs, and what they generate"
    yield Trace(run.url(), learned, remains=True)
    for sample in _samples_of(run, takedown):
        if _generated(sample):
            yield Trace(sample.url(), "the videos of a sample of a run that has read its clips")
        yield Trace(sample.url(), "the prompt or image that was given for a sample of that run", remains=True)
    if _uses_wandb(run):
        yield Trace(run.url(), "the validation videos that it has sent to Weights & Biases", remains=True)


def _clear_run(run: Storage, takedown: Takedown) -> None:
    for stage in _stages(run):
        delete_files_showing(stage, takedown.clip_ids)
    run.remove_all(caption_files_of(run, takedown.clip_ids))
    for sample in _samples_of(run, takedown):
        if videos := _generated(sample):
            sample.write(NO_START, b"A takedown has deleted this sample's videos.")
            sample.remove_all(videos)


def _stages(run: Storage) -> list[Storage]:
    return [Storage(run.url(name)) for name in sorted(run.folders("")) if name[:2].isdecimal()]


def _samples_of(run: Storage, takedown: Takedown) -> list[Storage]:
    """Return the folders of the samples that were asked for on the page of a service's run that read these clips."""
    if not run.exists("service.json") or not any(_may_have_read(stage, takedown) for stage in _stages(run)):
        return []
    found = []
    root = Storage(posixpath.dirname(run.url()))
    for name in sorted(root.folders("")):
        folder = Storage(root.url(name))
        with suppress(OSError):  # a folder of somebody else
            if posixpath.basename(record_in(folder, ORDER).get("output", "")) == posixpath.basename(run.url()):
                found.append(folder)
    return found


def _may_have_read(stage: Storage, takedown: Takedown) -> bool:
    return not stage.exists(CLIPS) or not takedown.clip_ids.isdisjoint(stage.read(CLIPS).decode().split())


def _generated(sample: Storage) -> list[str]:
    return [path for path in sample.files_below("") if path.endswith(".mp4")]


def _uses_wandb(run: Storage) -> bool:
    try:
        return bool(read_yaml(run.read("config.yaml"))["saving"]["wandb"])
    except OSError, ValueError, KeyError, TypeError:
        return False


def _find_in_preview(page: Storage, takedown: Takedown) -> Iterator[Trace]:
    if _shows(page, takedown):
        yield Trace(page.url(), "a preview of training samples that shows it")


def _clear_preview(page: Storage, takedown: Takedown) -> None:
    if _shows(page, takedown):
        page.remove("")
        forget_copy(takedown.dataset.storage, page.uri)


def _shows(page: Storage, takedown: Takedown) -> bool:
    text = page.read("")
    return any(clip_id.encode() in text for clip_id in takedown.clip_ids)


_BY_KIND: dict[Kind, tuple[Callable[[Storage, Takedown], Iterable[Trace]], Callable[[Storage, Takedown], None]]] = {
    "export": (_find_in_export, _clear_export),
    "latents": (_find_in_latents, _clear_latents),
    "study": (_find_in_study, _clear_study),
    "run": (_find_in_run, _clear_run),
    "preview": (_find_in_preview, _clear_preview),
}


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
    with folder.new_file(name) as file:
        offsets = copy_without(folder, name, clip_ids, file)
    if index is not None:
        folder.write(index_name, parquet_bytes(_updated(index, offsets, folder.size(name))))


def _updated(index: pa.Table, offsets: dict[str, int], size: int) -> pa.Table:
    """Return the index of the rewritten shard."""
    rows = [row for row in index.to_pylist() if f"{row['key']}.{row['media']}" in offsets]
    for row in rows:
        for column, extension in (("media_offset", row["media"]), ("json_offset", "json"), ("txt_offset", "txt")):
            row[column] = offsets.get(f"{row['key']}.{extension}")
    return pa.Table.from_pylist(rows, index.schema.with_metadata({"tar_size": str(size)}))

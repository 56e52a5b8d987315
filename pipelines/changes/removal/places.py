"""The one list of the places that hold a video's pixels, audio or words.

A takedown says from it what will go and what remains, and then clears the places in its order. A feature that stores
frames, captions or anything made of them adds its place here, and to `tests/pipelines/together/test_takedown.py`.
"""

import posixpath
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple

import pyarrow as pa

from curation.dataset.schema import SOURCES
from curation.dataset.segment import parquet_bytes
from curation.dataset.steps import discard_steps
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import SCORED, Dataset
from pipelines.catalog.migrations.outside import delete_cached
from pipelines.catalog.rows.journal import forget
from pipelines.catalog.tables.change import Change, Complete, unchanged
from pipelines.catalog.tables.commit import finish_compaction
from pipelines.catalog.transaction import transaction
from pipelines.changes.removal import _copies, _other_videos, decisions, shards
from pipelines.changes.removal._takedown import Takedown, Trace
from pipelines.changes.removal._versions import purge_versions
from pipelines.changes.removal.media import moving_out, show_written
from pipelines.choices.footage.former_clips import forget_clips
from pipelines.choices.footage.record import write_records
from pipelines.choices.review import marks
from pipelines.export.shards.card import exported_clips, renew_card
from pipelines.inputs.removed import NAME as REMOVED
from pipelines.inputs.removed import identities
from pipelines.inputs.upload_captions import FOLDER as UPLOADS
from pipelines.inputs.upload_captions import UploadedCaptions
from pipelines.inputs.uploads import delete_uploads, upload_name, uploads_with_content
from pipelines.search.examples import image_answers
from pipelines.search.index import update_index
from pipelines.spec import SpecError
from pipelines.spec.changes import resolve
from pipelines.store.commit import compact
from pipelines.store.duplicates import near_duplicates_of
from pipelines.store.unscored import RowsByFile

_Find = Callable[[Takedown], Iterable[Trace]]


class _Place(NamedTuple):
    """One kind of place.

    Attributes:
        find: says what it holds, and changes nothing.
        clear: deletes that, and can be repeated after a kill.
        is_late: it is cleared after the parts of a merged dataset, whose media it may read.
    """

    find: _Find
    clear: Callable[[Takedown], None] = lambda takedown: None
    is_late: bool = False


def find_traces(takedown: Takedown) -> list[Trace]:
    """Return what a takedown would delete, and what it would leave."""
    return [trace for place in _PLACES for trace in place.find(takedown)]


def clear_places(takedown: Takedown, *, late: bool) -> None:
    """Clear the early or the late places. What refers to a clip goes before the clip."""
    for place in _PLACES:
        if place.is_late == late:
            place.clear(takedown)


def _own(folders: str, what: str) -> _Find:
    """Return the `find` of the dataset's own folders, which have something of every clip that it knows."""

    def find(takedown: Takedown) -> Iterator[Trace]:
        storage = takedown.dataset.storage
        there = [name for name in folders.split() if storage.exists(name)] if takedown.seconds else []
        if there:
            yield Trace(", ".join([storage.url(there[0]), *there[1:]]), what)

    return find


def _uploaded(takedown: Takedown) -> set[str]:
    """Return the videos' names in `uploads/`. Their content finds them in a dataset that has moved, and new copies."""
    storage = takedown.dataset.storage
    by_path = (upload_name(storage, video.source_uri) for video in takedown.videos)
    return set(filter(None, by_path)) | uploads_with_content(storage, identities(takedown.videos))


def _find_inputs(takedown: Takedown) -> Iterator[Trace]:
    storage, uploaded = takedown.dataset.storage, _uploaded(takedown)
    leaves = set(map(posixpath.basename, uploaded))
    elsewhere = []
    for uri in dict.fromkeys(video.source_uri for video in takedown.videos):
        has_moved = f"/{UPLOADS}/" in uri and posixpath.basename(uri) in leaves
        if not (upload_name(storage, uri) or has_moved):
            elsewhere.append(uri)
    if elsewhere:
        more = f" and {len(elsewhere) - 1} more" if len(elsewhere) > 1 else ""
        yield Trace(elsewhere[0] + more, "the source file, and its captions in sidecars and lists", remains=True)
    if not uploaded:
        return
    own = UploadedCaptions(storage).own(uploaded)
    videos = [name for name in sorted(uploaded) if storage.exists(f"{UPLOADS}/{name}")]
    kinds = (
        (videos, "the uploaded video", False),
        (own.sidecars, "its sidecar", False),
        (own.tables, "its rows", False),
        (own.shared, "a caption that another video reads too", True),
        (own.unreadable, "a table that cannot be read, and may have its row", True),
    )
    for names, what, remains in kinds:
        yield from (Trace(storage.url(f"{UPLOADS}/{name}"), what, remains) for name in names)


@as_listed()
def _clear_uploads(takedown: Takedown) -> None:
    storage = takedown.dataset.storage
    delete_uploads(storage, (storage.url(f"{UPLOADS}/{name}") for name in _uploaded(takedown)))


def _clear_choices(takedown: Takedown) -> None:
    dataset = takedown.dataset
    takedown.show("updating decisions")
    with transaction(dataset):
        decisions.drop_rows(dataset, takedown.seconds)
        forget(dataset, list(takedown.seconds))
        forget_clips(dataset, takedown.seconds)
        write_records(dataset, dict.fromkeys(identities(takedown.videos)))


@as_listed()
def _clear_shards(takedown: Takedown) -> None:
    purge_versions(takedown.dataset.storage, takedown.seconds, takedown.show)
    shards.purge(takedown.dataset.storage, takedown.seconds, takedown.show)


@as_listed()
def _clear_tables(takedown: Takedown) -> None:
    dataset, storage, videos = takedown.dataset, takedown.dataset.storage, takedown.videos
    takedown.show("updating tables")
    finish_compaction(dataset)
    waiting = tuple(f"{SCORED}{each.source_id}" for each in videos)
    storage.each(storage.remove, [f"clips/{name}" for name in storage.list("clips") if name.startswith(waiting)])
    # The last row of a URI counts: this one file takes all of the videos' clips from every reader at once.
    rows = pa.Table.from_pylist([{"source_uri": each.source_uri, "status": "removed"} for each in videos], SOURCES)
    live = [int(name[10:-8]) for name in dataset.part_files("sources") if name.startswith("part-live-")]
    storage.write(f"sources/part-live-{max(live, default=-1) + 1:06d}.parquet", parquet_bytes(rows))
    change = Change.of(_duplicates(dataset)).then(moving_out(storage, takedown.media))
    compact(dataset, change, without=rows["source_uri"], show=partial(show_written, takedown.show))
    # These include a tar that only damaged clips point to.
    storage.each(storage.remove, [f"media/{name}" for name in takedown.media])


def _duplicates(dataset: Dataset) -> Complete:
    """Clips that were duplicates of a removed one no longer are."""
    try:
        return near_duplicates_of(resolve(str(dataset), ()), dataset)
    except SpecError:  # a takedown must not depend on job.yaml
        return unchanged


def _clear_index(takedown: Takedown) -> None:
    update_index(takedown.dataset, create=False)


@as_listed()
def _clear_caches(takedown: Takedown) -> None:
    delete_cached(takedown.dataset)
    marks.forget_marks_of(takedown.dataset, takedown.seconds)
    discard_steps(takedown.dataset.storage)  # those of an interrupted job hold frames of its long videos


@as_listed()
def _renew_reports(takedown: Takedown) -> None:
    dataset = takedown.dataset
    for name in takedown.exports:
        exported = RowsByFile(dataset, exported_clips(dataset.storage, name))
        renew_card(dataset, name, ((part, exported.of(part.name)) for part in exported.parts))
    decisions.refresh(dataset, takedown.report, takedown.show)
    for folder in ("", "decisions", "sets", "statistics"):
        dataset.storage.remove_leftovers(folder)


def _find_example_images(takedown: Takedown) -> Iterator[Trace]:
    storage = takedown.dataset.storage
    for concept in storage.folders("concepts"):
        if image_answers(takedown.dataset, concept):
            yield Trace(storage.url(f"concepts/{concept}"), "example images, if one shows it", remains=True)


def _find_names(takedown: Takedown) -> Iterator[Trace]:
    what = "its name and ids, which keep it out; job.yaml, logs and the lists of runs may have them too"
    yield Trace(takedown.dataset.storage.url(REMOVED), what, remains=True)


_PLACES = (
    _Place(_find_inputs, _clear_uploads),
    _Place(_other_videos.find_kept_copies, _other_videos.tag_dropped_copies),
    _Place(_own("decisions sets", "its verdicts")),
    _Place(_own("edits", "its edited captions, tags and corrections"), _clear_choices),
    _Place(_own("shards versions", "its exported clips and captions"), _clear_shards),
    _Place(_own("media clips sources", "its clips, thumbnails, captions and scores"), _clear_tables),
    _Place(_own("cache/search", "its embeddings"), _clear_index),
    _Place(_copies.find_copies, _copies.clear_copies),
    _Place(_own("cache", "cached scores, and marks that were learned from its frames"), _clear_caches, is_late=True),
    _Place(_own("report.html statistics", "its thumbnails and captions"), _renew_reports, is_late=True),
    _Place(_find_example_images),
    _Place(_find_names),
)

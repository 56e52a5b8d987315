"""Take clips out of `media/`: the other clips of their tars move to new files, and the old files are deleted."""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

import pyarrow as pa

from curation.dataset.media import is_in_part
from curation.dataset.segment import PRUNED
from curation.storage.storage import Storage
from curation.storage.tars import key, members, tar_bytes
from pipelines.catalog.tables.change import Change, Complete, FileContents, media_of, unchanged
from pipelines.store.small_sources import LOCATION_COLUMNS, copy_to_new_tar, with_new_locations

Show = Callable[[str], None]
"""Is told what is being done, in a few words."""


def show_written(show: Show, done: int, clips: int) -> None:
    """Word the progress of a compaction."""
    show(f"updating tables and media: {100 * done // clips} %")


def moving_out(storage: Storage, files: Collection[str]) -> Change:
    """Return the change that applies `moved_out` to the files of `clips/` that point to these tars."""
    emptied = frozenset(name for name in files if name != PRUNED and not is_in_part(name))

    def for_file(contents: FileContents) -> Complete:
        tars = contents.media & emptied
        return partial(_moved_out_of, storage.uri, tars) if tars else unchanged

    return Change(for_file)


def _moved_out_of(root: str, files: Collection[str], clips: pa.Table) -> pa.Table:
    return moved_out(Storage(root), clips, files)


def _is_own(storage: Storage, media_file: str) -> bool:
    return not is_in_part(media_file) and storage.exists(f"media/{media_file}")


def moved_out(storage: Storage, clips: pa.Table, files: Collection[str]) -> pa.Table:
    """These rows of `clips/`, with the clips that lie in one of `files` copied into new tars."""
    there = {name for name in media_of(clips).intersection(files) if _is_own(storage, name)}
    if not there:
        return clips
    rows = clips.select(LOCATION_COLUMNS).to_pylist()
    by_file: dict[str, list[dict[str, Any]]] = {}
    for row in rows:
        if row["media_file"] in there:
            by_file.setdefault(row["media_file"], []).append(row)
    for some in by_file.values():
        copy_to_new_tar(storage, some)
    return with_new_locations(clips, rows)


def with_strays(storage: Storage, explained: Mapping[str, int], clip_ids: Collection[str]) -> list[str]:
    """The tars that hold one of these clips although no row points to it: it was moved, or its video was replaced,
    and others stayed. Only tars without rows, or larger than the bytes that these have `explained`, are opened."""
    found = []
    for name, (size, *_) in storage.stamps("media").items():
        if name.endswith(".tar") and (name not in explained or size > tar_bytes(explained[name])):
            found += [name] * any(key(member) in clip_ids for member, _ in members(storage, f"media/{name}"))
    return found

"""Clips that lie in a part's tars go into tars of the merged dataset: for `merge --copy`, and before a removal.

Clips are copied, not tars: these also hold videos that were removed, or that are taken from another part.
"""

from collections import defaultdict
from collections.abc import Callable, Container
from functools import partial
from typing import Any

import pyarrow as pa

from curation.dataset.media import is_in_part, missing
from curation.dataset.segment import media_file
from curation.scoring.finished_clip import FinishedClip
from curation.storage.tars import BLOCK
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.change import Change, Complete, FileContents, unchanged
from pipelines.catalog.tables.media import checked_member
from pipelines.errors import Refused
from pipelines.job.space import check_space
from pipelines.store.small_sources import LOCATION_COLUMNS, pack_name, with_new_locations
from workers.tasks import each

Row = dict[str, Any]


def copying_media(merged: Dataset, only: Container[str] | None = None) -> Change:
    """Return the change that applies `with_own_media` to the files of `clips/` that point into a part."""

    def for_file(contents: FileContents) -> Complete:
        return partial(_copied, merged.storage.uri, only) if any(map(is_in_part, contents.media)) else unchanged

    return Change(for_file)


def _copied(root: str, only: Container[str] | None, clips: pa.Table) -> pa.Table:
    return with_own_media(Dataset(root), clips, lambda fraction: None, only)


def with_own_media(
    merged: Dataset, clips: pa.Table, show: Callable[[float], None], only: Container[str] | None = None
) -> pa.Table:
    """These rows of `clips/`, after their clips are copied. Raises Refused.

    Args:
        show: is told the fraction done.
        only: the ids of the clips to copy; by default all.
    """
    by_file: dict[str, list[Row]] = defaultdict(list)
    for row in clips.select(LOCATION_COLUMNS).to_pylist():
        if is_in_part(row["media_file"]) and (only is None or row["clip_id"] in only):
            by_file[row["media_file"]].append(row)
    moved: list[Row] = []
    for done, rows in enumerate(each(_copy, ((merged.storage.uri, rows) for rows in by_file.values())), start=1):
        show(done / len(by_file))
        moved += rows
    return with_new_locations(clips, moved) if moved else clips


def _copy(root: str, rows: list[Row]) -> list[Row]:
    """Clips of one tar. Returns their new places."""
    merged, name = Dataset(root), pack_name(rows)
    if merged.storage.exists(f"media/{name}"):  # by an interrupted run; the places follow from the sizes alone
        blank = (_clip(row, bytes(row["media_size"]), bytes(row["thumbnail_size"] or 0)) for row in rows)
        return media_file(name, blank)[1]
    check_space(merged.storage, len({row["source_id"] for row in rows}), sum(row["media_size"] for row in rows))
    try:
        storage, path = merged.media.locate(rows[0]["media_file"])
        tar = storage.read(path)
    except FileNotFoundError:
        raise Refused(f"cannot copy: {missing(rows[0]['media_file'])}") from None
    clips = []
    for row in rows:
        video = checked_member(row, tar[row["media_offset"] - BLOCK : row["media_offset"] + row["media_size"]])
        if isinstance(video, Exception):
            raise Refused(f"cannot copy clip {row['clip_id']}: {storage.url(path)} is damaged; restore it")
        start = row["thumbnail_offset"] or 0
        clips.append(_clip(row, video, tar[start : start + (row["thumbnail_size"] or 0)]))
    data, moved = media_file(name, clips)
    merged.storage.write(f"media/{name}", data)
    return moved


def _clip(row: Row, video: bytes, thumbnail: bytes) -> FinishedClip:
    return FinishedClip({"clip_id": row["clip_id"], "thumbnail_offset": None}, video, thumbnail)

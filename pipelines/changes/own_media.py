"""Give a merged dataset its own tars, so that it outlasts its parts.

A tar is taken whole, as a hard link or by the store's own copy, if the merged dataset has all of its clips. Of any
other, only the clips are copied: it also holds videos that were removed, or that are taken from another part.
"""

import hashlib
from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Mapping
from functools import cache, partial
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.media import is_in_part, missing
from curation.dataset.schema import OFFSETS, SIZES
from curation.dataset.segment import media_file
from curation.storage.storage import Storage
from curation.storage.tars import BLOCK, tar_bytes
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.change import Change, Complete, FileContents, unchanged
from pipelines.catalog.tables.media import checked_member
from pipelines.catalog.tables.spill import insert, spilling
from pipelines.errors import Refused
from pipelines.job.space import check_space
from pipelines.store.small_sources import LOCATION_COLUMNS, PACK, clip_in, pack_name, with_new_locations
from workers.tasks import each

Row = dict[str, Any]


_MEMBER_BYTES = f"coalesce(({{}} + {2 * BLOCK - 1}) // {BLOCK} * {BLOCK}, 0)"
_TARS = f"""
    SELECT media_file, sum({_MEMBER_BYTES.format("media_size")} + {_MEMBER_BYTES.format("thumbnail_size")})::BIGINT,
        bit_xor(hash(clip_id, media_offset, media_size, thumbnail_size))
    FROM clips WHERE contains(media_file, '/') GROUP BY media_file ORDER BY media_file
"""


class _Tar(NamedTuple):
    """A part's tar. `used_bytes`, `digest`: of the members that the merged dataset has rows of."""

    media_file: str
    used_bytes: int
    digest: int

    @property
    def own_name(self) -> str:
        return f"{PACK}{hashlib.blake2b(repr(tuple(self)).encode(), digest_size=16).hexdigest()}.tar"


def owning_media(merged: Dataset, everything: bool, show: Callable[[int, int], None]) -> Change:
    """Take the parts' whole tars now, and return the change that points to them and copies the other clips.

    Args:
        everything: else the tars of partitions stay in place unless they can be linked, and so do missing ones.
        show: is told how many tars of how many are done.
    """
    tars = list(_tars_to_take(merged, everything))
    names: dict[str, str | None] = {}
    for tar, is_taken in zip(tars, each(_take, ((merged.storage.uri, tar) for tar in tars)), strict=True):
        names[tar.media_file] = tar.own_name if is_taken else None
        show(len(names), len(tars))

    def for_file(contents: FileContents) -> Complete:
        here = {name: names[name] for name in contents.media if name in names}
        return partial(_owned, merged.storage.uri, here) if here else unchanged

    return Change(for_file)


def _tars_to_take(merged: Dataset, everything: bool) -> Iterator[_Tar]:
    @cache
    def is_wanted(part: Storage) -> bool:
        return not part.exists("partition.json") or merged.storage.can_link(part, "partition.json")

    present = merged.media.names()
    with spilling() as con:
        for name in merged.part_files("clips"):
            insert(con, "clips", merged.clip_part(name, list(LOCATION_COLUMNS)))
        for tar in map(_Tar._make, con.execute(_TARS).fetchall()):
            if everything or (tar.media_file in present and is_wanted(merged.media.locate(tar.media_file)[0])):
                yield tar


def _take(root: str, tar: _Tar) -> bool:
    """Link or copy a tar, and return True, unless it has further members."""
    merged, name = Dataset(root), f"media/{tar.own_name}"
    if merged.storage.exists(name):  # by an interrupted run
        return True
    try:
        part, path = merged.media.locate(tar.media_file)
        size = part.size(path)
    except FileNotFoundError:
        raise Refused(f"cannot copy: {missing(tar.media_file)}") from None
    if size != tar_bytes(tar.used_bytes) or any(part.read_range(path, tar.used_bytes, BLOCK)):
        return False
    merged.storage.copy_from(part, path, name)
    return True


def _owned(root: str, names: Mapping[str, str | None], clips: pa.Table) -> pa.Table:
    """`names`: by a tar of a part, that of its whole copy, or None if its clips are to be copied."""
    places = pc.index_in(clips["media_file"], pa.array(list(names), pa.string()))
    own = pa.array(list(names.values()), pa.string()).take(places)
    single = clips["clip_id"].filter(pc.and_(places.is_valid(), own.is_null()))
    field = clips.field("media_file")
    clips = clips.set_column(clips.column_names.index(field.name), field, pc.coalesce(own, clips[field.name]))
    return _copied(root, set(single.to_pylist()), clips) if len(single) else clips


def copying_media(merged: Dataset, only: Container[str]) -> Change:
    """Return the change that copies the clips with these ids out of the parts."""

    def for_file(contents: FileContents) -> Complete:
        return partial(_copied, merged.storage.uri, only) if any(map(is_in_part, contents.media)) else unchanged

    return Change(for_file)


def _copied(root: str, only: Container[str], clips: pa.Table) -> pa.Table:
    """Return these rows of `clips/`, after the clips with these ids are copied. Raises Refused."""
    by_file: dict[str, list[Row]] = defaultdict(list)
    for row in clips.select(LOCATION_COLUMNS).to_pylist():
        if is_in_part(row["media_file"]) and row["clip_id"] in only:
            by_file[row["media_file"]].append(row)
    moved = [row for rows in each(_copy, ((root, rows) for rows in by_file.values())) for row in rows]
    return with_new_locations(clips, moved) if moved else clips


def _copy(root: str, rows: list[Row]) -> list[Row]:
    """Clips of one tar. Returns their new places."""
    merged, name = Dataset(root), pack_name(rows)
    if merged.storage.exists(f"media/{name}"):  # by an interrupted run; the places follow from the sizes alone
        zeros = memoryview(bytes(max(row[size] or 0 for row in rows for size in SIZES)))
        return media_file(name, (clip_in(row | dict.fromkeys(OFFSETS), zeros) for row in rows))[1]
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
        clips.append(clip_in(row, memoryview(tar)))
    data, moved = media_file(name, clips)
    merged.storage.write(f"media/{name}", data)
    return moved

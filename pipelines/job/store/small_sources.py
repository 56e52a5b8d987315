"""Small sources share files of `media/`: two hundred thousand short films are not to be as many tars.

A source is first stored in tars of its own. When a compaction comes to it, the clips of small sources go together into
`media/pack-*.tar`, in the order of the sources' ids. Which sources share a file depends on nothing but which there are:
a source begins a new file by a chance that its id decides and that grows with its size. So a source that comes later
changes one file, seldom two, and the dataset is the same as if it had been there from the start. With the
shard layout `append` only new sources are packed, so that nothing is written twice.

What an earlier release stored stays as it is until a new source falls among it. A file is never changed: another
content has another name, and the old ones go once no row points to them (`pipelines.job.store.commit`).
"""

import hashlib
import shutil
import zlib
from collections.abc import Collection, Iterable, Iterator
from itertools import groupby
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.data_files import read_yaml
from curation.dataset.parts import NAME as PARTS
from curation.dataset.schema import CLIPS
from curation.dataset.segment import PRUNED, FinishedClip, media_file
from curation.dataset.storage import Storage
from pipelines.export.shards.layout import appends
from workers.tasks import each

PACK = "pack-"
"""What shared files begin with. Releases that know none of them delete `part-*.tar` without a source of that name."""
SMALL = 8 << 20  # bytes of clips; a source with more keeps its own files
PACK_BYTES = 32 << 20  # on average: few requests to an object store, and little to write anew for a new source
_MOST_BYTES = 4 * PACK_BYTES  # what is held in memory
_MOST_ROWS = 122_880  # the same, where small sources are few among large ones
_WHERE = ("media_file", "media_offset", "thumbnail_offset")
LOCATION_COLUMNS = ("clip_id", "source_id", *_WHERE, "media_size", "thumbnail_size")

Piece = tuple[tuple[str, int], pa.Table]
"""Rows of `clips/` of one source, by its id and their first pts."""
_Group = tuple[pa.Table, list[dict[str, Any]]]
"""Rows of `clips/`, and those of them whose clips are to move into one new file."""


def put_together(
    storage: Storage, pieces: Iterable[Piece], new: Collection[str], tars: Collection[str] | None = None
) -> Iterator[pa.Table]:
    """The rows of the pieces, which come in order; those of small sources point into shared files, which are written.

    Args:
        new: ids of the sources that no compaction has seen.
        tars: the files of `media/` that may be packed; by default all.
    """
    window: list[_Group] = []
    rows = 0
    for group in _groups(storage, pieces, new, set(storage.list("media") if tars is None else tars)):
        window.append(group)
        rows += group[0].num_rows
        if rows >= _MOST_ROWS:
            yield from _packed(storage, window)
            window, rows = [], 0
    yield from _packed(storage, window)


def _groups(storage: Storage, pieces: Iterable[Piece], new: Collection[str], there: set[str]) -> Iterator[_Group]:
    only_new = _only_new(storage)
    held: list[pa.Table] = []
    small: set[str] = set()  # ids of those that are held
    size = rows = 0
    for source_id, some in groupby(pieces, key=lambda piece: piece[0][0]):
        clips = pa.concat_tables([table for _, table in some])
        stored = clips.filter(pc.not_equal(clips["media_file"], PRUNED))
        more = sum(pc.sum(stored[name]).as_py() or 0 for name in ("media_size", "thumbnail_size"))
        is_small = 0 < more <= SMALL and there.issuperset(stored["media_file"].to_pylist())
        is_small = is_small and (source_id in new or not only_new)
        ends = is_small and (size + more > _MOST_BYTES or zlib.crc32(source_id.encode()) * PACK_BYTES < more << 32)
        if small and (ends or rows > _MOST_ROWS):
            yield _group(pa.concat_tables(held), small, new)
            held, small, size, rows = [], set(), 0, 0
        if not (is_small or small):
            yield clips, []
            continue
        held.append(clips)
        rows += clips.num_rows
        if is_small:
            small.add(source_id)
            size += more
    if held:
        yield _group(pa.concat_tables(held), small, new)


def _only_new(storage: Storage) -> bool:
    """Whether packs stay as they are: with the shard layout `append`; in a partition, whose packs a merged dataset
    points into; and in a merged dataset, where they are fresh copies."""
    try:
        job = read_yaml(storage.read("job.yaml"))
        if job.get("input", {}).get("partition") or storage.exists(PARTS):
            return True
        return appends(storage, job["decision"]["name"], job["shards"]["layout"])
    except (FileNotFoundError, ValueError, KeyError, TypeError, AttributeError):  # a job without layouts, or none
        return False


def _group(clips: pa.Table, small: set[str], new: Collection[str]) -> _Group:
    mine = [row for row in clips.select(LOCATION_COLUMNS).to_pylist() if row["source_id"] in small]
    mine = [row for row in mine if row["media_file"] != PRUNED]
    files = {row["media_file"] for row in mine}
    as_released = small.isdisjoint(new) and not any(name.startswith(PACK) for name in files)
    return clips, [] if as_released or files == {pack_name(mine)} else mine


def _packed(storage: Storage, groups: list[_Group]) -> Iterator[pa.Table]:
    """The groups' rows after their files are written, which a cluster does without the driver."""
    calls = ((storage.uri, rows) for _, rows in groups if rows)
    moved = iter(list(each(_pack, calls)))
    for clips, rows in groups:
        yield with_new_locations(clips, next(moved)) if rows else clips


def _pack(root: str, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    storage = Storage(root)
    if _has_room(storage, sum(row["media_size"] for row in rows)):
        copy_to_new_tar(storage, rows)
    return rows


def copy_to_new_tar(storage: Storage, rows: list[dict[str, Any]]) -> None:
    """Write these clips into one new file, and point their rows to it."""
    files = dict.fromkeys(row["media_file"] for row in rows)
    tars = dict(zip(files, storage.each(lambda name: storage.read(f"media/{name}"), files), strict=True))
    rows = [row for row in rows if _end(row) <= len(tars[row["media_file"]])]  # what is damaged stays where it is
    name = pack_name(rows)
    media, stored = media_file(name, [_clip(row, memoryview(tars[row["media_file"]])) for row in rows])
    storage.write(f"media/{name}", media)
    for row, now in zip(rows, stored, strict=True):
        row |= now


def with_new_locations(clips: pa.Table, moved: list[dict[str, Any]]) -> pa.Table:
    """The table, with the places of those clips that `moved` has rows of."""
    by_id = {row["clip_id"]: row for row in moved}
    rows = [by_id.get(row["clip_id"], row) for row in clips.select(["clip_id", *_WHERE]).to_pylist()]
    for column in _WHERE:
        field = CLIPS.field(column)
        values = pa.array([row[column] for row in rows], field.type)
        clips = clips.set_column(clips.schema.get_field_index(column), field, values)
    return clips


def pack_name(rows: list[dict[str, Any]]) -> str:
    """Of the file with these clips, and no others."""
    inside = "\n".join(f"{row['clip_id']} {row['media_size']} {row['thumbnail_size']}" for row in rows)
    return f"{PACK}{hashlib.blake2b(inside.encode(), digest_size=16).hexdigest()}.tar"


def _end(row: dict[str, Any]) -> int:
    """The byte after the last of a clip and its thumbnail."""
    return max((row[f"{what}_offset"] or 0) + (row[f"{what}_size"] or 0) for what in ("media", "thumbnail"))


def _clip(row: dict[str, Any], tar: memoryview) -> FinishedClip:
    data, thumbnail = (
        tar[(row[f"{what}_offset"] or 0) :][: row[f"{what}_size"] or 0] for what in ("media", "thumbnail")
    )
    return FinishedClip({"clip_id": row["clip_id"]}, data, thumbnail)


def _has_room(storage: Storage, size: int) -> bool:
    """Whether a disk takes so many bytes more, since the old files go last, and the tables after them."""
    if not storage.is_local:
        return True
    disk = shutil.disk_usage(storage.path())
    return disk.free > size + min(disk.total // 20, 1 << 30)

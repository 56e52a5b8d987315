"""Small sources share files of `media/`: two hundred thousand short films are not to be as many tars.

A source is first stored in tars of its own. When a compaction comes to it, the clips of small sources go together into
`media/pack-*.tar`, in the order of the sources' ids. A source begins a new file by a chance that its id decides and
that grows with its size. Small tars among the new sources are packed with them, so that small additions do not leave
many small files. Other tars stay as they are, and so do all with the shard layout `append`.

A file is never changed: another content has another name, and the old ones go once no row points to them
(`pipelines.store.commit`).
"""

import hashlib
import shutil
import zlib
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import cache, partial
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import pyarrow as pa

from curation.data_files import read_yaml
from curation.dataset.parts import NAME as PARTS
from curation.dataset.schema import CLIPS, MEMBERS, OFFSETS, POINTERS, SIZES
from curation.dataset.segment import PRUNED, media_file
from curation.scoring.finished_clip import FinishedClip
from curation.storage.storage import Storage
from curation.storage.tars import member_bytes, tar_bytes
from pipelines.catalog.tables.change import Change, Complete, FileContents, media_of, unchanged
from pipelines.export.shards.layout import appends
from workers.tasks import each

PACK = "pack-"
"""What shared files begin with. Releases that know none of them delete `part-*.tar` without a source of that name."""
SMALL = 8 << 20  # bytes of clips; a source with more keeps its own files
PACK_BYTES = 32 << 20  # on average: few requests to an object store, and little to write anew for a new source
_MOST_BYTES = 4 * PACK_BYTES  # what is held in memory
_REPACKED_BYTES = 8 << 20  # a stored tar of up to this size may be packed again
_WHERE = ("media_file", *OFFSETS)
LOCATION_COLUMNS = ("clip_id", "source_id", *POINTERS)

_Rows = list[dict[str, Any]]


def packing(storage: Storage) -> Change:
    """Return the change that moves the clips of new small sources into shared tars."""
    listing = cache(partial(storage.stamps, "media"))
    only_new = cache(partial(_only_new, storage))

    def for_file(contents: FileContents) -> Complete:
        if not contents.new_media:
            return unchanged
        sizes = {name: listing()[name][0] for name in contents.media if name in listing()}
        small = {} if only_new() else {name: size for name, size in sizes.items() if size <= _REPACKED_BYTES}
        return partial(_packed, storage.uri, contents.new_media.intersection(sizes), small)

    return Change(for_file)


def _packed(root: str, new: frozenset[str], small: Mapping[str, int], clips: pa.Table) -> pa.Table:
    """Write the shared tars of a batch, and point its rows to them.

    Args:
        new: the tars of new segments.
        small: the sizes of the stored tars that may be packed again.
    """
    new = new & media_of(clips)
    if not new:
        return clips
    rows = [row for row in clips.select(LOCATION_COLUMNS).to_pylist() if row["media_file"] != PRUNED]
    groups = _groups(rows, new | _tars_within(rows, small))
    calls = ((root, group) for group in groups if _needs_packing(group, new))
    return with_new_locations(clips, list(chain.from_iterable(each(_pack, calls))))


def _tars_within(rows: _Rows, sizes: Mapping[str, int]) -> set[str]:
    """Return those of the tars that hold no other clips. Moving only some clips of a tar would store them twice."""
    members = Counter[str]()
    for row in rows:
        for size in filter(None, map(row.get, SIZES)):
            members[row["media_file"]] += member_bytes(size)
    return {name for name in members if name in sizes and sizes[name] <= tar_bytes(members[name])}


def _groups(rows: _Rows, movable: frozenset[str]) -> Iterator[_Rows]:
    """Yield the clips of each shared tar: those of small sources that lie in movable tars."""
    group, group_bytes = _Rows(), 0
    for source_id, same in groupby(rows, itemgetter("source_id")):
        clips = list(same)
        size = sum(row[name] or 0 for row in clips for name in SIZES)
        if not 0 < size <= SMALL or not movable.issuperset(row["media_file"] for row in clips):
            continue
        begins_tar = zlib.crc32(source_id.encode()) * PACK_BYTES < size << 32
        if group and (begins_tar or group_bytes + size > _MOST_BYTES):
            yield group
            group, group_bytes = [], 0
        group += clips
        group_bytes += size
    if group:
        yield group


def _needs_packing(group: _Rows, new: frozenset[str]) -> bool:
    """What an earlier release stored without packs stays as it is until a new source falls among it."""
    files = {row["media_file"] for row in group}
    as_released = files.isdisjoint(new) and not any(name.startswith(PACK) for name in files)
    return not as_released and files != {pack_name(group)}


def _only_new(storage: Storage) -> bool:
    """Whether packs stay as they are: with the shard layout `append`; in a partition, whose packs a merged dataset
    points into; and in a merged dataset, where they are fresh copies."""
    try:
        job = read_yaml(storage.read("job.yaml"))
        if job.get("input", {}).get("partition") or storage.exists(PARTS):
            return True
        return appends(storage, job["decision"]["name"], job["shards"]["layout"])
    except FileNotFoundError, ValueError, KeyError, TypeError, AttributeError:  # a job without layouts, or none
        return False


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
    media, stored = media_file(name, [clip_in(row, memoryview(tars[row["media_file"]])) for row in rows])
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
    """The byte after the last of a clip's members."""
    return max((row[f"{what}_offset"] or 0) + (row[f"{what}_size"] or 0) for what in MEMBERS)


def clip_in(row: dict[str, Any], tar: memoryview) -> FinishedClip:
    """Return a clip's members, for `media_file`."""
    members = (tar[(row[f"{what}_offset"] or 0) :][: row[f"{what}_size"] or 0] for what in MEMBERS)
    return FinishedClip({"clip_id": row["clip_id"]} | dict.fromkeys(OFFSETS), *members)


def _has_room(storage: Storage, size: int) -> bool:
    """Whether a disk takes so many bytes more, since the old files go last, and the tables after them."""
    if not storage.is_local:
        return True
    disk = shutil.disk_usage(storage.path())
    return disk.free > size + min(disk.total // 20, 1 << 30)

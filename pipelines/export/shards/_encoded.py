"""Clips that some shard already has as they are to be delivered, so that they are not encoded again.

A shard's index has an `encoding_key` for each clip that was encoded. The shards of every export and version count.
"""

import hashlib
import zlib
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.clips.correction import stored_parts
from curation.dataset.shard_listing import INDEX, SPLITS, TAR, inside, shard_id
from curation.dataset.versions import Versions
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from pipelines.export.shards._samples import EncodedCopy, Sample

KEY = "encoding"
_REVISION = 1  # raise it when `curation.clips.render` comes to give other frames
_INDEXES_AT_ONCE = 256
_COLUMNS = ["clip_id", KEY, "mp4_offset", "mp4_size", "mp4_crc32"]


def encoding_key(sample: Sample) -> str | None:
    """Return a hash of all that the sample's mp4 is made from, or None if that is the stored clip."""
    delivery, video = sample.delivery, sample.delivery.format
    if delivery.is_stored:
        return None
    parts = [(part["clip_id"], part["media_size"]) for part in stored_parts(sample.row)]
    frames = (delivery.stored, delivery.box, delivery.distinct, delivery.span)
    quality = video.quality
    if quality == "source":
        quality = f"up to QP {delivery.coarsest_qp}" if delivery.coarsest_qp else "high"
    in_header = video.header_crop and not delivery.is_drawn
    if video.all_sides:
        in_header = delivery.is_cropped and delivery.may_be_copied
        quality += ", all sides" if in_header else ""
    format = (delivery.is_converted, video.size, video.fps, video.even_motion, in_header, quality)
    made_from = (_REVISION, parts, frames, format, *filter(None, [video.frames]))
    return hashlib.sha256(repr(made_from).encode()).hexdigest()[:32]


def all_shards(storage: Storage, but: Collection[str]) -> list[str]:
    """Return the paths of the dataset's shards, without an extension."""
    stems = []
    for versions in Versions.all_of(storage):
        for folder in (versions.pool, *(inside(versions.export, split) for split in ("", *SPLITS))):
            stems += [f"{folder}/{name.removesuffix(INDEX)}" for name in storage.list(folder) if name.endswith(INDEX)]
    return [stem for stem in stems if stem not in but]


def find_encoded(storage: Storage, stems: Sequence[str], clip_ids: pa.ChunkedArray) -> dict[str, EncodedCopy]:
    """Return, by `encoding_key`, where these shards have encodings of these clips."""
    found: dict[str, EncodedCopy] = {}
    for start in range(0, len(stems), _INDEXES_AT_ONCE):
        read = storage.each(partial(_encoded_rows, storage), stems[start : start + _INDEXES_AT_ONCE])
        tables = [table for table in read if table is not None]
        if not tables:
            continue
        rows = pa.concat_tables(tables)
        for row in rows.filter(pc.is_in(rows["clip_id"], clip_ids)).to_pylist():
            copy = EncodedCopy(row["stem"], row["id"], row["mp4_offset"], row["mp4_size"], row["mp4_crc32"])
            found.setdefault(row[KEY], copy)
    return found


def _encoded_rows(storage: Storage, stem: str) -> pa.Table | None:
    try:
        data = storage.read(stem + INDEX)
        rows = pq.ParquetFile(arrow_file(data)).read(_COLUMNS, use_threads=False)
        rows = rows.filter(pc.is_valid(rows[KEY]))
    except OSError, ValueError, KeyError:  # gone, damaged, or of a release without keys
        return None
    rows = rows.append_column("stem", pa.repeat(stem, len(rows)))
    return rows.append_column("id", pa.repeat(shard_id(data), len(rows)))


def has_encoded(storage: Storage, stem: str) -> bool:
    """Return whether a shard has a clip that took encoding."""
    return bool(_encoded_rows(storage, stem))


def read_encoded(storage: Storage, copy: EncodedCopy) -> bytes | None:
    """Return the mp4, or None if it is gone or damaged. Its shard may have moved into the pool meanwhile."""
    export = copy.stem.split("/")[1]
    for stem in (copy.stem, f"{Versions(storage, export).pool}/{copy.shard_id}"):
        with suppress(OSError):
            data = storage.read_range(stem + TAR, copy.offset, copy.size)
            if len(data) == copy.size and zlib.crc32(data) == copy.crc32:
                return data
    return None

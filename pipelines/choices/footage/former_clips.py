"""`edits/former/`: the ids of the stored clips that a video had before it was cut anew.

The journal's history, old tars and exported folders can still hold such ids, and a removal has to find them.
"""

import hashlib
from collections.abc import Collection, Iterator

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.segment import parquet_bytes
from curation.dataset.video_identity import NAMESAKE_SUFFIX, VIDEO_COLUMNS, video_ids
from pipelines.catalog.dataset import Dataset

_FOLDER = "edits/former"
_ROWS = pa.schema([(name, pa.string()) for name in ("clip_id", "video", "source_uri")])


def remember_clips(dataset: Dataset, source_ids: Collection[str]) -> None:
    """Note the clips of sources that are about to leave the dataset."""
    wanted = pa.array(source_ids, pa.string())
    for name in dataset.part_files("clips") if source_ids else ():
        clips = dataset.clip_part(name, ["clip_id", "source_uri", *VIDEO_COLUMNS])
        clips = clips.filter(pc.is_in(clips["source_id"], wanted))
        if len(clips):
            data = parquet_bytes(pa.table([clips["clip_id"], video_ids(clips), clips["source_uri"]], _ROWS))
            dataset.storage.write(f"{_FOLDER}/{hashlib.sha256(data).hexdigest()[:16]}.parquet", data)


def former_clips(dataset: Dataset, videos: Collection[str], uris: Collection[str]) -> pa.Table:
    """Return `clip_id`, `video` and `source_uri` of the former clips of these videos, or of these paths."""
    is_wanted = pc.field("video").isin(pa.array(videos, pa.string()))
    is_wanted |= pc.field("source_uri").isin(paths := pa.array(uris, pa.string()))
    is_wanted |= pc.replace_substring_regex(pc.field("source_uri"), NAMESAKE_SUFFIX, "").isin(paths)
    return pa.concat_tables([_ROWS.empty_table(), *(table.filter(is_wanted) for _, table in _files(dataset))])


def former_ids_among(dataset: Dataset, clip_ids: Collection[str]) -> list[str]:
    """Return those of these ids that former clips had."""
    wanted = pc.field("clip_id").isin(pa.array(clip_ids, pa.string()))
    return [clip_id for _, table in _files(dataset) for clip_id in table.filter(wanted)["clip_id"].to_pylist()]


def forget_clips(dataset: Dataset, clip_ids: Collection[str]) -> None:
    """Erase these clips."""
    gone = pa.array(clip_ids, pa.string())
    for name, table in _files(dataset):
        rest = table.filter(pc.invert(pc.is_in(table["clip_id"], gone)))
        if not len(rest):
            dataset.storage.remove(name)
        elif len(rest) < len(table):
            dataset.storage.write(name, parquet_bytes(rest))
    dataset.storage.remove_leftovers(_FOLDER)


def _files(dataset: Dataset) -> Iterator[tuple[str, pa.Table]]:
    for name in dataset.storage.list(_FOLDER):
        yield f"{_FOLDER}/{name}", dataset.read_table(f"{_FOLDER}/{name}")

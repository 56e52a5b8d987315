"""Read some columns of some files of `clips/`, in batches. Only those columns are fetched."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.column_reader import check_version, open_columns
from curation.dataset.schema import CLIPS, SOURCES
from curation.dataset.video_identity import VIDEO_COLUMNS, video_ids
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, is_segment
from workers import tasks

_ROWS = 4096  # of a batch


def read_batches(
    storage: Storage,
    names: Iterable[str],
    columns: Sequence[str] | None = None,
    schema: pa.Schema = CLIPS,
    rows: np.ndarray | None = None,
) -> Iterator[pa.Table]:
    """Yield these columns of the schema, by default all. One that a file lacks is null.

    Args:
        rows: for each row of the files, whether it is wanted. Row groups without a wanted row are not read.

    Raises:
        SchemaError: a file is damaged, or of another version of the format.
    """
    start = 0
    for name in names:
        with open_columns(storage, f"clips/{name}", download=is_segment(name)) as file:
            check_version(file.stored.metadata, storage.url(f"clips/{name}"))
            wanted = None if rows is None else rows[start : start + file.rows]
            yield from file.batches(columns or (), schema, _ROWS, wanted)
            start += file.rows


def raise_if_damaged(dataset: Dataset, error: Exception) -> None:
    """Raise the SchemaError of the table file that may have made a query fail. DuckDB often does not name it."""
    if type(error) not in (duckdb.Error, duckdb.InvalidInputException):
        return
    for name in dataset.source_files():
        dataset.source_part(name, SOURCES.names)
    for _ in read_batches(dataset.storage, dataset.part_files("clips"), schema=dataset.clip_schema()):
        pass


# ----------------------------------------------------------------------------------------------------------------------
# Find the stored rows of a few clips or videos in a dataset of any size.

_FILES_PER_TASK = 64


class _Search(NamedTuple):
    schema: pa.Schema
    columns: Sequence[str] | None
    wanted: pa.Array
    by_video: bool


def rows_of_clips(
    dataset: Dataset, schema: pa.Schema, clip_ids: Collection[str], columns: Sequence[str] | None = None
) -> list[dict[str, Any]]:
    """Return these columns, by default all, of the stored clips that have one of these ids."""
    return _found(dataset, _Search(schema, columns, pa.array(clip_ids, pa.string()), by_video=False))


def rows_of_videos(
    dataset: Dataset, schema: pa.Schema, videos: Collection[str], columns: Sequence[str]
) -> list[dict[str, Any]]:
    """Return these columns of all stored clips of these videos."""
    return _found(dataset, _Search(schema, columns, pa.array(videos, pa.string()), by_video=True))


def _found(dataset: Dataset, search: _Search) -> list[dict[str, Any]]:
    names = dataset.part_files("clips") if len(search.wanted) else []
    groups = (names[start : start + _FILES_PER_TASK] for start in range(0, len(names), _FILES_PER_TASK))
    found = tasks.each(_found_in, ((dataset.storage.uri, group, search) for group in groups))
    return [row for rows in found for row in rows]


def _found_in(root: str, names: list[str], search: _Search) -> list[dict[str, Any]]:
    dataset, rows = Dataset(root), []
    for name in names:
        with open_columns(dataset.storage, f"clips/{name}") as file:
            keys = file.read(VIDEO_COLUMNS if search.by_video else ["clip_id"], search.schema)
        is_wanted = pc.is_in(video_ids(keys) if search.by_video else keys["clip_id"], search.wanted)
        if pc.any(is_wanted).as_py():
            for table in read_batches(dataset.storage, [name], search.columns, search.schema, np.asarray(is_wanted)):
                rows += table.to_pylist()
    return rows

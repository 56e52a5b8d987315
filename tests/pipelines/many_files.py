"""Small synthetic datasets in the layout of large ones: many files of `clips/`."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pyarrow.parquet as pq

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows import parts
from pipelines.store import commit
from tests.synthetic import make_dataset


@contextmanager
def table_sizes(rows_per_file: int = commit.ROWS_PER_FILE, small_files: int = parts.SMALL_FILES) -> Iterator[None]:
    """In this block and process, files have so many rows, and a table with more than `small_files` is large."""
    with patch.object(commit, "ROWS_PER_FILE", rows_per_file), patch.object(parts, "SMALL_FILES", small_files):
        yield


def in_files(root: Path, rows: int) -> Path:
    """Write the clips again, by source and so many to a file. Videos then straddle files."""
    clips = Dataset(root).clips()
    for path in (root / "clips").iterdir():
        path.unlink()
    for number, start in enumerate(range(0, len(clips), rows)):
        pq.write_table(clips.slice(start, rows), root / f"clips/part-{number:05d}.parquet")
    return root


def huge_dataset(root: Path) -> Path:
    """80 clips in 40 files."""
    return in_files(make_dataset(root, clips=80, sources=40), 2)

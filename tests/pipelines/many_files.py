"""Small synthetic datasets in the layout of large ones: many files of `clips/`."""

from pathlib import Path

import pyarrow.parquet as pq

from pipelines.catalog.dataset import Dataset
from tests.synthetic import make_dataset


def in_files(root: Path, rows: int) -> Path:
    """Write the clips again, by source and so many to a file. Videos then straddle files."""
    clips = Dataset(root).clips()
    for path in (root / "clips").iterdir():
        path.unlink()
    for number, start in enumerate(range(0, len(clips), rows)):
        pq.write_table(clips.slice(start, rows), root / f"clips/part-{number:05d}.parquet")
    return root


def huge_dataset(root: Path) -> Path:
    """80 clips in 40 files, of which the dashboard shows 8."""
    return in_files(make_dataset(root, clips=80, sources=40), 2)

"""A table of clips as the product queries it: in the files of a dataset, part by part."""

import shutil
import tempfile
import weakref
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.scores.snapshot import Snapshot


def open_scores(root: Path) -> Snapshot:
    dataset = Dataset(root)
    return Snapshot(dataset, Edits(dataset))


def stored_scores(clips: pa.Table, sources: pa.Table | None = None) -> Snapshot:
    """The clips in two files, so that answers must be added up. The files are deleted with the result."""
    root = Path(tempfile.mkdtemp(prefix="clipmill-scores-"))
    for name in ("clips", "sources"):
        (root / name).mkdir()
    if len(clips):  # to write and read hundreds of empty columns would take most of a test's time
        clips = clips.select([name for name in clips.column_names if clips[name].null_count < len(clips)])
    half = len(clips) // 2
    for number, part in enumerate([clips.slice(0, half), clips.slice(half)] if half else [clips]):
        pq.write_table(part, root / f"clips/part-{number:05d}.parquet")
    if sources is not None:
        pq.write_table(sources, root / "sources/part-00000.parquet")
    try:
        scores = open_scores(root)
    except Exception:
        shutil.rmtree(root)
        raise
    weakref.finalize(scores, shutil.rmtree, root)
    return scores

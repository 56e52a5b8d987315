"""Scores that wait in files of their own reach their clips."""

import pyarrow as pa

from curation.dataset.segment import write_scored
from pipelines.catalog.dataset import SCORED, Dataset
from pipelines.store.scored import take_in
from tests.synthetic import make_dataset


def test_the_rows_need_not_be_sorted_by_source(tmp_path):
    dataset = Dataset(make_dataset(tmp_path, clips=12, media=False))
    clips = dataset.clips()
    sources = clips["source_id"].to_pylist()
    scores = pa.table({"clip_id": clips["clip_id"], "motion_coarse": pa.array(range(12), pa.float32())})
    write_scored(dataset.storage, f"clips/{SCORED}{sources[0]}-0.parquet", scores, sources, {})
    take_in(dataset)
    assert dataset.clips()["motion_coarse"].to_pylist() == list(range(12))

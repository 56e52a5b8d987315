"""The page Errors names every video that lost footage to an error."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from pipelines.catalog.dataset import Dataset
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.live.errors_page import read_errors
from tests.synthetic import make_dataset

pytestmark = pytest.mark.quick


def test_damage_that_was_cut_out_is_listed(tmp_path):
    root = make_dataset(tmp_path / "videos", clips=8, media=False)
    path = root / "sources/part-00000.parquet"
    table = pq.read_table(path)
    first, *others = table.to_pylist()
    damage = {"reason": "damaged_frames", "message": "2.0 s cut out", "lost_error_s": 2.0}
    pq.write_table(pa.Table.from_pylist([first | damage, *others], table.schema), path)

    (group,) = (
        each
        for each in read_errors(OpenDataset("videos", Dataset(str(root))), "")
        if each["reason"] == "damaged_frames"
    )
    assert (group["where"], group["count"]) == ("video that lost a part", 1)
    assert group["examples"][0]["text"].endswith(".mp4: 2.0 s cut out")

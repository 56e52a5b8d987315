"""A dataset of 0.11 gets today's scores, crops and trims from one `clipmill score --renew`, and only from that."""

import shutil

import numpy as np
import pytest

from curation.clips.delivery import plan_delivery
from curation.scorers.duplicates.groups import COPY
from curation.scorers.duplicates.signature import similarity
from pipelines.catalog.dataset import Dataset
from tests.pipelines.job.in_process import in_process
from tests.stored.answers import run
from tests.stored.stored import HERE, unpacked


def rows(out):
    return {row["clip_id"]: row for row in Dataset(out).clips().to_pylist()}


def delivered(row):
    delivery = plan_delivery(row, 0.4)
    return delivery.box, delivery.trim


def versions(row):
    return {name: value for name, value in row.items() if name.endswith("_model")}


@pytest.mark.parametrize(
    ("name", "videos"), [("edited", "barred"), pytest.param("dataset", "films", marks=pytest.mark.long)]
)
def test_a_dataset_is_renewed_without_its_videos(name, videos):
    with unpacked(HERE / "3bdbaa6.tar.xz") as place, in_process():
        out, before = place / name, rows(place / name)
        run("curate", out / "job.yaml", "-o", place / "today")
        today = rows(place / "today")
        shutil.rmtree(place / videos)
        run("score", out)
        for clip_id, row in rows(out).items():
            assert row | {name: value for name, value in before[clip_id].items() if value is not None} == row

        run("score", out, "--renew")
        after = rows(out)
        assert after.keys() == before.keys()
        for clip_id, row in after.items():
            assert versions(before[clip_id]) != versions(row) == versions(today[clip_id])
            assert delivered(row) == delivered(today[clip_id])
            assert similarity(*(np.array(each[clip_id]["copy_signature"]) for each in (before, after))) >= COPY
        assert any(delivered(row) != delivered(before[clip_id]) for clip_id, row in after.items())
        assert "nothing to score" in run("score", out, "--renew")

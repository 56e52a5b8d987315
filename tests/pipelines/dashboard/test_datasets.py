"""The dashboard's view of a dataset that changes while it is open."""

import shutil
from pathlib import Path

import pytest
from fastapi import FastAPI
from starlette.testclient import TestClient

from curation.rules.rules import parse_rules
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import Registry
from tests.pipelines.decisions import decide
from tests.synthetic import exchange_scores, make_dataset, move_media

RULES = {"motion.coarse": {"drop_lowest": "50%"}}


@pytest.mark.parametrize("scheme", ["", "memory://"])
def test_scores_that_are_others_under_the_same_file_names_are_read_anew(tmp_path: Path, scheme: str) -> None:
    made = make_dataset(tmp_path / "data", clips=12, media=False)
    decide(str(made), RULES, "default")
    dataset = Dataset(f"{scheme}{made}")
    if scheme:
        dataset.storage.fs.put(str(made), dataset.storage.base, recursive=True)
    opened = OpenDataset("data", dataset)
    before = opened.refresh()
    assert opened.refresh() is before
    recorded = read_decision(dataset, "default")
    assert not opened.what_if(parse_rules(RULES), recorded).outdated
    exchange_scores(made)
    if scheme:
        dataset.storage.fs.rm(f"{dataset.storage.base}/clips/*")  # unlike a store, it would keep the objects' times
        dataset.storage.fs.put(f"{made}/clips/*", f"{dataset.storage.base}/clips/")
    assert opened.refresh() is not before
    assert opened.what_if(parse_rules(RULES), recorded).outdated


def test_another_dataset_under_the_same_path_is_never_mixed_with_the_one_that_was_opened(tmp_path: Path) -> None:
    """The scores were of the old clips and the rows of the new ones; saving failed with Arrow's words."""
    made = make_dataset(tmp_path / "data", clips=12, media=False)
    opened = OpenDataset("data", Dataset(str(made)))
    bounds = opened.what_if(parse_rules(RULES)).bounds
    assert len(opened.some(bounds, "all", 20)) == 12
    shutil.rmtree(made)
    make_dataset(made, clips=30, seed=1, media=False)
    with pytest.raises(DatasetError, match="has changed since this page was opened; load the page again"):
        opened.some(bounds, "all", 20)
    assert opened.save(parse_rules(RULES), "now")["clips"]["candidates"] == 30
    assert len(opened.some(bounds, "all", 50)) == 30


def test_rows_are_read_once_and_anew_when_the_dataset_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made, asked, read = make_dataset(tmp_path / "data", clips=12, media=False), [], Snapshot.rows
    monkeypatch.setattr(
        Snapshot, "rows", lambda table, places, **how: asked.append(places) or read(table, places, **how)
    )
    monkeypatch.setattr("pipelines.dashboard.common.datasets._MOST_ROWS", 4)
    opened = OpenDataset("data", Dataset(str(made)))
    first = opened.rows([3, 1, 99])
    assert [row["place"] for row in first] == [3, 1]
    first[0]["place"] = "changed by a page"
    assert [row["place"] for row in opened.rows([1, 3, 5])] == [1, 3, 5]
    assert [row["place"] for row in opened.rows([3, 6, 7, 8, 9])] == [3, 6, 7, 8, 9]
    assert asked == [[1, 3, 99], [5], [6, 7, 8, 9]]
    exchange_scores(made)
    opened.refresh()
    assert opened.rows([3]) == read(opened.snapshot, [3], embeddings=False) != [first[0] | {"place": 3}]


def test_nothing_is_saved_into_a_dataset_that_is_gone(tmp_path: Path) -> None:
    made = make_dataset(tmp_path / "data", clips=12, media=False)
    opened = OpenDataset("data", Dataset(str(made)))
    bounds = opened.what_if(parse_rules(RULES)).bounds
    shutil.rmtree(made)
    for act in (lambda: opened.save(parse_rules(RULES), "late"), lambda: opened.some(bounds, "all", 20)):
        with pytest.raises(DatasetError, match="does not exist"):
            act()
    assert not made.exists()


def test_a_page_from_before_the_end_of_a_job_still_plays_its_clips(tmp_path: Path) -> None:
    made = make_dataset(tmp_path / "data", clips=12)
    for number, path in enumerate(sorted((made / "clips").iterdir())):
        path.rename(made / f"clips/part-{number:032x}-0000.parquet")  # as while the job runs
    app = FastAPI()
    app.include_router(routes(Registry([str(made)])))
    http = TestClient(app)
    row = Dataset(made).clips().to_pylist()[0]
    address = f"/d/data/clip/{row['clip_id']}"
    film, picture = (http.get(f"{address}.{kind}").content for kind in ("mp4", "jpg"))
    assert (len(film), len(picture)) == (row["media_size"], row["thumbnail_size"])
    move_media(made)
    assert http.get(f"{address}.mp4").content == film
    assert http.get(f"{address}.jpg").content == picture
    (made / "media/pack-0.tar").unlink()
    lost = http.get(f"{address}.mp4")
    assert (lost.status_code, lost.json()["detail"]) == (404, "media/pack-0.tar is missing")
    shutil.rmtree(made)
    assert http.get(f"{address}.mp4").status_code == 404

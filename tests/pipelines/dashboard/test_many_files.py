"""Every page sees all clips of a dataset of many files. A sample serves only while a threshold is dragged."""

import json
import os
import socket
import threading
import time
import urllib.error
import urllib.request
from urllib.parse import urlsplit

import pyarrow.parquet as pq
import pytest
from fastapi import FastAPI
from playwright.sync_api import expect

import clipmill
from curation.rules.rules import parse_rules
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.scores import part_tasks, snapshot
from pipelines.catalog.scores.part_cache import exploring
from pipelines.catalog.verdicts.estimates import sample_of
from pipelines.dashboard.browse.routes import browse_routes
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.registry import Registry
from pipelines.selection import conditions
from tests.benchmarks.large_datasets.many_clips import write_dataset
from tests.pipelines.dashboard.pages import fetch, kept_by_duckdb, kept_clips, serving_app, settled
from tests.pipelines.decisions import decide
from tests.pipelines.many_files import huge_dataset

RULES = {"motion.coarse": {"min": 0.2}}


@pytest.fixture
def huge(tmp_path):
    root = huge_dataset(tmp_path / "huge")
    decide(str(root), RULES, "default")
    return root


@pytest.fixture
def browse(huge):
    app = FastAPI()
    app.include_router(browse_routes(Registry([str(huge)]), "", ""))
    with serving_app(app) as address:
        yield f"{address}/d/huge/browse"


def get(url):
    return json.loads(fetch(url)[2])


def post(url, **body):
    request = urllib.request.Request(url, json.dumps(body).encode(), {"content-type": "application/json"})
    try:
        with urllib.request.urlopen(request) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)


def ids(clips):
    return clips.to_arrow(["clip_id"])["clip_id"].to_pylist()


@pytest.mark.long
def test_every_page_is_offered_and_counts_all_clips(page, server, others):
    decide(str(others / "huge"), {}, "everything")
    kept, rules = kept_by_duckdb(others / "huge", 0.2, text=None), f"rules={json.dumps(RULES)}"
    page.goto(f"{server}/d/huge?{rules}")
    settled(page)
    assert kept_clips(page) == kept
    page.goto(f"{server}/d/huge/browse?{rules}&verdict=kept")
    expect(page.locator('[data-test="count"]')).to_contain_text(f"{kept} of 80 clips")
    page.goto(f"{server}/d/huge/compare?{rules}")
    expect(page.locator(".facts")).to_contain_text(f"{80 - kept}only by everything")
    page.goto(f"{server}/d/huge/marks")
    expect(page.get_by_text("No mark recurs")).to_be_visible()


@pytest.mark.long
def test_every_count_of_the_menu_leads_to_as_many_clips(browse):
    for verdict, _, clips in get(f"{browse}/clips")["verdicts"]:
        assert get(f"{browse}/clips?verdict={verdict.replace(' ', '+')}")["total"] == clips


@pytest.mark.long
def test_edits_and_saved_views_reach_the_clips_of_all_files(huge, browse):
    clips, shown = clipmill.open(huge), get(f"{browse}/clips?where=motion.coarse>0.3&sort=-motion.coarse")
    moving, kept = ids(clips.where("motion.coarse>0.3").sort("motion.coarse", True)), set(ids(clips.decision()))
    assert [each["id"] for each in shown["clips"]] == moving[:48]
    dropped, cropped, *_ = moving
    post(f"{browse}/edit", action="choose", clips=[dropped], choice="drop")
    post(f"{browse}/edit", action="caption", clips=[dropped], text="mine")
    post(f"{browse}/edit", action="tag", listing=shown["listing"], text="seen", excluded=[cropped])
    post(f"{browse}/save", listing=shown["listing"], name="view")
    done = post(f"{browse}/edit", action="crop", clips=[cropped], rectangle=[0, 0, 0.5, 1], listing=shown["listing"])
    assert set(ids(clips.decision())) == kept - {dropped}
    assert set(ids(clips.where("tag=seen"))) == set(moving) - {cropped}
    assert set(ids(clips.decision("view"))) == set(moving)
    assert (clips[dropped].caption, clips[cropped].manual_right) == ("mine", 0.5)
    post(f"{browse}/edit", **done["undo"], listing=shown["listing"])
    assert clips[cropped].manual_right is None
    assert [each["id"] for each in get(f"{browse}/clips?key={shown['listing']}")["clips"]] == moving[:48]


@pytest.mark.long
def test_a_request_is_repeated_if_a_job_replaces_a_file_under_it(huge, browse, monkeypatch):
    due, run = [], part_tasks.run

    def replacing(task, function):
        if due and task.file.name == "part-00000.parquet":
            os.utime(huge / "clips" / task.file.name, due.pop())
        return run(task, function)

    monkeypatch.setattr(snapshot, "run", replacing)
    due.append((1, 1))
    kept = get(f"{browse}/clips?verdict=kept")
    due.append((2, 2))
    assert get(f"{browse}/clips?verdict=kept&sort=duration_s")["total"] == kept["total"]
    due.append((3, 3))
    dropped = kept["clips"][0]["id"]
    answer = post(f"{browse}/edit", action="choose", clips=[dropped], choice="drop")
    assert not due
    assert answer["undo"]["choices"] == {dropped: ""}
    assert len(clipmill.open(huge, "default")) == kept["total"] - 1


@pytest.mark.long
def test_a_long_query_shows_progress_holds_up_nobody_and_ends_when_its_page_leaves(browse, monkeypatch):
    searched, may_go_on, has_text = [], threading.Event(), conditions._has_text

    def slowly(part, *arguments):
        searched.append(part.start)
        if part.start >= 10:
            may_go_on.wait(60)
            time.sleep(0.05)
        return has_text(part, *arguments)

    def until(condition):
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline
            time.sleep(0.02)

    def progress():
        return get(f"{browse}/progress?request_id=slow")

    monkeypatch.setattr(conditions, "_has_text", slowly)
    url = urlsplit(browse)
    with socket.create_connection((url.hostname, url.port)) as connection:
        connection.sendall(f"GET {url.path}/clips?where=caption~a&request_id=slow HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        until(lambda: progress() == {"step": "searching caption", "done": 5, "parts": 40})
        first = get(f"{browse}/clips?sort=duration_s")["clips"][0]["id"]
        assert "1 clip" in post(f"{browse}/edit", action="caption", clips=[first], text="mine")["message"]
    progress()  # the server has seen the connection close before this request
    may_go_on.set()
    until(lambda: not progress())
    assert len(searched) < 40


@pytest.fixture
def grown(tmp_path, monkeypatch):
    """A first run of 20,000 clips, and 30 additions of one clip each. One clip in eight is sampled."""
    monkeypatch.setattr(snapshot, "_SAMPLED_ABOVE", 1000)
    monkeypatch.setattr(snapshot, "_SAMPLE_CLIPS", 4000)
    write_dataset(tmp_path, 20_030)
    clips = pq.read_table(tmp_path / "clips/part-00000.parquet")
    pq.write_table(clips[:20_000], tmp_path / "clips/part-00000.parquet")
    for number in range(30):
        pq.write_table(clips.slice(20_000 + number, 1), tmp_path / f"clips/part-{number + 1:05d}.parquet")
    return OpenDataset("grown", Dataset(tmp_path))


def test_a_dragged_threshold_is_estimated_from_a_uniform_sample_and_stores_nothing(grown):
    def rules(low, **others):
        return parse_rules({"motion.coarse": {"min": low}, "camera": {"not_in": ["zooming"]}, **others})

    before = grown.what_if(rules(0.1))
    places = sample_of(grown.snapshot).places
    assert (places < 20_000).sum() == 2500
    assert (places >= 20_000).sum() < 15
    stored = grown.dataset.storage.stamps("cache/decisions")
    with exploring():
        estimate, exact = grown.estimate(rules(0.4), before), grown.what_if(rules(0.4))
    assert grown.dataset.storage.stamps("cache/decisions") == stored
    assert (estimate.is_estimate, exact.is_estimate) == (True, False)
    assert estimate.outcome.all[0] == 20_030
    assert abs(estimate.outcome.kept[0] - exact.outcome.kept[0]) < 700 < before.outcome.kept[0] - exact.outcome.kept[0]
    assert estimate.shares["motion.coarse"][0] == pytest.approx(exact.shares["motion.coarse"][0], abs=3.5)
    assert grown.estimate(rules(0.4, balance={"budget": 20}), before) is None, "a sample cannot draw a budget"

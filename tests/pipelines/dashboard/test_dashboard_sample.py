"""A huge dataset is shown as a sample. What is saved or edited there goes to the right clips of the whole."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import pytest
from fastapi import FastAPI
from playwright.sync_api import Page, expect

import clipmill
from curation.decisions.rules import parse_rules
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import decide, read_decision
from pipelines.dashboard._browse_routes import browse_routes
from pipelines.dashboard.datasets import OpenDataset, Registry
from tests.pipelines.dashboard.pages import fetch, kept_by_duckdb, serving_app, settled
from tests.pipelines.many_files import huge_dataset

RULES = {"motion.coarse": {"min": 0.2}}


@pytest.fixture
def huge(tmp_path: Path) -> Path:
    root = huge_dataset(tmp_path / "huge")
    decide(str(root), RULES, "default")
    return root


@pytest.fixture
def browse(huge: Path) -> Iterator[str]:
    app = FastAPI()
    app.include_router(browse_routes(Registry([str(huge)]), "", ""))
    with serving_app(app) as address:
        yield f"{address}/d/huge/browse"


def post(url: str, **body: Any) -> dict[str, Any]:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"content-type": "application/json"})
    try:
        with urllib.request.urlopen(request) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)


def ids(clips: clipmill.Clips) -> set[str]:
    return set(clips.to_arrow(["clip_id"])["clip_id"].to_pylist())


def test_the_page_says_that_it_shows_a_sample_and_counts_exactly_on_saving(
    page: Page, server: str, others: Path
) -> None:
    page.goto(f"{server}/d/huge?rules={json.dumps(RULES)}")
    expect(page.locator(".sample")).to_contain_text("Sample: 16 of 80 clips")
    expect(page.locator('[data-test="exact"]')).to_have_text("Save to count all clips exactly.")
    settled(page)
    page.get_by_role("button", name="Save as").click()
    page.get_by_label("Name").fill("moving")
    page.get_by_role("button", name="Save", exact=True).click()
    kept = kept_by_duckdb(others / "huge", 0.2, text=None)
    expect(page.locator('[data-test="exact"]')).to_contain_text(f"moving keeps {kept} of 80")
    expect(page.locator(".note")).to_have_text("")
    page.goto(f"{server}/d/huge/browse")
    expect(page.locator('[data-test="count"]')).to_contain_text("16 clips in the sample")


def test_choices_and_edits_go_to_their_clips_and_leave_all_others(huge: Path, browse: str) -> None:
    shown = json.loads(fetch(f"{browse}/clips")[2])
    sample, kept = {each["id"] for each in shown["clips"]}, ids(clipmill.open(huge, "default"))
    outside, (dropped, cropped, *_) = min(kept - sample), sorted(kept & sample)
    clipmill.open(huge).where(f"clip_id={outside}").drop()
    post(f"{browse}/edit", action="choose", clips=[dropped], choice="drop")
    post(f"{browse}/edit", action="caption", clips=[dropped], text="mine")
    tagged = post(f"{browse}/edit", action="tag", listing=shown["listing"], text="seen")
    assert "outside the sample were not changed" in tagged["message"]
    assert "only the sample's clips" in post(f"{browse}/save", listing=shown["listing"], name="view")["detail"]
    done = post(f"{browse}/edit", action="crop", clips=[cropped], rectangle=[0, 0, 0.5, 1], listing=shown["listing"])
    clips = clipmill.open(huge)
    assert ids(clips.decision()) == kept - {outside, dropped}
    assert read_decision(Dataset(huge), "default")["clips"]["candidates"] == 80
    assert ids(clips.where("tag=seen")) == sample
    assert (clips[dropped].caption, clips[cropped].manual_right) == ("mine", 0.5)
    post(f"{browse}/edit", **done["undo"], listing=shown["listing"])
    assert clips[cropped].manual_right is None
    assert ids(clips.decision()) == kept - {outside, dropped}


def test_a_sample_has_its_own_videos_and_its_fraction_of_a_budget(huge: Path) -> None:
    data, rules = OpenDataset("huge", Dataset(huge)), parse_rules({"balance": {"budget": 20}})
    assert data.ask("SELECT source_id FROM sources WHERE status = 'ok' ORDER BY 1") == data.ask(
        "SELECT DISTINCT source_id FROM clips ORDER BY 1"
    )
    assert data.what_if(rules).outcome.kept[0] == 4
    steps: list[str] = []
    saved = data.save(rules, "few", show=lambda step, done, parts: steps.append(step))
    assert saved["clips"]["kept"] == 20
    assert steps
    assert data.what_if(rules, saved).outcome.kept[0] == 4
    assert not data.what_if(rules, saved).outdated
    (huge / "clips/part-00039.parquet").unlink()
    data.reopen()
    assert data.what_if(rules, saved).outdated
    whole = OpenDataset("huge", Dataset(huge), all_clips=True)
    assert [(whole.scores.clips,)] == duckdb.sql(f"SELECT count(*) FROM '{huge}/clips/*.parquet'").fetchall()

"""From videos to a model without a terminal: the README's run, in a browser, on a real cluster that is disturbed."""

import json
import random
import re
import tarfile
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from model.tasks.video_model import VideoModel
from model.world.corpus import LIST, SUBJECTS, UNSEEN, write_corpus
from model.world.judge import right_fractions, sample_subjects
from pipelines.commands.curate import resolve
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.client import Client
from tests.pipelines.service.service_rig import Rig
from tests.pipelines.service.test_service_runs_on_ray import step_of, wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(5400)]  # wall seconds on a busy machine
PATIENCE_MS = 600_000
VIDEOS, RUN = 40, "shapes-mini"


def succeeds(state: Locator) -> None:
    expect(state).to_have_text(re.compile("succeeded|failed"), timeout=5 * PATIENCE_MS)
    expect(state).to_have_text("succeeded")


def curate(page: Page, videos: Path) -> None:
    page.get_by_text("New job").click()
    page.locator("[name='input.uris']").fill(str(videos))
    page.locator("[name='output']").fill("shapes")
    page.get_by_text("More: cuts").click()
    page.locator("[name='clips.min']").fill("1 s")
    page.get_by_role("button", name="Submit").click()
    succeeds(page.locator("[data-job='shapes'] .state"))


def open_the_recipe(page: Page) -> None:
    page.locator("[data-job='shapes']").get_by_role("link", name="Results").click()
    page.get_by_role("link", name="Shards", exact=True).click()
    page.get_by_role("button", name="Write shards").click()
    expect(page.locator("#outcome")).to_contain_text("shards/default", timeout=PATIENCE_MS)
    expect(page.locator("#outcome.bad")).to_have_count(0)
    expect(page.locator("[data-export='default'] .state")).to_have_text("current", timeout=PATIENCE_MS)
    page.locator("[data-export='default']").get_by_role("link", name="Train", exact=True).click()
    page.get_by_label("Name of the run").fill(RUN)
    page.get_by_label("Hold out").uncheck()
    page.get_by_label("Model to start from").select_option("mini")
    expect(page.locator("#plan")).to_contain_text("16 × 16", timeout=PATIENCE_MS)


def downloaded_model(page: Page, folder: Path) -> VideoModel:
    with page.expect_download() as download:
        page.get_by_role("link", name="Download model").nth(2).click()
    with tarfile.open(download.value.path()) as tar:
        tar.extractall(folder)
    return VideoModel.load(next(folder.rglob("model_index.json")).parent)


def test_a_browser_leads_from_videos_to_a_model(
    tmp_path: Path, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, which = tmp_path / "world", random.Random(0)
    list(write_corpus(world, VIDEOS, 0))
    tokens = TokenStore(tmp_path / "tokens.json")
    monkeypatch.setenv("CLIPMILL_TOKENS", str(tokens.path))
    ann, bob = tokens.make("ann", "submit"), tokens.make("bob", "submit")
    monkeypatch.setenv("CLIPMILL_TOKEN", ann)
    with Rig(tmp_path, world) as rig:
        page = browser.new_context(viewport={"width": 1440, "height": 900}).new_page()
        page.set_default_timeout(PATIENCE_MS)
        page.goto(f"{rig.client.address}/login")
        page.get_by_label("Token").fill(ann)
        page.get_by_role("button", name="Log in").click()
        curate(page, world / LIST)
        open_the_recipe(page)

        monkeypatch.setenv("CLIPMILL_TOKEN", bob)
        Client(rig.client.address).submit(resolve(str(world / LIST), "other", ("clips.min=1s",)))
        page.get_by_role("button", name="Start").click()
        page.wait_for_url(f"**/r/{RUN}")
        wait_until(rig, RUN, lambda: step_of(rig, RUN) >= 3)
        assert rig.state("other") == "running"
        assert rig.kill_rank(which)
        assert rig.kill_service(which)

        expect(page.locator("#interruptions")).to_contain_text("was killed", timeout=PATIENCE_MS)
        succeeds(page.locator("#summary .state"))
        expect(page.locator("#videos figcaption").first).to_contain_text("moves", timeout=PATIENCE_MS)
        page.locator("#videos").scroll_into_view_if_needed()
        page.wait_for_function("() => document.querySelector('#videos video').currentTime > 0")
        page.locator("#earlier").click()
        expect(page.locator("#tiles video").first).to_be_attached(timeout=PATIENCE_MS)
        page.screenshot(path=tmp_path / "run.png", full_page=True)
        model = downloaded_model(page, tmp_path / "downloaded")
        assert rig.wait("other") == "succeeded"
        owners = {job["id"]: job["owner"] for job in rig.client.jobs()}
        assert owners == {"shapes": "ann", "other": "bob", RUN: "ann"}

    attempts = json.loads((tmp_path / "data" / RUN / "attempts.json").read_text())["attempts"]
    assert [each["outcome"] for each in attempts] == ["failed", "done"]
    right = right_fractions(sample_subjects(model, [each for each in SUBJECTS if each not in UNSEEN]))
    assert min(right.values()) > 0.7, right  # by chance, a quarter to a third

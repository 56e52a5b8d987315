"""A video is taken down from Browse."""

import shutil
import time
from pathlib import Path
from unittest.mock import patch

import pytest
from fastapi import FastAPI, Request
from playwright.sync_api import Browser, expect
from starlette.testclient import TestClient

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.unfinished import REMOVAL
from pipelines.dashboard.browse.routes import browse_routes
from pipelines.dashboard.browse.takedown import takedown_routes
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import Registry
from pipelines.trainers.run import Order, export_for
from tests.pipelines.dashboard.pages import WAIT_MS, serving_app, watched
from tests.pipelines.decisions import decide
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service, exported_job
from tests.synthetic import make_dataset


@pytest.fixture
def dataset(tmp_path: Path) -> Path:
    return make_dataset(tmp_path / "data", clips=6)


def app_of(dataset: Path) -> FastAPI:
    app, registry = FastAPI(), Registry([str(dataset)])
    for router in (routes(registry), browse_routes(registry, "", ""), takedown_routes(registry)):
        app.include_router(router)
    return app


def videos_of(dataset: Path) -> set[str]:
    return {clip.source_id for clip in clipmill.open(dataset)}


def test_the_dialog_says_what_goes_and_what_remains_and_asks_once(one_browser: Browser, dataset: Path) -> None:
    before, clip = videos_of(dataset), next(iter(clipmill.open(dataset)))
    left = sum(each.source_id != clip.source_id for each in clipmill.open(dataset))
    with one_browser.new_context() as context, serving_app(app_of(dataset)) as address:
        context.set_default_timeout(WAIT_MS)
        with watched(context.new_page(), address) as page:
            page.goto(f"{address}/d/data/browse?clip={clip.clip_id}")
            page.get_by_role("button", name="Take down").click()
            expect(page.locator("#takedown-goes")).to_contain_text("of the dataset")
            expect(page.locator("#takedown-remains")).to_contain_text("the source file")
            page.get_by_role("button", name="Cancel").click()
            assert videos_of(dataset) == before
            page.get_by_role("button", name="Take down").click()
            page.get_by_role("button", name="Take it down").click()
            expect(page.locator("#takedown-dialog")).to_contain_text("was taken down")
            page.locator("#takedown-dialog").get_by_role("button", name="Close").click()
            expect(page.locator(".tile")).to_have_count(left)
    assert videos_of(dataset) == before - {clip.source_id}


@pytest.mark.long
def test_an_incomplete_takedown_says_why_and_can_be_tried_again(one_browser: Browser, dataset: Path) -> None:
    clip, folder = next(iter(clipmill.open(dataset))), dataset.with_name("set")
    decide(str(dataset), {}, "default")
    export_for(Dataset(dataset), Order("folder", caption="none", trigger="x"), folder)
    own = shutil.copy(folder / f"clips/{clip.clip_id}.mp4", folder)
    with one_browser.new_context() as context, serving_app(app_of(dataset)) as address:
        context.set_default_timeout(WAIT_MS)
        with watched(context.new_page(), address) as page:
            page.goto(f"{address}/d/data/browse?clip={clip.clip_id}")
            page.get_by_role("button", name="Take down").click()
            page.get_by_role("button", name="Take it down").click()
            expect(page.locator("#takedown-dialog .bad")).to_contain_text(f"set/{clip.clip_id}.mp4")
            Path(own).unlink()
            page.get_by_role("button", name="Try again").click()
            page.get_by_role("button", name="Take it down").click()
            expect(page.locator("#takedown-dialog")).to_contain_text("was taken down")


def test_only_one_video_goes_as_it_was_shown_and_only_for_who_may_change_the_dataset(dataset: Path) -> None:
    app, before = app_of(dataset), videos_of(dataset)

    @app.middleware("http")
    async def as_a_service(request: Request, call_next):
        request.scope["may_change"] = "reader" not in request.headers
        return await call_next(request)

    http, link = TestClient(app), "/d/data/browse/takedown"
    first, second, *_ = sorted(before)
    order = {"video": first, "key": http.get(f"{link}/plan", params={"video": first}).json()["key"]}
    assert http.post(link, json=order, headers={"reader": "yes"}).status_code == 403
    assert http.post(link, json=order | {"video": "*"}).status_code == 422
    status = http.post(link, json=order | {"video": second}).json()
    while status.get("running"):
        time.sleep(0.05)
        status = http.get(link).json()
    assert (status["failed"], "nothing was removed" in status["message"]) == (True, True)
    assert videos_of(dataset) == before


@pytest.mark.parametrize("server", ["dashboard", "service"])
def test_an_interrupted_takedown_is_finished_when_the_dataset_is_served(tmp_path: Path, server: str) -> None:
    service = Service(tmp_path, FakeRay())
    dataset = exported_job(service)
    video = min(videos_of(dataset))
    interrupted = patch("pipelines.changes.removal.remove.clear_places", side_effect=KeyboardInterrupt)
    with interrupted, pytest.raises(KeyboardInterrupt):
        clipmill.remove(dataset, video)
    assert video in videos_of(dataset)
    if server == "dashboard":
        assert TestClient(app_of(dataset)).get("/d/corpus/browse/clips").status_code == 200
    else:
        with service.http:
            while (dataset / REMOVAL).exists():
                time.sleep(0.05)
    assert video not in videos_of(dataset)

"""The jobs page in a real browser: log in, fill in the form, watch, cancel, resume, delete. Ray obeys the test."""

import json
import re
import shutil
from dataclasses import asdict, replace
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Dialog, Page, expect

from curation.fetch.input_policy import InputPolicy
from pipelines.commands.curate import resolve, with_profile
from pipelines.job.status.live import Progress, describe
from pipelines.report.usage import NodeUsage, Usage
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.client import Client
from pipelines.service.jobs.admission import Needs
from pipelines.service.jobs.form import fields
from pipelines.service.jobs.manager import Jobs
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.service_thread import serving
from tests.pipelines.service.stepped_service import Service, held_job
from tests.synthetic import make_dataset

pytestmark = pytest.mark.timeout(600)


def submit(page: Page, films: str, output: str) -> None:
    page.locator("[name='input.uris']").fill(films)
    page.get_by_text("More: cuts").evaluate("summary => summary.parentElement.open = true")
    page.locator("[name='output']").fill(output)
    page.locator("[name='scores.text.implementation']").select_option("off")
    page.locator("[name='clips.min']").fill("1 s")
    page.get_by_role("button", name="Submit").click()


def test_a_job_from_the_form_to_its_end(tmp_path: Path, browser: Browser) -> None:
    (tmp_path / "films" / "2024").mkdir(parents=True)
    ray = FakeRay()
    jobs = Jobs(str(tmp_path / "data"), ray, InputPolicy.of([str(tmp_path / "films")]))
    tokens = TokenStore(tmp_path / "tokens.json")
    token, other = tokens.make("ann", "submit"), tokens.make("bob", "read")
    with serving(jobs, tokens) as url:
        page = browser.new_context(viewport={"width": 1200, "height": 900}).new_page()
        faults: list[str] = []
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.goto(f"{url}/")
        page.get_by_label("Token").fill("cm_wrong")
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_role("alert")).to_contain_text("This token is wrong")
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_text("There is no job yet.")).to_be_visible()
        page.get_by_text("New job").click()
        submit(page, "/etc", "films-1")
        uris = page.locator("[name='input.uris']")
        expect(uris).to_be_focused()
        expect(page.locator(".field", has=uris)).to_contain_text("/etc: not below any of the inputs that are allowed")
        uris.fill("")
        page.get_by_label("Add a folder").select_option(str(tmp_path / "films" / "2024"))
        submit(page, uris.input_value(), "films-1")
        expect(page.locator("#said")).to_have_text("films-1 is in the queue.")
        expect(uris).to_be_hidden()
        assert jobs.spec("films-1").clips.min == 1.0
        job = page.locator("[data-job='films-1']")
        expect(job.locator(".state")).to_have_text("starting", timeout=20_000)
        ray.set("films-1", "RUNNING")
        expect(job.locator(".state")).to_have_text("running", timeout=20_000)
        expect(job.get_by_role("link", name="Results")).to_be_hidden()
        made = make_dataset(tmp_path / "made", clips=0, media=False)  # sources are read, but no clip comes out of them
        shutil.copytree(made / "sources", tmp_path / "data/films-1/sources", dirs_exist_ok=True)
        expect(job.get_by_role("link", name="Results")).to_be_visible(timeout=20_000)
        job.get_by_role("button", name="Log").click()
        expect(job.locator("pre")).to_contain_text("log of", timeout=20_000)
        job.get_by_role("button", name="Cancel").click()
        expect(job.locator(".state")).to_have_text("cancelled", timeout=20_000)
        page.set_viewport_size({"width": 390, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page fits a telephone"
        job.get_by_role("button", name="Resume").click()
        expect(job.locator(".state")).to_have_text("starting", timeout=20_000)
        ray.set("films-1", "FAILED", 1)
        expect(job.locator(".state")).to_have_text("failed", timeout=20_000)
        expect(job).to_contain_text("the disk is full")
        expect(job).to_contain_text("sent ")
        expect(job).to_contain_text(re.compile(r"took \d+ s"))
        page.on("dialog", lambda dialog: dialog.accept())
        job.get_by_role("button", name="Delete").click()
        expect(page.get_by_text("There is no job yet.")).to_be_visible(timeout=20_000)
        page.get_by_role("button", name="Log out").click()
        page.get_by_label("Token").fill(other)
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_text("bob (read)")).to_be_visible()
        expect(page.get_by_text("New job")).to_have_count(0)
        assert not faults


def test_the_form_makes_the_job_of_submit_for_each_preset_and_profile(
    tmp_path: Path, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    videos = tmp_path / "videos"
    videos.mkdir()
    monkeypatch.setattr(
        "pipelines.service.jobs.manager.least_needs_of", lambda *_: Needs(1.0)
    )  # no profile's weights are here
    jobs = Jobs(str(tmp_path / "data"), FakeRay(), InputPolicy.of([str(videos)]))
    choices = {field.path: field.choices for field in fields()}
    pairs = [(preset, "") for preset in choices["decision.preset"]]
    pairs += [("clean", profile) for profile in choices["models.profile"]]
    with serving(jobs, None) as url:
        page, client = browser.new_page(), Client(url)
        page.goto(f"{url}/jobs")
        expect(page.locator("[name='decision.preset']")).to_have_value("clean")

        def from_form(name: str) -> dict:
            page.get_by_label("Videos on the server (one per line)").fill(str(videos))
            page.get_by_label("Name", exact=True).first.fill(name)
            page.get_by_role("button", name="Submit").click()
            expect(page.locator("#said")).to_have_text(f"{name} is in the queue.", timeout=60_000)
            page.get_by_text("New job").click()
            return jobs.spec(name).model_dump(exclude={"output"})

        page.get_by_text("New job").click()
        for preset, profile in pairs:
            page.get_by_label("Filters", exact=True).select_option(preset)
            page.get_by_label("Captions and learned scores").select_option(profile)
            changes = with_profile((f"decision.preset={preset}",), profile or None)
            submitted = client.submit(resolve(str(videos), f"submit-{preset}-{profile}", changes))
            assert from_form(f"form-{preset}-{profile}") == jobs.spec(submitted).model_dump(exclude={"output"})
        assert jobs.spec("form-clean-").decision.crop == "auto"

        page.get_by_text("More: cuts").click()
        page.locator("[name='decision.crop']").select_option("off")
        page.locator("[name='on_error']").select_option("drop")
        page.locator("[name='shards.write']").select_option("no")
        page.locator("[name='scores.versions.motion_coarse']").select_option("1")
        chosen = from_form("chosen")
        assert (chosen["decision"]["crop"], chosen["on_error"], chosen["shards"]["write"]) == ("off", "drop", False)
        assert chosen["scores"]["versions"]["motion_coarse"] == 1
        page.close()


def test_delete_names_the_holders_before_it_asks(tmp_path: Path, browser: Browser) -> None:
    service = Service(tmp_path, FakeRay())
    root = held_job(service)
    with serving(service.jobs, None) as url:
        page = browser.new_page()
        page.goto(f"{url}/jobs")
        asked: list[str] = []

        def answer(dialog: Dialog) -> None:
            asked.append(dialog.message)
            (dialog.dismiss if len(asked) == 1 else dialog.accept)()

        page.on("dialog", answer)
        delete = page.get_by_role("button", name="Delete")
        with page.expect_event("dialog"):
            delete.click()
        assert "the training run /runs/first holds version" in asked[0]
        expect(delete).to_be_enabled()
        assert list(root.glob("shards/default/*.tar"))
        delete.click()
        expect(page.get_by_text("There is no job yet.")).to_be_visible(timeout=20_000)
        assert not root.exists()
        page.close()


def test_the_page_shows_the_cluster_and_why_a_job_waits_and_adds_videos(tmp_path: Path, browser: Browser) -> None:
    service = Service(tmp_path, FakeRay(fate="RUNNING"))
    held_job(service)
    for name in ("b", "c", "a"):
        service.submit(name)
    service.jobs.tick()
    service.jobs.tick()
    said = replace(describe(Progress()), usage=Usage(nodes=[NodeUsage("gpu-7", set_aside=["its disk is full"])]))
    (tmp_path / "data/b/progress.json").write_text(json.dumps(asdict(said)))
    (tmp_path / "films/more").mkdir()
    with serving(service.jobs, None) as url:
        page = browser.new_page()
        page.set_default_timeout(60_000)
        page.goto(f"{url}/jobs")
        page.locator("#totals b").first.wait_for()
        expect(page.locator("#totals")).to_contain_text("2 of 4CPUs busy, 2 free")
        expect(page.locator("#set-aside")).to_have_text("gpu-7 is set aside by b: its disk is full")
        expect(page.get_by_role("link", name="Ray's dashboard")).to_have_attribute("href", service.ray.address)
        waiting, ended = page.locator("[data-job=a]"), page.locator("[data-job=corpus]")
        ended.wait_for()
        expect(waiting).to_contain_text(re.compile("waits for b or c to end: the service runs 2 jobs at a time"))
        expect(ended.locator(".result")).to_contain_text("3 of 3 clips kept")
        colors = page.locator(".state").evaluate_all("all => all.map(each => getComputedStyle(each).backgroundColor)")
        assert len(set(colors)) == 3, "running, queued and cancelled"
        page.get_by_label("Sort jobs").select_option("name")
        expect(page.locator(".job .name")).to_have_text(["a", "b", "c", "corpus"])
        page.get_by_label("Search jobs").fill("cancel")
        expect(page.locator(".job .name")).to_have_text(["corpus"])
        page.get_by_label("Search jobs").fill("")

        first = service.http.get("/api/jobs/corpus").json()
        ended.get_by_role("button", name="Add videos").click()
        ended.get_by_label("More videos").fill(str(tmp_path / "films/gone"))
        ended.get_by_role("button", name="Add", exact=True).click()
        ended.get_by_text("gone: no such file or folder").wait_for()
        ended.get_by_label("More videos").fill("")
        ended.get_by_label("Add a folder").select_option(str(tmp_path / "films/more"))
        ended.get_by_role("button", name="Add", exact=True).click()
        ended.get_by_text("History").click()
        expect(ended.locator(".history")).to_contain_text(re.compile("submitted · cancelled.*videos added · queued"))
        page.close()
    assert service.jobs.spec("corpus").input.uris[-1] == str(tmp_path / "films/more")
    (earlier,) = Service(tmp_path, service.ray).http.get("/api/jobs/corpus").json()["history"]
    assert (earlier["submitted"], earlier["finished"]) == (first["submitted"], first["finished"])

"""The page Train and a run's samples, in a real browser behind nginx. Ray runs nothing."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from playwright.sync_api import Browser, expect

import clipmill
from curation.runs.files import IMAGE, START, step_video
from curation.storage.storage import Storage
from model.tasks.random_model import tiny_random_model
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.service.jobs.record import read_record, write_record
from tests.pipelines.dashboard.test_every_clip_plays import wait_until_it_plays
from tests.pipelines.dashboard.written_runs import add_steps
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.nginx import Proxied, behind_nginx
from tests.pipelines.service.stepped_service import Service, exported_job
from tests.pipelines.service.test_only_a_browser import SCREENSHOTS, Looks
from tests.pipelines.service.test_service_samples import png
from tests.synthetic import mp4

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
PATIENCE_MS = 150_000  # for the trainer to load PyTorch twice


@pytest.fixture
def served(request: pytest.FixtureRequest, tmp_path: Path, nobody: str) -> Iterator[Proxied]:
    storage = Storage(exported_job(Service(tmp_path, FakeRay())))
    write_record(storage, read_record(storage, "corpus").but(owner=getattr(request, "param", "submit")))
    tiny_random_model("image_to_video", frames=3).save(tmp_path / "films/svd")
    arguments = ["serve", tmp_path / "data", "--input", tmp_path / "films", "--address", f"http://{nobody}"]
    with behind_nginx(tmp_path, arguments) as found:
        yield found


@pytest.mark.parametrize("served", ["somebody else"], indirect=True)
def test_stale_shards_of_another_owner_start_no_run(served: Proxied, browser: Browser, tmp_path: Path) -> None:
    clipmill.open(tmp_path / "data/corpus", "default")[:1].drop()
    with served.logged_in(browser, "/jobs/corpus/train") as page:
        expect(page.locator("#preparing")).to_contain_text("The decision has changed since. Only the dataset's owner")
        expect(page.get_by_role("button", name="Start")).to_be_disabled()


def test_a_run_is_prepared_started_tried_and_copied(served: Proxied, browser: Browser, tmp_path: Path) -> None:
    looks, data = Looks(SCREENSHOTS / "train-page"), tmp_path / "data"
    with served.logged_in(browser, "/d/corpus") as page:
        page.set_default_timeout(PATIENCE_MS)
        page.get_by_role("link", name="Train a model").wait_for()
        looks.at(page, "decide")
        page.get_by_role("link", name="Train", exact=True).click()
        page.get_by_text("Hold out 1 of 3 videos").wait_for()
        expect(page.get_by_role("button", name="Start")).to_be_disabled()
        page.get_by_label("Length, in steps").fill("100")
        looks.at(page, "prepare")
        page.get_by_role("button", name="Prepare the clips").click()
        expect(page.locator("#plan, #said.bad:not(:empty)").locator("visible=true")).to_be_visible(timeout=PATIENCE_MS)
        looks.at(page, "train")
        expect(page.locator("#plan")).to_contain_text("Clips2Held out1 clip")
        expect(page.locator("#plan")).to_contain_text("100 steps of 1 clip, so it sees each clip 50 times")
        expect(page.get_by_label("What it makes")).to_have_value("image_to_video")
        expect(page.get_by_label("Trigger word")).to_be_hidden()
        expect(page.get_by_label("Frames")).to_have_attribute("placeholder", "3")
        assert "validation_split" in read_decision(Dataset(data / "corpus"), "default")["rules"]
        page.get_by_role("button", name="Start").click()
        page.wait_for_url("**/r/corpus-model")
        page.get_by_role("button", name="Stop").click()

        stage = data / "corpus-model/01-lora"
        (stage / "lora").mkdir(parents=True)
        add_steps(stage, range(1, 101))
        page.get_by_role("button", name="Generate").click()
        expect(page.locator("#try-refused")).to_contain_text("drop an image first")
        dropped = """bytes => { const dataTransfer = new DataTransfer();
            dataTransfer.items.add(new File([new Uint8Array(bytes)], "a.png", {type: "image/png"}));
            trying.dispatchEvent(new DragEvent("drop", {dataTransfer})); }"""
        page.evaluate(dropped, list(png(3000)))
        page.get_by_alt_text("The chosen image").wait_for()
        page.get_by_role("button", name="Generate").click()
        page.get_by_text("A worker is starting").wait_for()
        (sample,) = data.glob("sample-*")
        assert (sample / IMAGE).read_bytes().startswith(b"\xff\xd8")
        for file in (step_video(100), START):
            Storage(sample).write(file, mp4((200, 80, 40)))
        page.locator("#samples video").nth(1).scroll_into_view_if_needed()
        wait_until_it_plays(page, "#samples video")
        looks.at(page, "run")
        page.locator("#samples").get_by_role("button", name="Cancel").click()
        page.locator("#samples").get_by_role("button", name="Delete").click()
        expect(page.locator("#samples article")).to_have_count(0)

        page.get_by_role("link", name="Start a copy").click()
        page.locator("#plan").wait_for()
        looks.at(page, "copy")
        page.get_by_label("Learning rate").fill("1e-7")
        page.get_by_label("Learning rate").blur()
        page.get_by_role("button", name="Start").click()
        page.wait_for_url("**/r/corpus-model-copy")
        assert yaml.safe_load((data / "corpus-model-copy/run.yaml").read_text())["stages"][0]["learning_rate"] == 1e-7
    with served.logged_in(browser, "/jobs/corpus/train", "read") as page:
        expect(page.locator("#runs th.setting")).to_have_text(["learning_rate"])
        looks.at(page, "runs")
    assert looks.faults == []

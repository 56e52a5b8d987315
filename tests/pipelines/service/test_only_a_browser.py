"""From a phone's videos to a prompted model, in a browser behind nginx, on a real Ray. It takes screenshots."""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect
from playwright.sync_api import TimeoutError as PlaywrightTimeout

from model.families.wan.directory import ClipShape
from model.tasks.random_model import tiny_random_model
from pipelines.dashboard.page import PAGES
from tests.curation.footage.footage_videos import ffmpeg
from tests.model.families.tiny_wan import write_wan
from tests.pipelines.dashboard.test_every_clip_plays import HDR, X265, wait_until_it_plays
from tests.pipelines.service.nginx import Proxied, behind_nginx
from tests.pipelines.service.service_rig import free_port

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("ray"), pytest.mark.timeout(3600)]
PATIENCE_MS = 900_000  # a busy machine is slow; nothing here measures time
SCREENSHOTS = Path(__file__).parents[3] / "test-results/screenshots"
DRAWING_MS = 5000
SCENES = {"stripes": "testsrc2=", "clock": "testsrc=", "fractal": "mandelbrot=", "colours": "gradients=speed=0.05:"}
UNWANTED = re.compile(r"clipmill [a-z]+|stages:|(?<![\d.,\u202f])1 (?:clips|videos|steps)")
LAPTOP, PHONE = {"width": 1400, "height": 900}, {"width": 390, "height": 800}


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Proxied]:
    ClipShape(9, 32, 48, 15.0).save(write_wan(tmp_path / "models/wan"))
    tiny_random_model("image_to_video", frames=3).save(tmp_path / "models/svd")
    for name in ("RAY_ADDRESS", "RAY_AUTH_MODE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(tmp_path / "ray-token"))
    monkeypatch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")  # Ray takes the loopback address
    dashboard = free_port()
    cluster = [sys.executable, "-m", "pipelines.commands.main", "cluster", "--cpus", "2"]
    cluster += ["--port", str(free_port()), "--dashboard-port", str(dashboard)]
    serve = ["serve", tmp_path / "data", "--input", tmp_path / "models", "--address", f"http://127.0.0.1:{dashboard}"]
    with (
        tempfile.TemporaryDirectory() as short,  # enough for Ray's sockets
        subprocess.Popen(cluster, env=os.environ | {"RAY_TMPDIR": short}, stdout=subprocess.PIPE, text=True) as ray,
    ):
        try:
            assert any("Ray at" in line for line in ray.stdout)
            with behind_nginx(tmp_path, serve, has_ray=True) as found:
                yield found
        finally:
            ray.terminate()


def phone_videos(folder: Path) -> list[Path]:
    """H.265 with HDR, each with its caption."""
    folder.mkdir()
    for name, source in SCENES.items():
        ffmpeg(f"-f lavfi -i {source}s=192x128:r=30 -t 2.5 {X265} {HDR} arib-std-b67", folder / f"{name}.mov")
        (folder / f"{name}.txt").write_text(f"a video of {name}")
    return sorted(folder.iterdir())


@dataclass
class Looks:
    """Saves screenshots, and notes each page that shows a command, YAML or "1 clips", or does not fit a phone."""

    folder: Path
    faults: list[str] = field(default_factory=list)

    def at(self, page: Page, name: str) -> None:
        self.faults += [f"{name}: {found}" for found in UNWANTED.findall(page.inner_text("body"))]
        page.screenshot(path=self.folder / f"{name}.png", full_page=True)
        page.set_viewport_size(PHONE)
        try:
            page.wait_for_function("() => document.documentElement.scrollWidth <= innerWidth", timeout=10_000)
        except PlaywrightTimeout:
            self.faults.append(f"{name} is wider than a phone")
        page.screenshot(path=self.folder / f"{name}-phone.png", full_page=True)
        page.set_viewport_size(LAPTOP)


def succeeds(state: Locator) -> None:
    expect(state).to_have_text(re.compile("succeeded|failed"), timeout=PATIENCE_MS)
    expect(state).to_have_text("succeeded")


def upload(page: Page, files: list[Path]) -> None:
    page.get_by_text("New job").click()
    with page.expect_file_chooser() as chooser:
        page.get_by_role("button", name="Choose files").click()
    chooser.value.set_files(files)
    page.locator("[name='output']").fill("phone")
    page.locator("[name='decision.preset']").select_option("off")  # test patterns are not clean footage
    page.get_by_text("More: cuts").click()
    page.locator("[name='scores.text.implementation']").select_option("off")
    page.get_by_role("button", name="Submit").click()
    succeeds(page.locator("[data-job='phone'] .state"))


def choose_run(page: Page, model: str, name: str) -> None:
    page.get_by_label("Model to start from").select_option(label=f"models/{model}")
    page.get_by_label("Name of the run").fill(name)
    page.get_by_label("Length, in steps").fill("4")
    page.get_by_label("Length, in steps").blur()


def start_run(page: Page, name: str) -> None:
    page.get_by_role("button", name="Start").click()
    page.wait_for_url(f"**/r/{name}")


def watch_sample(page: Page) -> None:
    page.get_by_role("button", name="Generate").click()
    expect(page.locator("#samples").get_by_role("button", name="Delete")).to_be_visible(timeout=PATIENCE_MS)
    assert page.locator("#samples video").count() == 2, page.inner_text("#samples")
    page.locator("#samples").scroll_into_view_if_needed()
    for file in ("trained", "start"):
        wait_until_it_plays(page, f"#samples video[src$='{file}.mp4']")


def test_a_phones_videos_become_a_model_that_is_prompted(served: Proxied, browser: Browser, tmp_path: Path) -> None:
    looks = Looks(SCREENSHOTS / "only-a-browser")
    with served.logged_in(browser, "/jobs") as page:
        page.set_default_timeout(PATIENCE_MS)
        upload(page, phone_videos(tmp_path / "camera"))
        looks.at(page, "jobs")
        page.locator("[data-job='phone']").get_by_role("link", name="Results").click()
        page.get_by_role("link", name="Check the kept clips").click()
        expect(page.locator(".tile")).to_have_count(len(SCENES), timeout=PATIENCE_MS)
        page.mouse.move(0, 0)  # the first event on a page has no movement, and a resting pointer starts no clip
        for index in range(len(SCENES)):
            page.locator(f".tile[data-index='{index}']").hover()
            wait_until_it_plays(page, f".tile[data-index='{index}'] video")

        page.get_by_role("link", name="Train", exact=True).click()
        choose_run(page, "wan", "words")
        page.get_by_text("Hold out 1 of 4 videos").wait_for()
        looks.at(page, "prepare")
        page.get_by_role("button", name="Prepare the clips").click()
        expect(page.locator("#plan")).to_contain_text(re.compile("Clips3Held out1 clip.*4 steps"), timeout=PATIENCE_MS)
        looks.at(page, "train")
        start_run(page, "words")
        succeeds(page.locator("#summary .state"))
        expect(page.locator("#latest-held-out")).to_have_text(re.compile(r"\d"), timeout=PATIENCE_MS)
        page.get_by_label("Prompt").fill("a video of a clock")
        watch_sample(page)
        looks.at(page, "run")

        page.goto(f"{served.url}/jobs/phone/train")
        page.get_by_label("What to train").select_option("all")
        choose_run(page, "svd", "images")
        start_run(page, "images")
        succeeds(page.locator("#summary .state"))
        page.get_by_label("Image: choose one").wait_for()
        page.get_by_label("Image: choose one").set_input_files(looks.folder / "jobs.png")
        page.get_by_alt_text("The chosen image").wait_for()
        watch_sample(page)
        looks.at(page, "run-of-images")

        page.get_by_role("link", name="Start a copy").click()
        page.get_by_label("Learning rate").fill("1e-7")
        page.get_by_label("Learning rate").blur()
        page.locator("#plan").wait_for()
        looks.at(page, "copy")
        start_run(page, "images-copy")
        page.get_by_role("button", name="Stop").click()
        for path, title in PAGES.items():
            page.goto(f"{served.url}/d/phone{path}")
            page.wait_for_timeout(DRAWING_MS)
            looks.at(page, title.lower())
        page.goto(f"{served.url}/jobs/phone/train")
        expect(page.locator("#runs tr").nth(1)).to_contain_text(re.compile("images-copy.*1e-07", re.DOTALL))
        page.locator("#plan").wait_for()
        looks.at(page, "runs")
    assert looks.faults == []

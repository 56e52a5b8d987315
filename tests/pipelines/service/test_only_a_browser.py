"""From a phone's videos to a prompted model, in a browser behind nginx, on a real Ray. It takes screenshots."""

import os
import re
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import yaml
from PIL import Image
from playwright.sync_api import Browser, Locator, Page, expect
from playwright.sync_api import TimeoutError as PlaywrightTimeout

from model.families.wan.published import ClipShape
from model.tasks.random_model import tiny_random_model
from tests.curation.footage.footage_videos import ffmpeg
from tests.model.families.tiny_wan import write_wan
from tests.pipelines.dashboard.pages import PAGES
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
    ClipShape(9, 64, 96, 15.0).save(write_wan(tmp_path / "models/wan-5b", "2.2"))
    tiny_random_model("image_to_video", frames=3).save(tmp_path / "models/svd")
    for name in ("RAY_ADDRESS", "RAY_AUTH_MODE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(tmp_path / "ray-token"))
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


def upload(page: Page, files: list[Path], looks: Looks) -> None:
    page.get_by_text("New job").click()
    with page.expect_file_chooser() as chooser:
        page.get_by_role("button", name="Choose files").click()
    chooser.value.set_files(files)
    page.locator("[name='output']").fill("phone")
    looks.at(page, "chosen")
    page.locator("[name='decision.preset']").select_option("none")  # test patterns are not clean footage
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
    # A LoRA also keeps the step with the lowest held-out loss, which may be any.
    chosen = {f"step-{box.get_attribute('value')}" for box in page.locator("#try fieldset :checked").all()}
    files = {"start", "step-4", *chosen}
    assert page.locator("#samples video").count() == len(files), page.inner_text("#samples")
    page.locator("#samples").scroll_into_view_if_needed()
    for file in files:
        wait_until_it_plays(page, f"#samples video[src$='{file}.mp4']")


def test_a_phones_videos_become_a_model_that_is_prompted(served: Proxied, browser: Browser, tmp_path: Path) -> None:
    looks = Looks(SCREENSHOTS / "only-a-browser")
    with served.logged_in(browser, "/jobs") as page:
        page.set_default_timeout(PATIENCE_MS)
        upload(page, phone_videos(tmp_path / "camera"), looks)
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
        page.get_by_text("Size, rank and learning rate").click()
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


def phone_photos(folder: Path) -> list[Path]:
    folder.mkdir()
    for colour in ("orange", "purple"):
        Image.new("RGB", (192, 128), colour).save(folder / f"{colour}.jpg")
        (folder / f"{colour}.txt").write_text(f"a photo of {colour}")
    return sorted(folder.iterdir())


def test_a_lora_for_images_is_stopped_and_its_better_step_is_taken_home(
    served: Proxied, browser: Browser, tmp_path: Path
) -> None:
    looks, run = Looks(SCREENSHOTS / "take-it-home"), tmp_path / "data/mine"
    with served.logged_in(browser, "/jobs") as page:
        page.set_default_timeout(PATIENCE_MS)
        upload(page, [*phone_videos(tmp_path / "camera"), *phone_photos(tmp_path / "photos")], looks)
        expect(page.locator("#totals")).to_contain_text("CPUs busy")
        expect(page.locator("#ray")).to_be_hidden()  # it is at the server's 127.0.0.1
        page.locator("[data-job='phone']").get_by_role("link", name="Train").click()
        page.get_by_label("Model to start from").select_option(label="models/wan-5b")
        page.get_by_role("button", name="Prepare the clips").click()
        page.get_by_label("What it makes").select_option(label="Image to video")
        page.get_by_text("Size, rank and learning rate").click()
        fields = {"Trigger word": "ohwx", "Length, in steps": "200", "Name of the run": "mine", "Rank": "4"}
        fields |= {"Prompts for validation": "a clock ticks", "Size, width": "32x32", "Frames": "5"}
        for label, value in (fields | {"Learning rate": "0.01"}).items():
            page.get_by_label(label).fill(value)
        page.get_by_text("See the photos").click()
        expect(page.locator("#plan")).to_contain_text(re.compile("5 frames of 32 × 32"), timeout=PATIENCE_MS)
        expect(page.locator("#plan")).not_to_have_class(re.compile("outdated"), timeout=PATIENCE_MS)
        looks.at(page, "train")
        start_run(page, "mine")

        page.locator("#saved video").nth(1).wait_for()
        page.locator("#summary time").wait_for()
        page.get_by_role("button", name="Stop").click()
        expect(page.locator("#summary .state")).to_have_text("stopped", timeout=PATIENCE_MS)
        settings = yaml.safe_load((run / "config.yaml").read_text())
        (stage,) = settings["stages"]
        assert (stage["task"], stage["trigger_word"], stage["lora"]["rank"]) == ("image_to_video", "ohwx", 4)
        assert settings["data"]["shards"][-1].endswith("/phone/photos")

        page.get_by_label("Image: choose one").set_input_files(tmp_path / "photos/purple.jpg")
        page.get_by_alt_text("The chosen image").wait_for()
        page.get_by_label("Prompt").fill("it turns")
        for box in page.locator("#try fieldset input").all():
            box.set_checked(box.get_attribute("value") in ("20", "40"))
        page.get_by_role("button", name="Generate").click()
        expect(page.locator("#samples").get_by_role("button", name="Delete")).to_be_visible(timeout=PATIENCE_MS)
        assert page.locator("#samples video").count() == 3, page.inner_text("#samples")
        expect(page.locator("#samples b")).to_have_text("ohwx, it turns")
        page.locator("#samples").scroll_into_view_if_needed()
        wait_until_it_plays(page, "#samples video[src$='step-40.mp4']")
        assert len({path.read_bytes() for path in tmp_path.glob("data/sample-*/*.mp4")}) == 3
        looks.at(page, "run")
        with page.expect_download() as download:
            page.get_by_role("link", name="Download step 20").click()
        with tarfile.open(download.value.path()) as tar:
            weights = tar.extractfile("mine-01-lora-step-20/pytorch_lora_weights.safetensors").read()
        assert weights == (run / "01-lora/steps/step-00000020/pytorch_lora_weights.safetensors").read_bytes()

        stopped_at = int(page.locator("#saved figure").last.get_attribute("data-step"))
        page.get_by_label("Length, in steps").fill(str(stopped_at + 1))
        page.get_by_role("button", name="Resume").click()
        succeeds(page.locator("#summary .state"))
        expect(page.locator("#saved figure").last).to_have_attribute("data-step", str(stopped_at + 1))

        page.goto(f"{served.url}/d/phone/export")
        page.locator("#write").click()
        page.get_by_role("link", name="Download").wait_for()
        page.screenshot(path=looks.folder / "export.png")
        with page.expect_download() as download:
            page.get_by_role("link", name="Download").click()
        with tarfile.open(download.value.path()) as tar:
            assert "phone-musubi-tuner-wan/dataset.toml" in tar.getnames()

        page.goto(f"{served.url}/d/phone/browse")
        page.locator(".tile").first.click()
        page.get_by_role("button", name="Take down").click()
        expect(page.locator("#takedown-remains")).to_contain_text("trained weights", timeout=PATIENCE_MS)
        looks.at(page, "takedown")
        page.get_by_role("button", name="Take it down").click()
        expect(page.locator("#takedown-dialog")).to_contain_text("was taken down", timeout=PATIENCE_MS)
        assert len(list(tmp_path.glob("data/phone/uploads/*.mov"))) == len(SCENES) - 1
    assert looks.faults == []

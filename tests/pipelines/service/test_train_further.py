"""The page Train and a run's page in a real browser, with a real trainer. Ray obeys the test, which does its work."""

import re
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from PIL import Image
from playwright.sync_api import Browser, expect

from curation.runs.files import protected_steps, step_folder
from curation.storage.storage import Storage
from model.video_io import VideoFileError
from pipelines.service.uploads.photos import FOLDER as PHOTOS
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.service_thread import serving
from tests.pipelines.service.stepped_service import Service, exported_job
from tests.pipelines.service.test_only_a_browser import SCREENSHOTS, Looks
from tests.pipelines.service.train_page_user import PATIENCE_MS, User, write_lora, write_models

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.usefixtures("trainer_in_process")]


@pytest.fixture(scope="module")
def prepared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_models(tmp_path_factory.mktemp("models"))


@pytest.fixture
def user(tmp_path: Path, prepared: Path, browser: Browser) -> Iterator[User]:
    shutil.copytree(prepared, tmp_path / "films")
    service, faults = Service(tmp_path, FakeRay()), []
    exported_job(service)
    with serving(service.jobs, None, dashboard=True) as url, browser.new_context() as context:
        page, looks = context.new_page(), Looks(SCREENSHOTS / "train-further")
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: faults.append(str(error)))
        yield User(service, page, url, looks)
    assert (faults, looks.faults) == ([], [])


def test_a_run_starts_from_a_downloaded_step_and_from_one_that_stays(user: User, tmp_path: Path) -> None:
    page = user.page
    user.open_form("wan-5b")
    user.is_planned()
    page.get_by_label("What it makes").select_option(label="Image to video")
    user.fill(trigger_word="ohwx", steps="2", rank="2", size="64X32", frames="5", learning_rate="0.01")
    first = user.start("first")["stages"][0]
    user.train("first")
    expect(page.locator("#saved figure[data-step='2'] video")).to_be_attached(timeout=PATIENCE_MS)
    with page.expect_download() as download:
        page.locator("#saved figure[data-step='2']").get_by_role("link").click()
    with tarfile.open(download.value.path()) as tar:
        tar.extractall(tmp_path / "films")
    user.looks.at(page, "run")

    user.open_form()
    user.is_planned()
    page.get_by_label("LoRA to start from").select_option(index=1)
    expect(page.get_by_label("Trigger word")).to_have_value("ohwx", timeout=PATIENCE_MS)
    expect(page.get_by_label("What it makes")).to_have_value("image_to_video")
    user.is_planned()
    user.looks.at(page, "from-a-download")
    second = user.start("second")["stages"][0]
    assert "films/first-01-lora-step-2/" in second["lora"]["start"]
    assert second | {"steps": 2} == first | {"lora": first["lora"] | {"start": second["lora"]["start"]}}
    user.service.jobs.cancel("second")

    user.open_form("wan")
    page.get_by_label("LoRA to start from").select_option(label="the run first, step 2")
    user.is_refused("^LoRA to start from: .* trained on wan-5b")
    page.get_by_label("Model to start from").select_option(label="films/wan-5b")
    assert user.start("third")["stages"][0]["lora"]["start"].endswith(f"first/01-lora/{step_folder(2)}")
    assert protected_steps(Storage(tmp_path / "data/first/01-lora")) == {2}


def test_a_wrong_value_is_refused_with_its_field_and_its_cause(user: User, tmp_path: Path) -> None:
    def lora(name: str, width: int, *layers: str) -> None:
        write_lora(tmp_path / f"films/{name}.safetensors", width, *layers)

    block = "diffusion_model.blocks.0"
    lora("flux", 24, "transformer.single_transformer_blocks.0.attn.to_q")
    lora("wider", 48, f"{block}.self_attn.q")
    lora("of-images", 24, f"{block}.cross_attn.k_img", f"{block}.cross_attn.v_img")
    lora("nameless", 24, f"{block}.self_attn.q")
    page = user.page
    for model, sizes in {"wan": ("40x40", "8x8", "33x33"), "wan-5b": ("48x48",), "x-svd": ("33x33",)}.items():
        user.open_form(model)
        for size in sizes:
            user.fill(size=size)
            user.is_refused(f"^Size, width × height: {size}: .* must be multiples of")
    user.open_form("wan")
    wrong = {"frames": ("6", "^Frames: 6; Wan takes"), "learning_rate": ("0", "^Learning rate: .*greater than 0")}
    for field, (value, words) in wrong.items():
        user.fill(**{field: value})
        user.is_refused(words)
        user.fill(**{field: ""})
    for name in ("flux", "wider", "of-images"):
        page.get_by_label("LoRA to start from").select_option(label=f"films/{name}.safetensors")
        user.is_refused(f"^LoRA to start from: .*{name}.* does not fit this model")
    user.looks.at(page, "refused")
    user.open_form("wan-a14b")
    page.get_by_label("LoRA to start from").select_option(label="films/nameless.safetensors")
    user.is_refused("^LoRA to start from: .* does not say which expert")
    page.get_by_label("What to train").select_option("all")
    user.is_refused("^What to train: a model with two experts")
    page.get_by_label("What to train").select_option("lora")
    page.get_by_label("LoRA to start from").select_option("")
    user.fill(name="corpus", steps="3")
    user.is_refused("^Name of the run: corpus is taken")
    assert [job.record.id for job in user.service.jobs.list()] == ["corpus"]


def test_the_form_says_what_the_run_will_do(user: User) -> None:
    page, notes = user.page, user.page.locator("#notes")
    user.open_form("wan")
    user.fill(frames="121")
    expect(notes).to_contain_text("no clip is long enough for 121 frames", timeout=PATIENCE_MS)
    expect(notes).to_contain_text("teach the model no words")
    user.fill(trigger_word="ohwx")
    expect(notes).not_to_contain_text("teach the model no words", timeout=PATIENCE_MS)

    page.get_by_text("Run file", exact=True).click()
    user.fill(text=page.locator("#text").input_value() + "seed: 5\n")
    user.is_planned()
    page.context.set_offline(True)
    page.get_by_role("button", name="Check").click()
    user.is_refused("no connection to the service")
    page.context.set_offline(False)
    expect(page.locator("#submit-run")).to_be_enabled(timeout=PATIENCE_MS)
    settings = user.start("mine")
    assert (settings["seed"], settings["stages"][0]["trigger_word"]) == (5, "ohwx")

    page.get_by_role("button", name="Stop").wait_for()
    page.context.set_offline(True)
    page.get_by_role("button", name="Stop").click()
    expect(page.locator("#refused")).to_be_visible()
    page.context.set_offline(False)
    expect(page.locator("#refused")).to_be_hidden(timeout=PATIENCE_MS)


def test_a_failed_run_is_corrected_and_started_again_under_its_name(user: User) -> None:
    user.open_form("wan")
    user.start("mine")
    user.service.ray.last_words = "Error: stage lora cannot fit; `clipmill train validate` says more"
    user.end("mine", "FAILED", 1)
    user.page.get_by_role("link", name="Correct and start again").click()
    expect(user.page.get_by_text("mine has failed: stage lora cannot fit")).to_be_visible()
    expect(user.page.get_by_label("Name of the run")).to_have_value("mine")
    user.fill(**{"stages.0.size": "40x40"})
    user.is_refused("^Size, width × height: 40x40")
    user.looks.at(user.page, "correct")
    user.fill(**{"stages.0.size": "16 x 32", "stages.0.rank": "4", "stages.0.trigger_word": "a: b"})
    user.fill(**{"stages.0.frames": "5"})
    (stage,) = user.start("mine")["stages"]
    assert (stage["width"], stage["lora"]["alpha"], stage["trigger_word"]) == (16, 4, "a: b")
    assert user.service.state("mine") in ("queued", "starting")


def test_training_further_lengthens_both_experts_and_never_fails_a_finished_run(
    user: User, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page, photos = user.page, tmp_path / "data/corpus" / PHOTOS
    photos.mkdir()
    for name in ("good", "cut"):
        Image.effect_noise((64, 64), 90).save(photos / f"{name}.jpg")
    (photos / "cut.jpg").write_bytes((photos / "cut.jpg").read_bytes()[:1000])
    user.open_form("wan-a14b")
    user.fill(steps="6", rank="2", trigger_word="ohwx")
    user.start("mine")

    def on_a_full_disk(*_: object, **__: object) -> None:
        raise VideoFileError("no space left")

    monkeypatch.setattr("model.training.validation.write_video", on_a_full_disk)
    user.train("mine")
    page.get_by_role("button", name="high-noise").click()
    expect(page.locator("#notices")).to_contain_text(re.compile(r"cut\.jpg.*truncated"), timeout=PATIENCE_MS)
    expect(page.locator("#notices")).to_contain_text("skipped the sample cut.jpg of corpus/photos")
    expect(page.locator("#notices")).to_contain_text("a validation video of step 6 could not be written")
    user.looks.at(page, "notes")

    user.train_further(9)
    expect(page.locator(".stages li span")).to_have_text(["6 of 9", "6 of 9"], timeout=PATIENCE_MS)
    user.service.ray.last_words = "Error: the model is gone"
    user.end("mine", "FAILED", 1)
    expect(page.locator("#summary")).to_contain_text("not trained further: the model is gone", timeout=PATIENCE_MS)
    expect(page.locator("#summary .state")).to_have_text("succeeded")

    (photos / "good.jpg").unlink()
    user.train_further(9)
    expect(page.locator("#refused")).to_contain_text("photos or clips have changed", timeout=PATIENCE_MS)
    assert user.service.state("mine") == "succeeded"
    user.looks.at(page, "not-further")

    page.get_by_role("link", name="Start a copy").click()
    page.get_by_text("Model, size and LoRA").click()
    user.fill(**{"stages.1.size": "40x40"})
    user.is_refused("^Size of low-noise, width × height: 40x40")


def test_only_steps_that_will_still_be_there_can_be_tried(user: User) -> None:
    user.open_form("wan")
    user.start("mine")
    stage = Storage(user.service.folder / "data/mine/01-lora")
    stage.write("checkpoints/step-00000013/manifest.json", b"")
    stage.write(f"{step_folder(10)}/pytorch_lora_weights.safetensors", b"")
    expect(user.page.locator("#try fieldset label")).to_have_text(["10"], timeout=PATIENCE_MS)
    user.page.get_by_label("Prompt").fill("a dog")
    user.page.get_by_role("button", name="Generate").click()
    user.page.locator("#samples article").wait_for()
    assert protected_steps(stage) == {10}

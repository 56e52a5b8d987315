"""The form for a run shows what Start will train, in a real browser. The tests share one service."""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, expect

import clipmill
from curation.runs.files import step_folder
from model.tasks.lora_files import DIFFUSERS_FILE
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.service_thread import serving
from tests.pipelines.service.stepped_service import Service, exported_job
from tests.pipelines.service.test_only_a_browser import LAPTOP, SCREENSHOTS, Looks
from tests.pipelines.service.test_service_samples import png
from tests.pipelines.service.train_page_user import PATIENCE_MS, User, write_lora, write_models

pytestmark = [pytest.mark.timeout(600), pytest.mark.usefixtures("trainer_in_process"), pytest.mark.xdist_group("form")]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Service, str]]:
    folder = tmp_path_factory.mktemp("form")
    write_models(folder / "films")
    write_lora(folder / "films/plain.safetensors")
    write_lora(folder / "films/wider.safetensors", 48)
    write_lora(folder / "films/nan.safetensors", value=float("nan"))
    service = Service(folder, FakeRay())
    exported_job(service)
    with serving(service.jobs, None, dashboard=True) as url:
        yield service, url


@pytest.fixture
def user(served: tuple[Service, str], browser: Browser) -> Iterator[User]:
    service, url = served
    page, looks, faults = browser.new_context(viewport=LAPTOP).new_page(), Looks(SCREENSHOTS / "train-form"), []
    page.set_default_timeout(PATIENCE_MS)
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("dialog", lambda dialog: faults.append(dialog.message) or dialog.dismiss())
    yield User(service, page, url, looks)
    assert (faults, looks.faults) == ([], [])


def stopped_run(user: User, name: str, model: str = "wan-5b", **choices: object) -> None:
    """It has saved step 10."""
    order = {"job": "corpus", "start": str(user.service.folder / "films" / model), "rank": 2} | choices
    text = user.service.http.post("/api/runs/recipe", json=order).json()["run_file"]
    assert user.service.http.post("/api/runs", json={"run_file": text, "name": name}).status_code == 201
    user.service.jobs.cancel(name)
    step = user.service.folder / "data" / name / "01-lora" / step_folder(10)
    step.mkdir(parents=True)
    write_lora(step / DIFFUSERS_FILE)


def says(user: User, *parts: str) -> None:
    """The table above Start has these parts."""
    for part in parts:
        expect(user.page.locator("#plan:not(.outdated)")).to_contain_text(part, timeout=PATIENCE_MS)
    user.is_planned()


def choose_lora(user: User, title: str) -> None:
    user.page.get_by_label("LoRA to start from").select_option(label=title)


def test_back_and_a_lora_without_a_record_keep_every_choice(user: User) -> None:
    page = user.page
    user.open_form("wan-5b")
    page.get_by_label("What it makes").select_option(label="Image to video")
    user.fill(trigger_word="ohwx", prompts="a dog & a cat\n犬", steps="7")
    choose_lora(user, "films/plain.safetensors")
    planned = ("films/wan-5b, with the LoRA of films/plain.safetensors", "for image to video", "Trigger wordohwx")
    says(user, *planned)
    user.looks.at(page, "filled")

    page.get_by_role("link", name="Browse").click()
    page.wait_for_url("**/browse*")
    page.go_back()
    says(user, *planned)
    expect(page.get_by_label("Model to start from").locator(":checked")).to_have_text("films/wan-5b")
    expect(page.get_by_label("What it makes")).to_have_value("image_to_video")
    settings = user.start("after-back")
    (stage,) = settings["stages"]
    assert (stage["task"], stage["trigger_word"], stage["steps"]) == ("image_to_video", "ohwx", 7)
    assert settings["model"]["start"].endswith("wan-5b")
    assert settings["saving"]["validation_prompts"] == ["a dog & a cat", "犬"]


def test_a_task_that_another_model_lacks_is_refused_and_not_replaced(user: User) -> None:
    user.open_form("wan-5b")
    user.page.get_by_label("What it makes").select_option(label="Image to video")
    user.page.get_by_label("Model to start from").select_option(label="films/wan")
    user.is_refused("^What it makes: wan is a model for text-to-video$")
    user.page.get_by_label("What it makes").select_option(label="Text to video")
    says(user, "for text to video")


def test_an_edited_run_file_takes_the_place_of_the_fields_until_it_is_discarded(user: User) -> None:
    page = user.page
    user.open_form("wan")
    user.fill(trigger_word="ohwx")
    says(user, "Trigger wordohwx")
    page.get_by_text("Run file", exact=True).click()
    user.fill(text=page.locator("#text").input_value().replace("ohwx", "edited"))
    page.reload()
    says(user, "Trigger wordedited")
    expect(page.get_by_label("Trigger word")).to_be_hidden()
    user.looks.at(page, "edited")
    page.get_by_role("button", name="Discard the edits").click()
    says(user, "Trigger wordohwx")


def test_a_saved_step_brings_its_settings_into_both_forms(user: User) -> None:
    page = user.page
    stopped_run(user, "images", task="image_to_video", trigger_word="ohwx")
    stopped_run(user, "texts", "wan", rank=1, width=64, height=32, trigger_word="old")
    planned = ("films/wan-5b, with the LoRA of the run images, step 10", "rank 2, for image to video", "wordohwx")
    page.goto(f"{user.url}/train?copy=texts")
    says(user, "rank 1, for text to video", "Trigger wordold")
    page.get_by_text("Model, size and LoRA").click()
    choose_lora(user, "the run images, step 10")
    says(user, *planned)
    user.looks.at(page, "copy")

    user.fill(**{"stages.0.rank": "1"})
    user.is_refused("^Rank: 2 or more is needed")
    user.fill(**{"stages.0.rank": "4", "stages.0.learning_rate": "50"})
    user.is_refused("^Learning rate: .* 1")
    user.fill(**{"stages.0.learning_rate": "1e-5", "stages.0.trigger_word": ""})
    (stage,) = user.start("copy")["stages"]
    assert (stage["task"], stage["trigger_word"], stage["learning_rate"]) == ("image_to_video", "", 1e-5)

    user.open_form()
    choose_lora(user, "the run images, step 10")
    says(user, planned[0])


def test_a_typed_size_is_the_one_that_is_trained(user: User) -> None:
    user.open_form("wan")
    user.fill(size="16x48", frames="5")
    says(user, "Shapes5 frames of 16 × 48Length")
    expect(user.page.locator("#notes")).to_contain_text("cropped")

    stopped_run(user, "buckets", "wan")
    changes = {"changes": ["stages.0.aspect_buckets=true"], "name": "with-buckets"}
    user.service.http.post("/api/runs", json={"run_file": user.service.jobs.store.run_file("buckets"), **changes})
    user.page.goto(f"{user.url}/train?copy=with-buckets#stages.0.size=16x48&stages.0.frames=5")
    says(user, "Shapes5 frames of 16 × 48Length")


def test_each_refusal_marks_its_field_and_speaks_the_forms_words(user: User) -> None:
    page = user.page
    user.open_form("wan")
    user.fill(size="2048x32")
    user.is_refused("^Size, width × height: 2048x32; this model has positions for")
    user.fill(size="9984x9984")
    user.is_refused("^Size, width × height: a frame of 9984x9984 cannot fit any machine$")
    user.fill(size="")
    choose_lora(user, "films/nan.safetensors")
    user.is_refused("^LoRA to start from: .*nan.safetensors is damaged")
    page.get_by_label("Model to start from").select_option(label="films/wan-a14b")
    choose_lora(user, "films/wider.safetensors")
    user.is_refused("^LoRA to start from: .* does not fit this model")
    choose_lora(user, "None")
    page.get_by_text("Workers and GPUs").click()
    page.get_by_label("A GPU for each worker").select_option("true")
    user.is_refused("^A GPU for each worker: the cluster has no GPU$")
    assert [each.get_attribute("id") for each in page.locator("[aria-invalid=true]").all()] == ["gpus"]
    user.looks.at(page, "refused")


def test_a_runs_page_refuses_a_length_below_its_step_and_forgets_an_image_that_was_replaced(user: User) -> None:
    page = user.page
    stopped_run(user, "tried", task="image_to_video")
    page.goto(f"{user.url}/r/tried")
    expect(page.locator("#length")).to_have_attribute("placeholder", re.compile(r"\d"), timeout=PATIENCE_MS)
    user.fill(length="5")
    page.get_by_role("button", name="Resume").click()
    expect(page.locator("#refused")).to_contain_text("has saved step 10 already", timeout=PATIENCE_MS)

    image = page.get_by_label("Image: choose one")
    image.set_input_files({"name": "good.png", "mimeType": "image/png", "buffer": png(64)})
    page.get_by_alt_text("The chosen image").wait_for()
    image.set_input_files({"name": "bad.png", "mimeType": "image/png", "buffer": b"no image"})
    expect(page.locator("#try-refused")).to_contain_text("bad.png is not an image")
    page.get_by_role("button", name="Generate").click()
    expect(page.locator("#try-refused")).to_contain_text("drop an image first")


def test_the_task_is_chosen_before_the_clips_are_prepared(user: User) -> None:
    page = user.page
    clipmill.open(user.service.folder / "data/corpus", "default")[:1].drop()
    user.open_form("wan-5b")
    page.get_by_label("What it makes").select_option(label="Image to video")
    user.looks.at(page, "prepare")
    page.get_by_role("button", name="Prepare the clips").click()
    says(user, "for image to video", "Clips2")

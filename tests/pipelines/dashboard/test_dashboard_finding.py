"""Searching in Browse: by text, by a clip, and by an image that is chosen, dropped or pasted."""

import io
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from playwright.sync_api import Page, expect

import clipmill
from tests.pipelines.dashboard.pages import ATTACK

NOTHING = "cannot search by similarity: no clip has an embedding"
BRING = """([how, name, bytes]) => {
    const brought = new DataTransfer();
    brought.items.add(new File([new Uint8Array(bytes)], name));
    const given = how === "drop" ? { dataTransfer: brought } : { clipboardData: brought };
    const kind = how === "drop" ? DragEvent : ClipboardEvent;
    document.body.dispatchEvent(new kind(how, { bubbles: true, cancelable: true, ...given }));
}"""


@pytest.fixture(scope="module")
def picture(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """As large as a phone makes them, and incompressible in the middle."""
    path = tmp_path_factory.mktemp("pictures") / "holiday.png"
    noise = np.random.default_rng(0).integers(0, 255, (600, 600, 3), np.uint8)
    large = Image.new("RGB", (3000, 600), "green")
    large.paste(Image.fromarray(noise), (1200, 0))
    large.save(path, compress_level=1)
    return path


def test_the_result_of_a_search_is_saved(page: Page, server: str, root: Path) -> None:
    page.goto(f"{server}/d/films/browse?q=dogs")
    expect(page.locator(".tile")).to_contain_text([f"a dog {ATTACK}"])
    expect(page.get_by_role("status")).to_contain_text("searched in captions: no clip has an embedding")
    page.get_by_role("button", name="Save as").click()
    page.get_by_label("Name", exact=True).fill("strict")
    page.keyboard.press("Enter")
    expect(page.locator("#replaces")).to_contain_text("This replaces strict, which keeps")
    page.get_by_label("Name", exact=True).fill("dogs")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_text("saved dogs: 1 clip kept")).to_be_visible()
    assert [clip.clip_id for clip in clipmill.open(root, "dogs")] == [page.locator(".tile").get_attribute("data-clip")]
    for path in ("decisions/dogs.parquet", "decisions/dogs.yaml", "sets/dogs.parquet"):
        (root / path).unlink()  # other tests count the decisions
    page.get_by_label("But not").fill("dog")
    page.keyboard.press("Enter")
    expect(page.locator("#empty")).to_contain_text("No clip matches")


def test_the_closest_clips_are_shown_if_none_reaches_the_cut_off(page: Page, server: str) -> None:
    page.goto(f"{server}/d/films/browse?q=dog+zebra")
    expect(page.get_by_label("cut-off")).to_have_value("0.6")
    expect(page.get_by_role("status")).to_contain_text("no clip reaches the cut-off; these are the closest")
    expect(page.locator(".tile")).to_have_count(1)


def test_similar_clips_are_found_from_an_open_one(page: Page, server: str) -> None:
    page.goto(f"{server}/d/topics/browse")
    clip_id = page.locator(".tile").nth(3).get_attribute("data-clip")
    page.locator(".frame").nth(3).click()
    page.get_by_role("button", name="Find similar").click()
    expect(page.locator("#chips")).to_contain_text(f"similar to clip {clip_id}")
    expect(page.locator(".tile").first).to_have_attribute("data-clip", clip_id)


@pytest.mark.long
def test_an_image_is_chosen_dropped_or_pasted(page: Page, server: str, picture: Path) -> None:
    buffer = io.BytesIO()
    Image.new("RGB", (64, 48), "red").save(buffer, "PNG")
    page.goto(f"{server}/d/films/browse")
    page.get_by_label("Similar to an image").set_input_files(picture)
    for how in ("drop", "paste"):
        expect(page.locator("#empty")).to_contain_text(NOTHING)
        page.get_by_role("button", name="Remove the filter similar to an image").press("Enter")
        expect(page.locator("#empty")).to_be_hidden()
        page.evaluate(BRING, [how, picture.name, list(buffer.getvalue())])
    expect(page.locator("#empty")).to_contain_text(NOTHING)
    page.goto(f"{server}/d/films/browse?image=forgotten")
    expect(page.locator("#empty")).to_contain_text("choose it again")


def test_what_is_no_image_or_too_large_is_said(page: Page, server: str, tmp_path: Path) -> None:
    page.goto(f"{server}/d/films/browse")
    (tmp_path / "notes.txt").write_text("no image")
    page.get_by_label("Similar to an image").set_input_files(tmp_path / "notes.txt")
    expect(page.locator("#toast")).to_contain_text("notes.txt is not an image that can be read")
    with open(tmp_path / "scan.tif", "wb") as file:
        file.truncate(51_000_000)
    page.get_by_label("Similar to an image").set_input_files(tmp_path / "scan.tif")
    expect(page.locator("#toast")).to_contain_text("scan.tif is larger than 50 MB")

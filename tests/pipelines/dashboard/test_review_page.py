"""The box around an overlay, the queue and the audit, in a browser."""

import re

import pytest
from playwright.sync_api import expect

import clipmill
from tests.pipelines.catalog.missed_logo import LOGO, RULES, logo_dataset
from tests.pipelines.dashboard.pages import wait_in_browse
from tests.pipelines.export.masked import overlay_pixels
from tests.pipelines.many_files import in_files


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return logo_dataset(tmp_path_factory.mktemp("review") / "template", clips=60, sources=2).parent


def on_screen(page):
    """The ids of the tiles, once all their videos play."""
    page.wait_for_function("""() => {
        const videos = [...document.querySelectorAll(".tile:not([hidden]) video")];
        return videos.length && videos.every((video) => video.played.length && video.played.end(0) > 0.4);
    }""")
    return page.locator(".tile:visible").evaluate_all("tiles => tiles.map(tile => tile.dataset.clip)")


def draw_box(page):
    expect(page.locator("#draw-box")).to_have_attribute("aria-pressed", "true")
    frame = page.locator("#crop rect").bounding_box()
    for x, y, then in ((*LOGO[:2], page.mouse.down), (*LOGO[2:], page.mouse.up)):
        page.mouse.move(frame["x"] + x * frame["width"], frame["y"] + y * frame["height"], steps=2)
        then()
    expect(page.locator("#box-dialog")).to_be_visible()


@pytest.mark.long
def test_four_actions_take_a_logo_out_of_thirty_clips(laptop, address, out):
    laptop.goto(f"{address}/d/{out.name}/browse")
    laptop.locator(".tile .frame").first.click()
    laptop.keyboard.press("b")
    draw_box(laptop)
    laptop.keyboard.press("Enter")
    laptop.locator("#toast", has_text="30 cropped").wait_for()
    assert not overlay_pixels(clipmill.open(out, "default").where(source="film 0.mp4")[29].frames()).any()


@pytest.mark.long
def test_one_undo_takes_back_the_offered_box_and_restores_the_keep(laptop, address, out):
    laptop.goto(f"{address}/d/{out.name}/review")
    laptop.locator(".tile:visible").get_by_role("button", name="Keep").first.click()
    laptop.get_by_role("button", name="Box a false overlay").click()
    draw_box(laptop)
    laptop.locator("#box-dialog [name=present][value=yes]").check()  # the scores have found no box to take away
    laptop.locator("#box-dialog .primary").click()
    laptop.locator("#toast", has_text="30 cropped").wait_for()
    expect(laptop.locator(".tile[data-state=keep]")).to_have_count(0)
    laptop.keyboard.press("Control+z")
    expect(laptop.locator(".tile[data-state=keep]")).to_have_count(1)
    box, undo = clipmill.open(out).catalog.edits.refresh().changes[-2:]
    assert undo.undoes == box.number


@pytest.mark.long
def test_the_queue_saves_answers_offers_the_video_and_resumes(laptop, address, out):
    laptop.goto(f"{address}/d/{out.name}/review")
    first, lines = on_screen(laptop), laptop.locator("#review-lines")
    laptop.locator(".tile:visible").get_by_role("button", name="Keep").first.click()
    expect(laptop.locator(".tile[data-state=keep]")).to_contain_text("kept by hand, despite: overlay remains")
    expect(laptop.locator("#review-offer")).to_contain_text("more dropped for the same reason")
    expect(laptop.locator(".tile[data-state=keep] .answers b")).to_have_text("Kept")
    expect(laptop.get_by_role("button", name="Box a false overlay")).to_be_visible()
    laptop.keyboard.press("Enter")
    expect(lines).to_have_text("8 clips answered, 1 of them overruled. 52 clips left.")
    assert len({*first, *on_screen(laptop)}) == 16
    expect(laptop.locator("#review-offer")).to_be_empty()
    laptop.wait_for_timeout(300)  # the page takes an earlier Enter for one of the screenful before
    laptop.keyboard.press("Enter")
    expect(lines).to_have_text("16 clips answered, 1 of them overruled. 44 clips left.")
    laptop.keyboard.press("Control+z")
    expect(lines).to_have_text("8 clips answered, 1 of them overruled. 52 clips left.")

    laptop.reload()
    assert len({*first, *on_screen(laptop)}) == 16
    laptop.locator(".tile[data-state=kept]:visible").first.focus()
    laptop.keyboard.press("d")
    laptop.get_by_role("button", name="Drop the video").click()
    expect(laptop.locator("#toast")).to_contain_text("for the whole video (30 clips)")
    assert len({clip.source_id for clip in clipmill.open(out, "default")}) == 1


@pytest.mark.long
def test_the_queue_shows_what_a_crop_cuts_off_and_one_key_keeps_the_whole_frame(laptop, address, out):
    clipmill.open(out).where(source="film 0.mp4").mark_overlay(LOGO, whole_videos=True)
    laptop.goto(f"{address}/d/{out.name}/review")
    on_screen(laptop)
    cropped = laptop.locator(".tile:visible", has=laptop.get_by_role("img", name="Crop"))
    clip_id, tiles = cropped.first.get_attribute("data-clip"), cropped.count()
    assert cropped.first.locator("video").evaluate("video => video.videoWidth") == 256
    assert int(cropped.first.locator("svg rect").get_attribute("width")) <= LOGO[0] * 256

    def uncropped():
        return [
            clip.clip_id
            for clip in clipmill.open(out, "default").where(source="film 0.mp4")
            if not clip.delivery.is_cropped
        ]

    cropped.first.focus()
    laptop.keyboard.press("f")
    expect(cropped).to_have_count(tiles - 1)
    wait_in_browse(laptop, "!unsaved.waiting.length && !order.steps.length")
    assert uncropped() == [clip_id]
    cropped.first.focus()
    laptop.keyboard.press("Shift+F")
    expect(cropped).to_have_count(0)
    assert len(uncropped()) == 23, "the filter drops the other seven, as before the box"


@pytest.mark.long
def test_a_word_typed_after_a_click_is_text_and_one_letter_is_a_shortcut(laptop, address, out):
    laptop.goto(f"{address}/d/{out.name}/browse?verdict=kept")
    for number, text in enumerate(("dog is sitting", "Two birds")):
        laptop.locator(".tile .frame").nth(number).click()
        laptop.keyboard.type(text, delay=30)
        expect(laptop.locator("#caption")).to_have_value(re.compile(f"{text}$"))
    laptop.locator(".tile .frame").nth(2).click()
    laptop.keyboard.press("d")
    expect(laptop.locator("#toast")).to_contain_text("drop")
    expect(laptop.locator(".tile[data-state=drop]")).to_have_count(1)
    assert len(clipmill.open(out)) == 60, "nothing was split"


@pytest.mark.long
def test_an_audit_plays_clips_of_all_files_and_changes_no_verdict(laptop, address, out):
    clipmill.open(in_files(out, 1)).decide(RULES)  # so many files that the other pages show a sample
    laptop.goto(f"{address}/d/{out.name}/browse?review=kept")
    laptop.get_by_label("Sample size").fill("10")
    laptop.get_by_role("button", name="Draw new samples").click()
    assert len(on_screen(laptop)) == 8
    for key in ("d", "1", "Enter"):
        laptop.keyboard.press(key)
    expect(laptop.locator("#review-lines")).to_contain_text("from 8 clips. Flaws: logo 1.")
    laptop.reload()
    assert len(on_screen(laptop)) == 2
    laptop.keyboard.press("Enter")
    expect(laptop.locator("#review-lines")).to_contain_text("Kept clips: 90 % clean")

"""The pages show the loss mask that a trainer gets."""

import pytest
from playwright.sync_api import expect

import clipmill
from tests.pipelines.export.masked import RULES

OVERLAY = "M96 64h64v16h-64Z"


@pytest.mark.long
def test_masks_are_switched_on_and_shown_on_tiles_in_the_editor_and_on_the_export_page(page, server, others):
    clips = clipmill.open(others / "masked")
    clips.filter(RULES).save("default")
    page.goto(f"{server}/d/masked")
    kept = page.locator('[data-test="kept-clips"]')
    expect(kept).to_have_text("2")
    page.get_by_role("switch", name="Mask overlays").click()
    expect(kept).to_have_text("4")
    expect(page.locator(".clip.kept .mask path").first).to_have_attribute("d", OVERLAY)
    page.get_by_role("button", name="Save as").click()
    page.get_by_role("button", name="Save", exact=True).click()
    page.get_by_role("button", name="Replace").click()
    expect(page.get_by_role("button", name="Replace")).to_be_hidden()

    page.goto(f"{server}/d/masked/browse?decision=default")
    page.get_by_label("Verdict").select_option(label="Masked (2)")
    expect(page.locator(".tile")).to_have_count(2)
    expect(page.locator(".tile .mask path").first).to_have_attribute("d", OVERLAY)
    page.locator(".tile").first.click()
    drawn = page.locator("#mask path")
    expect(drawn).to_have_attribute("d", OVERLAY)
    expect(drawn).to_have_attribute("d", "")  # while it plays

    (clip,) = clips.where("face_top=0.15")
    page.goto(f"{server}/d/masked/clip/{clip.clip_id}?decision=default")
    expect(page.get_by_text("at most 0.15 (with the mask: 0")).to_be_visible()

    page.goto(f"{server}/d/masked/export?decision=default&trainer=musubi-tuner&frames=17")
    expect(page.locator(".left-out")).to_contain_text("does not read loss masks")
    page.goto(f"{server}/d/masked/export?decision=default&trainer=diffusion-pipe&frames=17")
    expect(page.locator(".piece .mask")).to_have_count(2)

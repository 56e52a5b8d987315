"""What the page Decide opens with: the result, its reasons, the next step, and a job that is not finished."""

import json
import time
from pathlib import Path

import duckdb
import pytest
from playwright.sync_api import Page, expect

from tests.pipelines.dashboard.pages import kept_clips, opened, unfold

RULES = {"height": {"min": 1}, "text_area": {"max": 0.07}, "motion.coarse": {"drop_lowest": "75%"}}


@pytest.mark.long
def test_it_opens_with_the_reasons_their_clips_and_the_next_step(page: Page, server: str, root: Path) -> None:
    page.set_viewport_size({"width": 1366, "height": 768})
    opened(page, server, f"?rules={json.dumps(RULES)}")
    sql = f"SELECT clip_id FROM '{root}/clips/*.parquet' WHERE list_max(text_area) > 0.07"
    with_text = {clip_id for (clip_id,) in duckdb.sql(sql).fetchall()}
    expect(page.locator(".reason").first).to_contain_text("Too little motion")
    reason = page.locator(".reason", has_text=f"Too much text {len(with_text)} clips")
    assert set(reason.locator(".clip").evaluate_all("all => all.map(each => each.dataset.clip)")) <= with_text
    for part in (reason.locator(".picture").last, page.get_by_role("button", name="Export for a trainer")):
        expect(part).to_be_in_viewport(ratio=1)
    expect(page.locator(".next")).to_contain_text("save these filters")
    cards = page.locator(".card:visible h3 code")
    expect(cards).to_have_text(["motion.coarse", "text_area"])
    assert "16-px" not in page.inner_text("body")
    page.get_by_text("Filters that drop nothing").click()
    page.get_by_text("Scores without a filter").click()
    expect(cards).to_contain_text(["motion.coarse", "text_area", "height", "camera"])
    reason.get_by_role("link", name="Too much text").click()
    expect(page.locator(".tile")).to_have_count(len(with_text))


@pytest.mark.long
def test_the_next_step_saves_the_filters_and_leads_to_the_export(page: Page, server: str, root: Path) -> None:
    opened(page, server, f"?rules={json.dumps(RULES)}")
    kept = kept_clips(page)
    page.get_by_role("button", name="Export for a trainer").click()
    page.get_by_label("Name", exact=True).fill("next")
    try:
        page.keyboard.press("Enter")
        page.wait_for_url("**/export?decision=next*")
        opened(page, server, "?decision=next")
        expect(page.locator(".next")).to_contain_text(f"{kept} kept clips have no caption")
        page.get_by_role("link", name="Check and caption").click()
        expect(page.locator(".tile")).to_have_count(kept)
    finally:
        for path in root.glob("decisions/next.*"):
            path.unlink()


@pytest.mark.long
def test_a_threshold_outside_the_data_is_drawn_and_dragged_at_its_value(page: Page, server: str) -> None:
    opened(page, server, '?rules={"text_area":{"max":4}}')
    unfold(page)
    card = page.get_by_label("text_area", exact=True)
    left = "each => parseFloat(each.style.left)"
    at = card.locator(".axis span", has_text="4").evaluate(left)
    assert card.locator(".threshold").evaluate(left) == at
    assert card.locator(".q-slider__thumb").last.evaluate(left) == pytest.approx(at, abs=0.1)
    card.locator(".q-slider__thumb").last.scroll_into_view_if_needed()
    handle, two = card.locator(".q-slider__thumb").last, card.locator(".axis span", has_text="2").bounding_box()
    handle.hover()
    page.mouse.down()
    page.mouse.move(two["x"] + two["width"] / 2, handle.bounding_box()["y"] + 10, steps=3)
    page.mouse.up()
    page.wait_for_function(
        "() => Math.abs(JSON.parse(new URLSearchParams(location.search).get('rules')).text_area.max - 2) < 0.1"
    )
    assert card.locator(".threshold").evaluate(left) == pytest.approx(at / 2, abs=3)


@pytest.mark.long
def test_pages_say_that_the_job_is_running_has_stopped_or_has_finished(page: Page, server: str, root: Path) -> None:
    job = {"stage": "curating", "sources": 12, "sources_done": 5, "failed": 0, "clips": 22, "waiting": 7, "next": []}
    job |= {"video_s": 90.0, "elapsed_s": 30.0, "left_s": 40.0, "written": time.time() + 3600}
    progress, notice = root / "progress.json", page.locator(".job-notice")
    try:
        progress.write_text(json.dumps(job | {"ended": "interrupted"}))
        page.goto(f"{server}/d/films/browse")
        expect(notice).to_contain_text("stopped before it was finished (interrupted), with 5 of 12 videos done")
        progress.write_text(json.dumps(job))
        page.goto(f"{server}/d/films")
        expect(notice).to_contain_text("still running (5 of 12 videos done, about 40.0 s left)")
    finally:
        progress.unlink()
    page.get_by_role("link", name="Show the result").click()
    expect(notice).to_be_hidden()

"""The page Balance, in a real browser."""

from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from pipelines.api.clips import open_clips
from tests.pipelines.dashboard.pages import WAIT_MS


def shows(page: Page, name: str, *texts: str) -> None:
    expect(page.locator(f'[data-test="{name}"]')).to_have_text(list(texts), timeout=WAIT_MS)


@pytest.mark.long
def test_clusters_show_their_sizes_before_and_after_and_the_draw_is_saved(
    page: Page, server: str, others: Path
) -> None:
    page.goto(f"{server}/d/topics/balance")
    shows(page, "after", "84")
    page.get_by_label("Clusters").fill("3")
    page.get_by_label("Budget").fill("28")
    page.get_by_role("switch", name="Balance content").click()
    shows(page, "cluster-before", "64", "16", "4")
    shows(page, "cluster-after", "16", "8", "4")
    expect(page.locator(".cluster").first.locator(".clip").last).to_contain_text("over the budget")
    page.get_by_label("Validation").fill("2")
    expect(page.get_by_text("validation: ").first).to_contain_text(" 2 videos", timeout=WAIT_MS)
    page.get_by_label("Validation").fill("30%")
    page.wait_for_url("**/*fraction*")
    page.reload()
    shows(page, "cluster-after", "16", "8", "4")
    page.get_by_role("button", name="Save as").click()
    page.get_by_label("Name", exact=True).fill("even")
    page.get_by_role("button", name="Save", exact=True).click()
    page.get_by_text("saved even: 28 clips kept").wait_for()
    saved = open_clips(others / "topics", "even")
    shows(page, "validation", str(len(saved.split("validation"))))
    page.wait_for_url("**/*decision=even")
    page.get_by_role("link", name="Decide").click()
    shows(page, "kept-clips", "28")
    page.goto(f"{server}/d/topics/clip/{saved[0].clip_id}?decision=even")
    expect(page.locator(".verdict")).to_have_text("kept", timeout=WAIT_MS)


def test_the_values_of_a_column_take_the_place_of_clusters(page: Page, server: str) -> None:
    page.goto(server + '/d/topics/balance?rules={"balance":{"by":"caption_short","fractions":{"talk":"60%25"}}}')
    shows(page, "cluster-after", "12", "4", "4")
    expect(page.locator(".cluster h3")).to_have_text(["talk", "cars", "bees"])
    page.get_by_label("Budget").fill("10")
    shows(page, "cluster-after", "6", "2", "2")
    page.get_by_label("Balance by").click()
    page.get_by_role("option", name="has_audio").click()
    expect(page.get_by_role("heading", name="Values of has_audio")).to_be_visible(timeout=WAIT_MS)


def test_a_wrong_budget_and_missing_embeddings_are_explained(page: Page, server: str) -> None:
    page.goto(f"{server}/d/films/balance?rules={{}}")
    page.get_by_text("no clip has an embedding").wait_for()
    page.get_by_label("Budget").fill("ten")
    page.get_by_text("a duration such as 10 h").wait_for()
    expect(page.get_by_role("button", name="Save as")).to_be_disabled()
    page.get_by_label("Budget").fill("")
    page.get_by_label("Clips per source").fill("2")
    shows(page, "after", "8")

"""Filters on plain and joined columns, and `crop: auto`, in a real browser."""

from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from pipelines.api.clips import open_clips
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from tests.pipelines.dashboard.pages import WAIT_MS, fetch, opened


def add_filter(page: Page, column: str) -> None:
    page.get_by_role("combobox", name="Add a filter").fill(column)
    page.get_by_role("option", name=column, exact=True).click()


def keeps(page: Page, clips: int) -> None:
    expect(page.locator('[data-test="kept-clips"]')).to_have_text(str(clips), timeout=WAIT_MS)


def test_a_pattern_filters_a_text_column(page: Page, server: str) -> None:
    opened(page, server, "?rules={}&show=kept")
    add_filter(page, "source (source_uri)")
    page.get_by_label("does not match").fill("* 0.mp4; *2.MP4")
    keeps(page, 20)


@pytest.mark.long
def test_crop_is_drawn_and_saved_with_a_filter_on_a_joined_column(page: Page, server: str, others: Path) -> None:
    clips = open_clips(others / "flawed")
    clips.join({"clip_id": [clip.clip_id for clip in clips], "stars": [5, 4, 3, 2]})
    page.goto(f"{server}/d/flawed")
    keeps(page, 4)
    page.get_by_role("switch", name="Auto crop").click()
    keeps(page, 2)
    add_filter(page, "stars")
    page.get_by_label("stars at least").fill("4")
    keeps(page, 1)
    page.wait_for_url("**/*stars*")
    page.reload()
    keeps(page, 1)
    expect(page.locator(f'.choosing [data-clip="{clips[0].clip_id}"] rect')).to_have_attribute("width", "224")
    page.get_by_role("button", name="Save as").click()
    page.get_by_label("Name", exact=True).fill("mine")
    page.get_by_role("button", name="Save", exact=True).click()
    page.get_by_text("saved mine").wait_for()
    saved = read_decision(Dataset(clips.path), "mine")
    assert (saved["crop"], list(saved["rules"])) == ("auto", ["crop_loss", "stars"])
    assert b'"stars"' in fetch(f"{server}/d/flawed/download.csv?decision=mine")[2]
    page.goto(f"{server}/d/flawed/clip/{clips[0].clip_id}?decision=mine")
    assert page.locator(".framed svg").bounding_box() == page.locator(".framed video").bounding_box()

"""The Marks page shows a recurring logo once, and a person dismisses or confirms it for all its videos."""

import pytest
from playwright.sync_api import expect


@pytest.mark.long
def test_a_mark_is_shown_with_its_videos_and_dismissed_and_confirmed(page, server):
    page.goto(f"{server}/d/single/marks")
    expect(page.get_by_text("No mark recurs")).to_be_visible()

    page.goto(f"{server}/d/marked/marks")
    expect(page.get_by_role("heading", name="4 videos: an overlay in 4")).to_be_visible()
    page.wait_for_function("() => [...document.querySelectorAll('.mark img')].filter(i => i.naturalWidth).length == 5")
    page.get_by_role("button", name="Dismiss").click()
    expect(page.get_by_role("heading", name="4 videos: dismissed in 4")).to_be_visible()
    page.get_by_role("button", name="It is an overlay").click()
    expect(page.get_by_role("heading", name="4 videos: an overlay in 4")).to_be_visible()

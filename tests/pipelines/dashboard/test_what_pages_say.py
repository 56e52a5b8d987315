"""Decide and Statistics say what holds and what a button will do, in a real browser."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

import clipmill
from tests.pipelines.dashboard.pages import opened, settled


@pytest.mark.parametrize(("low", "high"), [(0.3, 0.31), (0.01, 0.02), (0.95, 0.96)])
def test_the_labels_of_close_thresholds_can_be_read(page: Page, server: str, low: float, high: float) -> None:
    opened(page, server, f'?rules={{"motion.coarse":{{"min":{low},"max":{high}}}}}')
    card = page.get_by_label("motion.coarse", exact=True)
    expect(card.locator(".threshold")).to_have_count(2)
    expect(card.locator(".threshold span")).to_have_text([f"{low} to {high}"])
    label, plot = card.locator(".threshold span").bounding_box(), card.locator(".plot").bounding_box()
    assert plot["x"] <= label["x"] <= plot["x"] + plot["width"] - label["width"]


@pytest.mark.long
def test_a_whole_percentage_has_no_decimals_whatever_the_field_held_before(page: Page, server: str) -> None:
    opened(page, server, '?rules={"motion.coarse":{"drop_lowest":"12.5%"}}')
    expect(page.get_by_label("motion.coarse lowest %")).to_have_value("12.5")
    page.get_by_label("Decision").click()
    page.get_by_role("option", name="strict").click()
    expect(page.get_by_label("motion.coarse lowest %")).to_have_value("50")


@pytest.mark.long
def test_manual_choices_are_not_called_a_rule_and_an_open_page_follows_a_takedown(
    page: Page, server: str, others: Path
) -> None:
    clips = clipmill.open(others / "edited")
    gone = clips[0].source_uri
    clips[1:2].drop()
    page.goto(f"{server}/d/edited/statistics")
    expect(page.locator('[data-test="filters"]')).to_contain_text("by hand")
    expect(page.locator('[data-test="filters"]')).not_to_contain_text("the rule is")

    page.goto(f"{server}/d/edited")
    settled(page)
    assert Path(gone).name in page.content()
    with page.expect_navigation(url="**/d/edited?*"), page.expect_event("load"):
        clipmill.remove(others / "edited", gone)
    settled(page)
    assert Path(gone).name not in page.content()


@pytest.mark.long
def test_saving_over_a_decision_says_what_will_be_kept_and_makes_no_tier(page: Page, server: str, others: Path) -> None:
    clips = clipmill.open(others / "replaced")
    clips.decide({"height": {"min": 1}, "width": {"min": 2}}, "clean")
    clips.decision("clean")[:1].drop()
    page.goto(f'{server}/d/replaced?rules={{"height":{{"min":1}},"width":{{"min":3}}}}')
    settled(page)
    page.get_by_role("button", name="Save as").click()
    page.get_by_label("Name", exact=True).fill("clean")
    page.get_by_role("button", name="Save", exact=True).click()
    said = page.get_by_role("alert").filter(has_text="This replaces")
    expect(said).to_have_text(re.compile(r"choices stay\.\sIt will keep 7 clips\.\swidth: at least 2 → at least 3$"))
    page.get_by_role("button", name="Replace").click()
    expect(page.get_by_text("saved clean: 7 clips kept")).to_be_visible()
    page.goto(f"{server}/d/replaced/statistics")
    expect(page.locator('[data-test="tiers"]')).to_contain_text("not saved (the decision clean has other rules)")

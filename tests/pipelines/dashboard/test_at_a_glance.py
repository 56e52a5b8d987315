"""What the first screens answer: what each filter did, why a clip was dropped, and whether a decision is outdated."""

import json
import re
from pathlib import Path

import duckdb
import pytest
from playwright.sync_api import Page, expect

from curation.rules import presets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.statistics.filters import filter_color
from pipelines.catalog.words import formatting
from tests.pipelines.dashboard.pages import kept_clips, settled


def test_a_card_has_clips_on_both_sides_and_leads_to_its_slider(page: Page, server: str) -> None:
    page.goto(f"{server}/d/films/statistics?rules=" + '{"text_area":{"max":0.07},"duration_s":{"min":0.1}}')
    card = page.locator("#filters .card[aria-label=text_area]")
    expect(card.locator(".edge .clip")).to_have_count(4)
    kept, dropped = (card.locator(f".edge .{look} .value").all_inner_texts() for look in ("kept", "dropped"))
    assert max(map(float, kept)) <= 0.07 < min(map(float, dropped))
    expect(card.locator(".threshold")).to_have_text("0.07")
    expect(card.locator(".rule")).to_contain_text("keeps at most 0.07")
    expect(page.locator("[data-test=filters] tbody")).to_contain_text("above 0.07")
    expect(card.locator(".level").first).to_have_text(re.compile(r"\d+"))
    expect(page.locator("[data-test=idle]")).to_contain_text("1 filter drops nothing")
    card.get_by_role("link", name="Change").click()
    expect(page.get_by_label("text_area threshold")).to_be_in_viewport()
    expect(page.get_by_label("text_area at most")).to_have_value("0.07")


@pytest.mark.long
def test_a_filter_without_a_threshold_has_a_card_with_clips_that_it_drops(page: Page, server: str) -> None:
    rules = {"text_area": {"max": 0.07}, "camera": {"not_in": ["static"]}}
    page.goto(f"{server}/d/films/statistics?rules={json.dumps(rules)}")
    expect(page.locator("#filters .edge .clip").first).to_be_visible()
    expect(page.locator("#filters .card")).to_have_count(page.locator("[data-test=filters] tbody tr").count())
    for name in ("camera", "text_area unscored"):
        card = page.locator(f"#filters .card[aria-label='{name}']")
        expect(card.locator(".edge .clip")).to_have_count(min(4, int(card.locator("[data-test=alone]").inner_text())))
        expect(card.locator(".edge .kept")).to_have_count(0)
    assert page.evaluate("document.documentElement.scrollHeight") < 3000


@pytest.mark.long
def test_a_filter_has_its_colour_in_every_decision(page: Page, server: str) -> None:
    def color() -> str:
        swatch = page.locator("[data-test=filters] tr", has_text="Too little motion").locator(".swatch")
        return swatch.evaluate("each => getComputedStyle(each).backgroundColor")

    page.goto(f"{server}/d/films/statistics?rules=" + '{"text_area":{"max":0.07},"motion.coarse":{"min":0.3}}')
    as_second = color()
    page.get_by_label("Decision").click()
    page.get_by_role("option", name="strict").click()
    page.wait_for_url("**/statistics?decision=strict")
    assert color() == as_second
    clean = ["crop_loss", *presets.read("clean")["rules"]]
    assert len({filter_color(score) for score in clean}) == len(clean)


def test_a_dropped_clips_page_begins_with_its_value_threshold_and_place(page: Page, server: str, root: Path) -> None:
    texts = f"SELECT clip_id, list_max(text_area) AS text FROM '{root}/clips/*.parquet' WHERE text_area_error IS NULL"
    values = duckdb.sql(f"{texts} ORDER BY text DESC").fetchall()
    clip_id, highest = values[0]
    page.set_viewport_size({"width": 390, "height": 844})
    page.goto(f"{server}/d/films/clip/{clip_id}?rules=" + '{"text_area":{"max":0.07}}')
    card = page.locator(".failed .card")
    expect(card.locator(".this-clip")).to_be_in_viewport()
    expect(card.locator(".measured")).to_have_text(f"{highest:.3g} the rule is: at most 0.07")
    place = re.fullmatch(
        rf"(?:The|Among the (\d+)) highest of {len(values)} clips", card.locator(".place").inner_text()
    )
    one_bin = highest / 40
    assert 1 <= int(place[1] or 1) <= sum(text >= highest - one_bin for _, text in values)
    page.set_viewport_size({"width": 1400, "height": 900})


def test_a_clip_that_a_pattern_drops_shows_its_value(page: Page, server: str, root: Path) -> None:
    [(clip_id,)] = duckdb.sql(f"SELECT min(clip_id) FROM '{root}/clips/*.parquet'").fetchall()
    page.goto(f"{server}/d/films/clip/{clip_id}?rules=" + json.dumps({"clip_id": {"not_matches": [f"{clip_id}*"]}}))
    expect(page.locator(".failed .measured")).to_contain_text(clip_id)


def test_a_clip_beside_a_threshold_shows_the_value_that_is_compared() -> None:
    shown = [formatting.score([1, 2, 6], column) for column in ("niqe|low", "niqe|mean", "niqe|high", "")]
    assert shown == ["1", "3", "6", "6"]


@pytest.mark.long
def test_the_card_of_a_format_leads_to_a_slider(page: Page, server: str) -> None:
    page.goto(f"{server}/d/films?filter=duration_s")
    expect(page.locator(".card[aria-label='duration_s']")).to_be_in_viewport()


@pytest.mark.long
def test_every_page_says_that_a_decision_is_behind_and_applies_it_again(page: Page, server: str, others: Path) -> None:
    said = "The decision default is outdated. It was saved when the dataset had 6 clips; now it has 12."
    for path in ("browse", "export", "balance", "errors", "statistics"):
        page.goto(f"{server}/d/behind/{path}")
        expect(page.locator(".outdated")).to_contain_text(said)
    page.get_by_role("link", name="Apply it again").click()
    apply = page.get_by_role("button", name="Apply", exact=True)
    expect(apply).to_be_visible()
    assert read_decision(Dataset(others / "behind"), "default")["clips"]["candidates"] == 6, "a link changes nothing"
    apply.click()
    expect(page.get_by_text("saved default")).to_be_visible()
    expect(page.get_by_text(said)).to_be_hidden()
    settled(page)
    saved = read_decision(Dataset(others / "behind"), "default")["clips"]
    assert (saved["candidates"], saved["kept"]) == (12, kept_clips(page))
    page.goto(f"{server}/d/behind/statistics")
    expect(page.locator("[data-test=filters]")).to_be_visible()
    expect(page.locator(".outdated")).to_have_count(0)
    page.goto(f"{server}/d/rescored/statistics")
    expect(page.locator(".outdated")).to_contain_text("The scores have changed")

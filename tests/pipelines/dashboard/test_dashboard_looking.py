"""What the other pages show: clips that play, a clip's own page, two decisions, errors, a running job."""

import json
import re
import shutil
import time
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from playwright.sync_api import Page, expect

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.report.page import write_report
from tests.pipelines.dashboard.pages import (
    ATTACK,
    PAGES,
    WAIT_MS,
    kept_by_duckdb,
    opened,
)


def test_hovering_over_a_clip_plays_it_out_of_the_media_tar(page: Page, server: str) -> None:
    opened(page, server)
    answers: list[tuple[int, str]] = []
    page.on("response", listener := lambda r: answers.append((r.status, r.url)) if ".mp4" in r.url else None)
    clip = page.locator(".choosing a.clip").first
    clip.scroll_into_view_if_needed()
    clip.hover()
    page.wait_for_function(
        "() => { const v = document.querySelector('.choosing a.clip video'); return v.currentTime > 0; }"
    )
    page.remove_listener("response", listener)
    assert answers
    assert all(status == 206 for status, _ in answers)
    assert page.evaluate("document.querySelector('.choosing a.clip video').videoWidth") == 64
    page.mouse.move(2, 2)
    page.wait_for_function("() => document.querySelector('.choosing a.clip video').paused")


@pytest.mark.long
def test_a_clips_own_page_says_why_and_from_where(page: Page, server: str) -> None:
    opened(page, server, "?decision=default&show=reason:text_area%20above")
    page.locator(".choosing a.clip").first.click()
    page.wait_for_url("**/clip/**")
    body = page.locator("body")
    expect(body).to_contain_text("too much text")
    expect(page.get_by_role("row", name="text_area")).to_contain_text("dropped, because the rule is: at most 0.07")
    expect(body).to_contain_text("by decision default")
    expect(page.get_by_text("farneback").first).to_be_hidden()
    page.get_by_text("Models and versions").click()
    expect(page.get_by_text("farneback").first).to_be_visible()
    expect(page.locator(".timeline a.here")).to_have_count(1)
    assert page.locator(".timeline a").count() == 10
    page.wait_for_function("() => document.querySelector('video').readyState >= 2")
    page.locator(".timeline a:not(.here)").first.click()
    expect(page.locator(".timeline a.here")).to_have_count(1)


def test_a_clip_without_film_or_picture_says_so(page: Page, server: str) -> None:
    page.goto(f"{server}/d/bare")
    picture = page.locator("a.clip .picture").first
    expect(picture).to_be_visible()
    assert "no image" in picture.evaluate("each => getComputedStyle(each, '::before').content")
    page.locator("a.clip").first.click()
    expect(page.locator("body")).to_contain_text("This dataset has the clip's scores, but not its video.")
    assert page.locator(".clip-page video[controls]").count() == 0


def test_two_decisions_are_compared(page: Page, server: str, root: Path) -> None:
    page.goto(f"{server}/d/films/compare?first=default&second=strict")
    expect(page.locator(".facts.four")).to_be_visible()
    kept = {}
    for name in ("default", "strict"):
        rows = pq.read_table(root / f"decisions/{name}.parquet").to_pylist()
        kept[name] = {row["clip_id"] for row in rows if row["keep"]}
    numbers = page.locator(".facts.four b").all_inner_texts()
    expected = [kept["default"] & kept["strict"], kept["default"] - kept["strict"], kept["strict"] - kept["default"]]
    assert numbers[:3] == [str(len(each)) for each in expected]
    assert page.locator("a.clip").count() == len(expected[1]) + len(expected[2])


def test_errors_are_grouped_and_hostile_text_stays_text(page: Page, server: str) -> None:
    page.goto(f"{server}/d/films/errors")
    table = page.locator("section", has_text="What went wrong")
    expect(page.locator("section", has_text="Scores that do not apply")).to_contain_text("one sampled frame")
    expect(table).not_to_contain_text("one sampled frame")
    expect(table).to_contain_text("<script>alert(1)</script>.mp4")
    expect(table).to_contain_text(f"odd: {ATTACK}")
    table.get_by_text("odd:").click()
    page.wait_for_url("**/clip/**")
    expect(page.locator("body")).to_contain_text("could not be scored: odd:")
    expect(page.get_by_text(f"a dog {ATTACK}")).to_be_in_viewport()
    assert page.locator("img[src=x]").count() == 0
    assert page.title() == "Clipmill"


@pytest.mark.long
def test_a_job_is_watched_as_it_writes(page: Page, server: str, root: Path) -> None:
    page.goto(f"{server}/d/films/live")
    expect(page.locator(".facts.four")).to_contain_text("finished", timeout=WAIT_MS)
    live = root / "sources/part-live-000000.parquet"
    shutil.copy(root / "sources/part-00000.parquet", live)
    try:
        told = {"stage": "curating", "sources": 40, "sources_done": 12, "failed": 2, "clips": 40, "waiting": 28}
        told |= {"next": [f"/films/{ATTACK}.mp4"], "video_s": 900.0, "elapsed_s": 300.0, "left_s": 700.0}
        told |= {"written": time.time(), "ended": None}
        (root / "progress.json").write_text(json.dumps(told))
        facts = page.locator(".facts.four")
        for text in ("curating", "11 min 40 s", "12 of 40", "28"):
            expect(facts).to_contain_text(text, timeout=WAIT_MS)
        expect(page.get_by_role("progressbar", name="Sources done")).to_have_attribute("aria-valuenow", "30")
        expect(page.locator("ol.names")).to_contain_text(f"/films/{ATTACK}.mp4")
        (root / "progress.json").write_text(json.dumps(told | {"ended": "the disk is full"}))
        expect(page.get_by_text("The job stopped: the disk is full.")).to_be_visible()
    finally:
        live.unlink()
        (root / "progress.json").unlink(missing_ok=True)
    expect(page.locator(".facts.four")).to_contain_text("finished", timeout=WAIT_MS)


def test_the_statistics_page_says_what_the_report_says(page: Page, server: str, root: Path) -> None:
    write_report(str(root), "default")
    found = json.loads((root / "statistics/default.json").read_text())
    page.goto(f"{server}/d/films/statistics?decision=default")
    body = page.locator(".below")
    for title in ("Yield", "What each filter drops"):
        expect(body.get_by_role("heading", name=title, exact=True)).to_be_in_viewport()
    folded = {"Overlap": "Overlap of filters", "Sources": "Clips per source", "Captions": "Captions: spatial"}
    for link, title in (folded | {"Quantiles and": "Correlation of scores", "Cost": "Storage"}).items():
        expect(body.get_by_text(title, exact=True)).to_be_hidden()
        page.get_by_role("navigation", name="Contents").get_by_text(link).click()
        expect(body.get_by_text(title, exact=True)).to_be_visible()
    row = page.locator("tr", has_text="drop the lowest 25 %").locator("td.number").all_inner_texts()
    told = next(each for each in found["filters"] if each["filter"] == "motion.coarse")
    alone, after_earlier, only = map(int, row)
    assert (alone, only) == (told["alone"]["clips"], told["only"]["clips"])
    # The page has the filter that drops most first, and the file keeps the order of the rules.
    column = page.locator('[data-test="filters"] tbody tr td.number:nth-child(5)').all_inner_texts()
    assert only <= after_earlier <= alone
    assert sum(map(int, column)) == sum(each["first"]["clips"] for each in found["filters"])
    after = page.locator(".columns .pair").evaluate_all("all => all.map(each => each.title)")
    counted = zip(found["clips_per_source"]["before"], found["clips_per_source"]["after"], strict=True)
    assert after == [f"{before} sources before, {after} after" for before, after in counted]


@pytest.mark.long
def test_every_page_fits_the_screen_and_gets_the_thresholds_that_nobody_has_saved(
    page: Page, server: str, root: Path
) -> None:
    """In light and dark. Each is reached by its link, and the last one leads back to deciding."""
    low = read_decision(Dataset(root), "default")["rules"]["motion.coarse"]["resolved"]["min"]
    page.set_viewport_size({"width": 390, "height": 800})
    opened(page, server)
    page.get_by_label("text_area at most").fill("0.31")
    page.wait_for_function("() => decodeURIComponent(location.search).includes('0.31')", timeout=WAIT_MS)
    assert page.locator(".q-btn").first.evaluate("each => getComputedStyle(each).transitionProperty") == "none"
    whole = {
        "Decide": ".edge a.clip",
        "Statistics": "table",
        "Compare": ".facts.four",
        "Errors": "table.list",
        "Live": ".facts.four",
    }
    for name, last in whole.items():
        if name != "Decide":
            page.set_viewport_size({"width": 390, "height": 800})
            page.locator(f".step:has(a:text-is('{name}'))").get_by_role("button").click()
            page.get_by_role("link", name=name, exact=True).click()
            page.wait_for_function(f"() => location.pathname.endsWith('/{name.lower()}')")
        expect(page.locator(last).first).to_be_visible()
        for width, scheme in ((390, "light"), (390, "dark"), (1280, "dark"), (1280, "light")):
            page.set_viewport_size({"width": width, "height": 800})
            page.emulate_media(color_scheme=scheme)
            page.evaluate("() => new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
            fits(page, name, width)
            colour = page.evaluate("getComputedStyle(document.body).backgroundColor")
            brightness = sum(int(part) for part in re.findall(r"\d+", colour)[:3]) / 3
            assert (brightness < 60) == (scheme == "dark"), (name, width, scheme)
        if name == "Statistics":
            expect(page.locator("[title='at most 0.31'], .rule:has-text('at most 0.31')").first).to_be_visible()
        if name == "Compare":
            expect(page.locator(".facts.four")).to_contain_text("only by unsaved rules")
            kept = [int(each) for each in page.locator(".facts.four b").all_inner_texts()]
            found = kept_by_duckdb(root, low, 0.31)
            assert kept[0] + kept[2] == found > kept[0] + kept[1] == kept_by_duckdb(root, low)
    page.get_by_role("link", name="Decide").click()
    expect(page.get_by_label("text_area at most")).to_have_value("0.31")


def fits(page: Page, name: str, width: int) -> None:
    """Nothing is cut off, out of sight or broken over two lines."""
    assert page.evaluate("document.documentElement.scrollWidth") <= width, (name, width)
    ends = page.locator(".top nav a").evaluate_all("all => all.map(each => each.getBoundingClientRect().right)")
    assert len(ends) == len(PAGES) + 1  # and the link to all datasets
    assert max(ends) <= width, (name, width)
    assert page.locator(".top nav").bounding_box()["height"] < 45, f"the links take two rows at {width}"
    if name == "Decide":
        inside = "all => all.every(each => each.scrollWidth <= each.clientWidth)"
        assert page.locator(".fields input").evaluate_all(inside), f"a number is cut off at {width}"
        assert page.locator(".left .funnel .row", has_text="Kept").locator(".number").first.is_visible()
        heights = page.locator(".facts b").evaluate_all("all => all.map(each => each.offsetHeight)")
        assert max(heights) < 1.5 * min(heights), f"one takes two lines at {width}"

"""Browse's keys when the server is slow or fails: each reaches the clip that it was meant for, or none."""

from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.dashboard.browse.browser import PAGE
from tests.pipelines.dashboard.pages import Network, wait_in_browse
from tests.pipelines.decisions import decide
from tests.synthetic import exchange_scores, make_dataset

LAST = PAGE - 1  # of the tiles that are loaded at first


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    def captioned(i: int, row: dict) -> None:
        row["caption_short"], row["transcript"] = f"{i}.", "Hello."

    made = tmp_path_factory.mktemp("latency")
    template = make_dataset(made / "template", clips=PAGE + 4, media=False, change=captioned)
    decide(str(template), {"height": {"min": 1}}, "default")
    return made


@pytest.fixture
def page(laptop: Page, address: str, out: Path) -> Page:
    laptop.goto(f"{address}/d/{out.name}/browse?size=420&sort=as stored")
    laptop.locator(".tile .caption:not(:empty)").first.wait_for()
    laptop.locator(".tile").first.focus()
    return laptop


def edited(out: Path) -> dict[int, str]:
    return {i: clip.caption for i, clip in enumerate(clipmill.open(out)) if clip.caption != f"{i}."}


def chosen(out: Path) -> dict[int, str]:
    rule = read_decision(Dataset(out), "default")["rules"].get("by_hand", {}).get("rule", {})
    ids = [clip.clip_id for clip in clipmill.open(out)]
    return {ids.index(clip_id): choice for choice in ("keep", "drop") for clip_id in rule.get(choice, ())}


def press(page: Page, keys: str) -> None:
    for key in keys.split():
        page.keyboard.press(key)


@pytest.mark.long
def test_text_typed_after_a_click_beside_the_box_is_no_shortcut(page: Page, out: Path) -> None:
    page.locator(".frame").first.click()
    page.locator(".controls .keys").click()
    page.keyboard.type(" A duck.")
    page.get_by_label("Transcript", exact=True).fill("A")
    page.locator("#clip-format").click()
    page.keyboard.type(" kid.\n")
    Network(page).restore()
    assert (edited(out), chosen(out)) == ({0: "0. A duck."}, {})
    assert clipmill.open(out)[0].transcript == "A kid."


def test_typing_runs_ahead_of_a_page_of_clips_that_is_not_loaded(page: Page, out: Path) -> None:
    network = Network(page)
    network.delay()
    page.locator(".tile").nth(LAST).focus()
    page.keyboard.type("\n Last.\n Firsd")
    press(page, "Backspace t Enter Control+a")
    page.keyboard.type("Second.\n")
    press(page, "Escape d k")
    expect(page.get_by_label("Caption", exact=True)).to_have_value(f"{LAST}. Last.")
    network.restore()
    assert edited(out) == {LAST: f"{LAST}. Last.", PAGE: f"{PAGE}. First", PAGE + 1: "Second."}
    assert chosen(out) == {PAGE + 2: "drop", PAGE + 3: "keep"}


@pytest.mark.long
def test_choices_tags_replacements_and_undo_keep_their_order_and_their_clips(page: Page, out: Path) -> None:
    network = Network(page)
    network.delay()
    page.locator(".tile").nth(LAST - 2).focus()
    press(page, "d d d k d Control+z ArrowLeft ArrowLeft ArrowLeft u t")
    page.keyboard.type("dusk\n")
    press(page, "ArrowRight Space ArrowRight Space d r .")
    network.restore()
    page.get_by_label("Replace with").fill("!")
    network.delay()
    press(page, "Enter ArrowRight k")
    network.restore()
    drops = dict.fromkeys((LAST - 2, LAST - 1, PAGE + 1, PAGE + 2), "drop")
    assert chosen(out) == drops | {PAGE: "keep", PAGE + 3: "keep"}
    assert [clip.caption for clip in clipmill.open(out).where("tag=dusk")] == [f"{PAGE}."]
    assert edited(out) == {PAGE + 2: f"{PAGE + 2}!"}


@pytest.mark.long
def test_failed_changes_stay_listed_until_they_are_saved_or_discarded(page: Page, out: Path) -> None:
    network = Network(page)
    network.restore(failing=("edit",))
    page.keyboard.type("\n Dusk.\n Dawn.\n")
    page.keyboard.press("Escape")
    for keys in ("d", "k", "u", "t x Enter", "r . Enter"):
        press(page, keys)
        network.restore(failing=("edit",))
    network.restore()
    page.keyboard.press("k")
    expect(page.locator("#toast")).to_contain_text("kept 1 clip")
    failures = page.locator("#failures li")
    words = ["caption “0. Dusk.”", "caption “1. Dawn.”", "drop", "keep", "leave to the rules", "tag “x”", "replace “.”"]
    expect(failures).to_contain_text(words)
    expect(page.locator(".tile.failed")).to_have_count(6)
    assert (edited(out), chosen(out)) == ({}, {5: "keep"})
    failures.nth(2).get_by_role("button", name="Retry").click()
    failures.nth(1).get_by_role("button", name="Discard").click()
    expect(page.locator(".caption").nth(1)).to_have_text("1.")
    page.locator(".tile").first.press("Enter")
    page.keyboard.type(" More.\n")
    network.restore()
    expect(failures).to_contain_text(words[3:])
    assert (edited(out), chosen(out)) == ({0: "0. Dusk. More."}, {2: "drop", 5: "keep"})


def test_undo_after_a_failed_change_leaves_the_change_before_it(page: Page, out: Path) -> None:
    network = Network(page)
    page.keyboard.press("d")
    network.restore()
    network.restore(failing=("edit",))
    press(page, "d Control+z")
    expect(page.locator("#toast")).to_contain_text("discarded: drop")
    page.keyboard.press("Control+z")
    expect(page.locator("#failures li")).to_contain_text(["undo: the store is away"])
    network.restore()
    assert chosen(out) == {0: "drop"}
    page.keyboard.press("Control+z")
    network.restore()
    assert chosen(out) == {}


def test_typing_for_a_clip_that_cannot_be_loaded_reaches_no_other(page: Page, out: Path) -> None:
    network = Network(page)
    network.delay("clips")
    page.locator(".tile").nth(LAST).focus()
    page.keyboard.type("\n Last.\nA duck")
    network.restore(failing=("clips",))
    page.keyboard.type(" dives.\n")
    expect(page.get_by_label("Keys that were not applied")).to_have_value("A duck dives.\n")
    assert (edited(out), chosen(out)) == ({LAST: f"{LAST}. Last."}, {})


def test_typing_goes_on_in_its_clip_while_the_view_is_loaded_again(page: Page, out: Path) -> None:
    network = Network(page)
    page.keyboard.type("\n\n A ")
    exchange_scores(out)
    network.delay("edit")
    page.evaluate("dispatchEvent(new Event('focus'))")
    wait_in_browse(page, "order.steps.length")
    page.keyboard.type("duck.\n")
    network.restore()
    assert (edited(out), chosen(out)) == ({1: "1. A duck."}, {})


def test_a_link_does_not_leave_a_caption_that_cannot_be_saved(page: Page, out: Path) -> None:
    network = Network(page)
    network.restore(failing=("edit",))
    page.keyboard.type("\n Dusk.")
    page.get_by_role("link", name="Export for a trainer").click()
    expect(page.locator("#failures")).to_contain_text("0. Dusk.")
    network.restore()
    page.get_by_role("button", name="Retry").click()
    network.restore()
    assert edited(out) == {0: "0. Dusk."}

"""Deciding in a real browser: counts follow a handle and agree with DuckDB; save, export, download."""

import json
import re
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import yaml
from playwright.sync_api import Browser, BrowserContext, Locator, Page, expect

import clipmill
from curation.dataset.made_from import made_from
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.report.following import reported
from pipelines.report.page import write_report
from tests.pipelines.dashboard.pages import (
    WAIT_MS,
    exported,
    kept_by_duckdb,
    kept_clips,
    low_in_link,
    opened,
    settled,
    unfold,
    watched,
)
from tests.pipelines.decisions import decide


def lower_handle(page: Page) -> Locator:
    """Of the motion score, once it has its place on the page."""
    card = page.get_by_label("motion.coarse", exact=True)
    expect(card.locator(".edge .clip").first).to_be_visible()  # these load last, and can move the handle down
    return card.locator(".q-slider__thumb").first


@pytest.mark.quick
def test_dragging_a_threshold_changes_the_counts_to_what_duckdb_says(page: Page, server: str, root: Path) -> None:
    opened(page, server)
    low = yaml.safe_load((root / "decisions/default.yaml").read_text())["rules"]["motion.coarse"]["resolved"]["min"]
    assert kept_clips(page) == kept_by_duckdb(root, low)
    handle = lower_handle(page)
    box = handle.bounding_box()
    assert box is not None
    x, y = box["x"] + box["width"] / 2, box["y"] + box["height"] / 2
    page.mouse.move(x, y)
    page.mouse.down()
    for step in range(1, 9):
        page.mouse.move(x + 10 * step, y)
    page.mouse.up()
    page.wait_for_function("() => decodeURIComponent(location.search).includes('\"min\":')", timeout=WAIT_MS)
    box = handle.bounding_box()
    assert box is not None
    assert abs(box["x"] + box["width"] / 2 - (x + 80)) < 3  # the handle stays where it was let go
    dragged = low_in_link(page)
    for _ in range(WAIT_MS // 200):  # the last of many small moves is answered last
        page.wait_for_timeout(200)
        before, dragged = dragged, low_in_link(page)
        kept, field = kept_clips(page), page.get_by_label("motion.coarse at least").input_value()
        if before == dragged and (kept, field) == (kept_by_duckdb(root, dragged), f"{dragged:g}"):
            break
    assert dragged > low
    assert kept == kept_by_duckdb(root, dragged) < kept_by_duckdb(root, low)
    assert field == f"{dragged:g}"


@pytest.mark.long
def test_a_handle_stays_where_it_was_let_go_while_earlier_moves_are_answered(window, server) -> None:
    """A busy server answers the first moves of a drag when the handle is far beyond them."""
    late, is_late = [], False

    def delay_messages(socket) -> None:
        to_server = socket.connect_to_server()
        socket.on_message(lambda sent: late.append(partial(to_server.send, sent)) if is_late else to_server.send(sent))

    with window.new_page() as page, watched(page, server):
        page.route_web_socket("**", delay_messages)
        opened(page, server)
        handle = lower_handle(page)
        handle.hover()
        start, style = handle.bounding_box(), handle.get_attribute("style")
        is_late = True
        page.mouse.down()
        for moved_px in (40, 80):
            page.mouse.move(start["x"] + start["width"] / 2 + moved_px, start["y"] + start["height"] / 2, steps=2)
            page.wait_for_timeout(100)
        page.mouse.up()
        is_late = False
        for send in late:
            send()
            page.wait_for_timeout(300)
            assert handle.bounding_box()["x"] == pytest.approx(start["x"] + 80, abs=3)
        page.wait_for_function("() => decodeURIComponent(location.search).includes('\"min\":')", timeout=WAIT_MS)
        assert handle.bounding_box()["x"] == pytest.approx(start["x"] + 80, abs=3)

        page.get_by_label("Decision").click()
        page.get_by_role("option", name="default").click()
        expect(handle).to_have_attribute("style", style)


@pytest.fixture(scope="module")
def any_rules(window: BrowserContext, server: str) -> Iterator[Page]:
    """An open page, for tests that do not mind which thresholds those before them have left on it."""
    with window.new_page() as page, watched(page, server):
        opened(page, server, '?rules={"text_area":{"max":0.3}}')
        unfold(page)
        yield page


def test_the_keyboard_moves_a_threshold_and_types_a_share(any_rules: Page) -> None:
    page = any_rules
    before = kept_clips(page)
    field = page.get_by_label("motion.coarse lowest %")
    field.fill("60")
    page.wait_for_function("() => decodeURIComponent(location.search).includes('60%')", timeout=WAIT_MS)
    expect(page.locator('[data-test="kept-clips"]')).not_to_have_text(str(before))
    handle = page.get_by_label("motion.coarse", exact=True).locator("[tabindex='0']").first
    handle.focus()
    for _ in range(3):
        page.keyboard.press("ArrowRight")
    page.wait_for_function("() => decodeURIComponent(location.search).includes('\"min\":')", timeout=WAIT_MS)


def test_a_number_stands_in_its_field_as_it_was_typed(any_rules: Page) -> None:
    """Rounded to four digits, 0.99999 was shown as 1 and 99.9999 % as 100 %, which the same field refuses."""
    page = any_rules
    for label, typed in (("text_area at most", "0.99999"), ("motion.coarse lowest %", "99.9999")):
        page.get_by_label(label).fill(typed)
        page.wait_for_function(f"() => decodeURIComponent(location.search).includes('{typed}')", timeout=WAIT_MS)
        expect(page.get_by_label(label)).to_have_value(typed)
    page.get_by_label("motion.coarse lowest %").fill("100")
    expect(page.get_by_text("a percentage lies between")).to_be_visible()
    expect(page.get_by_label("motion.coarse lowest %")).to_have_value("99.9999")


@pytest.mark.long
def test_rules_that_keep_nothing_are_said_and_a_reload_shows_the_last_that_could_be_read(
    page: Page, server: str
) -> None:
    opened(page, server, '?rules={"text_area":{"max":0.3},"camera":{"in":["zooming"]}}')
    unfold(page)
    page.get_by_label("text_area at least").fill("0.4")
    expect(page.get_by_text("cannot be saved: rules.text_area: the lower bound 0.4 lies above")).to_be_visible()
    expect(page.locator('[data-test="kept-clips"]')).to_have_text("0")
    page.get_by_role("button", name="Download").click()
    page.get_by_text("CSV", exact=True).click()
    expect(page.get_by_text("cannot be downloaded: rules.text_area: the lower bound")).to_be_visible()
    page.get_by_label("text_area at least").fill("1e39")  # infinite among the scores, which are float32
    expect(page.get_by_text("cannot be saved: rules.text_area.min: the number is too large")).to_be_visible()
    page.get_by_label("text_area at least").fill("")
    expect(page.get_by_text("unsaved changes")).to_be_visible()
    page.get_by_label("camera", exact=True).get_by_role("checkbox", name="zooming").click()
    expect(page.get_by_text("cannot be saved: rules.camera.in: the list of labels is empty")).to_be_visible()
    page.reload()
    expect(page.get_by_label("text_area at most")).to_have_value("0.3")
    expect(page.locator(".notice")).to_have_count(0)


def test_a_decision_is_saved_and_is_there_after_a_reload(page: Page, server: str, root: Path) -> None:
    opened(page, server)
    page.get_by_label("text_area at most").fill("0.3")
    page.wait_for_function("() => decodeURIComponent(location.search).includes('0.3')", timeout=WAIT_MS)
    expect(page.get_by_text("unsaved changes")).to_be_visible()
    page.get_by_role("button", name="Save as").click()
    page.get_by_label("Name", exact=True).fill("mine")
    page.get_by_role("button", name="Save", exact=True).click()
    page.wait_for_function("() => location.search.includes('decision=mine')", timeout=WAIT_MS)
    saved = yaml.safe_load((root / "decisions/mine.yaml").read_text())
    assert saved["rules"]["text_area"]["rule"]["max"] == 0.3
    assert saved["rules"]["motion.coarse"]["rule"]["drop_lowest"] == "25%"
    low = saved["rules"]["motion.coarse"]["resolved"]["min"]
    assert saved["clips"]["kept"] == kept_by_duckdb(root, low, 0.3) == kept_clips(page)
    page.reload()
    settled(page)
    assert kept_clips(page) == saved["clips"]["kept"]
    expect(page.get_by_text("unsaved changes")).to_be_hidden()
    page.get_by_role("button", name="Export shards").click()
    exported(page, saved["clips"]["kept"])
    index = json.loads((root / "shards/mine/index.json").read_text())
    assert index["clips"] == saved["clips"]["kept"]


@pytest.mark.long
def test_the_report_follows_a_saved_decision_and_shards_warns_until_then(page: Page, server: str, root: Path) -> None:
    decide(str(root), {"motion.coarse": {"drop_lowest": "50%"}}, "reported")
    write_report(str(root), "reported")
    try:
        opened(page, server, "?decision=reported")
        unfold(page)
        page.get_by_label("text_area at most").fill("0.02")
        page.wait_for_function("() => decodeURIComponent(location.search).includes('0.02')", timeout=WAIT_MS)
        unsaved = page.url.partition("?")[2]
        page.get_by_role("link", name="Shards", exact=True).click()
        expect(page.get_by_role("alert")).to_contain_text("not saved")
        opened(page, server, f"?{unsaved}")
        page.get_by_role("button", name="Save as").click()
        page.get_by_label("Name", exact=True).fill("reported")
        page.get_by_role("button", name="Save", exact=True).click()
        page.get_by_role("button", name="Replace").click()
        expect(page.get_by_text("saved reported:")).to_be_visible()
        kept = read_decision(Dataset(root), "reported")["clips"]["kept"]
        while reported(Dataset(root))[1] != made_from(Dataset(root).storage, "reported"):
            page.wait_for_timeout(100)
        page.set_content((root / "report.html").read_text())
        expect(page.locator(".facts .main b").first).to_have_text(str(kept))
    finally:
        for name in ("decisions/reported.yaml", "decisions/reported.parquet", "report.html"):
            (root / name).unlink()


@pytest.mark.long
def test_what_a_decision_replaces_is_said_before_it_does(page: Page, server: str, root: Path) -> None:
    kept = decide(str(root), {"motion.coarse": {"drop_lowest": "50%"}}, "old")["clips"]["kept"]
    before = (root / "decisions/old.parquet").read_bytes()
    try:
        opened(page, server, "?decision=old")
        unfold(page)
        page.get_by_label("text_area at most").fill("0.3")
        expect(page.get_by_text("unsaved changes")).to_be_visible()
        page.get_by_role("button", name="Save as").click()
        expect(page.get_by_label("Name", exact=True)).to_have_value("old")
        page.get_by_role("button", name="Save", exact=True).click()
        said = re.compile(rf"This replaces old, which keeps {kept} of 40 clips\.\sIt will .*\s.*: off → at most 0.3$")
        expect(page.get_by_role("alert").filter(has_text="This replaces")).to_have_text(said)
        page.get_by_role("button", name="Cancel").click()
        expect(page.get_by_role("button", name="Replace")).to_be_hidden()
        assert (root / "decisions/old.parquet").read_bytes() == before
        page.get_by_role("button", name="Save as").click()
        page.get_by_role("button", name="Save", exact=True).click()
        page.get_by_role("button", name="Replace").click()
        expect(page.get_by_text("saved old:")).to_be_visible()
        assert set(read_decision(Dataset(root), "old")["rules"]) == {"motion.coarse", "text_area"}
    finally:
        for end in ("yaml", "parquet"):
            (root / f"decisions/old.{end}").unlink()


@pytest.mark.long
def test_what_is_decided_elsewhere_is_offered_without_a_reload_and_shown_before_it_is_exported(
    page: Page, server: str, root: Path
) -> None:
    opened(page, server, "?decision=strict")
    try:
        kept = decide(str(root), {"motion.coarse": {"drop_lowest": "75%"}}, "elsewhere")["clips"]["kept"]
        page.get_by_label("Decision").click()
        page.get_by_role("option", name="elsewhere").click()
        expect(page.locator('[data-test="kept-clips"]')).to_have_text(str(kept))
        kept = decide(str(root), {"motion.coarse": {"drop_lowest": "50%"}}, "elsewhere")["clips"]["kept"]
        page.get_by_role("button", name="Changed elsewhere: reload").click()
        expect(page.locator('[data-test="kept-clips"]')).to_have_text(str(kept))
        expect(page.get_by_role("button", name="Changed elsewhere: reload")).to_be_hidden()
        stricter = decide(str(root), {"motion.coarse": {"drop_lowest": "75%"}}, "elsewhere")["clips"]["kept"]
        assert kept_clips(page) > stricter
        page.get_by_role("button", name="Export shards").click()
        expect(page.get_by_text("elsewhere was changed elsewhere")).to_be_visible()
        expect(page.locator('[data-test="kept-clips"]')).to_have_text(str(stricter))
        assert not (root / "shards/elsewhere").exists()
        page.get_by_role("button", name="Export shards").click()
        exported(page, stricter)
    finally:
        for end in ("yaml", "parquet"):
            (root / f"decisions/elsewhere.{end}").unlink()


@pytest.fixture
def phone(one_browser: Browser) -> Iterator[Page]:
    """A page on a screen that is touched."""
    context = one_browser.new_context(viewport={"width": 390, "height": 800}, has_touch=True, is_mobile=True)
    context.set_default_timeout(WAIT_MS)
    yield context.new_page()
    context.close()


@pytest.mark.long
def test_a_finger_drags_a_threshold_and_sees_the_clips_beside_it(phone: Page, server: str, root: Path) -> None:
    opened(phone, server)
    card = phone.get_by_label("motion.coarse", exact=True).locator("xpath=ancestor-or-self::section")
    handle = lower_handle(phone)
    handle.scroll_into_view_if_needed()
    box = handle.bounding_box()
    assert box is not None
    x, y = box["x"] + box["width"] / 2, box["y"] + box["height"] / 2
    touch, scrolled = phone.context.new_cdp_session(phone), phone.evaluate("scrollY")
    for kind, at in (("touchStart", 0), *(("touchMove", 10 * k) for k in range(1, 8)), ("touchEnd", None)):
        points = [] if at is None else [{"x": x + at, "y": y + at / 10}]
        touch.send("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})
    phone.wait_for_function("() => decodeURIComponent(location.search).includes('\"min\":')", timeout=WAIT_MS)
    box = handle.bounding_box()
    assert box is not None
    assert abs(box["x"] + box["width"] / 2 - (x + 70)) < 4
    assert phone.evaluate("scrollY") == scrolled
    expect(phone.locator('[data-test="kept-clips"]')).to_be_in_viewport()
    low = None
    while low != (low := low_in_link(phone)):  # the link first shows the positions that the finger has passed
        phone.wait_for_timeout(2000)
    expect(phone.locator('[data-test="kept-clips"]')).to_have_text(str(kept_by_duckdb(root, low)))
    expect(card.locator(".clip.dropped, .clip.kept")).to_have_count(4)
    expect(card.locator(".clip.dropped")).to_have_count(2)
    sql = f"SELECT max(motion_coarse) FROM '{root}/clips/*.parquet' WHERE motion_coarse < {low}::FLOAT"
    nearest = duckdb.sql(sql).fetchall()[0][0]
    expect(card.locator(".clip.dropped .value").last).to_have_text(f"{nearest:.3g}")


def test_a_name_that_is_no_name_is_refused_in_a_sentence(any_rules: Page, root: Path) -> None:
    page = any_rules
    page.get_by_role("button", name="Save as").click()
    page.get_by_label("Name", exact=True).fill("../../outside")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_text("cannot name a decision")).to_be_visible()
    assert not list(root.parent.glob("outside*"))
    page.get_by_role("button", name="Cancel").click()


def test_downloads_hold_the_decision_of_the_page(any_rules: Page, server: str, root: Path, tmp_path: Path) -> None:
    page = any_rules
    page.get_by_role("button", name="Download").click()
    with page.expect_download() as waiting:
        page.get_by_text("CSV", exact=True).click()
    path = tmp_path / waiting.value.suggested_filename
    waiting.value.save_as(path)
    row = duckdb.sql(f"SELECT count(*), count(*) FILTER (WHERE keep) FROM read_csv('{path}')").fetchall()[0]
    assert row == (40, kept_clips(page))
    address = f"{server}/d/films/download.parquet?decision=default"
    (tmp_path / "d.parquet").write_bytes(urllib.request.urlopen(address).read())
    table = pq.read_table(tmp_path / "d.parquet")
    saved = pq.read_table(root / "decisions/default.parquet")
    assert table.select(["clip_id", "keep", "reasons"]).to_pylist() == saved.to_pylist()


def test_a_decision_older_than_the_dataset_is_shown_as_it_was_recorded(page: Page, server: str, others: Path) -> None:
    page.goto(f"{server}/d/grown")
    settled(page)
    expect(page.get_by_text("had 6 clips; now it has 12. Its exports get the 3 clips that it kept")).to_be_visible()
    root = others / "grown"
    low = read_decision(Dataset(root), "default")["rules"]["motion.coarse"]["resolved"]["min"]
    assert page.get_by_label("motion.coarse at least").input_value() == f"{low:.4g}"
    assert kept_clips(page) == kept_by_duckdb(root, low, None)
    address = f"{server}/d/grown/download.parquet?decision=default"
    table = pq.read_table(pa.BufferReader(urllib.request.urlopen(address).read()))
    assert sum(table["keep"].to_pylist()) == kept_clips(page)


def test_a_decision_on_scores_that_are_others_now_is_said_to_be(page: Page, server: str) -> None:
    page.goto(f"{server}/d/rescored")
    settled(page)
    expect(page.get_by_text("The scores have changed since it was saved")).to_be_visible()


@pytest.mark.long
def test_copies_are_dropped_and_saving_keeps_a_choice_made_elsewhere(page: Page, server: str, others: Path) -> None:
    page.goto(f"{server}/d/copied")
    kept, clips = page.locator('[data-test="kept-clips"]'), clipmill.open(others / "copied")
    expect(kept).to_have_text("5")
    page.get_by_role("switch", name="Drop copies").click()
    expect(kept).to_have_text("3")
    expect(page.get_by_text("Copy of a better clip").filter(visible=True).first).to_be_visible()
    clips.where("caption=another take").drop()
    page.get_by_role("button", name="Save as").click()
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_text("Its manual choices stay.")).to_be_visible()
    page.get_by_role("button", name="Replace").click()
    expect(kept).to_have_text("2")
    assert {clip.caption for clip in clips.decision()} == {"best", "another length"}

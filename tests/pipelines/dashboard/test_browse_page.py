"""The Browse page in a real browser, behind the service's tokens. Each test has a dataset of its own to change."""

import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from fastapi import FastAPI
from playwright.sync_api import Browser, Page, expect

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.rows.journal import Edits
from pipelines.dashboard.browse.routes import browse_routes
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.registry import Registry
from pipelines.service.auth.gate import Failures, Gate
from pipelines.service.auth.tokens import TokenStore
from tests.pipelines.dashboard.pages import ATTACK, RULES, WAIT_MS, opened, serving_app, wait_in_browse
from tests.pipelines.decisions import decide
from tests.synthetic import exchange_scores, make_dataset


def captioned(i: int, row: dict[str, Any]) -> None:
    row["caption_short"] = f"A {'cat' if i % 10 else 'horse'} number {i}." + f" {ATTACK}" * (i == 3)
    row["similarity"] = [0.1 if i == 7 else 0.3] * 3
    row["transcript"] = f"Thank you, Jon {i}." if i < 2 else None


class Site(NamedTuple):
    address: str
    folder: Path
    tokens: dict[str, str]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder, app = tmp_path_factory.mktemp("browse"), FastAPI()
    decide(str(make_dataset(folder / "template", clips=110, change=captioned)), RULES, "default")
    store = TokenStore(folder / "tokens.json")
    registry = Registry(lambda: {each.name: str(each) for each in folder.iterdir() if each.is_dir()})
    app.include_router(routes(registry))
    app.include_router(browse_routes(registry, "", ""))
    app.add_middleware(Gate, tokens=store, failures=Failures())
    with serving_app(app) as address:
        yield Site(address, folder, {role: store.make(role, role) for role in ("read", "submit")})


@pytest.fixture
def copy(site: Site, tmp_path: Path) -> Path:
    return shutil.copytree(site.folder / "template", site.folder / tmp_path.name)


@pytest.fixture
def tab(one_browser: Browser, site: Site, copy: Path) -> Iterator[Callable[..., Page]]:
    """Opens a view in a new tab; in the order of the files, unless it names another."""
    context = one_browser.new_context(viewport={"width": 1366, "height": 768})
    context.set_default_timeout(WAIT_MS)
    faults: list[str] = []
    context.on("weberror", lambda error: faults.append(str(error.error)))

    def open_view(query: str = "", role: str = "submit") -> Page:
        page = context.new_page()
        page.set_extra_http_headers({"Authorization": f"Bearer {site.tokens[role]}"})
        order = "" if "sort=" in query else "&sort=as stored"
        page.goto(f"{site.address}/d/{copy.name}/browse?{query}{order}")
        page.locator(".tile .caption:not(:empty), .empty.bad").first.wait_for()
        return page

    yield open_view
    context.close()
    assert faults == []


def shown(page: Page) -> list[str]:
    return page.locator(".tile").evaluate_all("tiles => tiles.map(tile => tile.dataset.clip)")


def ids(root: Path, where: str = "true", order: str = "filename, file_row_number") -> list[str]:
    """Selected without any of the project's code."""
    table = f"read_parquet('{root}/clips/*.parquet', filename = true, file_row_number = true)"
    return [row[0] for row in duckdb.sql(f"SELECT clip_id FROM {table} WHERE {where} ORDER BY {order}").fetchall()]


def edited(root: Path) -> dict[str, str]:
    return dict(zip(*Edits(Dataset(root)).refresh().captions().to_pydict().values(), strict=True))


def manual(root: Path) -> dict[str, set[str]]:
    rule = read_decision(Dataset(root), "default")["rules"].get("by_hand", {}).get("rule", {})
    return {key: set(rule[key]) for key in ("keep", "drop") if key in rule}


def said(page: Page, text: str) -> None:
    expect(page.locator("#toast")).to_contain_text(text)


@pytest.mark.long
def test_clips_fill_the_first_screen_play_on_hover_and_load_as_one_scrolls(
    tab: Callable[..., Page], copy: Path
) -> None:
    page = tab()
    assert page.locator(".tile").first.bounding_box()["y"] < 160
    expect(page.locator(".tile img").nth(17)).to_be_in_viewport(ratio=1)
    expect(page.locator(".caption").nth(3)).to_contain_text(ATTACK)
    page.locator(".tile").nth(2).hover()
    page.locator(".tile").nth(1).hover()
    page.wait_for_function("() => document.querySelector('.tile:nth-child(2) video')?.currentTime > 0")
    for tiles in (96, 110):
        page.locator(".tile").last.scroll_into_view_if_needed()
        page.locator(".tile").nth(tiles - 1).wait_for(state="attached")
    assert shown(page) == ids(copy)


@pytest.mark.long
def test_the_controls_sort_and_filter_and_the_url_holds_the_view(tab: Callable[..., Page], copy: Path) -> None:
    page = tab()
    page.get_by_label("Sort by").select_option("duration_s")
    page.get_by_label("Reverse the order").click()
    page.get_by_label("Verdict").select_option("text_area above")
    page.get_by_role("button", name="+ Filter").click()
    page.keyboard.type("coarse flow")
    page.get_by_label("Value").fill("0.2")
    page.keyboard.press("Enter")
    condition = "list_max(text_area) > 0.07 AND motion_coarse >= 0.2"
    wanted = ids(copy, condition, "duration_s DESC, filename, file_row_number")
    expect(page.locator("#count")).to_contain_text(f"{len(wanted)} of 110 clips")
    assert shown(page) == shown(tab(page.url.partition("?")[2])) == wanted
    page.go_back()
    expect(page.locator("#count")).to_contain_text(f"{len(ids(copy, 'list_max(text_area) > 0.07'))} of 110")
    page.get_by_label("Verdict").select_option("")
    page.get_by_label("Search").fill("horses")
    page.get_by_label("Search").press("Enter")
    expect(page.locator(".tile")).to_have_count(11)
    page.get_by_label("Search").fill("horse zebra")
    page.get_by_label("Search").press("Enter")
    expect(page.locator("#notes")).to_contain_text("these are the closest")
    expect(page.get_by_label("cut-off")).to_have_value("0.6")
    page.get_by_label("cut-off").fill("0.7")
    page.keyboard.press("Enter")
    expect(page.locator("#empty")).to_contain_text("No clip matches this view.")
    expect(tab("where=hieght>1").locator("#empty")).to_contain_text("did you mean height")


def test_doubtful_captions_come_first(tab: Callable[..., Page]) -> None:
    page = tab("sort=-duration_s")
    page.get_by_label("Sort by").select_option(label="Sort: doubtful captions first")
    expect(page.locator(".caption").first).to_contain_text("number 7.")
    expect(page.get_by_label("Sort by")).to_have_value("doubtful captions")


def test_sort_offers_a_dozen_orders_and_searches_the_other_columns(tab: Callable[..., Page], copy: Path) -> None:
    page = tab("sort=")
    assert shown(page) == ids(copy, order="source_uri, start_s")[:48]
    assert 5 < page.locator("#sort option").count() <= 13
    expect(page.locator("#sort")).not_to_contain_text("thumbnail")
    page.get_by_label("Sort by").select_option(label="Another column …")
    page.keyboard.type("thumbnail off\n")
    page.wait_for_url("**sort=thumbnail_offset")
    expect(page.get_by_label("Sort by")).to_have_value("thumbnail_offset")


@pytest.mark.long
def test_sources_match_by_a_part_of_their_name_and_sort_by_it(tab: Callable[..., Page], copy: Path) -> None:
    names = ["/z/Take 10.mp4", "/take/b-roll.mp4", "zip://take 9.mov::/z/all.zip", "/a/Zoo.mp4"]
    renamed = {f"/films/film {i}.mp4": name for i, name in enumerate(names)}
    for path in (*copy.glob("clips/*.parquet"), *copy.glob("sources/*.parquet")):
        table = pq.read_table(path)
        uris = pa.array([renamed.get(uri, uri) for uri in table["source_uri"].to_pylist()], pa.string())
        place = table.schema.get_field_index("source_uri")
        pq.write_table(table.set_column(place, table.schema.field(place), uris), path)
    page = tab("sort=&where=shot<1")
    origins = page.locator(".tile .origin a")
    expect(origins).to_have_text(["b-roll.mp4", "take 9.mov", "Take 10.mp4", "Zoo.mp4"])
    page.get_by_label("Reverse the order").click()
    expect(origins).to_have_text(["Zoo.mp4", "Take 10.mp4", "take 9.mov", "b-roll.mp4"])
    for part, found in (("TAKE", ["Take 10.mp4", "take 9.mov"]), ("zo", ["Zoo.mp4"]), ("/take/", ["b-roll.mp4"])):
        page.get_by_label("Source", exact=True).fill(part)
        page.keyboard.press("Enter")
        expect(origins).to_have_text(found)
        expect(page.locator("#timeline")).to_be_visible(visible=len(found) == 1)
    expect(tab("source=zebra").locator("#empty")).to_contain_text("no video has 'zebra' in its name")


@pytest.mark.long
def test_a_source_shows_its_timeline(tab: Callable[..., Page], copy: Path) -> None:
    page = tab()
    page.locator(".tile .origin a").nth(1).click()
    wanted = ids(copy, "source_uri = '/films/film 1.mp4'")
    expect(page.locator(".lane a")).to_have_count(len(wanted))
    expect(page.locator(".lane .cut")).to_have_count(len(wanted) - 1)
    expect(page.locator(".lane .lost")).to_have_attribute("title", re.compile(r"2\.5 s lost"))
    expect(page.locator(".short-note")).to_contain_text(re.compile(r"0\.8 s are in shots that were too short"))
    way_out = "curate again with a lower clips.min and --add"  # it has no job to run
    expect(page.locator(".short-note")).to_contain_text(way_out)
    page.locator(".lane a").nth(4).click()
    page.wait_for_url(f"**clip={wanted[4]}")
    page.reload()
    expect(page.locator(".tile.open")).to_have_attribute("data-clip", wanted[4])


@pytest.mark.long
def test_many_clips_are_kept_dropped_and_tagged_and_each_step_is_undone(tab: Callable[..., Page], copy: Path) -> None:
    page, order = tab(), ids(copy)
    page.locator(".check").nth(1).click()
    page.locator(".frame").nth(4).click(modifiers=["Shift"])
    page.get_by_role("button", name="Keep", exact=True).click()
    said(page, "kept 4 clips in decision default")
    page.keyboard.press("Control+a")
    page.locator(".check").nth(1).click()
    page.keyboard.press("t")
    page.keyboard.type("later\n")
    said(page, "tag later (109 clips)")  # also those that have no tile yet
    expect(page.locator(".tile").first).to_contain_text("later")
    page.keyboard.press("d")
    said(page, "dropped 109 clips")
    assert manual(copy) == {"keep": {order[1]}, "drop": set(order) - {order[1]}}
    page.keyboard.press("Control+z")
    said(page, "kept 3 clips, left 106 clips to the rules")
    assert manual(copy) == {"keep": set(order[1:5])}
    page.keyboard.press("Control+z")
    expect(page.locator(".tile").first).not_to_contain_text("later")
    page.locator(".tile").nth(6).focus()
    page.keyboard.type("ddk")
    expect(page.get_by_label("Verdict")).to_contain_text("Kept by hand (5)")
    assert manual(copy) == {"keep": {*order[1:5], order[8]}, "drop": set(order[6:8])}


@pytest.mark.long
def test_choices_under_unsaved_rules_go_into_the_link(tab: Callable[..., Page], copy: Path) -> None:
    page = tab('rules={"height":{"min":1}}')
    page.keyboard.type("dd")  # the first only shows which clip is meant
    said(page, "dropped 1 clip; save these rules")
    assert ids(copy)[0] in page.url
    assert manual(copy) == {}


@pytest.mark.long
def test_captions_are_edited_with_the_keyboard_and_replaced_in_a_selection(
    tab: Callable[..., Page], copy: Path
) -> None:
    page, order = tab(), ids(copy)
    editor = page.get_by_label("Caption", exact=True)
    page.keyboard.press("Enter")
    for number, more in enumerate((" Brown.\n", " Grey.\n", " Discarded.")):
        expect(editor).to_have_value(re.compile(f"number {number}.$"))
        expect(editor).to_be_focused()
        page.keyboard.type(more)
    page.keyboard.press("Escape")
    wait_in_browse(page, "!unsaved.waiting.length")
    assert edited(copy) == {order[0]: "A horse number 0. Brown.", order[1]: "A cat number 1. Grey."}
    expect(page.locator(".tile").nth(2)).to_be_focused()
    for key in ("Space", "ArrowLeft", "Space", "r"):
        page.keyboard.press(key)
    for key in (*"cat", "Tab", *"lynx"):
        page.keyboard.press(key)
    expect(page.locator("#preview")).to_contain_text("Changes 2 clips")
    page.keyboard.press("Enter")
    expect(page.locator(".caption").nth(1)).to_have_text("A lynx number 1. Grey.")
    assert set(edited(copy)) == set(order[:3])
    page = tab()
    page.get_by_role("button", name="History").click()
    page.get_by_role("dialog").get_by_role("button", name="Undo").first.click()
    expect(page.locator(".caption").nth(1)).to_have_text("A cat number 1. Grey.")


@pytest.mark.long
def test_after_type_captions_a_click_on_a_clip_leads_to_its_caption(tab: Callable[..., Page], copy: Path) -> None:
    page, order = tab("captioning=1"), ids(copy)
    page.locator(".tile").nth(1).click()
    page.keyboard.type(" a dog runs\n")
    wait_in_browse(page, "!unsaved.waiting.length && !order.steps.length")
    assert edited(copy) == {order[1]: "A cat number 1. a dog runs"}


@pytest.mark.long
def test_transcripts_are_edited_replaced_and_restored_below_the_caption(tab: Callable[..., Page], copy: Path) -> None:
    order = ids(copy)
    page = tab(f"clip={order[0]}")
    editor = page.get_by_label("Transcript", exact=True)
    editor.fill("")
    page.keyboard.press("Enter")
    expect(editor).to_have_value("Thank you, Jon 1.")
    page.locator(".tile").nth(1).press("r")
    page.get_by_label("Find", exact=True).fill("Jon")
    page.get_by_label("Replace with").fill("John")
    page.get_by_label("In transcripts").check()
    page.get_by_role("button", name="Replace", exact=True).click()
    expect(editor).to_have_value("Thank you, John 1.")
    assert [clip.transcript for clip in clipmill.open(copy)[:3]] == ["", "Thank you, John 1.", None]
    page.get_by_role("button", name="Restore original").click()
    expect(editor).to_have_value("Thank you, Jon 1.")
    page.locator(".frame").nth(2).click()
    expect(editor).to_be_hidden()
    assert edited(copy) == {}


@pytest.mark.long
def test_two_tabs_lose_no_edit(tab: Callable[..., Page], copy: Path) -> None:
    order = ids(copy)
    one, two = tabs = [tab(f"clip={order[0]}") for _ in range(2)]
    for page, text in zip(tabs, ("First.", "Second."), strict=True):
        page.get_by_label("Caption", exact=True).fill(text)
    one.keyboard.press("Enter")
    said(one, "edit caption")
    two.keyboard.press("Enter")
    expect(two.locator("#failures")).to_contain_text(re.compile("“Second.” of .* changed elsewhere to “First.”"))
    assert edited(copy) == {order[0]: "First."}
    two.get_by_role("button", name="Replace it").click()
    said(two, "edit caption")
    assert edited(copy) == {order[0]: "Second."}
    for page, tile in zip(tabs, (5, 6), strict=True):
        page.locator(".tile").nth(tile).press("d")
    for page in tabs:
        said(page, "dropped 1 clip")
    assert manual(copy) == {"drop": set(order[5:7])}


@pytest.mark.long
def test_select_all_on_a_dataset_that_has_changed_does_nothing(tab: Callable[..., Page], copy: Path) -> None:
    page = tab("where=motion.coarse>0.5")
    page.keyboard.press("Control+a")
    exchange_scores(copy)
    page.keyboard.press("d")
    said(page, "out of date")
    assert manual(copy) == {}


@pytest.mark.long
def test_a_running_job_does_not_reset_the_grid(tab: Callable[..., Page], copy: Path) -> None:
    live = (copy / "sources/part-00000.parquet").rename(copy / "sources/part-live-1.parquet")
    later = (copy / "clips/part-00001.parquet").rename(copy / "later.parquet")
    page = tab()
    page.keyboard.press("Control+a")
    later.rename(copy / "clips/part-00001.parquet")
    shutil.copy(live, copy / "sources/part-live-2.parquet")
    page.keyboard.type("tseen\n")
    said(page, "tag seen (55 clips)")
    page.reload()
    expect(page.locator("#count")).to_contain_text("110 clips")


def test_a_read_only_token_changes_nothing(tab: Callable[..., Page], site: Site, copy: Path) -> None:
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in copy.rglob("*") if path.is_file()}

    before, page = files(), tab(role="read")
    page.locator(".tile").first.press("d")
    said(page, "read-only")
    page.keyboard.press("Enter")
    expect(page.get_by_label("Caption", exact=True)).not_to_be_editable()
    address = f"{site.address}/d/{copy.name}/browse/edit"
    for action in ("choose", "tag", "untag", "caption", "replace", "undo", "trim", "split", "join", "crop"):
        change = {"action": action, "clips": ids(copy)[:1], "choice": "drop", "text": "x", "old": "A"}
        answer = page.request.post(address, data=change, headers={"Authorization": f"Bearer {site.tokens['read']}"})
        assert answer.status == 403
    elsewhere = {"Authorization": f"Bearer {site.tokens['submit']}", "Origin": "https://other.example"}
    assert page.request.post(address, data=change, headers=elsewhere).status == 403
    for role in ("read", "submit"):  # jobs start only from a dashboard of one's own
        token = {"Authorization": f"Bearer {site.tokens[role]}"}
        assert (
            page.request.post(address.replace("/edit", "/scoring"), data={"action": "score"}, headers=token).status
            == 403
        )
    assert files() == before


@pytest.mark.long
def test_decide_shows_clips_without_scrolling_and_leads_to_browse(page: Page, server: str) -> None:
    page.set_viewport_size({"width": 1366, "height": 650})  # a laptop's screen without the browser's bars
    opened(page, server, "?decision=strict&show=near:motion.coarse")
    for side in page.locator(".choosing .clips").all():
        expect(side.locator(".picture").nth(2)).to_be_in_viewport(ratio=1)
    page.get_by_role("link", name="Browse", exact=True).click()
    expect(page.get_by_label("Decision")).to_have_value("strict")
    for name, text in (("empty", "no clips"), ("torn", "cannot be read"), ("nothing", "no dataset called")):
        page.goto(f"{server}/d/{name}/browse")
        expect(page.locator("#empty")).to_contain_text(text)

"""What cannot be shown is said in a sentence: never a stack trace, never a blank page."""

import html
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

import httpx
import pytest
from playwright.sync_api import Browser, Page, expect

from pipelines.dashboard.common.navigation import STEPS
from tests.pipelines.dashboard.pages import (
    WAIT_MS,
    fetch,
    serving,
    watched,
)
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset


@pytest.mark.parametrize(
    ("path", "sentence"),
    [
        ("/d/empty", "This dataset has no clips: of 6 sources 2 could not be read. The Errors page says why."),
        ("/d/older", "older schema version 0"),
        ("/d/torn", ".parquet cannot be read"),
        ("/d/torn/errors", ".parquet cannot be read"),
        ("/d/older/statistics", "older schema version 0"),
    ],
)
def test_what_cannot_be_shown_is_said_in_a_sentence(page: Page, server: str, path: str, sentence: str) -> None:
    page.goto(f"{server}{path}")
    expect(page.locator(".notice")).to_contain_text(sentence, timeout=WAIT_MS)
    assert "Traceback" not in page.inner_text("body")


@pytest.mark.parametrize(
    ("path", "sentence"),
    [
        ("/d/fresh", "This dataset is empty so far: no source is finished."),
        ("/d/films?decision=gone", "has no decision called 'gone'; there are: default"),
        ("/d/films?rules={broken", "the rules in the link are not JSON"),
        ("/d/films/clip/ffff", "This dataset has no clip ffff."),
        ("/d/single/compare", "Comparing takes two saved decisions"),
        ("/d/empty/statistics", "This dataset has no clips"),
        ("/d/nowhere", "There is no dataset called nowhere here."),
        ('/d/films?rules={"glamour":{"min":1}}', "no score is called 'glamour'; known: motion.coarse"),
        ("/d/films/statistics?rules=[1]", "rules: expected a mapping of scores to rules"),
        ('/d/films?rules={"camera":{"min":1}}', "'min' does not fit a score that is a label"),
        ('/d/films?rules={"niqe":{"max":5}}', "no clip of this dataset was measured for it"),
        ("/d/films?rules=" + "[" * 2500 + "]" * 2500, "the rules in the link are not JSON (nested too deep)"),
        ("/d/films?rules=" + "[" * 5000, "the rules in the link are not JSON (Expecting value"),
        ('/d/films?rules={"motion.coarse":{"min":1' + "0" * 400 + "}}", "the number is too large"),
        ("/d/films?decision=../default", "cannot name a decision"),
    ],
)
def test_a_link_that_cannot_be_followed_is_answered_with_such_a_sentence(server: str, path: str, sentence: str) -> None:
    """Looked up in what the server sends, without a browser that draws it."""
    said = sent(server, path)
    assert sentence in said
    assert "notice" in said
    assert "Traceback" not in said


def sent(server: str, path: str) -> str:
    """The text of a page of a dataset that is open: until it is, the page says only that it opens."""
    dataset = re.match(r"/d/\w+", path)
    assert dataset is not None
    fetch(f"{server}{dataset[0]}/download.csv?rules=%7B%7D")
    status, _, body = fetch(server + quote(path, safe="/?="))
    assert status < 500
    return html.unescape(html.unescape(body.decode()))


@pytest.mark.parametrize("route", ["browse/edit", "browse/takedown", "export/drop", "shards/keep"])
@pytest.mark.parametrize(
    ("body", "status"),
    [("[" * 3000 + "]" * 3000, 422), ("[" * 300_000 + "]" * 300_000, 400), ("[NaN]", 422), (r'["\ud800"]', 422)],
    ids=["deep", "too deep to parse", "NaN", "half of a surrogate pair"],
)
def test_a_body_that_cannot_be_repeated_is_refused_in_a_sentence(
    server: str, route: str, body: str, status: int
) -> None:
    answer = httpx.post(f"{server}/d/films/{route}", content=body, headers={"Content-Type": "application/json"})
    assert answer.status_code == status
    assert "body" in answer.json()["detail"]


def test_a_score_in_two_versions_is_named_above_the_filters(server: str) -> None:
    page = sent(server, "/d/mixed")
    assert "motion.coarse has an earlier version in 1 of 2 clips" in page
    assert "/d/mixed/browse?offer=unify" in page
    assert "--set scores.versions.motion_coarse=2" in sent(server, "/d/mixed/browse/scoring/command?action=unify")
    assert "has an earlier version" not in sent(server, "/d/films")


def test_a_column_that_is_all_errors_and_a_single_clip_have_pages(page: Page, server: str) -> None:
    page.goto(f"{server}/d/failing")
    expect(page.get_by_label("motion.coarse", exact=True)).to_contain_text("No clip could be scored.", timeout=WAIT_MS)
    page.goto(f"{server}/d/single")
    expect(page.locator('[data-test="kept-clips"]')).to_have_text("1", timeout=WAIT_MS)


def test_a_nan_is_no_score(page: Page, server: str) -> None:
    page.goto(f"{server}/d/nan?rules=" + '{"motion.coarse":{"min":0.1}}')
    expect(page.locator('[data-test="kept-clips"]')).to_have_text("0", timeout=WAIT_MS)
    expect(page.locator(".funnel")).to_contain_text("Motion not scored")
    page.goto(f"{server}/d/nan/statistics")
    expect(page.locator("body")).to_contain_text("Clips per source")
    assert "nan" not in page.inner_text(".below").lower()


def test_clips_of_which_a_frame_has_no_value_are_shown(page: Page, server: str) -> None:
    page.goto(f"{server}/d/nan?rules=" + '{"text_area":{"max":0.5}}&show=reason:text_area%20unscored')
    expect(page.locator(".choosing a.clip")).to_have_count(9, timeout=WAIT_MS)


def test_a_broken_decision_is_said_in_a_sentence(page: Page, server: str, root: Path) -> None:
    (root / "decisions/broken.parquet").write_text("rules: [1, 2]\n")
    try:
        said = sent(server, "/d/films?decision=broken")
        assert "decisions/broken.parquet is not a decision of this version" in said
        page.goto(f"{server}/d/films/compare?first=default&second=broken")
        expect(page.locator(".notice")).to_contain_text("decisions/broken.parquet is not a decision of this version")
        page.goto(f"{server}/d/films/compare?first=default&second=lost")
        expect(page.locator(".notice")).to_contain_text("This dataset has no decision called lost; there are: ")
        assert "Traceback" not in said + page.inner_text("body")
    finally:
        (root / "decisions/broken.parquet").unlink()


def test_the_command_refuses_what_is_not_there(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pipelines.commands.main", "dashboard", str(tmp_path / "none")]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 2
    assert done.stderr == f"error: {tmp_path / 'none'} does not exist\n"


@pytest.mark.long
def test_every_page_of_a_dataset_with_an_odd_name_opens_and_links_to_it(browser: Browser, tmp_path: Path) -> None:
    name = 'take #2? [a] 5%20 & it\'s "x"'
    decide(str(make_dataset(tmp_path / name, clips=4)), {"height": {"min": 1}}, "default")
    with serving(tmp_path / name) as address, browser.new_page() as own, watched(own, address) as page:
        failed = []
        page.on("response", lambda answer: answer.status >= 400 and failed.append(answer.url))
        page.goto(address)
        expect(page.locator('[data-test="kept-clips"]')).to_have_text("4", timeout=WAIT_MS)
        for path in (path for step in STEPS.values() for path in step):
            page.goto(f"{address}/d/{quote(name)}{path}", wait_until="networkidle")
            links = page.eval_on_selector_all("[href*='/d/'], [src*='/d/']", "all => all.map(e => e.href ?? e.src)")
            assert {unquote(urlsplit(link).path.split("/")[2]) for link in links} == {name}, path
        assert [url for url in failed if "/d/" in url] == []

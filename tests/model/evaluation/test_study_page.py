"""The page on which raters vote, in a real browser."""

import json
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
import uvicorn
from playwright.sync_api import Browser, Page, Route, expect

from model.evaluation.study import Study, read_votes, score
from model.evaluation.study_server import make_app
from tests.model.evaluation.study_command import run


@pytest.fixture
def address(study: Study) -> Iterator[str]:
    server = uvicorn.Server(uvicorn.Config(make_app(study, "secret"), port=0, log_level="error"))
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    while not server.started:
        time.sleep(0.01)
    port = server.servers[0].sockets[0].getsockname()[1]
    yield f"http://127.0.0.1:{port}"
    server.should_exit = True
    thread.join()


@pytest.fixture
def page(browser: Browser) -> Page:
    return browser.new_context(viewport={"width": 1280, "height": 800}).new_page()


@pytest.mark.long
def test_a_rater_votes_with_the_mouse_and_with_the_keyboard(study: Study, address: str, page: Page) -> None:
    page.goto(f"{address}/secret/?rater=me")
    page.wait_for_function("document.querySelectorAll('video').length == 2 && a.currentTime > 0 && b.currentTime > 0")
    prompt = page.locator("#prompt").text_content()
    assert prompt in {task.prompt for task in study.tasks.values()}
    assert page.locator("#next").is_disabled()
    shown = page.evaluate("now.files")
    for field in page.locator("fieldset").all():
        field.get_by_role("button", name="B").click()
    page.locator("#next").click()
    page.wait_for_function(f"!now.files.includes({shown[0]!r}) && ready")
    votes = read_votes(study)
    assert [(vote.rater, vote.winner) for vote in votes] == [("me", shown[1])] * 2
    assert {vote.question for vote in votes} == {"quality", "prompt"}
    check = next(iter(study.checks.values()))
    assert set(page.evaluate("now.files")) == set(check.files)
    good = page.evaluate("now.files").index(check.files[0])
    for _ in range(7):
        page.wait_for_function(
            "ready && document.querySelector('#next').disabled && !document.querySelector('[aria-pressed=true]')"
        )
        task = page.evaluate("now.task")
        page.keyboard.press("ab"[good])
        page.keyboard.press(["ArrowLeft", "ArrowRight"][good])
        page.keyboard.press("Enter")
        page.wait_for_function(f"now.task != {task!r} || !over.hidden")
    assert "That was all. Thank you! Your completion code: " in (page.locator("#over").text_content() or "")
    assert score(study, read_votes(study)).inattentive == []
    result = json.loads(run("score", study.folder, "--json").stdout)
    assert sum(each["wins"] for each in result["ratings"]["quality"].values()) == 7
    assert "0 of 7 tasks are done, by 1 rater" in run("score", study.folder).output


def test_nobody_votes_before_both_videos_have_come(address: str, page: Page) -> None:
    held: list[Route] = []
    page.route("**/videos/*", lambda route: held.append(route))
    page.goto(f"{address}/secret/?rater=me")
    page.wait_for_selector("fieldset")
    while len(held) < 2:
        page.wait_for_timeout(50)
    held.pop().continue_()
    page.wait_for_timeout(300)
    for _ in range(2):
        page.keyboard.press("a")
    assert page.locator("fieldset button:disabled").count() == 4
    assert page.evaluate("chosen") == {}
    expect(page.get_by_role("status")).to_have_text("Loading the videos …")
    held.pop().continue_()
    page.wait_for_function("a.currentTime > 0 && b.currentTime > 0")
    page.keyboard.press("a")
    expect(page.locator("[aria-pressed=true]")).to_have_count(1)
    expect(page.get_by_role("status")).to_have_text("")


@pytest.mark.parametrize(("width", "scheme"), [(1280, "light"), (390, "dark")])
def test_the_page_fits_the_screen(address: str, browser: Browser, width: int, scheme: Any) -> None:
    page = browser.new_context(viewport={"width": width, "height": 800}, color_scheme=scheme).new_page()
    page.goto(f"{address}/secret/")
    page.wait_for_selector("fieldset")
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    assert page.locator("b").count() == 0, "a prompt is text"
    page.evaluate("prompt => { document.querySelector('#prompt').textContent = prompt; }", "a long one " * 300)
    assert page.evaluate("a.getBoundingClientRect().top") < 300, "the videos stay in sight"


def test_only_who_knows_the_address_is_let_in(study: Study, address: str, page: Page) -> None:
    def status(path: str) -> int:
        return page.request.get(f"{address}{path}").status

    assert status("/") == status("/other/") == status("/other/next?rater=me") == 404
    assert status("/secret/videos/..%2Fstudy.json") == status("/secret/videos/study.json") == 404
    assert status("/secret/next?rater=a/b") == 422
    task = next(iter(study.tasks.values()))
    body = {"rater": "me", "task": task.id, "answers": {"quality": task.files[0]}}
    assert page.request.post(f"{address}/secret/answer", data=body).status == 422
    answer = {"rater": "me", "task": task.id, "answers": dict.fromkeys(study.questions, "other.mp4")}
    assert page.request.post(f"{address}/secret/answer", data=answer).status == 422
    assert read_votes(study) == []


def test_enter_goes_on_after_a_click(study: Study, address: str, page: Page) -> None:
    page.goto(f"{address}/secret/?rater=me")
    page.wait_for_selector("fieldset")
    for field in page.locator("fieldset").all():
        field.get_by_role("button", name="A").click()
    page.keyboard.press("Enter")
    page.wait_for_function("document.querySelector('#done').textContent == '1 answered.'")
    assert len(read_votes(study)) == 2


def test_an_answer_that_cannot_be_stored_is_said_and_can_be_given_again(study: Study, address: str, page: Page) -> None:
    (study.folder / "votes.jsonl").mkdir()  # nothing can be appended to it
    page.goto(f"{address}/secret/?rater=me")
    page.wait_for_selector("fieldset")
    for field in page.locator("fieldset").all():
        field.get_by_role("button", name="A").click()
    page.locator("#next").click()
    page.wait_for_function("said.textContent.startsWith('Not stored (the answer could not be stored')")
    (study.folder / "votes.jsonl").rmdir()
    page.locator("#next").click()
    page.wait_for_function("said.textContent == '' && document.querySelector('#next').disabled")
    assert len(read_votes(study)) == 2

"""A bad answer is asked for again, and a bad server costs no caption."""

import threading
import time
from contextlib import ExitStack

import numpy as np
import pytest

from curation.scorers.captions import _attempts, _routing, chat, chat_api
from curation.scorers.captions.asking import Question
from curation.weights.registry import load
from pipelines.errors import Refused
from pipelines.job.preflight import check_weights
from pipelines.spec import parse_spec
from tests.chat_server import MODEL, ChatServer, said, serving

DOG = "The dog runs on the beach."
FRAME = np.zeros((36, 64, 3), np.uint8)


@pytest.fixture
def start(monkeypatch):
    monkeypatch.setattr(_attempts.random, "uniform", lambda *_: 0.001)
    with ExitStack() as stack:
        yield lambda *answers: [stack.enter_context(serving(ChatServer(answer))) for answer in answers]


def spec(servers, **settings):
    settings |= {"base_url": [each.url for each in servers], "model": MODEL, "size": 32}
    return parse_spec({"input": {"uris": ["v"]}, "models": {"roles": {"caption_short": "chat"}, "chat": settings}}, "x")


def captioner(servers, **settings):
    return load(spec(servers, **settings).choices()["caption_short"])


def good(body):
    time.sleep(0.02)
    return said(DOG)


def in_turn(*replies):
    waiting = list(replies)
    return lambda body: waiting.pop(0)


def message(**fields):
    return 200, {}, {"choices": [{"message": fields, "finish_reason": "stop"}]}


BAD_REPLIES = {
    "404": (404, {}, {"error": "no such model"}),
    "400": (400, {}, {"error": "no"}),
    "500": (500, {}, {}),
    "no chat API": (200, {}, "<html>"),
    "aborts": said("The dog runs.", "abort"),
    "nonsense": said("!" * 50, "length"),
    "empty": said(None, "length"),
    "refuses": said("I cannot see any image."),
}


@pytest.mark.parametrize("fault", BAD_REPLIES)
def test_one_bad_server_of_four_costs_no_caption_and_is_named(start, fault, caplog):
    bad, *others = start(lambda body: BAD_REPLIES[fault], good, good, good)
    model = captioner([bad, *others])
    assert [each.text for each in model.caption([FRAME] * 48)] == [DOG] * 48
    model.warn_of_servers()
    assert [each.url in caplog.text for each in (bad, *others)] == [True, False, False, False]
    assert len(bad.asked) < 24


def test_a_server_that_hangs_is_left_long_before_the_timeout(start, monkeypatch, caplog):
    monkeypatch.setattr(_routing, "_LEAST_SILENCE_S", 0.5)
    monkeypatch.setattr(chat_api, "_CHECK_S", 0.1)
    monkeypatch.setattr(chat, "_TRIAL_GRACE_S", 0.2)
    released = threading.Event()
    servers = start(lambda body: released.wait(60) and said("It comes too late."), good, good, good)
    check_weights(spec(servers))
    model = captioner(servers)
    assert [each.text for each in model.caption([FRAME] * 24)] == [DOG] * 24
    released.set()
    model.warn_of_servers()
    assert f"{servers[0].url}: no answer to a trial request" in caplog.text
    assert f"{servers[0].url} failed (server_timeout: it has stopped answering)" in caplog.text


@pytest.mark.parametrize("fault", ["400", "refuses"])
def test_a_refusal_on_which_two_servers_agree_is_the_clips(start, fault, caplog):
    servers = start(*[lambda body: BAD_REPLIES[fault]] * 3)
    model = captioner(servers)
    model.caption([FRAME])
    model.warn_of_servers()
    assert (sorted(len(each.asked) for each in servers), caplog.text) == ([0, 1, 1], "")


def test_a_lone_server_that_refuses_for_a_while_is_asked_again(start):
    assert captioner(start(in_turn(*[BAD_REPLIES["404"]] * 4, said(DOG)))).caption([FRAME])[0].text == DOG


def test_retry_after_zero_neither_removes_the_pauses_nor_the_limit(start, monkeypatch):
    (server,), pauses = start(lambda body: (429, {"Retry-After": "0"}, {})), []
    monkeypatch.setattr(_attempts.random, "uniform", lambda *_: 1.0)
    monkeypatch.setattr(chat_api.time, "sleep", pauses.append)
    assert captioner([server]).caption([FRAME])[0].reason.startswith("server_busy")
    assert (pauses[:3], len(server.asked)) == ([1, 2, 4], 15)


@pytest.mark.parametrize(
    ("reply", "reminder", "tokens", "temperature"),
    [
        (said("The dog runs on", "length"), "finish every sentence", 800, 0),
        (said("the dog " * 30, "repetition"), "only once", 400, 0.5),
        (said("The cat sits down.", "content_filter"), "frames are attached", 400, 0),
        (message(content=None, refusal="That is out of the question."), "frames are attached", 400, 0),
        (message(content=None, reasoning_content="A cat."), "only the answer", 400, 0.5),
        (said("The dog 奔跑 on the beach."), "Answer in English", 400, 0),
    ],
)
def test_the_second_question_differs_in_what_can_help(start, reply, reminder, tokens, temperature):
    (server,) = start(lambda body: reply if len(server.asked) == 1 else said(DOG))
    assert captioner([server]).caption([FRAME])[0].text == DOG
    body = server.asked[-1]
    assert reminder in body["messages"][0]["content"][-1]["text"]
    assert (body["max_tokens"], body["temperature"]) == (tokens, temperature)


def test_of_an_answer_in_parts_only_the_text_counts(start):
    parts = [{"type": "thinking", "thinking": "Fur."}, {"type": "text", "text": DOG}]
    assert captioner(start(in_turn(message(content=parts)))).caption([FRAME])[0].text == DOG


def test_only_the_bad_keys_of_a_json_answer_are_asked_again(start):
    first = said(f'{{"size": "huge", "short": "{DOG}", "long": "I cannot say."}}')
    model = captioner(start(in_turn(first, said('{"size": "big"}'), said("The cat sits down."))))
    questions = {"size": Question("Size?", values=("big", "small")), "short": model.question, "long": model.question}
    found = model.start(FRAME, questions).result()
    assert (found["size"], found["short"].text, found["long"].text) == ("big", DOG, "The cat sits down.")


@pytest.mark.parametrize(
    ("words", "setting"),
    [
        ("At most 4 image(s) may be provided in one prompt.", "lower models.chat.frames"),
        ("Image count 8 exceeds limit 1 per request.", "lower models.chat.frames"),
        ("The input (9000 tokens) is longer than the maximum allowed length", "models.chat.size"),
        ("Unsupported parameter: 'max_tokens'. Use 'max_completion_tokens' instead.", "max_tokens: null"),
        ("Unsupported value: 'temperature' does not support 0", "models.chat.temperature"),
        ("Unrecognized request argument supplied: top_k", "models.chat.extra.top_k"),
    ],
)
def test_a_refused_parameter_names_our_setting(start, words, setting):
    with pytest.raises(Refused, match=setting):
        check_weights(spec(start(lambda body: (400, {}, {"error": {"message": words}})), extra={"top_k": 1}))

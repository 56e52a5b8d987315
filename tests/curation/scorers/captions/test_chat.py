"""Captions by a model behind the chat API: what is sent, what comes back, and what becomes of a server in trouble."""

import base64
import threading
import time
from collections.abc import Iterator
from typing import Any

import cv2
import numpy as np
import pytest

from curation.errors import CannotScore
from curation.scorers.captions import _attempts, chat_api
from curation.scorers.captions.asking import PROMPT_OF, presets, prompt
from curation.weights.registry import load
from pipelines.errors import Refused
from pipelines.job.preflight import check_weights
from pipelines.spec import SpecError, parse_spec
from pipelines.spec.changes import allow_named_key
from pipelines.store.missing_scores import measures_of_tasks
from tests.chat_server import KEY, MODEL, ChatServer, Reply, said, serving
from tests.curation.clip_bytes import mp4
from tests.curation.inspected import showing
from tests.curation.scorers.loaded_models import Scorers
from tests.media import film_frames


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[ChatServer]:
    monkeypatch.setattr(_attempts.random, "uniform", lambda *_: 0.001)  # pauses that nobody asked for are short
    with serving(ChatServer()) as started:
        yield started


def spec(server: ChatServer, roles: tuple[str, ...] = ("caption_short",), read_once: Any = None, **chat: Any) -> Any:
    models = {"roles": dict.fromkeys(roles, "chat"), "chat": {"base_url": server.url, "model": MODEL, **chat}}
    own = parse_spec({"input": {"uris": ["films"]}, "models": models | {"read_once": read_once}}, "x")
    allow_named_key(own, (), None)
    return own


def captioner(server: ChatServer, role: str = "caption_short", **chat: Any) -> Any:
    return load(spec(server, (role,), **chat).choices()[role])


def frames(count: int, width: int = 64, height: int = 36) -> list[np.ndarray]:
    return [np.full((height, width, 3), 10 * k, np.uint8) for k in range(count)]


def test_frames_go_as_pictures_with_the_prompt_and_the_answer_comes_back(server: ChatServer) -> None:
    model = captioner(server, frames=3, size=32, tokens=50, extra={"seed": 7, "temperature": None})
    (written,) = model.caption([frames(5, 128, 64)])
    assert (written.text, written.cut_off) == ("A dog runs on a beach.", False)
    assert written.date == time.strftime("%Y-%m-%d", time.gmtime())
    (body,) = server.asked
    assert (body["max_tokens"], body["seed"], "temperature" in body) == (50, 7, False)
    *pictures, text = body["messages"][0]["content"]
    assert text["text"] == presets()["short"]
    seen = [base64.b64decode(each["image_url"]["url"].removeprefix("data:image/jpeg;base64,")) for each in pictures]
    shown = [cv2.imdecode(np.frombuffer(data, np.uint8), cv2.IMREAD_COLOR) for data in seen]
    assert [each.shape for each in shown] == [(32, 64, 3)] * 3
    assert [round(float(each.mean()), -1) for each in shown] == [0, 20, 40]
    assert model.spent == {"caption_tokens_in": 10, "caption_tokens_out": 3}


def test_a_clip_may_go_as_the_video_that_it_is(server: ChatServer) -> None:
    model = captioner(server, video=True)
    assert model.takes == "video"
    model.caption([b"an mp4"])
    model.try_out()
    films = [body["messages"][0]["content"][0]["video_url"]["url"] for body in server.asked]
    assert films[0] == "data:video/mp4;base64," + base64.b64encode(b"an mp4").decode()
    assert b"ftyp" in base64.b64decode(films[1].partition(",")[2])[:12]


def test_a_busy_server_is_asked_again_when_it_says_so(server: ChatServer) -> None:
    replies: list[Reply] = [(429, {"Retry-After": "1"}, {}), (503, {}, {}), said("It is done.")]
    server.answer = lambda body: replies.pop(0)
    began = time.monotonic()
    assert captioner(server).caption([frames(1)])[0].text == "It is done."
    assert time.monotonic() - began >= 1.0


def test_a_question_that_the_server_fails_at_costs_the_others_nothing(server: ChatServer) -> None:
    def answer(body: dict[str, Any]) -> Reply:
        return (
            (500, {}, {"error": "out of memory"})
            if len(body["messages"][0]["content"]) > 2
            else said("A good caption.")
        )

    server.answer = answer
    bad, good = captioner(server).caption([frames(2), frames(1)])
    assert isinstance(bad, CannotScore)
    assert bad.reason == "server_error: 500 out of memory"
    assert len(server.asked) == 4
    assert good.text == "A good caption."


def test_nobody_waits_twice_for_a_server_that_is_gone(server: ChatServer, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(chat_api.time, "sleep", pauses.append)
    monkeypatch.setattr(_attempts.random, "uniform", lambda *_: 1.0)
    model = captioner(server, requests=1)
    server.answer = lambda body: (503, {}, {})
    assert model.caption([frames(1)])[0].reason.startswith("server_busy: 503")
    assert pauses[:7] == [1, 2, 4, 8, 15, 15, 15]
    assert chat_api.PATIENCE_S - 60 < sum(pauses) <= chat_api.PATIENCE_S
    pauses.clear()
    model.caption([frames(1)] * 3)
    assert not pauses
    server.answer = lambda body: said("It is back.")
    assert model.caption([frames(1)])[0].text == "It is back."


def test_no_more_requests_than_wanted_are_under_way(server: ChatServer) -> None:
    def answer(body: dict[str, Any]) -> Reply:
        time.sleep(0.05)
        return said("A good caption.")

    server.answer = answer
    captioner(server, requests=3).caption([frames(1)] * 9)
    assert server.most_at_once == 3


@pytest.mark.parametrize(
    ("chat", "message"),
    [
        ({"model": "tiny-v1"}, "models.chat: tiny-v1 does not answer .*`tiny-v1` does not exist.; it offers tiny-vl"),
        ({"key": "NO_SUCH_KEY"}, "models.chat.key: the environment has no variable NO_SUCH_KEY; export it"),
        ({"key": "WRONG_KEY"}, r"server_refused: 401 Incorrect API key provided: \*\*\*"),
        ({"base_url": "http://NOBODY/v1"}, "server_unreachable"),
    ],
)
def test_a_wrong_model_key_or_address_is_refused_before_any_film_is_opened(
    server: ChatServer, nobody: str, monkeypatch: pytest.MonkeyPatch, chat: dict[str, Any], message: str
) -> None:
    chat = {key: value.replace("NOBODY", nobody) for key, value in chat.items()}
    monkeypatch.setenv("RIGHT_KEY", KEY)
    monkeypatch.setenv("WRONG_KEY", "wrong")
    server.key = KEY
    check_weights(spec(server, key="RIGHT_KEY"))
    with pytest.raises(Refused, match=message):
        check_weights(spec(server, **{"key": "RIGHT_KEY", **chat}))


def test_a_server_that_answers_one_question_at_a_time_is_not_buried_in_them(server: ChatServer) -> None:
    """It goes on with those that nobody waits for any more, as real ones do."""
    at_work = threading.Lock()

    def answer(body: dict[str, Any]) -> Reply:
        with at_work:
            time.sleep(0.1)
        return said("A good caption.")

    server.answer = answer
    written = captioner(server, timeout="0.5 s").caption([frames(1)] * 16)
    assert [getattr(each, "text", each) for each in written] == ["A good caption."] * 16
    assert len(server.asked) < 32


def test_the_key_is_in_no_spec_and_no_name(server: ChatServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RIGHT_KEY", KEY)
    asked = spec(server, key="RIGHT_KEY")
    assert KEY not in asked.as_yaml() + repr(asked) + repr(asked.choices())


@pytest.mark.parametrize(
    ("models", "message"),
    [
        ({"roles": {"caption_long": "chat"}}, "models.roles.caption_long: chat needs models.chat with base_url"),
        ({"chat": {"base_url": "http://x/v1", "model": "y"}}, "models.chat: no role uses it; add e.g. roles:"),
        ({"chat": {"base_url": "localhost:8000", "model": "y"}}, "models.chat.base_url: "),
        ({"chat": {"base_url": "http://x/v1"}}, "models.chat.model: is required"),
        ({"chat": {"base_url": "http://x/v1", "model": "y", "key": "sk-12-ab"}}, "models.chat.key: "),
        ({"chat": {"url": "http://x/v1"}}, "models.chat.url: unknown key; known here: base_url, model, key, prompts"),
        ({"roles": {"flow": {"weight": "x"}}}, "roles.flow.weight: unknown key; known here: implementation, weights"),
        ({"roles": {"caption_long": {"implementation": "chat", "weights": "x"}}}, "chat has no weights of its own"),
    ],
)
def test_a_spec_without_sense_says_what_is_missing(models: dict[str, Any], message: str) -> None:
    with pytest.raises(SpecError) as refused:
        parse_spec({"input": {"uris": ["films"]}, "models": models}, "x")
    assert message in str(refused.value)


def test_another_question_is_another_model_and_another_server_is_not(server: ChatServer) -> None:
    def name(**chat: Any) -> str:
        return measures_of_tasks(spec(server, **chat).scoring_tasks())["caption_short"].model

    assert name().startswith(f"{MODEL}@")
    assert name() == name(base_url="http://elsewhere/v1", requests=2, timeout="5 s") == captioner(server).name
    assert len({name(), name(frames=4), name(prompts={"caption_short": "motion"}), name(tokens=9)}) == 4


def test_every_role_has_a_prompt_and_a_job_may_bring_its_own() -> None:
    assert {prompt(role) for role in PROMPT_OF} == set(presets().values())
    assert prompt("caption_short", "motion") == presets()["motion"]
    assert prompt("caption_short", "Say what you see.") == "Say what you see."


def test_a_stage_writes_short_and_long_captions_with_their_flaws_and_counts_tokens(server: ChatServer) -> None:
    def answer(body: dict[str, Any]) -> Reply:
        if body["messages"][0]["content"][-1]["text"].startswith(presets()["long"]):
            return said("The video shows a road, and on this road there is", "length")
        return said("<think>Hm.</think>\nTwo cyclists pass\na truck.")

    server.answer = answer
    choices = spec(server, ("caption_short", "caption_long"), read_once=False, frames=2, size=64).models.choices()
    stage = Scorers(**{role: load(choice) for role, choice in choices.items()})
    shot = film_frames("bikes.mp4", 50)[30:50]
    good = showing({"clip_id": "x", "duration_s": 0.8}, shot[[0, 10, -1]], mp4(shot))
    broken = showing({"clip_id": "y", "duration_s": 0.8}, shot[[0, 10, -1]], b"not a film")
    stage.run([good, broken])
    assert good.row["caption_short"] == "Two cyclists pass a truck."
    assert (good.row["caption_short_flaw"], good.row["caption_long_flaw"]) == (None, "cut_off")
    assert good.row["caption_flaw"] == "cut_off"
    assert good.row["caption_long_model"] == choices["caption_long"].named
    assert (broken.row["caption_short_error"], broken.row["caption_flaw_error"]) == ("not_a_video", "no_caption")
    assert stage.take_usage() == {"caption_tokens_in": 30, "caption_tokens_out": 9}
    assert stage.take_usage() == {}


def test_the_same_server_merges_captions_and_a_bad_merge_is_not_taken(server: ChatServer) -> None:
    replies = {"a red car": "A red car turns left.", "a tall man": "Sure! Here is the sentence."}
    server.answer = lambda body: said(next(v for k, v in replies.items() if k in body["messages"][-1]["content"]))
    choices = spec(server, ("caption_spatial", "caption_merge"), requests=1).choices()
    pairs = [("a red car", "the car turns left"), ("a tall man", "the man waves"), ("a cat", None), (None, None)]
    good, bad, single, none = load(choices["caption_merge"]).merge(pairs)
    assert (good.text, good.source) == ("A red car turns left.", "merged")
    assert (bad.text, bad.reason) == ("a tall man", "comment")
    assert single.reason == "one_caption"
    assert none.reason == "no_caption"


def test_an_answer_without_text_is_no_caption(server: ChatServer) -> None:
    server.answer = lambda body: said(None)
    assert captioner(server).caption([frames(1)])[0].reason == "empty_caption"
    server.answer = lambda body: (400, {}, {"detail": "Server is pinned to 'b'."})  # as FastAPI says it
    assert captioner(server).caption([frames(1)])[0].reason == "server_refused: 400 Server is pinned to 'b'."
    server.answer = lambda body: (200, {}, {"hello": "world"})
    assert captioner(server).caption([frames(1)])[0].reason.startswith("server_refused: no answer of the chat API")


def test_extra_changes_the_hash_and_captions_without_it_keep_the_released_one(server: ChatServer) -> None:
    def name(**extra: Any) -> str:
        return captioner(server, prompts={"caption_short": "Describe."}, read_once=False, extra=extra).name

    assert name() == f"{MODEL}@d1be4daa"
    assert len({name(), name(reasoning_effort="low"), name(reasoning_effort="high")}) == 3
    assert name(seed=1, top_p=0.5) == name(top_p=0.5, seed=1)


@pytest.mark.parametrize("finish", ["stop", "length"])
def test_reasoning_before_a_lone_closing_tag_is_removed(server: ChatServer, finish: str) -> None:
    server.answer = lambda body: said("The user wants a caption. </think> A dog runs.", finish)
    check_weights(spec(server))
    assert captioner(server).caption([frames(1)])[0].text == "A dog runs."


@pytest.mark.parametrize("content", [None, "", "<think>The user wants", "Hm.</think>", "The user wants"])
def test_reasoning_that_uses_up_the_tokens_fails_the_trial_and_is_no_caption(
    server: ChatServer, content: str | None
) -> None:
    server.answer = lambda body: said(content, "length") if body["max_tokens"] <= 400 else said("Hm.</think>OK")
    with pytest.raises(Refused, match=r"reasoning left no answer; raise models\.chat\.tokens"):
        check_weights(spec(server))
    assert captioner(server).caption([frames(1)])[0].reason.startswith("server_reasoning")
    check_weights(spec(server, tokens=4000))


def test_an_exhausted_quota_fails_the_trial_but_a_rate_limit_does_not(server: ChatServer) -> None:
    server.answer = lambda body: (429, {}, {"error": {"message": "Slow down.", "code": "rate_limit_exceeded"}})
    check_weights(spec(server))
    server.answer = lambda body: (429, {}, {"error": {"message": "Check your plan.", "code": "insufficient_quota"}})
    with pytest.raises(Refused, match="insufficient_quota: 429 Check your plan"):
        check_weights(spec(server))

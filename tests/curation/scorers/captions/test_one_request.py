"""Captions, fields and questions of a clip in one request, and several servers."""

import base64
import io
import json
import math
import re
import time
from collections.abc import Iterator
from typing import Any

import av
import numpy as np
import pytest

from curation.scorers.captions import _attempts
from curation.scorers.captions.asking import TimedFrames
from curation.scoring.loaded import load as load_task
from curation.scoring.scorer import ClipInput, Context
from curation.weights.registry import load
from pipelines.errors import Refused
from pipelines.job.preflight import check_weights
from pipelines.spec import SpecError, parse_spec
from tests.chat_server import MODEL, ChatServer, in_schema, said, serving
from tests.curation.clip_bytes import mp4
from tests.media import film_frames

FIELDS = {"style": "default", "weather": ["sunny", "light rain"]}
FRAMES = TimedFrames([np.full((36, 64, 3), 50 * k, np.uint8) for k in range(4)], [0, 1.5, 3, 4.5])


@pytest.fixture
def server(monkeypatch) -> Iterator[ChatServer]:
    monkeypatch.setattr(_attempts.random, "uniform", lambda *_: 0.001)
    with serving(ChatServer(in_schema)) as started:
        yield started


def spec(urls: Any, fields: Any = FIELDS, **more: Any) -> Any:
    chat = {"base_url": urls, "model": MODEL, "frames": 4, "size": 64}
    models = {"roles": {"caption_short": "chat", "caption_long": "chat"}, "chat": chat, "fields": fields}
    return parse_spec({"input": {"uris": ["videos"]}, "models": models, **more}, "x")


def scorer(job: Any) -> Any:
    (task,) = (task for task in job.scoring_tasks() if task.stage == "captions")
    return load_task(task, Context(), {})


def row_of(loaded: Any, clip: ClipInput) -> dict[str, Any]:
    (result,) = loaded.score([clip])
    return loaded.row_of(result)


@pytest.fixture(scope="module")
def clip() -> ClipInput:
    frames = film_frames("bikes.mp4", 20)
    return ClipInput(frames[:3], np.arange(3), mp4(frames), {"duration_s": 0.8})


def test_captions_fields_and_questions_share_one_request(server, clip) -> None:
    def answer(body):
        reply = in_schema(body, weather="light rain", wet="no")
        tokens = re.findall(r'"?\w+|.', reply[2]["choices"][0]["message"]["content"])
        candidates = [{"token": '"no', "logprob": math.log(0.6)}, {"token": '"yes', "logprob": math.log(0.2)}]
        steps = [{"token": each, "top_logprobs": candidates if each == '"no' else []} for each in tokens]
        reply[2]["choices"][0]["logprobs"] = {"content": steps}
        return reply

    server.answer = answer
    row = row_of(scorer(spec(server.url, concepts={"wet": {"ask": "Is the road wet?"}})), clip)
    assert (row["style"], row["weather"], row["wet"]) == ("real footage", "light rain", pytest.approx(0.25))
    assert (row["caption_short"], row["caption_long"]) == ("The caption_short of a dog.", "The caption_long of a dog.")
    (body,) = server.asked
    assert [part["type"] for part in body["messages"][0]["content"]] == ["image_url"] * 4 + ["text"]
    prompt = body["messages"][0]["content"][-1]["text"]
    assert "What is the weather? Answer with one of: sunny, light rain." in prompt
    assert "\ncaption_short: Describe the clip" in prompt  # not its opening, which a small model would copy
    assert "\ncaption_long: Describe the clip" in prompt


def test_an_invalid_value_and_a_caption_that_is_cut_off_cost_nothing_else(server, clip) -> None:
    text = (
        '```json\n{"style": "oil", "weather": "Sunny.", "caption_short": "A \\"dog\\" runs far.", "caption_long": "A d'
    )
    server.answer = lambda body: said(text, "length") if "response_format" in body else said("OK")
    row = row_of(scorer(spec(server.url)), clip)
    assert (row["style_error"], "style" in row, row["weather"]) == ("invalid_answer: “oil”", False, "sunny")
    assert (row["caption_short"], row["caption_short_flaw"]) == ('A "dog" runs far.', None)
    assert (row["caption_long_error"], row["caption_long_flaw"]) == ("flawed_caption: cut_off: “A d”", "cut_off")


def test_a_server_without_schemas_is_asked_without_and_what_it_leaves_out_is_asked_alone(server, clip) -> None:
    def answer(body):
        prompt = body["messages"][0]["content"][-1]["text"]
        if "response_format" in body:
            return 400, {}, {"error": "unknown key response_format"}
        if "caption_long" in prompt:
            return said(json.dumps({"style": "animation", "caption_long": "A dog runs far."}))
        return said("sunny" if "weather" in prompt else "A dog runs.")

    server.answer, loaded = answer, scorer(spec(server.url))
    for row in (row_of(loaded, clip), row_of(loaded, clip)):
        found = [row[key] for key in ("style", "weather", "caption_short", "caption_long")]
        assert found == ["animation", "sunny", "A dog runs.", "A dog runs far."]
    assert sum("response_format" in body for body in server.asked) == 1


def test_a_prepared_clip_is_asked_about_before_it_is_scored_and_only_once(server, clip) -> None:
    loaded = scorer(spec(server.url))
    prepared = loaded.scorer.prepare_input(clip)
    while not server.asked:
        time.sleep(0.01)
    assert row_of(loaded, prepared)["weather"] == "sunny"
    assert (len(server.asked), loaded.scorer.take_usage()["caption_tokens_out"]) == (1, 3)


def test_vllm_gets_the_frames_as_a_video_at_their_times(server) -> None:
    server.engine = "vllm"
    load(spec(server.url).choices()["caption_short"]).caption([FRAMES])
    video, _ = server.asked[-1]["messages"][0]["content"]
    with av.open(io.BytesIO(base64.b64decode(video["video_url"]["url"].partition(",")[2]))) as sent:
        frames = [(frame.time, frame.to_ndarray(format="rgb24").mean()) for frame in sent.decode(video=0)]
    assert frames == [pytest.approx((1.5 * k, 50 * k), abs=2) for k in range(4)]
    assert [time_s for time_s, _ in frames] == pytest.approx(FRAMES.times_s)


@pytest.mark.parametrize("times_s", [[0, 0.3, 0.6, 0.9], [0, 2, 4]])
def test_frames_that_vllm_or_sglang_would_drop_from_a_video_go_as_images(server, times_s) -> None:
    server.engine = "vllm"
    load(spec(server.url).choices()["caption_short"]).caption([TimedFrames(FRAMES[: len(times_s)], times_s)])
    *media, _ = server.asked[-1]["messages"][0]["content"]
    assert [part["type"] for part in media] == ["image_url"] * len(times_s)


def test_a_server_that_takes_only_video_gets_short_clips_slowed_down(server, caplog) -> None:
    refusal = 400, {}, {"error": "At most 1 image(s) may be provided in one prompt."}
    server.engine, server.answer = "vllm", lambda body: refusal if "image_url" in str(body) else said("A dog runs.")
    load(spec(server.url).choices()["caption_short"]).caption([TimedFrames(FRAMES[:3], [0, 0.1, 0.2])])
    video, _ = server.asked[-1]["messages"][0]["content"]
    with av.open(io.BytesIO(base64.b64decode(video["video_url"]["url"].partition(",")[2]))) as sent:
        assert [frame.time for frame in sent.decode(video=0)] == [0, 0.5, 1, 1.5]
    assert "slowed down" in caplog.text


def test_a_model_without_video_input_gets_images(server) -> None:
    server.engine = "vllm"
    server.answer = lambda body: (400, {}, {"error": "no video"}) if "video_url" in str(body) else said("A dog runs.")
    written = load(spec(server.url).choices()["caption_short"]).caption([FRAMES] * 3)
    assert [each.text for each in written] == ["A dog runs."] * 3
    assert sum("video_url" in str(body) for body in server.asked) == 1


def test_requests_go_to_all_servers_and_one_that_is_down_costs_no_caption(server, nobody, caplog) -> None:
    server.answer = lambda body: time.sleep(0.02) or said("A dog runs.")
    with serving(ChatServer(server.answer)) as second:
        job = spec([f"http://{nobody}/v1", server.url, second.url])
        check_weights(job)
        assert f"{nobody}/v1: server_unreachable" in caplog.text
        written = load(job.choices()["caption_short"]).caption([FRAMES] * 40)
    assert [each.text for each in written] == ["A dog runs."] * 40
    assert min(len(server.asked), len(second.asked)) > 3


def test_a_server_that_refuses_the_trial_is_named_and_stops_the_job_only_if_no_other_answers(server, caplog) -> None:
    with serving(ChatServer(key="other")) as locked:
        check_weights(spec([server.url, locked.url]))
        assert f"{locked.url}: server_refused: 401" in caplog.text
        server.key = "other"
        with pytest.raises(Refused, match=f"{server.url}: server_refused: 401"):
            check_weights(spec([server.url, locked.url]))


def test_a_rate_limit_lowers_the_number_of_requests(server) -> None:
    def answer(body):
        if server.at_once > 3:
            return 429, {"Retry-After": "0"}, {}
        time.sleep(0.02)
        return said("A dog runs.")

    server.answer = answer
    written = load(spec(server.url).choices()["caption_short"]).caption([FRAMES] * 60)
    assert [each.text for each in written] == ["A dog runs."] * 60
    assert len(server.asked) < 120


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (["weather"], "weather is no default field (category, style, shot_size, lighting); list its values"),
        ({"weather": ["sunny"]}, "models.fields.weather.values"),
        ({"weather": ["Rain", "rain"]}, "a value is listed twice"),
        ({"wet": [True, False]}, "yes and no in quotes"),
        ({"width": ["a", "b"]}, "the name width is in use"),
        ({"Shot Size": ["a", "b"]}, "a field's name has lowercase letters"),
        ({"wet": ["a", "b"]}, "models.fields.wet: a concept has this name"),
    ],
)
def test_a_field_without_sense_is_refused(fields, message, server) -> None:
    with pytest.raises(SpecError, match=re.escape(message)):
        spec(server.url, fields, concepts={"wet": {"ask": "Wet?"}})

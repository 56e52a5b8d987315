"""A yes-or-no question to a chat model that reasons before it answers."""

import math

import numpy as np
import pytest

from curation.scorers.captions import chat_api
from curation.scorers.captions.asking import Question
from curation.scorers.captions.chat import ChatCaptioner
from tests.chat_server import MODEL, ChatServer, said, serving

pytestmark = pytest.mark.quick
REASONING = ["No", " roof", ", so", " yes", "."]


@pytest.mark.parametrize(
    ("content", "before"),
    [
        ("<think>No roof, so yes.</think>\n\nYes", ["<think>", *REASONING, "</think>", "\n\n"]),
        ("No roof, so yes.</think>**Yes", [*REASONING, "</think>", "**"]),
        ("Yes", ["<think>", *REASONING, "</think>", "\n\n"]),
        ("Yes", ["<|channel|>", "analysis", "Yes", "?", *REASONING, "<|channel|>", "final", "<|message|>"]),
        ("Yes", []),
    ],
    ids=["tags", "opened by the template", "own field", "channels", "no reasoning"],
)
def test_the_probability_is_that_of_the_first_word_after_the_reasoning(content, before):
    def step(token, **others):
        top = [{"token": each, "logprob": math.log(p)} for each, p in ({token: 0.6} | others).items()]
        return top[0] | {"top_logprobs": top}

    reply = said(content)
    reply[2]["choices"][0]["logprobs"] = {"content": [*map(step, before), step("Yes", No=0.2)]}
    with serving(ChatServer(lambda body: reply)) as server:
        model = ChatCaptioner(server=chat_api.ChatServer(server.url, MODEL), question=Question("Outdoors?"), name="")
        assert model.probability_of_yes([np.zeros((64, 64, 3), np.uint8)]) == [pytest.approx(0.75)]

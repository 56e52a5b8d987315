"""Several questions about a clip in one request, whose answer is a JSON object with a key for each."""

import json
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from curation.scorers.captions.asking import Question

_KEY_TOKENS = 32  # for a key with its punctuation, and for a value from a list
_OPENING = "These are frames of one video clip, in order. "  # of the preset prompts
_STRING = r'((?:[^"\\]|\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])*)(")?'


class Value(NamedTuple):
    """The answer to one question, and whether the text ends inside it."""

    text: str
    cut_off: bool


def prompt(questions: Mapping[str, Question]) -> str:
    """The opening comes once, before the keys: after a key, a small model copies it as its answer."""
    lines = [f"{key}: {question.prompt.removeprefix(_OPENING)}" for key, question in _captions_last(questions)]
    return "\n".join([f"{_OPENING}Answer with a JSON object that has a string for each of these keys.", *lines])


def response_format(questions: Mapping[str, Question]) -> dict[str, Any]:
    """The schema, in the form that OpenAI, vLLM, SGLang, Ollama and llama.cpp all take."""
    properties = {
        key: {"type": "string", "enum": list(question.allowed)} if question.allowed else {"type": "string"}
        for key, question in _captions_last(questions)
    }
    schema = {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}
    return {"type": "json_schema", "json_schema": {"name": "clip", "strict": True, "schema": schema}}


def most_tokens(questions: Mapping[str, Question]) -> int:
    """At least the limit of one question, which a user may have raised for the model's reasoning."""
    captions = sum(question.tokens for question in questions.values() if not question.allowed)
    return max(captions, *(question.tokens for question in questions.values())) + _KEY_TOKENS * len(questions)


def before_value(key: str) -> str:
    """The regular expression for a key, up to its string."""
    return rf'(?<!\\)"{re.escape(key)}"\s*:\s*"'


def value_of(key: str, text: str) -> Value | None:
    """Find a key's string, also in an object that is cut off, malformed elsewhere or inside a code block."""
    found = re.search(before_value(key) + _STRING, text)
    if found is None:
        return None
    return Value(json.loads(f'"{found[1]}"', strict=False), found[2] is None)


def _captions_last(questions: Mapping[str, Question]) -> list[tuple[str, Question]]:
    """A caption that runs into the token limit then costs no field."""
    return sorted(questions.items(), key=lambda item: not item[1].allowed)

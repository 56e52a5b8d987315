"""One question to a model behind the chat API that vLLM, SGLang, Ollama, llama.cpp and hosted services have in common.

    POST {base_url}/chat/completions  {"model", "messages", ...} -> {"choices": [{"message", "finish_reason"}], "usage"}

A server that is busy, restarts or cannot be reached is asked again: when it says so itself (`Retry-After`), or after a
pause that doubles each time. Whoever has waited in vain once does not wait again until the server has answered, so a
job whose server is gone ends soon, and a later run asks for what is missing.

Some servers answer one question at a time and let the others wait, as small ones do on a laptop. So each time limit
that passes halves the number of requests under way, and answers raise it again, slowly.

Reasoning is never part of an answer. Servers send it in a field of its own, between `<think>` and `</think>`, or before
a lone `</think>` when the chat template has already opened the block (vLLM without `--reasoning-parser`).
"""

import functools
import json
import math
import random
import re
import ssl
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import accumulate
from threading import Condition, Lock
from typing import Any

import httpx

from curation.errors import CannotScore
from curation.fetch.pace import retry_after
from curation.scorers.captions._reasoning import CLOSE, OPEN, without_reasoning

PATIENCE_S = 600.0
"""Pauses of one question, added up: a server that loads a large model again is back by then."""
_LONGEST_PAUSE_S = 60.0
_BUSY = (408, 409, 425, 429)
_FAILURES = 3  # of one question, after which the server is taken at its word
_MORE = 0.1  # of a request more under way, for as many answers as there are requests under way
_PROBE = [{"role": "user", "content": [{"type": "text", "text": "Reply with the word OK."}]}]
_PROBE_TOKENS = 1024
_ONLY_REASONING = (
    "the model's reasoning left no answer; raise models.chat.tokens (or max_completion_tokens in models.chat.extra), "
    "or turn reasoning off in models.chat.extra (vLLM, SGLang: {chat_template_kwargs: {enable_thinking: false}})"
)
_WORD = re.compile(r"\w")
_SAID = 200  # characters of a server's own words that are kept


@dataclass(frozen=True)
class ChatServer:
    """Where a model is, and how it is asked.

    Attributes:
        base_url: up to and with `/v1`, as servers print it.
        model: as the server calls it.
        key: sent as a bearer token; never printed, stored or compared.
        key_name: the environment variable that it comes from.
        requests: under way at once, at most.
        timeout_s: of one request.
        extra: more keys of the request's body; None takes one away.
    """

    base_url: str
    model: str
    key: str | None = field(default=None, repr=False, compare=False)
    key_name: str | None = None
    requests: int = 8
    timeout_s: float = 120.0
    extra: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Answer:
    """What the model wrote, whether it was stopped before it was done, and the tokens that were read and written.

    Attributes:
        first_tokens: the most likely ones after any reasoning, with their probabilities, if they were asked for and
            the server gives them.
    """

    text: str
    cut_off: bool
    tokens_in: int
    tokens_out: int
    first_tokens: tuple[tuple[str, float], ...] = ()


class _Busy(Exception):
    """Not now. `pause_s`: how long not, where the server says so. `mine`: it may be this question that it fails at."""

    def __init__(self, reason: str, pause_s: float | None = None, *, mine: bool = False) -> None:
        super().__init__(reason)
        self.pause_s, self.mine = pause_s, mine


@functools.cache
def _trusted() -> ssl.SSLContext:
    """The certificates that servers are checked by: reading them takes longer than many an answer."""
    return httpx.create_ssl_context()


def _first_tokens(choice: Mapping[str, Any], text: str) -> tuple[tuple[str, float], ...]:
    """The candidates for the answer's first word. Servers list the tokens of the reasoning before it too."""
    steps = (choice.get("logprobs") or {}).get("content") or []
    tokens = [each.get("token") or "" for each in steps]
    written, answer = "".join(tokens), without_reasoning(text) or ""
    start = written.rfind(answer) if answer else -1
    if start < 0 or CLOSE in written:
        start = len(written) - len(written.rpartition(CLOSE)[2])
    ends = accumulate(map(len, tokens))
    words = (step for step, token, end in zip(steps, tokens, ends, strict=True) if end > start and _WORD.search(token))
    first = next(words, steps[0] if steps else {})
    return tuple((each["token"], math.exp(each["logprob"])) for each in first.get("top_logprobs") or ())


class ChatClient:
    """Questions to one model; threads may share it."""

    def __init__(self, server: ChatServer) -> None:
        self._server = server
        headers = {"Authorization": f"Bearer {server.key}"} if server.key else {}
        limits = httpx.Limits(max_connections=None)
        self._http = httpx.Client(headers=headers, timeout=server.timeout_s, limits=limits, verify=_trusted())
        self._gone = False
        self._template_reasons: bool | None = None
        self._probing = Lock()
        self._places, self._allowed, self._under_way = Condition(), float(server.requests), 0

    def ask(self, messages: Sequence[Mapping[str, Any]], *, patience_s: float = PATIENCE_S, **options: Any) -> Answer:
        """The model's answer.

        Args:
            messages: as the interface has them.
            patience_s: how long to wait, in all, for a server that does not answer.
            options: more keys of the body (`max_tokens`, `temperature`).

        Raises:
            CannotScore: `server_...` and what the server said.
        """
        body = {"model": self._server.model, "messages": list(messages), **options, **self._server.extra}
        body = {key: value for key, value in body.items() if value is not None}
        waited, pause, failures = 0.0, 1.0, 0
        while True:
            try:
                answer = self._post(body)
                self._gone = False
                return self._without_reasoning(answer, body)
            except _Busy as busy:
                failures += busy.mine
                left = 0.0 if self._gone or failures == _FAILURES else patience_s - waited
                wanted = pause * random.uniform(0.5, 1.0) if busy.pause_s is None else busy.pause_s
                if wanted > left:
                    self._gone = self._gone or not busy.mine
                    raise CannotScore(str(busy), f"{self._server.base_url}: {busy}") from None
            time.sleep(wanted)
            waited, pause = waited + wanted, min(2 * pause, _LONGEST_PAUSE_S)

    def models(self) -> list[str]:
        """The models that the server offers; none where it does not say."""
        try:
            listed = self._http.get(f"{self._server.base_url}/models").json()["data"]
            return [str(each["id"]) for each in listed]
        except (httpx.HTTPError, ValueError, KeyError, TypeError):
            return []

    def _without_reasoning(self, answer: Answer, body: Mapping[str, Any]) -> Answer:
        """Raises CannotScore when the model never got past its reasoning."""
        text, closed = without_reasoning(answer.text), CLOSE in answer.text
        if text is None or (answer.cut_off and (not text or (not closed and self._starts_reasoning(body)))):
            raise CannotScore("server_reasoning: no answer within the token limit", _ONLY_REASONING)
        return replace(answer, text=text)

    def _starts_reasoning(self, body: Mapping[str, Any]) -> bool:
        """Whether the chat template opens the reasoning block. Truncated reasoning then has no tag at all and looks
        like a truncated caption, so one trivial request finds out."""
        with self._probing:
            if self._template_reasons is None:
                limits = {key: _PROBE_TOKENS for key in ("max_tokens", "max_completion_tokens") if key in body}
                try:
                    text = self._post({**body, **limits, "messages": _PROBE}).text
                except (_Busy, CannotScore):
                    text = ""  # the answer is still flagged as cut off
                self._template_reasons = CLOSE in text and OPEN not in text
            return self._template_reasons

    def _post(self, body: Mapping[str, Any]) -> Answer:
        try:
            with self._place():
                response = self._http.post(f"{self._server.base_url}/chat/completions", json=body)
        except httpx.TimeoutException:
            raise _Busy(f"server_timeout: no answer within {self._server.timeout_s:g} s", mine=True) from None
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise _Busy(f"server_unreachable: {error or type(error).__name__}") from None
        if response.is_error and "insufficient_quota" in response.text:  # a 429 that waiting does not cure
            reason = f"server_refused: insufficient_quota: {self._said(response)}"
            raise CannotScore(reason, f"{self._server.base_url}: {reason}")
        if response.status_code in _BUSY or response.status_code >= 500:
            mine = response.status_code == 500
            said = f"{'server_error' if mine else 'server_busy'}: {self._said(response)}"
            raise _Busy(said, retry_after(response.headers), mine=mine)
        if response.status_code != 200:
            reason = f"server_refused: {self._said(response)}"
            raise CannotScore(reason, f"{self._server.base_url}: {reason}")
        try:
            data = response.json()
            choice, usage = data["choices"][0], data.get("usage") or {}
            message = choice["message"]
            text = (message.get("content") or message.get("refusal") or "").strip()
            read, written = (int(usage.get(f"{which}_tokens") or 0) for which in ("prompt", "completion"))
            return Answer(text, choice.get("finish_reason") == "length", read, written, _first_tokens(choice, text))
        except (ValueError, KeyError, IndexError, TypeError, AttributeError):
            reason = f"server_refused: no answer of the chat API: {response.text[:_SAID]!r}"
            raise CannotScore(reason, f"{self._server.base_url}: {reason}") from None

    @contextmanager
    def _place(self) -> Iterator[None]:
        """One of the requests that may be under way now."""
        with self._places:
            self._places.wait_for(lambda: self._under_way < int(self._allowed))
            self._under_way += 1
        late = False
        try:
            yield
        except httpx.TimeoutException:
            late = True
            raise
        finally:
            with self._places:
                more = min(self._allowed + _MORE / self._allowed, self._server.requests)
                self._allowed = max(self._allowed / 2, 1.0) if late else more
                self._under_way -= 1
                self._places.notify_all()

    def _said(self, response: httpx.Response) -> str:
        """Status and the server's own words, on one line and without the key, which some repeat."""
        text = response.text
        try:
            error = json.loads(text)
            error = error.get("error", error.get("detail", error)) if isinstance(error, dict) else error
            text = str(error.get("message", error) if isinstance(error, dict) else error)
        except ValueError:
            pass
        if self._server.key:
            text = text.replace(self._server.key, "***")
        return f"{response.status_code} {' '.join(text.split())[:_SAID]}".strip()

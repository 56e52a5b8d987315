"""One question to a model behind the chat API that vLLM, SGLang, Ollama, llama.cpp and hosted services have in common.

    POST {base_url}/chat/completions  {"model", "messages", ...} -> {"choices": [{"message", "finish_reason"}], "usage"}

A request that a server is too busy for, or that does not reach it, goes to another one. Without another, it is repeated
when the server says so (`Retry-After`), or after a pause that doubles each time.
Whoever has waited in vain once does not wait again until the server has answered, so a
job whose server is gone ends soon, and a later run asks for what is missing.

`_routing` chooses the server, and how many requests are under way.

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
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate
from queue import SimpleQueue
from threading import Lock
from typing import Any, TypeVar

import httpx

from curation.errors import CannotScore
from curation.fetch.pace import retry_after
from curation.scorers.captions._reasoning import CLOSE, OPEN, without_reasoning
from curation.scorers.captions._routing import Request, Router

_T = TypeVar("_T")
Tokens = tuple[tuple[str, float], ...]
"""Candidates for a token, with their probabilities."""

PATIENCE_S = 600.0
"""Pauses of one question, added up: a server that loads a large model again is back by then."""
_LONGEST_PAUSE_S = 60.0
_LONGEST_RECONNECT_S = 15.0  # a server that is down is not burdened by a try, and idles until the next one
_BUSY = (408, 409, 425, 429)
_OVERLOADED = (429, 504, 529)
_FAILURES = 3  # of one question, after which the server is taken at its word
_CONNECT_S = 10.0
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
        replicas: the addresses of further servers with the same model.
    """

    base_url: str
    model: str
    key: str | None = field(default=None, repr=False, compare=False)
    key_name: str | None = None
    requests: int = 8
    timeout_s: float = 120.0
    extra: Mapping[str, Any] = field(default_factory=dict)
    replicas: tuple[str, ...] = ()

    @property
    def urls(self) -> tuple[str, ...]:
        return self.base_url, *self.replicas


@dataclass(frozen=True)
class Answer:
    """What the model wrote, whether it was stopped before it was done, and the tokens that were read and written.

    Attributes:
        first_tokens: the most likely ones after any reasoning, with their probabilities, if they were asked for and
            the server gives them.
        steps: each token that was written, reasoning included, with the candidates for it.
    """

    text: str
    cut_off: bool
    tokens_in: int
    tokens_out: int
    first_tokens: Tokens = ()
    steps: tuple[tuple[str, Tokens], ...] = field(default=(), repr=False)

    def candidates(self, after: str = "") -> Tokens:
        """Those for the answer's first word after this regular expression."""
        tokens = [token for token, _ in self.steps]
        written = "".join(tokens)
        start = written.rfind(self.text) if self.text else -1
        if start < 0 or CLOSE in written:
            start = len(written) - len(written.rpartition(CLOSE)[2])
        found = re.compile(after).search(written, start)
        word = found and _WORD.search(written, found.end())
        if not word:
            return self.steps[0][1] if self.steps and not after else ()
        return self.steps[bisect_right(list(accumulate(map(len, tokens))), word.start())][1]


class _Busy(Exception):
    """Not now.

    Attributes:
        pause_s: how long not, where the server says so.
        mine: it may be this question that the server fails at.
        overloaded: fewer requests at once would help.
    """

    def __init__(
        self, reason: str, pause_s: float | None = None, *, mine: bool = False, overloaded: bool = False
    ) -> None:
        super().__init__(reason)
        self.pause_s, self.mine, self.overloaded, self.url = pause_s, mine, overloaded, ""


@functools.cache
def _trusted() -> ssl.SSLContext:
    """The certificates that servers are checked by: reading them takes longer than many an answer."""
    return httpx.create_ssl_context()


def _steps(choice: Mapping[str, Any]) -> tuple[tuple[str, Tokens], ...]:
    def candidates(step: Mapping[str, Any]) -> Tokens:
        return tuple((each["token"], math.exp(each["logprob"])) for each in step.get("top_logprobs") or ())

    steps = (choice.get("logprobs") or {}).get("content") or []
    return tuple((step.get("token") or "", candidates(step)) for step in steps)


class ChatClient:
    """Questions to one model, on any of its servers; threads may share it."""

    def __init__(self, server: ChatServer) -> None:
        self._server = server
        headers = {"Authorization": f"Bearer {server.key}"} if server.key else {}
        # A connection for each request: a Kubernetes service chooses the replica when a connection is opened.
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=0)
        timeout = httpx.Timeout(server.timeout_s, connect=min(_CONNECT_S, server.timeout_s))
        self._http = httpx.Client(headers=headers, timeout=timeout, limits=limits, verify=_trusted())
        self._gone, self._unreachable = False, set[str]()
        self._template_reasons: bool | None = None
        self._probing = Lock()
        self._router, self._routing = Router(server.urls, server.requests, server.timeout_s), Lock()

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
        return self._without_reasoning(self._repeated(lambda url: self._post(url, body), patience_s), body)

    def models(self) -> list[str]:
        """The models that the server offers; none where it does not say."""
        try:
            return [str(each.get("id")) for each in self._repeated(self._list_models, 0.0)]
        except CannotScore:
            return []

    def engine(self, patience_s: float = PATIENCE_S) -> str:
        """What the server calls itself, such as `vllm`; empty where it does not say. Raises CannotScore."""
        listed = self._repeated(self._list_models, patience_s)
        return next((str(each.get("owned_by")) for each in listed if each.get("id") == self._server.model), "")

    def take_unreachable(self) -> list[str]:
        """Return those of several servers that a request has not reached since the last call."""
        return [self._unreachable.pop() for _ in range(len(self._unreachable))]

    def _repeated(self, send: Callable[[str], _T], patience_s: float) -> _T:
        """Call `send` with a server's address until it succeeds. Raises CannotScore."""
        waited, pause, failures, others = 0.0, 1.0, 0, len(self._server.replicas)
        is_repeat = False
        while True:
            try:
                answer = self._routed(send, first=is_repeat)
                self._gone = False
                return answer
            except _Busy as busy:
                is_repeat = True
                failures += busy.mine
                if self._server.replicas and str(busy).startswith("server_unreachable"):
                    self._unreachable.add(busy.url)
                if others and failures < _FAILURES and self._router.working(time.monotonic()):
                    others -= 1
                    continue
                pause = min(pause, _LONGEST_PAUSE_S if busy.overloaded else _LONGEST_RECONNECT_S)
                left = 0.0 if self._gone else patience_s - waited
                wanted = pause * random.uniform(0.5, 1.0) if busy.pause_s is None else busy.pause_s
                if wanted > left or failures >= _FAILURES:
                    self._gone = self._gone or not busy.mine
                    raise CannotScore(str(busy), f"{busy.url}: {busy}") from None
            time.sleep(wanted)
            waited, pause = waited + wanted, 2 * pause

    def _routed(self, send: Callable[[str], _T], *, first: bool = False) -> _T:
        """Wait until a server has room, call `send` with its address, and tell the router how that went."""
        granted = SimpleQueue[Request]()
        with self._routing:
            self._router.enqueue(granted.put, time.monotonic(), first=first)
        request = granted.get()
        tokens, failure = None, None
        try:
            answer = send(request.server.url)
            tokens = answer.tokens_out if isinstance(answer, Answer) else None
            return answer
        except _Busy as busy:
            failure, busy.url = busy, request.server.url
            raise
        finally:
            with self._routing:
                if failure:
                    self._router.failed(request, time.monotonic(), overloaded=failure.overloaded)
                else:
                    self._router.answered(request, time.monotonic(), tokens)

    def _without_reasoning(self, answer: Answer, body: Mapping[str, Any]) -> Answer:
        """Raises CannotScore when the model never got past its reasoning."""
        text, closed = without_reasoning(answer.text), CLOSE in answer.text
        if text is None or (answer.cut_off and (not text or (not closed and self._starts_reasoning(body)))):
            raise CannotScore("server_reasoning: no answer within the token limit", _ONLY_REASONING)
        answer = replace(answer, text=text)
        return replace(answer, first_tokens=answer.candidates())

    def _starts_reasoning(self, body: Mapping[str, Any]) -> bool:
        """Whether the chat template opens the reasoning block. Truncated reasoning then has no tag at all and looks
        like a truncated caption, so one trivial request finds out."""
        with self._probing:
            if self._template_reasons is None:
                limits = {key: _PROBE_TOKENS for key in ("max_tokens", "max_completion_tokens") if key in body}
                try:
                    text = self._routed(lambda url: self._post(url, {**body, **limits, "messages": _PROBE})).text
                except (_Busy, CannotScore):
                    text = ""  # the answer is still flagged as cut off
                self._template_reasons = CLOSE in text and OPEN not in text
            return self._template_reasons

    def _list_models(self, url: str) -> list[Mapping[str, Any]]:
        try:
            return [dict(each) for each in self._request("GET", url, "models").json()["data"]]
        except (CannotScore, ValueError, KeyError, TypeError):
            return []
        except _Busy as busy:
            if busy.mine and not busy.overloaded:  # it runs, and fails at this route
                return []
            raise

    def _post(self, url: str, body: Mapping[str, Any]) -> Answer:
        response = self._request("POST", url, "chat/completions", body)
        try:
            data = response.json()
            choice, usage = data["choices"][0], data.get("usage") or {}
            message = choice["message"]
            text = (message.get("content") or message.get("refusal") or "").strip()
            read, written = (int(usage.get(f"{which}_tokens") or 0) for which in ("prompt", "completion"))
            return Answer(text, choice.get("finish_reason") == "length", read, written, steps=_steps(choice))
        except (ValueError, KeyError, IndexError, TypeError, AttributeError):
            reason = f"server_refused: no answer of the chat API: {response.text[:_SAID]!r}"
            raise CannotScore(reason, f"{url}: {reason}") from None

    def _request(self, method: str, url: str, route: str, body: Mapping[str, Any] | None = None) -> httpx.Response:
        try:
            response = self._http.request(method, f"{url}/{route}", json=body)
        except (httpx.ReadTimeout, httpx.WriteTimeout):
            late = f"server_timeout: no answer within {self._server.timeout_s:g} s"
            raise _Busy(late, mine=True, overloaded=True) from None
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise _Busy(f"server_unreachable: {error or type(error).__name__}") from None
        if response.is_error and "insufficient_quota" in response.text:  # a 429 that waiting does not cure
            reason = f"server_refused: insufficient_quota: {self._said(response)}"
            raise CannotScore(reason, f"{url}: {reason}")
        if response.status_code in _BUSY or response.status_code >= 500:
            mine = response.status_code == 500
            said = f"{'server_error' if mine else 'server_busy'}: {self._said(response)}"
            raise _Busy(said, retry_after(response.headers), mine=mine, overloaded=response.status_code in _OVERLOADED)
        if response.status_code != 200:
            reason = f"server_refused: {self._said(response)}"
            raise CannotScore(reason, f"{url}: {reason}")
        return response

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

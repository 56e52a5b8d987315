"""One question to a model behind the chat API that vLLM, SGLang, Ollama, llama.cpp and hosted services have in common.

    POST {base_url}/chat/completions  {"model", "messages", ...} -> {"choices": [{"message", "finish_reason"}], "usage"}

A request that fails or is refused goes to another server. Without another, it is repeated after a pause that doubles
each time, or later if the server says so (`Retry-After`). `_attempts` says when a failure stands.
Whoever has waited in vain once does not wait again until the server has answered, so a
job whose server is gone ends soon, and a later run asks for what is missing.

`_routing` chooses the server, and how many requests are under way.

Reasoning is never part of an answer. Servers send it in a field of its own, between `<think>` and `</think>`, or before
a lone `</think>` when the chat template has already opened the block (vLLM without `--reasoning-parser`).
"""

import functools
import json
import math
import re
import ssl
import time
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from typing import Any

import httpx

from curation.errors import CannotScore
from curation.fetch.pace import retry_after
from curation.scorers.captions._attempts import Attempts, Cause, Failure
from curation.scorers.captions._reasoning import CLOSE, OPEN, without_reasoning
from curation.scorers.captions._routing import Request, Router

Tokens = tuple[tuple[str, float], ...]
"""Candidates for a token, with their probabilities."""

PATIENCE_S = 600.0
"""Pauses of one question, added up: a server that loads a large model again is back by then."""
_BUSY = (408, 409, 425, 429)
_OVERLOADED = (429, 504, 529)
_BAD_REQUEST = (400, 413, 415, 422, 451)  # any other refusal is not about what the request holds
# Finish reasons. vLLM has `length`, `repetition`, `abort` and `error`, and SGLang also has `content_filter`.
_STOPPED = re.compile("length|max_|repetition|_call")
_FILTERED = re.compile("filter|refus|safety|sensitive|recitation|prohibited|block|guardrail")
_ABORTED = re.compile("abort|error|cancel|timeout|insufficient")
_TELLING_STRIKES, _TELLING_BUSY_S = 3, 60.0  # without a good answer, after which a server is named
_CHECK_S = 2.0  # between two looks at whether a server hangs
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
        no_key: why there is none, although the spec names one.
        requests: under way at once, at most.
        timeout_s: of one request.
        extra: more keys of the request's body; None takes one away.
        replicas: the addresses of further servers with the same model.
    """

    base_url: str
    model: str
    key: str | None = field(default=None, repr=False, compare=False)
    no_key: str | None = field(default=None, compare=False)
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
        refused: the server has marked it as a refusal, or has filtered it.
    """

    text: str
    cut_off: bool
    tokens_in: int
    tokens_out: int
    first_tokens: Tokens = ()
    steps: tuple[tuple[str, Tokens], ...] = field(default=(), repr=False)
    refused: bool = False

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


@functools.cache
def _trusted() -> ssl.SSLContext:
    """The certificates that servers are checked by: reading them takes longer than many an answer."""
    return httpx.create_ssl_context()


def _steps(choice: Mapping[str, Any]) -> tuple[tuple[str, Tokens], ...]:
    def candidates(step: Mapping[str, Any]) -> Tokens:
        return tuple((each["token"], math.exp(each["logprob"])) for each in step.get("top_logprobs") or ())

    steps = (choice.get("logprobs") or {}).get("content") or []
    return tuple((step.get("token") or "", candidates(step)) for step in steps)


def _answer(data: Mapping[str, Any]) -> Answer:
    """Raises Failure if the server has given up on it, and what indexing raises if it has another form."""
    choice, usage = data["choices"][0], data.get("usage") or {}
    message, finish = choice.get("message") or {}, str(choice.get("finish_reason")).lower()
    content, refusal = message.get("content"), message.get("refusal")
    if isinstance(content, list):  # reasoning and refusals are parts of other types
        refusal = refusal or "".join(part.get("refusal") or "" for part in content)
        content = "".join(part["text"] for part in content if part.get("type") == "text")
    if _ABORTED.search(finish):
        raise Failure(f"server_error: it stopped the answer with the finish reason {finish!r}", "error")
    return Answer(
        text=(refusal or content or "").strip(),
        cut_off=bool(_STOPPED.search(finish)),
        tokens_in=int(usage.get("prompt_tokens") or 0),
        tokens_out=int(usage.get("completion_tokens") or 0),
        steps=_steps(choice),
        refused=bool(refusal or _FILTERED.search(finish)),
    )


class ChatClient:
    """Questions to one model, on any of its servers; threads may share it."""

    def __init__(self, server: ChatServer) -> None:
        self._server = server
        headers = {"Authorization": f"Bearer {server.key}"} if server.key else {}
        # A connection for each request: a Kubernetes service chooses the replica when a connection is opened.
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=0)
        timeout = httpx.Timeout(server.timeout_s, connect=min(_CONNECT_S, server.timeout_s))
        self._http = httpx.Client(headers=headers, timeout=timeout, limits=limits, verify=_trusted())
        self._gone = False
        self._faults: dict[str, str] = {}
        self._template_reasons: bool | None = None
        self._probing = Lock()
        self._router, self._routing = Router(server.urls, server.requests, server.timeout_s), Lock()

    def ask(
        self,
        messages: Sequence[Mapping[str, Any]],
        *,
        patience_s: float = PATIENCE_S,
        attempts: Attempts | None = None,
        **options: Any,
    ) -> Answer:
        """The model's answer.

        Args:
            messages: as the interface has them.
            patience_s: how long to wait, in all, for a server that does not answer.
            attempts: the earlier ones at this question. The caller then tells `judge` what the answer was worth.
            options: more keys of the body (`max_tokens`, `temperature`).

        Raises:
            CannotScore: `server_...` and what the server said.
        """
        body = {"model": self._server.model, "messages": list(messages), **options, **self._server.extra}
        body = {key: value for key, value in body.items() if value is not None}
        so_far = attempts or Attempts()
        answer = self._repeated(lambda url: self._post(url, body), patience_s, so_far)
        if attempts is None:
            self.judge(so_far, None)
        return self._without_reasoning(answer, body)

    def judge(self, attempts: Attempts, flaw: str | None) -> None:
        """Note the flaw of the last answer. A good one shows that the other servers that were asked are at fault."""
        url, attempts.answered_by = attempts.answered_by, None
        if url is None:
            return
        with self._routing:
            self._router.judged(url, time.monotonic(), is_good=flaw is None)
        if flaw:
            attempts.failures.append(Failure(f"bad answers: {flaw}", "bad_answer", url=url))
        else:
            self._blame(attempts, url)

    def models(self) -> list[str]:
        """The models that the server offers; none where it does not say."""
        try:
            return [str(each.get("id")) for each in self._repeated(self._list_models, 0.0, Attempts())]
        except CannotScore:
            return []

    def engine(self, patience_s: float = PATIENCE_S) -> str:
        """What the server calls itself, such as `vllm`; empty where it does not say. Raises CannotScore."""
        attempts = Attempts()
        listed = self._repeated(self._list_models, patience_s, attempts)
        self._blame(attempts, attempts.answered_by)
        return next((str(each.get("owned_by")) for each in listed if each.get("id") == self._server.model), "")

    def take_faults(self) -> dict[str, str]:
        """Return the servers that have failed where another one succeeded since the last call, each with a reason."""
        with self._routing:
            faults, self._faults = self._faults, {}
        return faults

    def _blame(self, attempts: Attempts, succeeded: str | None) -> None:
        with self._routing:
            for failure in attempts.failures:
                if failure.url != succeeded and self._is_servers_fault(failure):
                    self._faults.setdefault(failure.url, str(failure))

    def _is_servers_fault(self, failure: Failure) -> bool:
        """One bad answer among good ones proves nothing, because the second question was another."""
        server = self._router.servers[failure.url]
        if failure.cause == "busy":
            return not server.under_way and time.monotonic() - server.good_at > _TELLING_BUSY_S
        if failure.cause != "bad_answer":
            return True
        is_only_answer = server.good_at == -math.inf and not server.under_way
        return server.strikes >= _TELLING_STRIKES or is_only_answer or str(failure).endswith("nonsense")

    def _repeated[T](self, send: Callable[[str], T], patience_s: float, attempts: Attempts) -> T:
        """Call `send` with a server's address until it succeeds. Raises CannotScore."""
        began, others = time.monotonic(), len(self._server.replicas)
        while True:
            try:
                answer = self._routed(send, attempts)
                self._gone = False
                return answer
            except Failure as failure:
                attempts.failures.append(failure)
                answers_others = self._router.servers[failure.url].good_at > began
                is_final = attempts.is_final(len(self._server.urls), answers_others=answers_others)
                if others and not is_final and self._router.working(time.monotonic()):
                    others -= 1
                    continue
                pause_s = attempts.next_pause_s()
                if is_final or self._gone or attempts.waited_s + pause_s > patience_s:
                    is_gone = failure.cause in ("busy", "down", "refuses_all") and not answers_others
                    if is_gone and patience_s:
                        self._gone = True
                    raise CannotScore(str(failure), f"{failure.url}: {failure}") from None
            time.sleep(pause_s)
            attempts.waited_s += pause_s

    def _routed[T](self, send: Callable[[str], T], attempts: Attempts) -> T:
        """Wait until a server has room, call `send` with its address, and tell the router how that went."""
        granted = SimpleQueue[Request]()
        with self._routing:
            is_repeat = bool(attempts.failures)
            self._router.enqueue(granted.put, time.monotonic(), first=is_repeat, avoid=attempts.to_avoid())
        request = granted.get()
        tokens, failure = None, None
        try:
            # A question leaves a silent server only once, since it may be the question that takes long.
            answer = self._awaited(send, request, may_leave=not attempts.servers("silent"))
            tokens = answer.tokens_out if isinstance(answer, Answer) else None
            attempts.answered_by = request.server.url
            return answer
        except Failure as error:
            failure, error.url = error, request.server.url
            raise
        finally:
            with self._routing:
                if failure:
                    is_strike = failure.cause != "busy"
                    self._router.failed(request, time.monotonic(), overloaded=failure.overloaded, is_strike=is_strike)
                else:
                    self._router.answered(request, time.monotonic(), tokens)

    def _awaited[T](self, send: Callable[[str], T], request: Request, *, may_leave: bool) -> T:
        """Call `send` in a thread of its own, because a request cannot be interrupted. Raises what it raises."""
        outcomes = SimpleQueue[T | Exception]()

        def run() -> None:
            try:
                outcomes.put(send(request.server.url))
            except Exception as error:  # the waiting thread raises it
                outcomes.put(error)

        Thread(target=run, daemon=True).start()
        while time.monotonic() - request.sent_at < self._server.timeout_s + _CHECK_S:  # a server may trickle for ever
            try:
                outcome = outcomes.get(timeout=_CHECK_S)
            except Empty:
                if may_leave and self._router.hangs(request, time.monotonic()):
                    raise Failure("server_timeout: it has stopped answering", "silent", overloaded=True) from None
                continue
            if isinstance(outcome, Exception):
                raise outcome
            return outcome
        raise self._timeout()

    def _timeout(self) -> Failure:
        return Failure(f"server_timeout: no answer within {self._server.timeout_s:g} s", "error", overloaded=True)

    def _without_reasoning(self, answer: Answer, body: Mapping[str, Any]) -> Answer:
        """Raises CannotScore when the model never got past its reasoning."""
        text = without_reasoning(answer.text)
        closed = text != answer.text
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
                probe = {**body, **limits, "messages": _PROBE}
                try:
                    text = self._repeated(lambda url: self._post(url, probe), 0.0, Attempts()).text
                except CannotScore:
                    text = ""  # the answer is still flagged as cut off
                self._template_reasons = CLOSE in text and OPEN not in text
            return self._template_reasons

    def _list_models(self, url: str) -> list[Mapping[str, Any]]:
        try:
            return [dict(each) for each in self._request("GET", url, "models").json()["data"]]
        except ValueError, KeyError, TypeError:
            return []
        except Failure as failure:
            if failure.cause in ("busy", "down") or failure.overloaded:
                raise
            return []  # it runs, and fails at this route

    def _post(self, url: str, body: Mapping[str, Any]) -> Answer:
        response = self._request("POST", url, "chat/completions", body)
        try:
            return _answer(response.json())
        except ValueError, KeyError, IndexError, TypeError, AttributeError:
            raise Failure(f"server_refused: no answer of the chat API: {self._said(response)}", "refuses_all") from None

    def _request(self, method: str, url: str, route: str, body: Mapping[str, Any] | None = None) -> httpx.Response:
        try:
            response = self._http.request(method, f"{url}/{route}", json=body)
        except httpx.ReadTimeout, httpx.WriteTimeout:
            raise self._timeout() from None
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise Failure(f"server_unreachable: {error or type(error).__name__}", "down") from None
        if response.status_code != 200:
            raise self._failure(response)
        return response

    def _failure(self, response: httpx.Response) -> Failure:
        status, said, pause_s = response.status_code, self._said(response), retry_after(response.headers)
        if "insufficient_quota" in response.text:  # a 429 that waiting does not cure
            return Failure(f"server_refused: insufficient_quota: {said}", "refuses_all")
        if status in _BUSY or status > 500:
            cause: Cause = "busy" if status in _BUSY else "down"
            return Failure(f"server_busy: {said}", cause, pause_s=pause_s, overloaded=status in _OVERLOADED)
        if status not in (*_BAD_REQUEST, 500):
            return Failure(f"server_refused: {said}", "refuses_all")
        advice = advice_for(said, [key for key, value in self._server.extra.items() if value is not None])
        if advice:
            said = f"{said} ({advice})"
        if status == 500:
            return Failure(f"server_error: {said}", "error", pause_s=pause_s)
        return Failure(f"server_refused: {said}", "setting" if advice else "refuses_this")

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


# ----------------------------------------------------------------------------------------------------------------------
# Which of our settings a server's refusal is about.

NO_VIDEO = "set models.chat.video to false"
_ADVICE = (
    (
        r"at most 0 image|not a multimodal|(not support|no support|unsupported).{0,20}"
        r"(image|vision)|image.{0,20}(not|only) supported",
        "set models.chat.model to a model that takes images",
    ),
    (
        r"(at most|too many|more than|number of|up to|maximum of|only|single|multiple).{0,20}image"
        r"|images?.{0,20}(count|limit|per )",
        "lower models.chat.frames",
    ),
    (
        r"(unsupported|not supported).*max_completion_tokens",
        "set models.chat.extra to {max_tokens: null, max_completion_tokens: 4000}",
    ),
    (
        r"context (length|size|window)|max(imum|_)?.(model|allowed).len|too long",
        "lower models.chat.frames, models.chat.size or models.chat.tokens",
    ),
    (r"max_(new_|completion_)?tokens", "change models.chat.tokens, or set models.chat.extra to {max_tokens: null}"),
    (r"^413|too large|pixels", "lower models.chat.frames or models.chat.size"),
    (r"temperature", "change models.chat.temperature, or set models.chat.extra to {temperature: null}"),
    (r"logprobs", "a question under concepts needs a server that gives log-probabilities"),
    (r"response_format|json_schema", "set models.chat.extra to {response_format: null}"),
    (r"video_url|0 video|no video|video.{0,20}support|support.{0,20}video", NO_VIDEO),
)


def advice_for(said: str, extra: list[str]) -> str | None:
    """Return what to change, given the server's status and words, and the keys that `models.chat.extra` adds."""
    for key in extra:
        if re.search(rf"\b{re.escape(key)}\b", said):
            return f"change or remove models.chat.extra.{key}"
    for pattern, advice in _ADVICE:
        if re.search(pattern, said, re.IGNORECASE):
            return advice
    return None

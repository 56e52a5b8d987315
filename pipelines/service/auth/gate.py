"""Which requests are let in, and as whom: one ASGI layer around everything that the service serves.

A request brings a bearer token or the cookie of a session, and has that token's role. On a loopback address it may
bring neither until the first token is made, and may then do everything. A browser's request must come from the
service's own pages (Origin, Sec-Fetch-Site): a page from elsewhere that makes the user's browser send something is
refused, WebSockets included. So is a body that is too large.
"""

import re
import time
from collections import defaultdict, deque
from http import HTTPStatus
from urllib.parse import quote

from starlette.datastructures import Headers
from starlette.requests import Request, cookie_parser
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from pipelines.dashboard.common.body_limit import BodyLimit, Limit
from pipelines.dashboard.common.proxy import is_own_origin, own_path
from pipelines.service.auth.tokens import Principal, TokenStore

COOKIE = "clipmill_session"
LOCAL = Principal("local", "admin")
_PUBLIC = ("/api/health", "/login")
SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
_FAILURES, _WINDOW_S = 10, 60.0
BODY_BYTES = 1 << 20
_BODY_LIMITS = {
    "/login": Limit(1 << 16, "that is too long for a token"),
    "/api/runs": Limit(2 * BODY_BYTES, "name the shards' folder instead of them all"),  # JSON escapes the run file
    "/api/samples": Limit(BODY_BYTES, "send a smaller image"),
    "/api": Limit(BODY_BYTES, "name a list of inputs instead of them all"),
}
_UPLOAD = re.compile(r"PUT /api/jobs/[^/]+/(uploads|photos)|POST /api/uploads/match")
_CLOSE = {"type": "websocket.close", "code": 1008, "reason": "not allowed"}
_HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "SAMEORIGIN",
    "Referrer-Policy": "same-origin",
    "Content-Security-Policy": "frame-ancestors 'self'; object-src 'none'; base-uri 'self'",
}


class Failures:
    """Counts wrong tokens per client address. A right token is never turned away, so nobody can lock others out."""

    def __init__(self) -> None:
        self._at: defaultdict[str, deque[float]] = defaultdict(deque)

    def note(self, client: str) -> int:
        """Count one more. Returns the seconds to wait; 0 while there were few."""
        now = time.monotonic()
        if len(self._at) > 10_000:
            self._at.clear()
        times = self._at[client]
        times.append(now)
        while times and now - times[0] > _WINDOW_S:
            times.popleft()
        return 0 if len(times) <= _FAILURES else 1 + int(_WINDOW_S - (now - times[-_FAILURES]))


class Gate:
    """The layer. What is let in finds its `Principal` in `scope["principal"]`."""

    def __init__(
        self, app: ASGIApp, tokens: TokenStore | None, failures: Failures, *, require_token: bool = True
    ) -> None:
        """`tokens` is None where none are checked. Without `require_token`, all are `LOCAL` until one is made."""
        self._require_token = require_token
        self._app, self._tokens, self._failures = BodyLimit(app, _BODY_LIMITS, _is_upload), tokens, failures

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket"):
            await self._app(scope, receive, send)
            return
        answer = self._judge(scope)

        async def dressed(message: Message) -> None:
            if message["type"] == "http.response.start":
                present = {name.lower() for name, _ in message["headers"]}
                more = [(name.lower().encode(), value.encode()) for name, value in _HEADERS.items()]
                message["headers"] = [*message["headers"], *[each for each in more if each[0] not in present]]
            await send(message)

        async def receive_while_allowed() -> Message:
            """A WebSocket can outlast its session and its token, so each of its messages is judged."""
            message = await receive()
            if message["type"] == "websocket.receive" and self._judge(scope) is not None:
                await send(_CLOSE)
                return _CLOSE | {"type": "websocket.disconnect"}
            return message

        if answer is None:
            await self._app(scope, receive_while_allowed, dressed)
        elif scope["type"] == "websocket":
            await receive()
            await send(_CLOSE)
        else:
            await answer(scope, receive, dressed)

    def _judge(self, scope: Scope) -> Response | None:
        """The answer to a request that is not let in; None for one that is."""
        headers = Headers(scope=scope)
        public = own_path(scope) in _PUBLIC
        authorization = headers.get("authorization")
        principal: Principal | None = None
        cookie = _cookie(headers)
        if self._tokens is None or not (self._require_token or self._tokens.is_in_use()):
            principal = LOCAL
        elif authorization is not None:
            kind, _, text = authorization.partition(" ")
            if kind.lower() == "bearer":
                principal = self._tokens.who(text.strip())
            if principal is None:
                return self.refused(scope, "the token is wrong, has expired or was revoked")
        elif cookie:
            principal = self._tokens.who_by_session(cookie)
        if authorization is None and not self._from_here(scope, headers):
            return refusal(403, "the request comes from another site's page")
        if principal is None and not public:
            if scope["type"] == "http" and scope["method"] == "GET" and "text/html" in headers.get("accept", ""):
                query = scope["query_string"].decode("latin-1")
                link = quote(scope["path"]) + (f"?{query}" if query else "")
                return RedirectResponse(f"/login?next={quote(link)}", 303)
            said = "a token is needed: set CLIPMILL_TOKEN, or send Authorization: Bearer ..."
            return refusal(401, said, {"WWW-Authenticate": "Bearer"})
        scope["principal"] = principal
        scope["may_change"] = principal is not None and principal.may("submit")  # `Ownership` narrows it
        return None

    def refused(self, scope: Scope, message: str) -> Response:
        """401, or 429 for a client that has been wrong too often."""
        client = scope.get("client") or ("?", 0)
        wait_s = self._failures.note(client[0])
        if wait_s:
            return refusal(429, f"too many wrong tokens; wait {wait_s} s", {"Retry-After": str(wait_s)})
        return refusal(401, message, {"WWW-Authenticate": "Bearer"})

    def _from_here(self, scope: Scope, headers: Headers) -> bool:
        """Whether a request that needs care comes from the service's own pages, or from no browser at all."""
        if scope["type"] == "http" and scope["method"] in SAFE_METHODS:
            return True
        if (origin := headers.get("origin")) is not None:
            return is_own_origin(scope, origin)
        if (site := headers.get("sec-fetch-site")) is not None:
            return site in ("same-origin", "none")
        return _cookie(headers) is None  # every browser that sends our cookie sends one of the two as well


def principal_of(request: Request) -> Principal:
    """Who a request that was let in comes from."""
    found: Principal = request.scope["principal"]
    return found


def refusal(
    status: int, message: str, headers: dict[str, str] | None = None, faults: dict[str, str] | None = None
) -> JSONResponse:
    """An error as every answer of the service states it."""
    said = {"detail": message or HTTPStatus(status).phrase}
    return JSONResponse(said | ({"faults": faults} if faults else {}), status, headers)


def cookie_path(scope: Scope) -> str:
    """Return the path to which the session is sent. Other applications behind the same proxy do not get it."""
    return scope.get("root_path") or "/"


def _is_upload(scope: Scope) -> bool:
    return _UPLOAD.fullmatch(f"{scope['method']} {own_path(scope)}") is not None


def _cookie(headers: Headers) -> str | None:
    """Unlike `http.cookies`, Starlette reads past the odd cookies of other applications on the same host."""
    return cookie_parser(headers.get("cookie", "")).get(COOKIE)

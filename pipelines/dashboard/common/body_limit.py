"""One ASGI layer limits the body of every request, before a route sees any of it.

Starlette's own limit answers in plain text, while our clients and pages read the sentence in `detail`.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from pipelines.dashboard.common.proxy import own_path


class Limit(NamedTuple):
    """The most bytes of a body, and what to do about a larger one."""

    size: int
    way_out: str


_OF_PAGES = Limit(8 << 20, "select fewer clips at a time")


class BodyLimit:
    """Answers 413 to a body that is too large. The first of `by_path` that begins the request's path applies.

    A request that `is_streamed` passes unread: its route must limit it.
    """

    def __init__(
        self,
        app: ASGIApp,
        by_path: Mapping[str, Limit] | None = None,
        is_streamed: Callable[[Scope], bool] = lambda scope: False,
    ) -> None:
        self._app, self._by_path, self._is_streamed = app, by_path or {}, is_streamed

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or self._is_streamed(scope):
            await self._app(scope, receive, send)
            return
        limit = self._limit_of(own_path(scope))
        body, has_more = bytearray(), True
        while has_more:
            message = await receive()
            if message["type"] == "http.disconnect":
                return
            body += message.get("body", b"")
            has_more = message.get("more_body", False)
            if len(body) > limit.size:
                detail = f"the body is larger than {limit.size} bytes; {limit.way_out}"
                await JSONResponse({"detail": detail}, 413)(scope, receive, send)
                return
        unread: list[Message] = [{"type": "http.request", "body": bytes(body), "more_body": False}]

        async def receive_again() -> Message:
            return unread.pop() if unread else await receive()

        await self._app(scope, receive_again, send)

    def _limit_of(self, path: str) -> Limit:
        return next((limit for start, limit in self._by_path.items() if path.startswith(start)), _OF_PAGES)

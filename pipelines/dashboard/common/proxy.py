"""The pages behind a reverse proxy: the URL at which people reach them, and the ASGI layer that serves it.

Only that URL decides the links, so no header of a request can change them. A proxy may pass on the URL's path or remove
it, and may pass on the host name or use 127.0.0.1.
"""

import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from fastapi import FastAPI, HTTPException, Request
from starlette.datastructures import Headers, MutableHeaders
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.types import ASGIApp, Message, Receive, Scope, Send

_LOCAL_NAMES = ("127.0.0.1", "localhost", "[::1]")
_DEFAULT_PORTS = {"http": 80, "https": 443}
_HOST = re.compile(r"[a-z0-9_.-]+|\[[0-9a-f:.]+\]")
_PATH = re.compile(r"(/(?!\.\.?(/|$))[\w.~@+-]+)*", re.ASCII)  # the same in a URL, a page and a cookie
_OWN_PATH = re.compile(r"/(api|d|r|jobs|train|login|logout|service|static|_nicegui|_nicegui_ws)(?=/|$)")


@dataclass(frozen=True)
class PublicUrl:
    """`origin` is as a browser writes it. `path` has no slash at its end, so it may be empty."""

    origin: str
    host: str
    path: str

    @classmethod
    def parse(cls, text: str) -> PublicUrl:
        """Raises ValueError with the way out."""
        parts = urlsplit(text)
        name = parts.hostname or ""
        host = f"[{name}]" if ":" in name else name
        has_more = parts.query or parts.fragment or "@" in parts.netloc
        if parts.scheme not in _DEFAULT_PORTS or not _HOST.fullmatch(host) or has_more:
            raise ValueError("give the URL as a browser shows it, such as https://example.org/clipmill")
        path = parts.path.rstrip("/")
        if not _PATH.fullmatch(path):
            raise ValueError("its path may have only letters, digits, and / . _ - ~ @ +")
        if own := _OWN_PATH.match(path):  # a request would not show whether the proxy has removed it
            raise ValueError(f"Clipmill has pages of its own at {own[0]}; choose another path, such as /clipmill")
        port = "" if parts.port in (None, _DEFAULT_PORTS[parts.scheme]) else f":{parts.port}"
        return cls(f"{parts.scheme}://{host}{port}", host, path)

    @property
    def is_https(self) -> bool:
        return self.origin.startswith("https:")

    def whole_path(self, path: str) -> str:
        """Return a path of the application as the browser has it."""
        return path if f"{path}/".startswith(f"{self.path}/") else self.path + path

    def __str__(self) -> str:
        return self.origin + self.path


def answer_only_at(app: FastAPI, public: PublicUrl | None) -> None:
    """Refuse other host names than this machine's and the public one, so that no page elsewhere can reach the
    application through a name of its own. Call it after all other middleware is added."""
    if public is None:
        app.add_middleware(TrustedHostMiddleware, allowed_hosts=_LOCAL_NAMES)
        return
    app.add_middleware(_BehindProxy, public=public)
    app.add_middleware(TrustedHostMiddleware, allowed_hosts=[*_LOCAL_NAMES, public.host], www_redirect=False)


def own_path(scope: Scope) -> str:
    """Return the path of a request without that of the public URL."""
    return str(scope["path"]).removeprefix(scope.get("root_path", ""))


def is_at_this_machine(request: Request) -> bool:
    """Return whether the visitor sits at the server. Through a proxy, everybody only seems to."""
    if "public_origin" in request.scope:
        return False
    return request.client is not None and request.client.host in ("127.0.0.1", "::1")


def is_own_origin(scope: Scope, origin: str) -> bool:
    """Whether a request's Origin header is that of the application's own pages."""
    return origin == scope.get("public_origin") or urlsplit(origin).netloc == Headers(scope=scope).get("host")


class _BehindProxy:
    """Makes the public path the request's `root_path`, and leads every redirect to the public URL."""

    def __init__(self, app: ASGIApp, public: PublicUrl) -> None:
        self._app, self._public = app, public

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket"):
            await self._app(scope, receive, send)
            return
        public = self._public
        path = public.whole_path(scope["path"])
        scope = {**scope, "path": f"{path}/" if path == public.path else path}
        scope |= {"root_path": public.path, "public_origin": public.origin}
        headers = MutableHeaders(scope=scope)
        del headers["x-forwarded-prefix"]  # NiceGUI would put it before `root_path`

        async def send_public(message: Message) -> None:
            if message["type"] == "http.response.start":
                answer = MutableHeaders(scope=message)
                if location := answer.get("location"):
                    answer["location"] = self._public_location(location, headers["host"])
            await send(message)

        await self._app(scope, receive, send_public)

    def _public_location(self, location: str, host: str) -> str:
        """Some proxies put their path before all but a whole URL. Starlette's redirects have the request's host."""
        parts = urlsplit(location)
        if parts.netloc not in ("", host):
            return location
        query = f"?{parts.query}" if parts.query else ""
        return self._public.origin + self._public.whole_path(parts.path) + query


def why_read_only(request: Request) -> str:
    """Return what a visitor is told who may not change the dataset."""
    return str(request.scope.get("why_read_only", "this token is read-only: changes need the role submit"))


def check_may_change(request: Request) -> None:
    """Refuse an edit with a read-only token, or from another site's page."""
    if not request.scope.get("may_change", True):
        raise HTTPException(403, why_read_only(request))
    if (origin := request.headers.get("origin")) and not is_own_origin(request.scope, origin):
        raise HTTPException(403, "edits must come from the dashboard's own page")

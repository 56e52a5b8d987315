"""A browser logs in with a token, and gets the cookie of a session. The dashboard on its own can ask for that too."""

from typing import Any
from urllib.parse import parse_qs

from fastapi import APIRouter, FastAPI, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from pipelines.report import figures
from pipelines.service.auth.gate import COOKIE, Failures, Gate, cookie_path
from pipelines.service.auth.tokens import SESSION_S, TokenStore


def require_login(app: FastAPI, tokens: TokenStore, *, https: bool, require_token: bool) -> None:
    """Put the `Gate` before a dashboard that has no service around it. Call it before `attach`."""
    failures = Failures()
    app.include_router(login_routes(tokens, failures, https=https, home="/"))
    app.add_middleware(Gate, tokens=tokens, failures=failures, require_token=require_token)


def login_routes(tokens: TokenStore | None, failures: Failures, *, https: bool, home: str) -> APIRouter:
    """`home` is the page after a log-in that names none. With `https`, the cookie goes over TLS only."""
    router = APIRouter(include_in_schema=False)

    @router.get("/login")
    def login_page(request: Request) -> Response:
        return html_page(request, "login", wrong="", next=_local(request.query_params.get("next", ""), home))

    @router.post("/login")
    async def login(request: Request) -> Response:
        body = await request.body()
        form = parse_qs(body.decode("utf-8", "replace"))
        where = _local(form.get("next", [""])[0], home)
        cookie = tokens.open_session(form.get("token", [""])[0].strip()) if tokens is not None else ""
        if cookie is None:
            wait_s = failures.note(request.client.host if request.client else "?")
            said = f"Too many wrong tokens; wait {wait_s} s." if wait_s else "This token is wrong, expired or revoked."
            return html_page(request, "login", 429 if wait_s else 401, wrong=said, next=where)
        answer = RedirectResponse(where, 303)
        path = cookie_path(request.scope)
        answer.set_cookie(COOKIE, cookie, SESSION_S, path=path, httponly=True, secure=https, samesite="strict")
        return answer

    @router.post("/logout")
    def logout(request: Request) -> Response:
        if tokens is not None:
            tokens.end_session(request.cookies.get(COOKIE, ""))
        answer = RedirectResponse("/login", 303)
        answer.delete_cookie(COOKIE, cookie_path(request.scope), httponly=True, secure=https, samesite="strict")
        return answer

    return router


def _local(where: str, home: str) -> str:
    """A path of this service to go to; never another site's."""
    plain = where.startswith("/") and not where.startswith("//") and "\\" not in where and "\n" not in where
    return where if plain and where.isprintable() else home


# ----------------------------------------------------------------------------------------------------------------------
# A page of the service, from its template.

_POLICY = {
    "Content-Security-Policy": "default-src 'self'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "img-src 'self' data:; frame-ancestors 'none'; object-src 'none'; base-uri 'self'; form-action 'self'",
    "Cache-Control": "no-store",
}


def render(request: Request, name: str, /, **values: Any) -> str:
    """The template's links begin with `root`, the path of the public URL."""
    template = figures.environment().get_template(f"service/{name}.html.j2")
    return template.render(root=request.scope.get("root_path", ""), **values)


def html_page(request: Request, name: str, /, status: int = 200, **values: Any) -> HTMLResponse:
    """Return a whole page, which may load nothing from elsewhere."""
    return HTMLResponse(render(request, name, **values), status, _POLICY)

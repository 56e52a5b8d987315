"""The pages that a browser gets besides the dashboard: jobs, the forms for a new job and a new run, and the log-in.

They are plain documents with a little script that speaks to the HTTP interface, so what a person may do there is what
their token may do. The form is made from the JSON schema of the spec: a new key of the spec is a new field of the form.
"""

from pathlib import Path
from typing import Any, Literal
from urllib.parse import parse_qs

from fastapi import APIRouter, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from pipelines.report import figures
from pipelines.service.auth import COOKIE, LOCAL, Failures, principal_of
from pipelines.service.form import folders, sections
from pipelines.service.jobs import Jobs
from pipelines.service.tokens import TokenStore

_POLICY = {
    "Content-Security-Policy": "default-src 'self'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "img-src 'self' data:; frame-ancestors 'none'; object-src 'none'; base-uri 'self'; form-action 'self'",
    "Cache-Control": "no-store",
}
_SCRIPTS = Path(__file__).with_name("static")


def pages(jobs: Jobs, tokens: TokenStore | None, failures: Failures, *, https: bool) -> APIRouter:
    """The routes of the pages. They are not part of the documented interface."""
    router = APIRouter(include_in_schema=False)

    def page(name: str, status: int = 200, **values: Any) -> HTMLResponse:
        text = figures.environment().get_template(f"service/{name}.html.j2").render(**values)
        return HTMLResponse(text, status, _POLICY)

    @router.get("/")
    def home() -> Response:
        return RedirectResponse("/jobs", 303)

    @router.get("/jobs")
    def jobs_page(request: Request) -> Response:
        who = principal_of(request)
        may_submit = who.may("submit")
        offered = folders(jobs.policy) if may_submit else []
        return page(
            "jobs", who=who, may_submit=may_submit, login=who is not LOCAL, sections=sections(), folders=offered
        )

    @router.get("/train")
    @router.get("/jobs/{dataset}/train")
    def train_page(request: Request, dataset: str = "") -> Response:
        who = principal_of(request)
        if dataset:
            jobs.check_has_dataset(dataset)
        return page("train", who=who, may_submit=who.may("submit"), dataset=dataset)

    @router.get("/service.js")
    def former_script() -> Response:
        return RedirectResponse("/service/jobs.js", 308)

    @router.get("/service/{name}.js")
    def script(name: Literal["jobs", "train", "ask"]) -> Response:
        text = (_SCRIPTS / f"{name}.js").read_bytes()
        return Response(text, media_type="text/javascript", headers={"Cache-Control": "no-cache"})

    @router.get("/login")
    def login_page(request: Request) -> Response:
        return page("login", wrong="", next=_local(request.query_params.get("next", "")))

    @router.post("/login")
    async def login(request: Request) -> Response:
        body = await request.body()
        form = parse_qs(body.decode("utf-8", "replace"))
        where = _local(form.get("next", [""])[0])
        cookie = tokens.session(form.get("token", [""])[0].strip()) if tokens is not None else ""
        if cookie is None:
            wait_s = failures.note(request.client.host if request.client else "?")
            said = f"Too many wrong tokens; wait {wait_s} s." if wait_s else "This token is wrong, expired or revoked."
            return page("login", 429 if wait_s else 401, wrong=said, next=where)
        answer = RedirectResponse(where, 303)
        answer.set_cookie(COOKIE, cookie, max_age=12 * 3600, httponly=True, secure=https, samesite="strict")
        return answer

    @router.post("/logout")
    def logout() -> Response:
        answer = RedirectResponse("/login", 303)
        answer.delete_cookie(COOKIE, httponly=True, secure=https, samesite="strict")
        return answer

    return router


def _local(where: str) -> str:
    """A path of this service to go to; never another site's."""
    plain = where.startswith("/") and not where.startswith("//") and "\\" not in where and "\n" not in where
    return where if plain and where.isprintable() else "/jobs"

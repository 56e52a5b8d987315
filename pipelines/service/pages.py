"""The pages that a browser gets besides the dashboard: jobs, the forms for a new job and a new run, and the log-in.

They are plain documents with a little script that speaks to the HTTP interface, so what a person may do there is what
their token may do. The form is made from the JSON schema of the spec: a new key of the spec is a new field of the form.
"""

from pathlib import Path
from typing import Literal

from fastapi import APIRouter, Request
from starlette.responses import RedirectResponse, Response

from pipelines.service._html import html_page
from pipelines.service.auth import LOCAL, Failures, principal_of
from pipelines.service.form import folders, sections
from pipelines.service.jobs import Jobs
from pipelines.service.login import login_routes
from pipelines.service.tokens import TokenStore

_SCRIPTS = Path(__file__).with_name("static")


def pages(jobs: Jobs, tokens: TokenStore | None, failures: Failures, *, https: bool) -> APIRouter:
    """The routes of the pages. They are not part of the documented interface."""
    router = APIRouter(include_in_schema=False)
    router.include_router(login_routes(tokens, failures, https=https, home="/jobs"))

    @router.get("/")
    def home() -> Response:
        return RedirectResponse("/jobs", 303)

    @router.get("/jobs")
    def jobs_page(request: Request) -> Response:
        who = principal_of(request)
        may_submit = who.may("submit")
        offered = folders(jobs.policy) if may_submit else []
        form = {"sections": sections(), "folders": offered, "upload_limit": jobs.upload_limit}
        return html_page(request, "jobs", who=who, may_submit=may_submit, login=who is not LOCAL, **form)

    @router.get("/train")
    @router.get("/jobs/{dataset}/train")
    def train_page(request: Request, dataset: str = "") -> Response:
        who = principal_of(request)
        if dataset:
            jobs.check_has_dataset(dataset)
        return html_page(request, "train", who=who, may_submit=who.may("submit"), dataset=dataset)

    @router.get("/service.js")
    def former_script() -> Response:
        return RedirectResponse("/service/jobs.js", 308)

    @router.get("/service/{name}.js")
    def script(name: Literal["jobs", "train", "ask", "upload", "words"]) -> Response:
        text = (_SCRIPTS / f"{name}.js").read_bytes()
        return Response(text, media_type="text/javascript", headers={"Cache-Control": "no-cache"})

    return router

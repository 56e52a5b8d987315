"""The pages that a browser gets besides the dashboard: jobs, the forms for a new job and a new run, and the log-in.

They are plain documents with a little script that speaks to the HTTP interface, so what a person may do there is what
their token may do. The form is made from the JSON schema of the spec: a new key of the spec is a new field of the form.
"""

from pathlib import Path
from typing import Any

import yaml
from fastapi import APIRouter, Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response

from curation.url_secrets import public
from pipelines.dashboard.common.proxy import is_at_this_machine
from pipelines.inputs.upload_captions import MOST_BYTES
from pipelines.inputs.uploads import CAPTION_SUFFIXES
from pipelines.service.auth.gate import LOCAL, Failures, principal_of
from pipelines.service.auth.login import html_page, login_routes, render
from pipelines.service.auth.ownership import check_may_change
from pipelines.service.auth.tokens import Principal, TokenStore
from pipelines.service.jobs.form import SECTION_TITLES, folders, sections
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.store import JobError
from pipelines.service.training.runs import RunOrder, read_run_file
from pipelines.service.training.samples import MOST_STEPS
from pipelines.service.training.train_page import TRAIN_LINK, train_values

_SCRIPTS = Path(__file__).with_name("static")


def pages(jobs: Jobs, tokens: TokenStore | None, failures: Failures, *, https: bool) -> APIRouter:
    """The routes of the pages. They are not part of the documented interface."""
    router = APIRouter(include_in_schema=False)
    scripts = {path.stem for path in _SCRIPTS.glob("*.js")}
    router.include_router(login_routes(tokens, failures, https=https, home="/jobs"))

    @router.get("/")
    def home() -> Response:
        return RedirectResponse("/jobs", 303)

    @router.get("/jobs")
    def jobs_page(request: Request) -> Response:
        who = principal_of(request)
        may_submit = who.may("submit")
        offered = folders(jobs.policy) if may_submit else []
        form: dict[str, Any] = {
            "sections": sections(),
            "titles": SECTION_TITLES,
            "folders": offered,
            "upload_limit": jobs.upload_limit,
            "caption_files": {"suffixes": CAPTION_SUFFIXES, "mostBytes": MOST_BYTES},
            "is_at_this_machine": is_at_this_machine(request),
        }
        return html_page(request, "jobs", who=who, may_submit=may_submit, login=who is not LOCAL, **form)

    @router.get("/train")
    @router.get(TRAIN_LINK)
    def train_page(request: Request, dataset: str = "", copy: str = "") -> Response:
        who = principal_of(request)
        values = train_values(jobs, request.scope.get("root_path", ""), dataset, copy, who.name)
        values["may_change"] = bool(dataset) and _may_change(jobs, who, dataset)
        return html_page(request, "train", who=who, may_submit=who.may("submit"), **values)

    @router.get("/jobs/{run}/run.yaml")
    def run_file(run: str, request: Request) -> Response:
        """With each `change=KEY=VALUE` of the form for a copy."""
        jobs.get_run(run)
        settings = jobs.settings(run)
        if changes := request.query_params.getlist("change"):
            _, settings = read_run_file(RunOrder(jobs.store.run_file(run), run, changes=changes), jobs.root)
        text = yaml.safe_dump(public(settings), sort_keys=False, allow_unicode=True)
        return PlainTextResponse(text, headers={"Cache-Control": "no-store"})

    @router.get("/service/{name}.js")
    def script(name: str) -> Response:
        if name not in scripts:
            raise JobError(404, f"there is no script called {name}")
        text = (_SCRIPTS / f"{name}.js").read_bytes()
        return Response(text, media_type="text/javascript", headers={"Cache-Control": "no-cache"})

    return router


def _may_change(jobs: Jobs, who: Principal, job: str) -> bool:
    try:
        check_may_change(jobs, who, job)
    except JobError:
        return False
    return True


def run_controls(jobs: Jobs, request: Request, run: str) -> str:
    """Return the HTML that the service adds to a run's page. Raises JobError(404)."""
    who = principal_of(request)
    record, may_change = jobs.get(run).record, _may_change(jobs, who, run)
    return render(request, "run_controls", record=record, may_change=may_change, who=who, most_steps=MOST_STEPS)

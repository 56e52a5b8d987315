"""The service as one application: interface, pages, dashboard, and who is let in."""

import logging
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.openapi.utils import get_openapi
from starlette.exceptions import HTTPException
from starlette.responses import Response
from starlette.routing import BaseRoute, Match, Route
from starlette.types import Receive, Scope, Send

from curation.url_secrets import public
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.transaction import finish_interrupted_removal
from pipelines.dashboard.common.invalid_request import validation_message
from pipelines.dashboard.common.proxy import PublicUrl, answer_only_at
from pipelines.service.auth.gate import Failures, Gate, refusal
from pipelines.service.auth.ownership import Ownership
from pipelines.service.auth.tokens import TokenError, TokenStore
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.routes import Fault, api
from pipelines.service.jobs.store import JobError
from pipelines.service.pages import pages, run_controls
from pipelines.service.training.run_progress import for_a_browser
from pipelines.service.training.run_routes import run_api, sample_api
from pipelines.service.training.train_page import TRAIN_LINK
from pipelines.service.uploads.routes import upload_api
from pipelines.spec import Spec

LOOPBACK = ("127.0.0.1", "localhost", "::1")
_TAGS = [
    {"name": "jobs", "description": "Curation jobs and training runs."},
    {"name": "runs", "description": "Starting a training run, and sampling its models."},
    {"name": "service", "description": "The service itself."},
]
log = logging.getLogger("clipmill.service")


def create_app(
    jobs: Jobs,
    tokens: TokenStore | None,
    *,
    dashboard: bool = True,
    https: bool = False,
    require_token: bool = True,
    public_url: PublicUrl | None = None,
) -> FastAPI:
    """The application. It keeps the jobs going while it is served.

    Args:
        tokens: who is let in; None on a loopback address: everybody who can reach it there.
        dashboard: mount the dashboard of the jobs' datasets.
        https: cookies go over TLS only.
        require_token: False on a loopback address: a request needs no token until one is made.
        public_url: where people reach it through a proxy. Every request then needs a token.
    """
    if public_url is not None:
        if tokens is None:
            raise ValueError(f"everybody who can reach {public_url} would be an admin; give tokens too")
        require_token, https = True, public_url.is_https
    require_token = require_token and tokens is not None

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        end: Callable[[], None] = jobs.keep_going()
        threading.Thread(target=_finish_takedowns, args=(jobs,), name="takedowns", daemon=True).start()
        try:
            yield
        finally:
            end()

    app = FastAPI(
        title="Clipmill",
        summary="Curation jobs and training runs on a Ray cluster.",
        version="1",
        lifespan=lifespan,
        openapi_url="/api/openapi.json",
        docs_url=None,
        redoc_url=None,
        openapi_tags=_TAGS,
    )
    failures = Failures()
    app.include_router(api(jobs))
    app.include_router(run_api(jobs))
    app.include_router(sample_api(jobs))
    app.include_router(upload_api(jobs))
    app.include_router(pages(jobs, tokens, failures, https=https))
    _answer_in_one_sentence(app)
    app.openapi = lambda: _openapi(app, needs_token=require_token or (tokens is not None and tokens.is_in_use()))  # type: ignore[method-assign]
    nothing = _Nothing(app.router.routes[:])
    app.router.routes += [Route("/api", nothing), Route("/api/{rest:path}", nothing)]
    if dashboard:
        _attach_dashboard(app, jobs, public_url.path if public_url else "")
    app.add_middleware(Ownership, jobs=jobs)
    app.add_middleware(Gate, tokens=tokens, failures=failures, require_token=require_token)
    if public_url is not None or not require_token:
        answer_only_at(app, public_url)
    return app


def _attach_dashboard(app: FastAPI, jobs: Jobs, root_path: str) -> None:
    from pipelines.dashboard.common.registry import ListedRun, Registry, Runs
    from pipelines.dashboard.server import attach

    def datasets() -> dict[str, str]:
        return {job.record.id: jobs.storage(job.record.id).root for job in jobs.list() if job.record.kind == "job"}

    def runs() -> dict[str, ListedRun]:
        listed = {}
        for run in jobs.list():
            if run.record.kind == "run":
                detail = f"It {run.waits_for}." if run.waits_for else public(run.record.message or "")
                state = "stopped" if run.state == "cancelled" else run.state
                listed[run.record.id] = ListedRun(run.output, state, for_a_browser(detail))
        return listed

    attach(
        app,
        Registry(datasets),
        home="Jobs",
        runs=Runs(runs),
        train_link=root_path + TRAIN_LINK,
        root_path=root_path,
        run_controls=partial(run_controls, jobs),
        queue=jobs,
    )


def _finish_takedowns(jobs: Jobs) -> None:
    """Finish those that the end of the last service has interrupted."""
    for job in jobs.list():
        if job.record.kind == "job":
            finish_interrupted_removal(Dataset(jobs.storage(job.record.id).root))


class _Nothing:
    """Answers what is at /api or below and is no operation: else the dashboard would, with a page of its own."""

    def __init__(self, operations: list[BaseRoute]) -> None:
        self._operations = operations

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        for route in self._operations:
            if route.matches(scope)[0] == Match.PARTIAL:  # another method
                await route.handle(scope, receive, send)
                return
        raise HTTPException(404)


def _answer_in_one_sentence(app: FastAPI) -> None:
    @app.exception_handler(JobError)
    def job_error(request: Request, error: JobError) -> Response:
        return refusal(error.status, str(error), {"Retry-After": "1"} if error.status == 503 else None, error.faults)

    @app.exception_handler(RequestValidationError)
    def invalid(request: Request, error: RequestValidationError) -> Response:
        by_field = {str(each["loc"][1]): each["msg"] for each in error.errors() if len(each["loc"]) > 1}
        return refusal(422, validation_message(error), None, by_field)

    @app.exception_handler(HTTPException)
    def http(request: Request, error: HTTPException) -> Response:
        said = str(error.detail)
        if error.status_code == 404 and said == "Not Found":
            said = f"there is nothing at {request.url.path}"
        return refusal(error.status_code, said, dict(error.headers or {}))

    @app.exception_handler(TokenError)
    def tokens(request: Request, error: TokenError) -> Response:
        log.error("%s", error)
        return refusal(500, "the file of tokens cannot be read; the service's log says why")

    @app.exception_handler(Exception)
    def unexpected(request: Request, error: Exception) -> Response:
        log.error("%s %s", request.method, request.url.path, exc_info=error)
        return refusal(500, "an unexpected error; the service's log says what happened")


def _openapi(app: FastAPI, *, needs_token: bool) -> dict[str, Any]:
    """The interface's description, with the spec's schema among its components."""
    if app.openapi_schema is None:
        found = get_openapi(
            title=app.title, version=app.version, summary=app.summary, routes=app.routes, tags=app.openapi_tags
        )
        schema = Spec.model_json_schema(ref_template="#/components/schemas/{model}")
        found["components"]["schemas"] |= schema.pop("$defs", {}) | {"Spec": schema, "Fault": Fault.model_json_schema()}
        for unused in ("HTTPValidationError", "ValidationError"):
            found["components"]["schemas"].pop(unused, None)
        if needs_token:
            found["components"]["securitySchemes"] = {"token": {"type": "http", "scheme": "bearer"}}
            found["security"] = [{"token": []}]
            found["paths"]["/api/health"]["get"]["security"] = []
        app.openapi_schema = found
    return app.openapi_schema


def serve(
    jobs: Jobs, tokens: TokenStore | None, *, host: str, port: int, certificate: Path | None = None,
    key: Path | None = None, require_token: bool = True, public_url: PublicUrl | None = None,
) -> None:  # fmt: skip
    """Serve until interrupted."""
    import uvicorn

    https = certificate is not None
    uvicorn.run(
        create_app(jobs, tokens, https=https, require_token=require_token, public_url=public_url),
        host=host,
        port=port,
        log_level="warning",
        access_log=False,  # addresses of requests could carry what should not be written down
        ssl_certfile=certificate,
        ssl_keyfile=key,
        timeout_graceful_shutdown=5,
    )

"""Who may change a job and its dataset: its owner and admins. One ASGI layer says so for every route.

A request whose method can write is refused unless it is allowed here, so a new route needs no check of its own. The
buttons of the dashboard's pages act over a WebSocket instead: they ask `may_change` in the scope of their page.
"""

import re

from starlette.types import ASGIApp, Receive, Scope, Send

from pipelines.dashboard.common.proxy import own_path
from pipelines.service.auth.gate import SAFE_METHODS, refusal
from pipelines.service.auth.tokens import Principal, Role
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.store import JobError

_OF_A_JOB = re.compile(r"/(?:api/jobs|d)/(?P<job>[^/]+)")
_CHANGES_NO_JOB = re.compile(
    r"/login|/logout"
    r"|/api/jobs|/api/runs|/api/runs/check|/api/samples"  # something new; its route needs the role submit
    r"|/api/runs/recipe|/api/uploads/match"  # they only read
    r"|/_nicegui_ws/.*"  # the pages' WebSocket, where a proxy makes it poll
    r"|/d/[^/]+/browse/image"  # an image to search with, kept in memory
)


class Ownership:
    """The layer. It lies inside `Gate`, which has said who asks."""

    def __init__(self, app: ASGIApp, jobs: Jobs) -> None:
        self._app, self._jobs = app, jobs

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and scope["principal"] is not None:
            path = own_path(scope)
            named = _OF_A_JOB.match(path)
            try:
                check_may_change(self._jobs, scope["principal"], named["job"] if named else None)
            except JobError as error:
                scope["may_change"] = False
                if scope["principal"].may("submit"):
                    scope["why_read_only"] = str(error)
                if scope["method"] not in SAFE_METHODS and not _CHANGES_NO_JOB.fullmatch(path):
                    await refusal(error.status, str(error))(scope, receive, send)
                    return
        await self._app(scope, receive, send)


def check_may_change(jobs: Jobs, principal: Principal, job: str | None) -> None:
    """Raise JobError unless the principal may change this job. What belongs to no job is for admins."""
    needed: Role = "admin" if job is None else "submit"
    if not principal.may(needed):
        raise JobError(403, f"this needs the role {needed}; {principal.name} has {principal.role}")
    if job is not None and not principal.may("admin") and (owner := jobs.owner(job)) != principal.name:
        raise JobError(403, f"{job} is {owner}'s; only they or an admin may do that")

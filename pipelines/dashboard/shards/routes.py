"""The page's requests. They do what `clipmill export` does, and with `--versions`, `--keep` and `--release`."""

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Literal
from urllib.parse import quote

from fastapi import APIRouter, HTTPException, Request
from fastapi.responses import HTMLResponse, Response
from pydantic import BaseModel

from curation.dataset.versions import Versions
from curation.storage.storage import Storage
from curation.url_secrets import public
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.words.formatting import size
from pipelines.dashboard.common.archive import all_files, tar_of
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import navigation
from pipelines.dashboard.common.notices import outdated_notice
from pipelines.dashboard.common.page import head
from pipelines.dashboard.common.proxy import check_may_change
from pipelines.dashboard.common.registry import ListedRun, Registry, Runs, opened_dataset, real_place
from pipelines.dashboard.common.static_files import static_link
from pipelines.dashboard.common.task import Task
from pipelines.dashboard.common.view import read_view
from pipelines.dashboard.run.folder import DataVersion, RunFolder
from pipelines.dashboard.shards._exports import export_rows
from pipelines.dashboard.shards._tasks import Keeping, WritingShards, proposal
from pipelines.export.shards.named_versions import release_version
from pipelines.report import figures

log = logging.getLogger("clipmill.export")


class _Export(BaseModel):
    export: str


class _Writing(_Export):
    hold_out: bool = False
    codec: Literal["h264"] | None = None
    header_crop: bool | None = None
    renew: bool = False


class _Hold(_Export):
    hold: str


def shards_routes(registry: Registry, runs: Runs, base: str, home: str, train_link: str = "") -> APIRouter:
    """`train_link` is the page that starts a run on `{dataset}`; without one, this page shows the command."""
    router = APIRouter(prefix="/d/{name}/shards", include_in_schema=False)
    tasks: dict[str, Task] = {}  # the last one of each dataset
    tasks_lock = threading.Lock()
    opened = partial(opened_dataset, registry)

    def start(name: str, make: Callable[[], Task]) -> dict[str, Any]:
        with tasks_lock:
            if name in tasks and tasks[name].is_running:
                raise HTTPException(409, "shards of this dataset are being written or kept; wait for that, or stop it")
            tasks[name] = make()
        return task(name)

    @router.get("")
    def page(request: Request, name: str) -> HTMLResponse:
        settings = {"link": f"{base}/d/{quote(name)}", "mayChange": request.scope.get("may_change", True)}
        settings["hasUnsavedRules"] = "rules" in request.query_params
        template = figures.environment().get_template("dashboard/shards/page.html.j2")
        around = {
            "head": head(base),
            "static": static_link(base),
            "links": navigation(registry, name, "/shards", base, home),
        }
        return HTMLResponse(template.render(name=name, settings=settings, **around), 200 if registry.get(name) else 404)

    @router.get("/exports")
    def exports(name: str) -> dict[str, str]:
        link = f"{base}/d/{quote(name)}"
        with opened(name) as data:
            data.refresh()
            rows = export_rows(data.dataset)
            outdated = {row.name: outdated_notice(data, row.record, link) for row in rows}
        listed = runs.listed()
        by_place = {real_place(run.output): run_name for run_name, run in listed.items()}
        html = (
            figures.environment()
            .get_template("dashboard/shards/exports.html.j2")
            .render(
                rows=rows,
                outdated=outdated,
                runs=_runs_on(data, listed),
                listed=listed,
                run_of=lambda hold: by_place.get(real_place(hold.holder)) if hold.kind == "run" else None,
                dataset=str(data.dataset),
                size=size,
                base=base,
                link=link,
                train_link=train_link.format(dataset=name),
            )
        )
        return {"html": html}

    @router.get("/readiness")
    def readiness(request: Request, name: str, decision: str = "") -> dict[str, Any]:
        """What the form for a run must do before it can use a decision's shards."""
        with opened(name) as data:
            data.refresh()
            view = read_view(data, {"decision": decision})
            if view.recorded is None or not view.recorded["clips"]["kept"]:
                way_out = "Wait for the job, or save filters that keep some on the page Decide."
                raise HTTPException(409, f"No clip is kept yet. {way_out}")
            rows = export_rows(data.dataset)
            row = next(each for each in rows if each.name == view.saved)
            held_out, videos = proposal(data, view)
        return {
            "decisions": [each.name for each in rows if each.record and each.record["clips"]["kept"]],
            "decision": row.name,
            "state": row.state,
            "why": public(row.why),
            "isWriting": name in tasks and tasks[name].is_running,
            "heldOut": held_out,
            "videos": videos,
            "mayChange": request.scope.get("may_change", True),
        }

    @router.get("/archive")
    def archive(name: str, export: str) -> Response:
        """The newest version, if it is current."""
        with opened(name) as data:
            versions = Versions(data.dataset.storage, check_name(export))
            if versions.newest() is None:
                raise HTTPException(409, f"the shards of {export} are not written to their end; write them first")
            row = next(each for each in export_rows(data.dataset) if each.name == export)
            if not row.is_usable:
                raise HTTPException(409, f"write the shards of {export} again first. {public(row.why)}")
            storage = Storage(data.dataset.storage.url(versions.export))
            return tar_of(storage, f"{name}-{export}", all_files(storage))

    @router.get("/task")
    def task(name: str) -> dict[str, Any]:
        return dict(public(tasks[name].status)) if name in tasks else {}

    @router.post("/write")
    def write(request: Request, name: str, asked: _Writing) -> dict[str, Any]:
        check_may_change(request)
        with opened(name) as data:
            if asked.export not in data.decisions():
                raise HTTPException(404, f"there is no decision called {asked.export}")
        link = f"{base}/d/{quote(name)}"
        options = asked.model_dump(include={"codec", "header_crop", "renew"})
        return start(name, lambda: WritingShards(data, asked.export, link, holds_out=asked.hold_out, **options))

    @router.post("/keep")
    def keep(request: Request, name: str, asked: _Hold) -> dict[str, Any]:
        check_may_change(request)
        with opened(name) as data:
            versions = Versions(data.dataset.storage, check_name(asked.export))
        return start(name, lambda: Keeping(versions, asked.hold, _user(request)))

    @router.post("/release")
    def release(request: Request, name: str, asked: _Hold) -> dict[str, Any]:
        check_may_change(request)
        with opened(name) as data:
            release_version(Versions(data.dataset.storage, check_name(asked.export)), asked.hold)
        if user := _user(request):
            log.warning("%s released %s of the shards %s of %s", user, asked.hold, asked.export, name)
        return {"message": f"Released {asked.hold}.", "failed": False}

    @router.post("/stop")
    def stop(request: Request, name: str) -> dict[str, Any]:
        check_may_change(request)
        if name in tasks:
            tasks[name].stop()
        return task(name)

    return router


def _user(request: Request) -> str | None:
    """The name that a service knows this person by."""
    principal = request.scope.get("principal")
    return None if principal is None else str(principal.name)


def _runs_on(data: OpenDataset, listed: dict[str, ListedRun]) -> dict[str, list[DataVersion]]:
    """Return, by the name of each run on this dataset, the versions that it reads."""
    place, found = real_place(str(data.dataset)), {}
    for name, run in listed.items():
        with suppress(OSError):  # its own page says what is wrong with it
            if read := [each for each in RunFolder(run.output).data() if real_place(each.dataset) == place]:
                found[name] = read
    return found

"""The page's requests. They do what `clipmill export` does, and with `--versions`, `--keep` and `--release`."""

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from fractions import Fraction
from functools import lru_cache, partial
from typing import Any, Literal, NamedTuple

import pyarrow as pa
from fastapi import APIRouter, HTTPException, Request
from fastapi.responses import HTMLResponse, Response
from pydantic import BaseModel

from curation.advice import split_advice
from curation.dataset.column_reader import SchemaError
from curation.dataset.made_from import UNFINISHED, digest, made_from, why_export_is_stale
from curation.dataset.shard_listing import entries
from curation.dataset.versions import Versions
from curation.rules.rules import Rule
from curation.rules.sampling_rules import SPLIT
from curation.storage.storage import Storage
from curation.url_secrets import public
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import check_name, names, read_decision
from pipelines.catalog.verdicts import split
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.words.formatting import clip_count, size
from pipelines.dashboard.common.archive import all_files, tar_of
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.navigation import dataset_link, navigation
from pipelines.dashboard.common.notices import outdated_notice
from pipelines.dashboard.common.page import head, offer
from pipelines.dashboard.common.proxy import check_may_change
from pipelines.dashboard.common.registry import ListedRun, Registry, Runs, opened_dataset, real_place
from pipelines.dashboard.common.static_files import static_link
from pipelines.dashboard.common.task import Export, Task, exported_words
from pipelines.dashboard.common.view import View, read_view
from pipelines.dashboard.run.folder import DataVersion, RunFolder
from pipelines.export.shards.keys import recorded_keys
from pipelines.export.shards.named_versions import VersionUse, keep_version, list_versions, release_version
from pipelines.export.shards.update import why_shards_differ
from pipelines.export.shards.video_format import has_header_crops
from pipelines.report import figures

# ----------------------------------------------------------------------------------------------------------------------
# What the page does in the background: writing shards, and keeping their version.


class WritingShards(Task):
    """The export that Decide's button also runs. With `holds_out`, the decision first gets a validation split."""

    def __init__(self, data: OpenDataset, name: str, link: str, *, holds_out: bool, **options: Any) -> None:
        self._data, self._link, self._holds_out = data, link, holds_out
        self._export = Export(data.dataset, name, on_progress=self._note, **options)
        super().__init__()

    def _work(self) -> dict[str, Any]:
        if self._holds_out:
            self._export.check_job_has_ended()
            hold_out(self._data, self._export.name)
        made = self._export.write()
        message = exported_words(self._export.dataset, self._export.name, made)
        return {
            "message": message,
            "failed": bool(made["errors"]) or not made["clips"],
            "export": self._export.name,
            "notes": [self._note_of(warning) for warning in made.get("warnings", ())],
        }

    def _note_of(self, warning: str) -> dict[str, Any]:
        fact, remedy = split_advice(warning)
        return {"text": fact, "remedy": remedy, "offer": offer(remedy, self._link, self._export.name)}


class Keeping(Task):
    """Reads every shard against its checksums first, as `export --keep` does."""

    STOPPED = "Keeping was stopped. Keep the version under the same name to finish it."

    def __init__(self, versions: Versions, name: str, holder: str | None) -> None:
        self._versions, self._name, self._holder = versions, name, holder
        super().__init__()

    def _work(self) -> dict[str, Any]:
        total = sum(entry["nsamples"] for entry in entries(self._versions.listing()))

        def show(done: int) -> None:
            self._note(done, total, f"checking and keeping the shards of {self._versions.name}")

        hold = keep_version(self._versions, self._name, show, holder=self._holder)
        return {
            "message": f"Version {hold.version} is kept as {hold.name}, with {clip_count(hold.clips)}.",
            "failed": False,
        }


# ----------------------------------------------------------------------------------------------------------------------
# The validation split that the form for a run gives a decision that has none.

_FRACTION, _MOST_VIDEOS = 0.1, 100  # a run measures only a few clips of them


class Proposal(NamedTuple):
    """How many of a decision's videos to hold out. It is none if it has a split, or only one video."""

    held_out: int
    videos: int


def proposal(data: OpenDataset, view: View) -> Proposal:
    scores = data.refresh()
    kept = judge(scores, data.bounds(view.rules, view.recorded)).kept
    videos = int(split.counts(scores, split.Split(Fraction(0)), kept)[split.TRAIN]["sources"])
    if view.rule(SPLIT) is not None or videos < 2:
        return Proposal(0, videos)
    return Proposal(min(max(1, round(_FRACTION * videos)), _MOST_VIDEOS), videos)


def hold_out(data: OpenDataset, decision: str) -> None:
    """Save the decision with the proposed split, as Balance would."""
    view = read_view(data, {"decision": decision})
    if videos := proposal(data, view).held_out:
        data.save(view.with_rule(Rule(SPLIT, videos=videos)).rules, decision, view.recorded)


# ----------------------------------------------------------------------------------------------------------------------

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
        settings = {"link": dataset_link(name, base), "mayChange": request.scope.get("may_change", True)}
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
        link = dataset_link(name, base)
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
        link = dataset_link(name, base)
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


# ----------------------------------------------------------------------------------------------------------------------
# Each export of a dataset with its versions, and whether it is behind its decision.

_COMPARED_UP_TO = 10_000  # clips of a dataset; beyond that, the page would wait for seconds, so the record decides


@dataclass
class ExportRow:
    """An export, or a decision that has none yet.

    Attributes:
        record: of its decision, unless that was deleted.
        state: `current`, `behind`, `unfinished`, `not written`, `no decision` or `damaged`.
        why: a sentence about the state.
    """

    name: str
    record: dict[str, Any] | None = None
    state: str = "damaged"
    why: str = ""
    versions: list[VersionUse] = field(default_factory=list)
    header_crop: bool = False
    has_whole_paths: bool = False

    @property
    def is_complete(self) -> bool:
        return any(version.is_newest for version in self.versions)

    @property
    def is_usable(self) -> bool:
        """Whether its newest shards may be handed out."""
        return self.is_complete and self.state in ("current", "no decision")


def export_rows(dataset: Dataset) -> list[ExportRow]:
    """Return those with shards first. Raises OSError."""
    decided, rows = names(dataset), []
    exported = {versions.name for versions in Versions.all_of(dataset.storage)}
    for name in sorted({*decided, *exported}, key=lambda name: (name not in exported, name != "default", name)):
        row, versions = ExportRow(name), Versions(dataset.storage, name)
        try:
            row.record = read_decision(dataset, name) if name in decided else None
            row.versions, row.header_crop = list_versions(versions), has_header_crops(dataset.storage, name)
            row.has_whole_paths = recorded_keys(dataset.storage, name).has_whole_paths
            row.state, row.why = _state(dataset, versions, row.record)
        except (DatasetError, SchemaError, OSError, pa.ArrowException) as error:
            row.why = str(error)
        if row.record or row.versions or row.state == "damaged":
            rows.append(row)
    return rows


def _state(dataset: Dataset, versions: Versions, record: dict[str, Any] | None) -> tuple[str, str]:
    if record is None:
        return "no decision", "Its decision was deleted."
    if not dataset.storage.names(versions.export):
        return "not written", ""
    why = why_export_is_stale(versions)
    if why == UNFINISHED:
        return "unfinished", "It is being written, or was interrupted. Writing it again resumes it."
    if why and record["clips"]["candidates"] <= _COMPARED_UP_TO:
        state = digest(made_from(dataset.storage, versions.name), versions.newest())
        with suppress(DatasetError):  # some of the decision's clips are gone, which its notice says
            why = _why_shards_differ(dataset.storage.uri, versions.name, state)
    if why:
        return "behind", f"{why[0].upper()}{why[1:]}."
    failed = sum(index.get("errors", 0) for index in versions.listing().values())
    return "current", f"{clip_count(failed)} could not be exported; see errors.parquet there." if failed else ""


@lru_cache(maxsize=64)
def _why_shards_differ(dataset: str, name: str, state: str) -> str:
    """The samples are compared once in each `state`."""
    return why_shards_differ(Dataset(dataset), name)

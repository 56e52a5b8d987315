"""The Browse page and its requests. It is plain HTML and JSON: a NiceGUI page takes most of a second to start."""

import asyncio
import hashlib
import io
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, Literal, NamedTuple
from urllib.parse import urlencode

import numpy as np
from fastapi import APIRouter, HTTPException, Query, Request
from fastapi.concurrency import run_in_threadpool
from fastapi.datastructures import QueryParams
from fastapi.responses import HTMLResponse, JSONResponse, RedirectResponse
from pydantic import Base64Bytes, BaseModel, Field

from curation.advice import split_advice
from curation.rules.rules import RulesError
from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.scores.part_cache import exploring
from pipelines.catalog.statistics.filters import verdict_words
from pipelines.catalog.tables.tasks import showing
from pipelines.catalog.words import formatting
from pipelines.choices.review.queue import SCREEN
from pipelines.dashboard.browse import browser as _browser
from pipelines.dashboard.browse import concepts
from pipelines.dashboard.browse import review as _review
from pipelines.dashboard.browse import scoring as _scoring
from pipelines.dashboard.browse.browser import PAGE, Browser, Expired
from pipelines.dashboard.browse.corrections import MOST_IMAGES, filmstrip, footage_of
from pipelines.dashboard.browse.edits import Edit, make_edit
from pipelines.dashboard.common.datasets import OpenDataset, despite_compaction
from pipelines.dashboard.common.navigation import dataset_link, navigation
from pipelines.dashboard.common.notices import job_words, outdated_notice, read_job
from pipelines.dashboard.common.page import head
from pipelines.dashboard.common.proxy import check_may_change, why_read_only
from pipelines.dashboard.common.registry import Registry, opened_dataset
from pipelines.dashboard.common.save_dialog import replaced
from pipelines.dashboard.common.static_files import static_link
from pipelines.dashboard.common.view import read_view
from pipelines.report import figures
from pipelines.search.find import Found, Question, read_picture
from pipelines.search.vectors import model_of
from pipelines.selection import listing
from pipelines.spec.changes import Scoring

_IMAGES, _IMAGE_BYTES = 32, 1 << 20  # kept for searches; the browser sends them scaled down


class _Image(BaseModel):
    jpeg: Base64Bytes = Field(max_length=_IMAGE_BYTES)


class _Save(BaseModel):
    listing: str
    name: str
    replace: bool = False


class _Wanted(NamedTuple):
    """The checked parameters of a request for tiles."""

    key: str
    offset: int
    cutoff: float | None
    least: float | None
    concept: str


class _Concept(BaseModel):
    action: Literal["create", "embed", "filter"]
    name: str


class _Scoring(BaseModel):
    action: _scoring.Action | Literal["stop"]


def browse_routes(
    registry: Registry, base: str, home: str, runs_jobs: bool = False, queue: _scoring.Queue | None = None
) -> APIRouter:
    router = APIRouter(prefix="/d/{name}", include_in_schema=False)
    images: dict[str, np.ndarray] = {}
    long_requests = LongRequests()
    runs: dict[str, _scoring.ScoringRun] = {}  # the last one of each dataset
    concept_steps: dict[str, str] = {}  # by dataset, what "Use as a filter" is doing

    @contextmanager
    def opened(name: str, latest: bool = False) -> Iterator[OpenDataset]:
        """Only a new query asks for the `latest` clips: under a running job, every request would reset the grid."""
        with opened_dataset(registry, name) as data, as_listed(shared=True):
            try:
                if latest:
                    data.refresh()
                else:
                    data.refresh_if_unreadable()
                yield data
            except Expired as error:
                raise HTTPException(410, str(error)) from None

    @router.get("/review")
    def review(request: Request, name: str) -> RedirectResponse:
        return RedirectResponse(
            f"{dataset_link(name, base)}/browse?{urlencode({'review': _review.QUEUE, **request.query_params})}"
        )

    @router.get("/browse")
    def page(request: Request, name: str) -> HTMLResponse:
        settings = {"link": dataset_link(name, base), "page": PAGE, "mayChange": request.scope.get("may_change", True)}
        settings |= {"mostStripImages": MOST_IMAGES, "screen": SCREEN, "whyReadOnly": why_read_only(request)}
        here = "review" if "review" in request.query_params else "browse"
        template = figures.environment().get_template("dashboard/browse/browse.html.j2")
        links = navigation(registry, name, f"/{here}", base, home)
        content = template.render(
            name=name, head=head(base), static=static_link(base), links=links, settings=settings, here=here
        )
        return HTMLResponse(content, 200 if registry.get(name) else 404)

    @router.get("/browse/clips")
    async def clips(
        request: Request,
        name: str,
        key: str = "",
        offset: int = Query(0, ge=0),
        cutoff: float | None = Query(None, ge=-1, le=1),
        least: float | None = Query(None, ge=0, le=1, alias="min"),
        concept: str = "",
    ) -> JSONResponse:
        """The first tiles of the link's query; with `key`, any page of its result, with captions and scores."""
        asked, wanted = request.query_params, _Wanted(key, offset, cutoff, least, concept)

        def work() -> JSONResponse:
            with opened(name, latest=not key) as data, exploring("rules" in asked):
                try:
                    return JSONResponse(despite_compaction(partial(_listed, data, asked, wanted, images)))
                except (DatasetError, RulesError) as error:
                    fact, remedy = split_advice(error)
                    if remedy is None:
                        raise
                    return JSONResponse({"detail": fact, "offer": remedy}, 400)

        return await long_requests.answer(request, work)

    @router.get("/browse/progress")
    async def progress(name: str, request_id: str) -> dict[str, Any]:
        """How far the request with this id has come."""
        return long_requests.progress(request_id)

    @router.get("/browse/sources")
    def sources(name: str, q: str = "") -> list[str]:
        with opened(name) as data:
            return _browser.suggested_uris(data.snapshot, q)

    @router.get("/browse/footage")
    def footage(request: Request, name: str, clip: str) -> JSONResponse:
        with opened(name) as data:
            return JSONResponse(footage_of(Browser(data, read_view(data, request.query_params)), clip))

    @router.get("/browse/strip")
    def strip(name: str, clip: str, images: int = Query(ge=1, le=MOST_IMAGES)) -> dict[str, Any]:
        with opened(name) as data:
            return filmstrip(data, clip, images)

    @router.get("/browse/scoring")
    def scoring(request: Request, name: str) -> dict[str, Any]:
        status = runs[name].status() if name in runs else {}
        if "job" in status:
            return status
        with opened(name) as data:
            job = read_job(data.dataset)
            if job and (job.running or name not in runs):  # `ended` says how this page's own run stopped
                status |= {"unfinished": {"words": job_words(job), "running": job.running}}
            view = read_view(data, request.query_params)
            status |= {"outdated": outdated_notice(data, view.recorded, dataset_link(name, base))}
            return status | _scoring.outstanding(Browser(data, view))

    @router.get("/browse/scoring/command")
    def scoring_command(request: Request, name: str, action: _scoring.Action) -> dict[str, Any]:
        with opened(name) as data:
            decision = read_view(data, request.query_params).saved
            return _scoring.described(data.dataset, decision, action, runs_jobs, has_queue=queue is not None)

    @router.post("/browse/scoring")
    def score(request: Request, name: str, asked: _Scoring) -> dict[str, Any]:
        check_may_change(request)
        if queue is not None and asked.action != "stop":
            with opened(name) as data:
                _scoring.enqueue(queue, name, data.dataset, read_view(data, request.query_params).saved, asked.action)
            return {"queuedAt": f"{base}/"}
        if not runs_jobs:
            raise HTTPException(403, "this dashboard does not start jobs; run the command instead")
        with opened(name) as data, data.lock:
            is_running = name in runs and runs[name].is_running
            if asked.action == "stop":
                if is_running:
                    runs[name].stop()
            elif is_running:
                raise HTTPException(409, f"{runs[name].activity} is still running; wait for it, or stop it")
            else:
                decision = read_view(data, request.query_params).saved
                runs[name] = _scoring.start(data.dataset, decision, asked.action)
        return scoring(request, name)

    @router.post("/browse/image")
    def image(name: str, sent: _Image) -> dict[str, str]:
        """Remember an image to search with. A link names it by the key that is returned."""
        key = hashlib.sha256(sent.jpeg).hexdigest()[:16]
        with opened(name):
            images[key] = read_picture(io.BytesIO(sent.jpeg), "the image")
        for oldest in list(images)[:-_IMAGES]:
            images.pop(oldest, None)
        return {"image": key}

    @router.post("/browse/save")
    def save(request: Request, name: str, asked: _Save) -> dict[str, str]:
        check_may_change(request)
        with opened(name) as data, data.lock:
            if not asked.replace and (lost := replaced(data.dataset, asked.name)):
                raise HTTPException(409, lost)
            return _save(Browser(data, read_view(data, request.query_params)), asked)

    @router.get("/browse/concept")
    def concept_step(name: str) -> dict[str, str]:
        """It takes no lock, which the scoring holds."""
        return {"step": concept_steps.get(name, "")}

    @router.post("/browse/concept")
    def change_concept(request: Request, name: str, asked: _Concept) -> dict[str, str]:
        def show(step: str, done: int, parts: int) -> None:
            concept_steps[name] = f"{step} ({done}/{parts})" if done < parts else ""

        check_may_change(request)
        with opened(name) as data, data.lock, showing(show):
            if asked.action == "filter":
                return concepts.use_as_filter(Browser(data, read_view(data, request.query_params)), asked.name)
            search, lacks_embeddings = _question(request.query_params, images), model_of(data.snapshot) is None
            starts_jobs = runs_jobs or queue is not None
            if lacks_embeddings and not (starts_jobs and asked.action == "embed"):
                return concepts.offer_embeddings(data, asked.name, search, starts_jobs)
            concepts.create(data, asked.name, search)
            if lacks_embeddings and queue is not None:
                queue.score(name, Scoring())  # the concept has put its model into the job's spec
                return {"queuedAt": f"{base}/"}
            if lacks_embeddings:
                runs[name] = _scoring.ScoringRun(
                    ["clipmill", "concept", str(data.dataset), asked.name], data.dataset, "embedding"
                )
            return {"message": f"made {asked.name}"}

    @router.post("/browse/edit")
    def edit(request: Request, name: str, change: Edit) -> JSONResponse:
        check_may_change(request)
        with opened(name) as data, data.lock:
            return make_edit(data, request.query_params, change)

    return router


def _listed(data: OpenDataset, asked: QueryParams, wanted: _Wanted, images: Mapping[str, np.ndarray]) -> dict[str, Any]:
    key, offset, cutoff, least, concept = wanted
    source, verdict, sort = (asked.get(each, "") for each in ("source", "verdict", "sort"))
    data.refresh_if_unreadable()
    browser, is_first = Browser(data, read_view(data, asked)), not key
    if "review" in asked:
        shown = _review.page_of(browser, asked["review"], key, offset)
        return shown | {"timeline": None, "concepts": [], "columns": []}
    question = None if key else _question(asked, images)
    if concept and not key:
        question, cutoff, least = concepts.question_of(data, concept), None, 0.0
    query = listing.Query(asked.getlist("where"), source, verdict, "", sort, cutoff, question, least)
    key = key or browser.start(query, [each for each in asked.get("ids", "").split(",") if each])
    shown = browser.summary(key) | {"clips": browser.tiles(key, offset, query.sort, details=not is_first)}
    timeline = browser.timeline(query.source) if query.source else None
    if timeline and timeline["short_s"]:
        timeline["can_add_short"] = _scoring.can_add_short_shots(data.dataset)
    shown |= {"timeline": timeline, "verdict_words": verdict_words(verdict, browser.scores.known)}
    shown |= {"concept": concepts.state(browser, key, concept) if concept else None}
    shown |= {"concepts": list(concepts.refinable(data))}
    return shown | ({"columns": browser.columns()} if is_first else {})


def _question(asked: Mapping[str, str], images: Mapping[str, np.ndarray]) -> Question | None:
    """The search of a link, if it has one."""
    words, like, image, without = (asked.get(each, "").strip() for each in ("q", "like", "image", "not"))
    if image and image not in images:
        raise DatasetError("the dashboard no longer has the image of this search; choose it again")
    if not (words or like or image):
        return None
    return Question(words, [like] if like else [], [images[image]] if image else [], [without] if without else [])


def _save(browser: Browser, asked: _Save) -> dict[str, str]:
    """Save the clips of a listing as a decision."""
    result = browser.result(asked.listing)
    if not (places := result.places.tolist()):
        raise DatasetError("this view has no clips to save")
    likeness = [1.0] * len(places) if result.likeness is None else [result.likeness.get(each, 1.0) for each in places]
    found, ids = Found(places, likeness), listing.clip_ids(browser.scores, result.places)
    record = browser.data.save_found(found, asked.name, ids, browser.view.rules)
    return {"message": f"saved {asked.name}: {formatting.clip_count(record['clips']['kept'])} kept"}


# ----------------------------------------------------------------------------------------------------------------------
# Requests of the plain pages that can take long. A page can ask how far one has come, and ends it by leaving.

_CLOSED_BY_CLIENT = 499  # as nginx logs it


class LongRequests:
    """The running requests that have the parameter `request_id`."""

    def __init__(self) -> None:
        self._progress: dict[str, dict[str, Any]] = {}

    def progress(self, request_id: str) -> dict[str, Any]:
        """Return `step`, `done` and `parts`, or nothing if no pass over the files is running."""
        return self._progress.get(request_id, {})

    async def answer[T](self, request: Request, work: Callable[[], T]) -> T:
        """Do the work in a thread. Once the browser has hung up, it stops after the file that it is reading."""
        request_id = request.query_params.get("request_id", "")
        hang_up = asyncio.create_task(_hang_up(request))

        def show(step: str, done: int, parts: int) -> None:
            if hang_up.done():
                raise HTTPException(_CLOSED_BY_CLIENT, "nobody waits for this answer")
            if request_id and parts:
                self._progress[request_id] = {"step": step, "done": done, "parts": parts}

        try:
            return await run_in_threadpool(showing(show)(work))
        finally:
            hang_up.cancel()
            self._progress.pop(request_id, None)


async def _hang_up(request: Request) -> None:
    while (await request.receive())["type"] != "http.disconnect":
        pass

"""The dashboard as an application: `serve` runs it on this machine, `attach` puts it into another FastAPI service."""

import socket
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from urllib.parse import quote

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from nicegui import app as pages
from nicegui import ui

from curation.dataset.column_reader import SchemaError
from curation.rules.rules import Rules, RulesError
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.statistics.mixed_versions import mixed_version_warnings
from pipelines.catalog.verdicts.decide import can_mask
from pipelines.catalog.words import formatting
from pipelines.dashboard.browse.clip_page import read_clip, show_clip, show_places
from pipelines.dashboard.browse.marks_page import MarksPage
from pipelines.dashboard.browse.routes import browse_routes
from pipelines.dashboard.browse.scoring import Queue
from pipelines.dashboard.browse.takedown import takedown_routes
from pipelines.dashboard.common.body_limit import BodyLimit
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.files import routes
from pipelines.dashboard.common.invalid_request import validation_message
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.notices import JobNotice, outdated_notice, read_job, reload_after_takedowns
from pipelines.dashboard.common.page import advise, background, fault, frame, head, html, notice, problem, query
from pipelines.dashboard.common.proxy import PublicUrl, answer_only_at
from pipelines.dashboard.common.registry import Registry, Runs, real_place
from pipelines.dashboard.common.view import View, read_view
from pipelines.dashboard.decide.balance_page import BalancePage
from pipelines.dashboard.decide.compare_page import ComparePage
from pipelines.dashboard.decide.decide_page import DecidePage
from pipelines.dashboard.export.routes import export_routes
from pipelines.dashboard.live.errors_page import read_errors, show_errors
from pipelines.dashboard.live.live_page import LivePage
from pipelines.dashboard.run.folder import datasets_of
from pipelines.dashboard.run.routes import Controls, run_routes
from pipelines.dashboard.shards.routes import shards_routes
from pipelines.dashboard.statistics.statistics_page import read_statistics, show_edges, show_statistics
from pipelines.report.following import Follower

_PATIENCE_S = 120.0  # opening ten million clips takes a while; the page waits
_DRAWING_S = 3.0
_RECONNECT_S = 20.0  # NiceGUI derives its ping timeout from this; with its 3 s, pages on a busy machine reload


def attach(
    app: FastAPI,
    registry: Registry,
    *,
    base: str = "",
    home: str = "",
    runs_jobs: bool = False,
    runs: Runs | None = None,
    train_link: str = "",
    root_path: str = "",
    run_controls: Controls | None = None,
    queue: Queue | None = None,
) -> None:
    """Add the dashboard of these datasets to an application, under the path `base` (such as "/dashboard").

    How a service mounts it, after its own routes (what is mounted last answers every path that is left below `base`):

        attach(app, Registry(lambda: {job.id: job.output for job in jobs()}), base="/dashboard")

    Every page and file then lies at /dashboard/d/JOB/...; middleware of `app` (authentication) comes before all of it,
    NiceGUI's web socket included. Call it once per process: NiceGUI keeps one set of pages.
    `home` is what the pages call the link to `base`/, where the application has a page of its own there.
    `runs_jobs` lets Browse run `clipmill score` on this machine; without it, the page shows the command. It also lets
    a person at this machine export to any folder.
    `runs` get their pages at `base`/r/NAME. `train_link` is the application's page that starts one on `{dataset}`.
    `queue` lets the pages have scores and short shots added by the application, which shows the progress at `base/`.
    `run_controls` gives the HTML that the application adds to a run's page.
    `root_path` is the path that a proxy puts before the application's own. Every link begins with it.
    """
    runs = runs or Runs()
    link, registry.train_link = root_path + base, train_link
    app.include_router(routes(registry), prefix=base)
    app.include_router(browse_routes(registry, link, home, runs_jobs, queue), prefix=base)
    app.include_router(takedown_routes(registry), prefix=base)
    app.include_router(export_routes(registry, link, home, runs_jobs), prefix=base)
    app.include_router(shards_routes(registry, runs, link, home, train_link), prefix=base)
    app.include_router(run_routes(runs, registry, link, home, run_controls), prefix=base)
    _pages(registry, runs, link, home)
    reports = Follower(lambda changed: any(each.dataset.storage.uri == changed.storage.uri for each in registry))
    pages.on_startup(reports.open)
    pages.on_shutdown(reports.close)
    pages.on_page_exception(lambda error: _broken(error, link))
    ui.run_with(
        app,
        title="Clipmill",
        dark=None,
        tailwind=False,
        mount_path=base or "/",
        reconnect_timeout=_RECONNECT_S,
        show_welcome_message=False,
        favicon="🎞️",
    )


def serve(
    roots: Sequence[str],
    *,
    host: str = "127.0.0.1",
    port: int = 8080,
    on_listening: Callable[[], None] = lambda: None,
    runs: Sequence[str] = (),
    public: PublicUrl | None = None,
    guard: Callable[[FastAPI], None] | None = None,
) -> None:
    """Serve the dashboard until interrupted. On a loopback address only requests that name this machine are answered,
    so that no page elsewhere can reach it through a name of its own. `on_listening` is called once it answers.
    `runs` are the outputs of training runs, whose datasets are shown too.

    Behind a proxy, `public` is the URL at which people reach it, and `guard` must make the application ask for a token.
    """
    import uvicorn

    if public is not None and guard is None:
        raise ValueError(f"everybody who can reach {public} could change the datasets; give a guard too")

    class Server(uvicorn.Server):
        async def startup(self, sockets: list[socket.socket] | None = None) -> None:
            await super().startup(sockets)
            if self.started:
                on_listening()

    app = FastAPI(title="Clipmill", docs_url=None, redoc_url=None, openapi_url=None)
    app.add_middleware(BodyLimit)
    app.exception_handler(RequestValidationError)(_invalid)
    if guard is not None:
        guard(app)
    if public is not None or host in ("127.0.0.1", "localhost", "::1"):
        answer_only_at(app, public)
    given = set(map(real_place, roots))
    registry = Registry([*roots, *(root for root in datasets_of(runs) if real_place(root) not in given)])
    root_path = public.path if public else ""
    attach(app, registry, home="Runs" if runs else "", runs_jobs=True, runs=Runs(runs), root_path=root_path)
    threading.Thread(target=_open_all, args=(registry,), daemon=True).start()
    with suppress(KeyboardInterrupt):  # uvicorn raises it again once it has shut down
        Server(uvicorn.Config(app, host=host, port=port, log_level="warning")).run()


def _invalid(request: Request, error: RequestValidationError) -> JSONResponse:
    return JSONResponse({"detail": validation_message(error)}, 422)


def _broken(error: Exception, base: str) -> None:
    """The page that stands where one could not be built. The trace is in the server's log."""
    ui.add_head_html(head(base))
    notice(f"This page could not be built: {fault(error)}.", bad=True)


def _open_all(registry: Registry) -> None:
    """Have the datasets open before somebody asks, and then what searches need. What is wrong with one is said on its
    page. A large one is prepared by its first search instead, because that would delay the first screen."""
    for dataset in registry:
        with suppress(DatasetError, SchemaError, OSError):
            dataset.refresh()
    for dataset in registry:
        with suppress(DatasetError, SchemaError, OSError):
            if dataset.is_open and not dataset.is_large():
                dataset.prepare_finding()


def _pages(registry: Registry, runs: Runs, base: str, home_name: str) -> None:
    async def opened(name: str, here: str) -> OpenDataset | None:
        """The dataset, its frame drawn and its scores open; None when a sentence stands there instead."""
        shared = registry.get(name)
        frame(registry, shared, here, base, home_name)
        if shared is None:
            notice(f"There is no dataset called {name} here.", bad=True)
            return None
        dataset = shared.pinned()
        if here != "/live":
            JobNotice(
                dataset.dataset, await background(read_job, dataset.dataset), name, "" if here == "/clip" else here
            )
        waiting = None if dataset.is_open else notice("Opening the dataset.")
        try:
            if not dataset.is_open or await background(dataset.is_large):
                await ui.context.client.connected()  # from here on, the page can show progress
            await reload_after_takedowns(dataset.dataset)
            scores = await background(dataset.refresh)
        except (DatasetError, SchemaError, OSError) as error:
            notice(str(error), bad=True)
            return None
        finally:
            if waiting is not None and not waiting.is_deleted:  # the visitor may have left meanwhile
                waiting.delete()
        if not scores.clips and here in ("", "/balance", "/compare", "/statistics"):
            notice(_nothing(dataset))
            return None
        return dataset

    async def asked(dataset: OpenDataset, request: Request) -> View:
        """The view of the link; a sentence and no rules for a link that cannot be followed."""
        try:
            view = await background(read_view, dataset, request.query_params)
            await background(dataset.bounds, view.rules, view.recorded)
        except (RulesError, DatasetError) as error:
            html(problem(error, dataset_link(dataset.name, base)))
            return View(Rules())
        return view

    async def warn(dataset: OpenDataset, view: View, *, is_judged: bool = False) -> None:
        """Say so if the view's decision is behind the dataset."""
        link = dataset_link(dataset.name, base)
        if content := await query(partial(outdated_notice, dataset, view.recorded, link, is_judged=is_judged)):
            html(content)

    async def warn_of(dataset: OpenDataset, link: Mapping[str, str]) -> None:
        """The same for the decision of a link, on a page that also works without one."""
        with suppress(RulesError, DatasetError, SchemaError, OSError):
            await warn(dataset, await background(read_view, dataset, link))

    @ui.page("/", response_timeout=_PATIENCE_S)
    async def home() -> None:
        datasets = list(registry)
        if len(datasets) == 1 and not runs.listed():
            ui.navigate.to(dataset_link(datasets[0].name))  # NiceGUI puts what it is mounted under before it
            return
        frame(registry, None, "", base)
        with ui.element("div").classes("home"):
            for name in runs.listed():
                with ui.link(target=f"/r/{quote(name)}").classes("panel"):
                    ui.label(name).style("font-size: 17px; font-weight: 650")
                    ui.label("training run").classes("hint")
            for dataset in datasets:
                with ui.link(target=dataset_link(dataset.name)).classes("panel"):
                    ui.label(dataset.name).style("font-size: 17px; font-weight: 650")
                    try:
                        scores = await background(dataset.refresh)
                        clips = formatting.counted(scores.clips, "clip")
                        text = f"{clips}, {formatting.clock(scores.seconds)}"
                    except (DatasetError, SchemaError, OSError) as error:
                        text = str(error)
                    ui.label(text).classes("hint")

    @ui.page("/d/{name}", response_timeout=_PATIENCE_S)
    async def decide(request: Request, name: str) -> None:
        dataset = await opened(name, "")
        if dataset is not None:
            await background(can_mask, dataset.snapshot)  # else a switch would read it while all other users wait
            for warning in mixed_version_warnings(dataset.snapshot, dataset.snapshot.measured, str(dataset.dataset)):
                advise(warning, dataset_link(name, base))
            page = DecidePage(dataset, await asked(dataset, request), base)
            page.offer_training(registry.train_link)
            await ui.context.client.connected()
            await page.refresh()
            await page.show_slider(request.query_params.get("filter", ""))
            if request.query_params.get("apply") == "again":
                page.ask_apply_again()
            if request.query_params.get("export") == "trainer":  # Browse's button
                await page.ask_trainer()

    @ui.page("/d/{name}/clip/{clip_id}", response_timeout=_PATIENCE_S)
    async def clip(request: Request, name: str, clip_id: str, place: int | None = None) -> None:
        dataset = await opened(name, "/clip")
        if dataset is not None:
            view = await asked(dataset, request)
            found = await query(partial(read_clip, dataset, clip_id, place, view), is_saved=bool(view.saved))
            await warn(dataset, view)
            failed = show_clip(dataset, found, clip_id, view, base)
            if found is not None and failed is not None:
                await ui.context.client.connected()  # the histograms of a large dataset must not hold up the page
                await show_places(dataset, found, failed, view, base)

    @ui.page("/d/{name}/balance", response_timeout=_PATIENCE_S)
    async def balance(request: Request, name: str) -> None:
        dataset = await opened(name, "/balance")
        if dataset is not None:
            view = await asked(dataset, request)
            await warn(dataset, view)
            page = BalancePage(dataset, view, base)
            await ui.context.client.connected()
            await page.refresh()

    @ui.page("/d/{name}/compare", response_timeout=_PATIENCE_S)
    async def compare(request: Request, name: str, first: str | None = None, second: str | None = None) -> None:
        dataset = await opened(name, "/compare")
        if dataset is not None:
            page = ComparePage(dataset, first, second, await asked(dataset, request), base)
            await ui.context.client.connected()
            if hasattr(page, "body"):
                await page.show()

    @ui.page("/d/{name}/statistics", response_timeout=_PATIENCE_S)
    async def statistics(request: Request, name: str) -> None:
        dataset = await opened(name, "/statistics")
        if dataset is not None:
            view = await asked(dataset, request)
            told = await query(partial(read_statistics, dataset, view), is_saved=bool(view.saved))
            await warn(dataset, view, is_judged=True)
            cards = show_statistics(dataset, told, view, base)
            await ui.context.client.connected()  # the clips of a large dataset must not hold up the page
            with suppress(TimeoutError):  # a hidden tab draws nothing
                await ui.run_javascript("new Promise(requestAnimationFrame)", timeout=_DRAWING_S)
            await show_edges(dataset, told, cards, view, base)

    @ui.page("/d/{name}/marks", response_timeout=_PATIENCE_S)
    async def marks(request: Request, name: str) -> None:
        dataset = await opened(name, "/marks")
        if dataset is not None:
            await warn_of(dataset, request.query_params)
            page = MarksPage(dataset, base)
            await ui.context.client.connected()
            await page.refresh()

    @ui.page("/d/{name}/errors", response_timeout=_PATIENCE_S)
    async def errors(request: Request, name: str) -> None:
        dataset = await opened(name, "/errors")
        if dataset is not None:
            await warn_of(dataset, request.query_params)
            show_errors(await query(partial(read_errors, dataset, base)))

    @ui.page("/d/{name}/live", response_timeout=_PATIENCE_S)
    async def live(request: Request, name: str) -> None:
        dataset = await opened(name, "/live")
        if dataset is not None:
            await warn_of(dataset, request.query_params)
            LivePage(dataset)


def _nothing(dataset: OpenDataset) -> str:
    """Why there is nothing to decide, in a sentence."""
    rows = dict(dataset.ask_sources("SELECT status, count(*) FROM sources GROUP BY 1"))
    total, failed = sum(rows.values()), rows.get("failed", 0)
    if not total:
        return "This dataset is empty so far: no source is finished. The Live page shows the job's progress."
    sources = formatting.counted(total, "source")
    return f"This dataset has no clips: of {sources} {failed} could not be read. The Errors page says why."

"""The page's requests. None of them changes anything."""

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from fastapi import APIRouter, HTTPException, Query, Request
from fastapi.responses import HTMLResponse, JSONResponse, Response

from curation.dataset.column_reader import SchemaError
from curation.rules.repairs import limit_of
from curation.runs.curves import whole_lines
from curation.runs.files import SAMPLES, VIDEO_NAME, batches_file, files_by_step, read_videos
from curation.scorers.captions.kinds import clip_caption
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.scores.clip_ids import places_of_ids
from pipelines.catalog.words import display
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.files import ranged
from pipelines.dashboard.common.navigation import dataset_link
from pipelines.dashboard.common.page import head
from pipelines.dashboard.common.registry import Registry, Runs, real_place
from pipelines.dashboard.common.static_files import static_link
from pipelines.dashboard.run import differences as _differences
from pipelines.dashboard.run import saved as _saved
from pipelines.dashboard.run.charts import Charts, latest, series
from pipelines.dashboard.run.folder import RunError, RunFolder, Stage
from pipelines.dashboard.run.status import read_status
from pipelines.report import figures

_TILES = 24  # clips of a step at a time, and its validation videos
_POLL_MS, _STORE_POLL_MS = 2000, 10_000

Controls = Callable[[Request, str], str]
"""Returns HTML for the page of the run with that name."""


def run_routes(runs: Runs, datasets: Registry, base: str, home: str, controls: Controls | None = None) -> APIRouter:
    """The clips of a run are shown only if their dataset is one of `datasets`."""
    router = APIRouter(prefix="/r/{name}", include_in_schema=False)
    charts = Charts()

    @contextmanager
    def opened(name: str) -> Iterator[RunFolder]:
        listed = runs.listed().get(name)
        if listed is None:
            raise HTTPException(404, f"there is no run called {name} here")
        try:
            yield RunFolder(listed.output)
        except OSError as error:
            code = 404 if isinstance(error, FileNotFoundError) else 400
            raise HTTPException(code, without_secrets(str(error))) from None

    def link_of(name: str) -> str:
        return f"{base}/r/{quote(name)}"

    def part(macro: str, name: str, **values: Any) -> str:
        template = figures.environment().get_template("dashboard/run/parts.html.j2")
        module = template.make_module({"base": base, "link": link_of(name), "name": name})
        return str(getattr(module, macro)(**values))

    @router.get("")
    def page(request: Request, name: str) -> HTMLResponse:
        with opened(name) as run:
            poll_ms = _POLL_MS if run.storage.is_local else _STORE_POLL_MS
        settings = {"link": link_of(name), "name": name, "pollMs": poll_ms}
        template = figures.environment().get_template("dashboard/run/page.html.j2")
        around = {"head": head(base), "static": static_link(base), "base": base, "home": home}
        around["controls"] = controls(request, name) if controls else ""
        others = sorted(set(runs.listed()) - {name})
        return HTMLResponse(template.render(name=name, settings=settings, others=others, **around))

    @router.get("/status")
    def status(name: str, stage: int | None = None) -> dict[str, Any]:
        """Without a `stage`, the page follows the one that trains."""
        with opened(name) as run:
            found = read_status(run)
            shown = found.current if stage is None else found.stages[run.stage(stage).number - 1]
            notices = run.notices(shown.stage) if shown else []
        state, detail = runs.state_of(name)
        if (state, found.state) == ("running", "waiting"):  # its first files follow the loading of PyTorch
            found.state, found.detail = "starting", "The workers are starting, and loading the model."
        knows_more = state == "running" and found.state in ("starting", "silent")
        if state and state != found.state and not knows_more:
            found.state, found.detail, found.left_s = state, "", None
        found.detail = detail or found.detail
        if state:  # a service stops a run by a signal, which its user has never sent
            found.interruptions = [
                each._replace(cause=each.cause.removesuffix(", with SIGTERM")) for each in found.interruptions
            ]
        number = shown.stage.number if shown else 0
        return {
            "state": found.state,
            "stage": number,
            "step": shown.step if shown else 0,
            "steps": shown.stage.steps if shown else 0,
            "written": shown.last.get("time") if shown else None,
            "interrupted": [each.step for each in found.interruptions if each.stage == number],
            "summary": part("summary", name, status=found, shown=number),
            "notices": part("notices", name, lines=notices).strip(),
            "interruptions": part("interruptions", name, status=found),
        }

    @router.get("/curves")
    def curves(name: str, stage: int, first: int = 0, last: int | None = None, other: str = "") -> JSONResponse:
        with opened(name) as run:
            shown = run.stage(stage)
            columns = charts.columns(run, shown)
        found = {"own": series(columns, first, last), "other": {}, "latest": latest(columns)}
        if other:
            with opened(other) as second:
                if (its_stage := second.stage_like(shown)) is not None:
                    found["other"] = series(charts.columns(second, its_stage), first, last)
        return JSONResponse(found)

    @router.get("/data")
    def data(name: str, stage: int, other: str = "") -> dict[str, str]:
        """The run's data, and what differs in the `other` run."""
        with opened(name) as run:
            rows = {name: _differences.data_rows(run, datasets)}
            if not other:
                return {"data": part("data", name, rows=rows), "differences": ""}
            with opened(other) as second:
                shown = run.stage(stage)
                rows[other] = _differences.data_rows(second, datasets)
                keys = _differences.run_file_differences(run, second)
                overlap = _differences.clip_overlap(run, second, shown)
                stages = shown, second.stage_like(shown)
        differences = part("differences", name, other=other, keys=keys, overlap=overlap, stages=stages)
        return {"data": part("data", name, rows=rows), "differences": differences}

    @router.get("/step")
    def step(name: str, stage: int, step: int = Query(ge=1), offset: int = Query(0, ge=0)) -> dict[str, Any]:
        with opened(name) as run:
            shown = run.stage(stage)
            is_taken = step <= read_status(run).stages[stage - 1].step  # a resumed run has taken later ones back
            clips = read_step(run, shown, step) if is_taken else []
            tiles = clips[offset : offset + _TILES]
            links = link_clips(run, tiles, datasets, base)
        about = {"clips": clips, "tiles": tiles, "links": links, "is_taken": is_taken}
        return {
            "about": part("about_step", name, **about),
            "tiles": part("tiles", name, tiles=tiles, clips=clips),
            "hasMore": offset + _TILES < len(clips),
        }

    @router.get("/videos")
    def videos(name: str, stage: int, step: int = 0) -> dict[str, Any]:
        """The steps that have videos, and the videos of one; by default of the last."""
        with opened(name) as run:
            storage = run.storage.below(run.stage(stage).folder)
            files = files_by_step(storage)
            found = read_videos(storage, files.get(step or max(files, default=0), [])[:_TILES])
            failed, error = _saved.validation_errors(run, run.stage(stage))
        return {
            "steps": sorted(files),
            "html": part("videos", name, videos=found, stage=stage),
            "error": part("validation_error", name, failed=failed, error=without_secrets(error)),
        }

    @router.get("/video")
    def video(request: Request, name: str, stage: int, file: str) -> Response:
        if not VIDEO_NAME.fullmatch(file):
            raise HTTPException(404, "this run has no such video")
        with opened(name) as run:
            data = run.storage.read(f"{run.stage(stage).folder}/{SAMPLES}/{file}")
        answer = ranged(request, len(data), quote(file), "video/mp4", lambda at, size: data[at : at + size])
        answer.headers["Cache-Control"] = "no-store"  # a later run of the same name has the same URLs
        return answer

    @router.get("/saved")
    def saved(name: str, stage: int, place: int | None = None) -> dict[str, str]:
        """The saved steps with their videos of one prompt, and the menu of the prompts."""
        with opened(name) as run:
            shown = run.stage(stage)
            found = _saved.comparison(run, shown, charts.columns(run, shown), place)
        return {"menu": part("prompts", name, found=found), "steps": part("saved", name, found=found, stage=stage)}

    @router.get("/model")
    def model(name: str, stage: int, step: int | None = None) -> Response:
        """The stage's result, or what is kept of a `step`."""
        with opened(name) as run:
            wanted = run.stage(stage)
            folder = f"{name}-{wanted.folder}".replace("/", "-")
            if step is None:
                if (result := run.result(wanted)) is None:
                    raise HTTPException(404, f"the stage {wanted.name} has no finished model")
                whole = _saved.SavedStep(wanted.steps, result, f"{wanted.folder}/{result}")
                return _saved.archive_of(run, wanted, whole, folder)
            for each in _saved.kept_steps(run, wanted):
                if each.step == step:
                    return _saved.archive_of(run, wanted, each, f"{folder}-step-{step}")
            raise HTTPException(404, f"step {step} of the stage {wanted.name} is not kept")

    return router


# ----------------------------------------------------------------------------------------------------------------------
# The clips of one step with their losses, and where they are in the datasets that the dashboard shows.


@dataclass
class StepClip:
    """One sample of a step. Its `loss` is None if that was not finite. The links are empty without its dataset."""

    key: str
    loss: float | None
    sigma: float
    start_s: float
    shard: str
    caption: str = ""
    source: str = ""
    video: str = ""
    poster: str = ""
    browse: str = ""


def read_step(run: RunFolder, stage: Stage, step: int) -> list[StepClip]:
    """Return the step's samples, the highest loss first; none if it has no record. Raises OSError."""
    name = f"{stage.folder}/{batches_file(step)}"
    try:
        texts = run.storage.read(name).splitlines()
    except FileNotFoundError:
        return []
    beginning = b'{"step": %d,' % step
    lines = whole_lines(b"\n".join(text for text in texts if text.startswith(beginning)))
    if not lines:
        return []
    line = lines[-1]
    try:
        shards = [line["shards"][number] for number in line["shard"]]
        clips = list(map(StepClip, line["key"], line["loss"], line["sigma"], line["start_s"], shards))
        return sorted(clips, key=lambda clip: -math.inf if clip.loss is None else -clip.loss)
    except KeyError, IndexError, TypeError:
        raise RunError(f"{run.storage.url(name)} is damaged") from None


def link_clips(run: RunFolder, clips: Sequence[StepClip], datasets: Registry, base: str) -> dict[str, str]:
    """Fill in what the datasets know of these clips. Returns, by dataset, the link to all of them in Browse."""
    links = {}
    for name, export in _likely_datasets(run, clips, datasets).items():
        wanted = [clip for clip in clips if not clip.video]
        if wanted and (data := datasets.get(name)) is not None:
            with suppress(DatasetError, SchemaError, OSError):  # its own pages say what is wrong with it
                if link := _link(data.pinned(), export, wanted, dataset_link(name, base)):
                    links[name] = link
    return links


def _likely_datasets(run: RunFolder, clips: Sequence[StepClip], datasets: Registry) -> dict[str, str]:
    """Return their names, each with the export that the run reads, or "". Only listed ones are ever opened."""
    shards = {real_place(shard) for shard in {clip.shard for clip in clips}}
    found, versions = {}, run.data()
    for place, name in datasets.names_by_place().items():
        exports = [each.export for each in versions if real_place(each.dataset) == place]
        own = [shard.removeprefix(place).split("/") for shard in shards if shard.startswith(f"{place}/")]
        read_now = [export for export in exports if any(export in parts for parts in own)]
        if exports or own:
            found[name] = next(iter(read_now + exports), "")
    return found


def _link(data: OpenDataset, export: str, clips: Sequence[StepClip], link: str) -> str | None:
    """The videos are cropped and trimmed as the export's decision has them now."""
    keys = list(dict.fromkeys(clip.key for clip in clips))
    places = places_of_ids(data.refresh(), keys)
    found = data.snapshot.edits.refresh().overlay(data.rows(places[places >= 0].tolist()))
    rows: dict[str, dict[str, Any]] = {row["clip_id"]: row for row in found}
    if not rows:
        return None
    decision = {"decision": export} if export in data.decisions() else {}
    crop_limit = limit_of(read_decision(data.dataset, export)) if decision else None
    browse = f"{link}/browse?{urlencode(decision | {'ids': ','.join(rows)}, safe=',')}"
    for clip in clips:
        if row := rows.get(clip.key):
            query = f"place={row['place']}{display.shown_as_delivered(row, crop_limit)['_media']}"
            clip.video = f"{link}/clip/{clip.key}.mp4?{query}"
            clip.poster = f"{link}/clip/{clip.key}.jpg?{query}" if display.has_thumbnail(row) else ""
            clip.browse = f"{browse}&clip={clip.key}"
            clip.caption, clip.source = clip_caption(row) or "", row["source_uri"]
    return browse

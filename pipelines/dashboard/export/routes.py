"""The page's requests. The form's fields are the query of each, so a link holds the whole export."""

import threading
from collections import OrderedDict
from functools import partial
from itertools import islice
from typing import Annotated, Any, Literal
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException, Query, Request
from fastapi.responses import HTMLResponse, Response
from pydantic import BaseModel

from curation.advice import split_advice
from curation.errors import CannotDecode
from curation.scorers.captions.kinds import CAPTIONS
from curation.storage.storage import Storage
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.words.formatting import clip_count, counted
from pipelines.dashboard.common.archive import tar_of
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.files import check_parts
from pipelines.dashboard.common.navigation import dataset_link, navigation
from pipelines.dashboard.common.notices import outdated_notice
from pipelines.dashboard.common.page import head, offer
from pipelines.dashboard.common.proxy import check_may_change, is_at_this_machine
from pipelines.dashboard.common.registry import FAULTS, Registry, opened_dataset
from pipelines.dashboard.common.static_files import static_link
from pipelines.dashboard.common.task import Task
from pipelines.dashboard.export import _preview
from pipelines.dashboard.export._choices import FIELDS, Choices, command, last_written
from pipelines.dashboard.export._preview import Preview, TooLarge
from pipelines.report import figures
from pipelines.trainers.drop import Dropped, drop_piece, restore_piece
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.option_error import OptionError
from pipelines.trainers.plan import NO_CAPTION, ExportPlan, NoCaptions
from pipelines.trainers.portable import PortableExport
from pipelines.trainers.run import export_for
from pipelines.trainers.write import Written

_TILES = 48  # at a time
_KEPT_PREVIEWS = 4
Form = Annotated[Choices, Query()]


class _Drop(BaseModel):
    file: str


class _Restore(BaseModel):
    clip_id: str
    earlier_choice: Literal["keep", "drop", ""]
    splits: list[int]


class _Write(BaseModel):
    key: str
    """Of the preview that the page shows."""


def export_routes(registry: Registry, base: str, home: str, runs_jobs: bool = False) -> APIRouter:
    """With `runs_jobs`, a person at this machine may name any folder; all others write into the dataset."""
    router = APIRouter(prefix="/d/{name}/export", include_in_schema=False)
    previews: OrderedDict[tuple[str, str], Preview] = OrderedDict()  # by dataset and key
    writings: dict[str, Writing] = {}  # the last one of each dataset
    state_lock, render_lock = threading.Lock(), threading.Lock()
    opened = partial(opened_dataset, registry)

    def any_folder(request: Request) -> bool:
        return runs_jobs and is_at_this_machine(request)

    def planned(request: Request, data: OpenDataset, choices: Choices) -> Preview:
        order = choices.order()
        return Preview.of(data.dataset, order, choices.destination(data.dataset, order, any_folder(request)))

    def remembered(name: str, key: str) -> Preview:
        if (found := previews.get((name, key))) is None:
            raise HTTPException(410, "this preview is out of date")
        return found

    def part(macro: str, name: str, decision: str, **values: Any) -> str:
        template = figures.environment().get_template("dashboard/export/parts.html.j2")
        links = {
            "link": dataset_link(name, base),
            "query": urlencode({"decision": decision}),
            "no_caption": NO_CAPTION,
        }
        advice = {
            "notes": lambda plan: map(split_advice, plan.notes),
            "offer": partial(offer, link=links["link"], decision=decision),
        }
        return str(getattr(template.make_module(links | advice), macro)(**values))

    @router.get("")
    def page(request: Request, name: str) -> HTMLResponse:
        with opened(name) as data:
            decisions = data.decisions()
        settings = {
            "link": dataset_link(name, base),
            "mayChange": request.scope.get("may_change", True),
            "anyFolder": any_folder(request),
            "decisions": decisions,
            "trainers": _trainers(),
            "hasUnsavedRules": "rules" in request.query_params,
        }
        template = figures.environment().get_template("dashboard/export/page.html.j2")
        links = navigation(registry, name, "/export", base, home)
        around = {"head": head(base), "static": static_link(base), "links": links}
        return HTMLResponse(template.render(name=name, settings=settings, captions=CAPTIONS, **around))

    @router.get("/outdated")
    def outdated(name: str, decision: str) -> dict[str, str]:
        """A request of its own: the plan must not wait for a large dataset to open."""
        with opened(name) as data:
            data.refresh()
            return {"html": outdated_notice(data, read_decision(data.dataset, decision), dataset_link(name, base))}

    @router.get("/written")
    def written(name: str, decision: str) -> dict[str, str]:
        with opened(name) as data:
            return last_written(data.dataset, decision)

    @router.get("/plan")
    def plan(request: Request, name: str, choices: Form) -> dict[str, Any]:
        """The `summary` and the first `tiles`; without a `key`, the summary says why there is no plan."""
        with opened(name) as data:
            try:
                found = planned(request, data, choices)
                there = PortableExport(name, found.order, found.plan, found.folder)
            except NoCaptions:
                return {"summary": part("no_captions", name, choices.decision)}
            except TooLarge as error:
                order = choices.order()
                typed = command(data.dataset, order, choices.folder.strip() or "FOLDER", has_template=True)
                return {"summary": part("problem", name, choices.decision, text=str(error)), "command": typed}
            except OptionError as error:
                field, label = FIELDS[error.option]
                text = f"{label}: {error.cause}"
                return {"summary": part("problem", name, choices.decision, text=text), "field": field}
            except FAULTS as error:
                fact, remedy = split_advice(error)
                return {"summary": part("problem", name, choices.decision, text=fact, remedy=remedy)}
        key = found.key
        with state_lock:
            previews.pop((name, key), None)
            previews[name, key] = found
            while len(previews) > _KEPT_PREVIEWS:
                previews.popitem(last=False)
        left_out = {"groups": _preview.groups(found.plan), "trimmed_s": _preview.trimmed_s(found.plan)}
        return {
            "key": key,
            "summary": part("summary", name, choices.decision, preview=found, **left_out),
            "files": len(found.files),
            "lengths": ",".join(map(str, found.plan.lengths)),
            "size": "x".join(map(str, found.plan.sizing.size)) if found.plan.sizing else "",
            "hasSplits": found.has_splits,
            "folder": str(found.folder),
            "isWritten": not there.stale,
            "stale": there.stale if there.is_begun else "",
            "writtenWith": there.choices if there.stale and there.choices != found.plan.choices else None,
            "effect": _effect(found, there),
            "afterUnpacking": there.next_step,
            "command": command(found.dataset, found.order, found.folder, found.plan.template is not None),
        }

    @router.get("/tiles")
    def tiles(name: str, key: str, offset: int = Query(0, ge=0), least: int = Query(0, ge=0)) -> dict[str, str]:
        found = remembered(name, key)
        files = islice(found.files.values(), offset, offset + max(least, _TILES))
        return {"html": part("tiles", name, found.order.decision, preview=found, files=files)}

    @router.get("/video")
    def video(name: str, key: str, file: str) -> Response:
        found = remembered(name, key)
        if file not in found.files:
            raise HTTPException(404, "this export has no such file")
        with opened(name) as data, render_lock:
            check_parts(data, dict(found.files[file].clip.row))
            try:
                return Response(found.video(found.files[file]), media_type="video/mp4")
            except CannotDecode as error:
                raise HTTPException(404, f"cannot be read, and will be left out: {error}") from None

    @router.get("/archive")
    def archive(request: Request, name: str, choices: Form) -> Response:
        if name in writings and writings[name].is_running:
            raise HTTPException(409, "an export of this dataset is being written; wait for it")
        with opened(name) as data:
            found = planned(request, data, choices)
            export = PortableExport(name, found.order, found.plan, found.folder)
            return tar_of(Storage(found.folder), export.name, *export.files())

    @router.post("/drop")
    def drop(request: Request, name: str, choices: Form, asked: _Drop) -> dict[str, Any]:
        check_may_change(request)
        with opened(name) as data, data.lock:
            found = planned(request, data, choices)
            if (file := found.files.get(asked.file)) is None:
                raise HTTPException(409, "this clip has changed since it was shown, so nothing was dropped")
            check_parts(data, dict(file.clip.row))
            return drop_piece(data.dataset, choices.decision, file.clip, found.plan.model, file.number)._asdict()

    @router.post("/restore")
    def restore(request: Request, name: str, choices: Form, asked: _Restore) -> None:
        check_may_change(request)
        with opened(name) as data, data.lock:
            restore_piece(data.dataset, choices.decision, Dropped(**asked.model_dump()))

    @router.post("/write")
    def write(request: Request, name: str, choices: Form, asked: _Write) -> dict[str, Any]:
        check_may_change(request)
        with opened(name) as data:
            found = planned(request, data, choices)
        if found.key != asked.key:
            raise HTTPException(
                409, "the dataset or the folder has changed, so nothing was written; check this preview"
            )
        with state_lock:
            if name in writings and writings[name].is_running:
                raise HTTPException(409, "an export of this dataset is being written; wait for it, or stop it")
            writings[name] = Writing(found)
        return writing(name)

    @router.get("/write")
    def writing(name: str) -> dict[str, Any]:
        return writings[name].status if name in writings else {}

    @router.post("/stop")
    def stop(request: Request, name: str) -> None:
        check_may_change(request)
        if name in writings:
            writings[name].stop()

    return router


def _effect(preview: Preview, there: PortableExport) -> str:
    """What the button Write will do."""
    model, trigger = preview.plan.model, preview.order.trigger
    words = f"For {preview.order.trainer}, {model.name if model else 'as copies'}, "
    words += f"with the trigger word “{trigger}”." if trigger else "without a trigger word."
    former = (there.choices or {}).get("trigger", "")
    if former and former != trigger:
        return f"{words} The written captions lose “{former}”."
    return f"{words} It updates the written export." if there.is_begun and there.stale else words


def _trainers() -> dict[str, dict[str, Any]]:
    """What the form offers for each. The model "" stands for copies of the clips."""
    return {
        name: {"models": [""] * each.as_cut + [model.name for model in each.models], "batchSize": each.batch_size}
        for name, each in sorted(TRAINERS.items())
    }


# ----------------------------------------------------------------------------------------------------------------------
# An export for a trainer that the page has started.


class Writing(Task):
    """Writes a previewed plan."""

    def __init__(self, preview: Preview) -> None:
        self._preview = preview
        super().__init__(len(preview.plan.clips))

    def _work(self) -> dict[str, Any]:
        preview = self._preview
        return self._outcome(*export_for(preview.dataset, preview.order, preview.folder, self._note, preview.plan))

    def _outcome(self, plan: ExportPlan, written: Written) -> dict[str, Any]:
        folder = self._preview.folder
        sentences = [f"{folder} holds {_files(written.written + written.there)} of this dataset."]
        if written.removed:
            sentences.append(f"Removed {_files(written.removed)} of the earlier export.")
        if unread := len(written.left_out) - len(plan.left_out):
            sentences.append(f"{clip_count(unread)} could not be read: see left-out.csv.")
        if written.uncaptioned:
            sentences.append(f"The captioner failed on {_files(written.uncaptioned)}, which keep their captions.")
        sentences += [f"The file that you changed is now {name}." for name in written.set_aside]
        sentences += [f"Your caption {name} fits no video now and is not used." for name in written.captions_unused]
        step = TRAINERS[self._preview.order.trainer].next_step(folder)
        return {"message": " ".join(sentences), "failed": bool(unread), "next": step}


def _files(number: int) -> str:
    return counted(number, "video file")

"""The Browse page and its requests. It is plain HTML and JSON: a NiceGUI page takes most of a second to start."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Literal
from urllib.parse import urlsplit

import numpy as np
from fastapi import APIRouter, HTTPException, Query, Request
from fastapi.responses import HTMLResponse, JSONResponse
from pydantic import BaseModel, ConfigDict

from curation.decisions.rules import RulesError
from curation.decisions.score_table import SchemaError
from pipelines.catalog import editing, listing
from pipelines.catalog.decide import DatasetError
from pipelines.catalog.edits import Change
from pipelines.catalog.find import Question
from pipelines.dashboard._browser import PAGE, Browser, Expired
from pipelines.dashboard.datasets import OpenDataset, Registry
from pipelines.dashboard.page import _links, head
from pipelines.dashboard.view import read_view, write_rules
from pipelines.report import figures

_LONGEST_RULES = 20_000  # characters; they are escaped in the link, and servers refuse much longer ones
_Choice = Literal["keep", "drop", ""]


class _Edit(BaseModel):
    """A change to `clips`, or to all clips of a `listing` but those `excluded`."""

    model_config = ConfigDict(extra="forbid")

    action: Literal["choose", "tag", "untag", "caption", "preview", "replace", "undo"]
    clips: list[str] = []
    listing: str | None = None
    excluded: list[str] = []
    choice: _Choice = ""
    choices: dict[str, _Choice] = {}
    text: str = ""  # the tag, the caption, or the replacement
    seen: str | None = None
    old: str = ""
    regex: bool = False
    ignore_case: bool = False
    change: int | None = None


def browse_routes(registry: Registry, base: str, home: str) -> APIRouter:
    router = APIRouter(prefix="/d/{name}/browse", include_in_schema=False)

    @contextmanager
    def opened(name: str, latest: bool = False) -> Iterator[OpenDataset]:
        """Only a new query asks for the `latest` clips: under a running job, every request would reset the grid."""
        data = registry.get(name)
        if data is None:
            raise HTTPException(404, f"there is no dataset called {name} here")
        try:
            if latest or not data.snapshot.is_readable():
                data.reopen()
            yield data
        except Expired as error:
            raise HTTPException(410, str(error)) from None
        except (DatasetError, RulesError, SchemaError, OSError) as error:
            raise HTTPException(400, str(error)) from None

    @router.get("")
    def page(request: Request, name: str) -> HTMLResponse:
        settings = {"link": f"{base}/d/{name}", "page": PAGE, "mayChange": request.scope.get("may_change", True)}
        template = figures.environment().get_template("dashboard/browse.html.j2")
        links = _links(registry, name, "/browse", base, home)
        content = template.render(name=name, head=head(), links=links, settings=settings)
        return HTMLResponse(content, 200 if registry.get(name) else 404)

    @router.get("/clips")
    def clips(
        request: Request,
        name: str,
        key: str = "",
        offset: int = Query(0, ge=0),
        cutoff: float | None = Query(None, ge=-1, le=1),
    ) -> JSONResponse:
        """The first tiles of the link's query; with `key`, any page of its result, with captions and scores."""
        asked = request.query_params
        source, verdict, search, sort = (asked.get(each, "") for each in ("source", "verdict", "q", "sort"))
        query = listing.Query(asked.getlist("where"), source, verdict, search, sort, cutoff)
        with opened(name, latest=not key) as data:
            if query.search and not key:
                data.prepare_finding(Question(query.search))  # outside the lock: it may load a model
            with data.lock:
                browser, first = Browser(data, read_view(data, asked)), not key
                key = key or browser.start(query)
                shown = browser.summary(key) | {"clips": browser.tiles(key, offset, query.sort, details=not first)}
                shown |= {"timeline": browser.timeline(query.source) if query.source else None}
                return JSONResponse(shown | ({"columns": browser.columns()} if first else {}))

    @router.get("/sources")
    def sources(name: str, q: str = "") -> list[str]:
        sql = "SELECT source_uri FROM sources WHERE status = 'ok' AND contains(lower(source_uri), lower(?))"
        with opened(name) as data:
            return [uri for (uri,) in data.ask(f"{sql} ORDER BY 1 LIMIT 20", [q])]

    @router.post("/edit")
    def edit(request: Request, name: str, change: _Edit) -> JSONResponse:
        if not request.scope.get("may_change", True):
            raise HTTPException(403, "this token is read-only: editing needs the role submit")
        if (origin := request.headers.get("origin")) and urlsplit(origin).netloc != request.headers.get("host"):
            raise HTTPException(403, "edits must come from the dashboard's own page")
        with opened(name) as data, data.lock:
            try:
                return JSONResponse(_apply(Browser(data, read_view(data, request.query_params)), change))
            except editing.Conflict as conflict:
                return JSONResponse({"detail": str(conflict), "caption": conflict.caption}, 409)

    return router


def _apply(browser: Browser, edit: _Edit) -> dict[str, Any]:
    """Make the change. Returns a `message`, and as `undo` the request that takes it back."""
    scores, edits = browser.scores, browser.edits
    if edit.action == "undo":
        return {"message": editing.undo(edits, edit.change)}
    if edit.listing is None:
        ids = edit.clips or list(edit.choices)
        places = browser.places(ids)
    else:
        places = browser.result(edit.listing).places
        places = places[~np.isin(places, browser.places(edit.excluded))]
        ids = listing.clip_ids(scores, places)
    if edit.action == "choose":
        return _choose(browser, edit.choices or dict.fromkeys(ids, edit.choice))
    if edit.action in ("tag", "untag"):
        return _done(editing.set_tag(edits, ids, edit.text, edit.action == "tag"))
    originals = listing.originals(scores, places)
    if edit.action == "caption":
        return _done(editing.set_captions(edits, dict.fromkeys(ids, edit.text), originals, edit.seen))
    replacement = editing.Replacement(edit.old, edit.text, edit.regex, edit.ignore_case)
    if edit.action == "replace":
        return _done(replacement.apply(edits, originals))
    changed = list(replacement.preview(edits, originals).values())
    return {"count": len(changed), "examples": changed[:4]}


def _done(change: Change | None) -> dict[str, Any]:
    if change is None:
        return {"message": "nothing to change"}
    return {"message": change.words, "undo": {"action": "undo", "change": change.number}}


def _choose(browser: Browser, choices: dict[str, Any]) -> dict[str, Any]:
    """Manual choices go into the saved decision that the page shows; with unsaved rules, into those."""
    view, message = browser.view, editing.choice_words(choices)
    if view.saved or not (view.rules.rules or browser.data.decisions()):
        name = view.saved or "default"
        _, before, warning = editing.choose(browser.data.dataset, browser.data.reopen(), name, choices)
        answer = {"decision": name, "message": "; ".join(filter(None, (f"{message} in decision {name}", warning)))}
    else:
        rules, before = editing.with_manual(view.rules, choices)
        answer = {"rules": write_rules(rules), "message": f"{message}; save these rules on the Decide page"}
        if len(answer["rules"]) > _LONGEST_RULES:
            raise DatasetError("too many choices for unsaved rules: save them on the Decide page first")
    return answer | {"undo": {"action": "choose", "choices": before}}

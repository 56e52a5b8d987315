"""Taking a video down from Browse: `clipmill remove`, whose plan is shown before it is confirmed."""

import hashlib
import logging
import threading
from typing import Annotated, Any

from fastapi import APIRouter, HTTPException, Query, Request
from pydantic import BaseModel, Field

from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.words.formatting import clip_count, clock
from pipelines.changes.removal.plan import Deletion
from pipelines.changes.removal.remove import remove_videos
from pipelines.dashboard.common.proxy import check_may_change
from pipelines.dashboard.common.registry import Registry, opened_dataset
from pipelines.dashboard.common.task import Task

_SOURCE_ID = r"^[0-9a-f]{8,64}$"  # the command also takes patterns, which could name every video

log = logging.getLogger("clipmill.export")


class _Order(BaseModel):
    video: str = Field(pattern=_SOURCE_ID)
    key: str
    """Of the plan that the page has shown."""


def takedown_routes(registry: Registry) -> APIRouter:
    router = APIRouter(prefix="/d/{name}/browse/takedown", include_in_schema=False)
    tasks: dict[str, Task] = {}  # the last one of each dataset
    lock = threading.Lock()

    @router.get("/plan")
    def plan(request: Request, name: str, video: Annotated[str, Query(pattern=_SOURCE_ID)]) -> dict[str, Any]:
        check_may_change(request)
        with opened_dataset(registry, name) as data:
            found = remove_videos(data.dataset.storage.root, [video], True, lambda _: True, lambda _: None)
        return _in_words(found, data.dataset.storage.url()) | {"key": _key(found)}

    @router.post("")
    def take_down(request: Request, name: str, order: _Order) -> dict[str, Any]:
        check_may_change(request)
        with opened_dataset(registry, name) as data, lock:
            if name in tasks and tasks[name].is_running:
                raise HTTPException(409, "another video of this dataset is being taken down; wait for that")
            tasks[name] = _Takedown(data.dataset.storage.root, order)
        if principal := request.scope.get("principal"):
            log.warning("%s takes the video %s of %s down", principal.name, order.video, name)
        return status(name)

    @router.get("")
    def status(name: str) -> dict[str, Any]:
        return tasks[name].status if name in tasks else {}

    return router


class _Takedown(Task):
    def __init__(self, root: str, order: _Order) -> None:
        self._root, self._order = root, order
        super().__init__()

    def _work(self) -> dict[str, Any]:
        done = remove_videos(self._root, [self._order.video], False, self._confirm, lambda step: self._note(0, 0, step))
        return {"message": f"The video was taken down, with its {clip_count(done.clips)}.", "failed": False}

    def _confirm(self, plan: Deletion) -> bool:
        if _key(plan) != self._order.key:
            raise DatasetError("nothing was removed, because the dataset has changed since this was shown; try again")
        return True


def _key(plan: Deletion) -> str:
    """It changes if more would go than was shown. New traces of the same clips need no second question."""
    content = sorted(plan.sources), plan.clips, sorted(plan.parts), sorted(plan.merged)
    return hashlib.sha256(repr(content).encode()).hexdigest()[:16]


def _in_words(plan: Deletion, root: str) -> dict[str, list[str]]:
    def sentence(place: str, what: str) -> str:
        short = place.removeprefix(f"{root}/").removeprefix(f"{root.rpartition('/')[0]}/")
        return without_secrets(f"{what} ({short})")

    goes = [f"{clip_count(plan.clips)} of the dataset, {clock(plan.seconds)} in all"]
    goes += [sentence(trace.place, trace.what) for trace in plan.deleted]
    remains = [sentence(trace.place, trace.what) for trace in plan.remaining]
    remains += [sentence(uri, f"another video, with {clip_count(n)} like these") for uri, n in plan.similar.items()]
    return {"goes": goes, "remains": [*remains, "whatever people have downloaded"]}

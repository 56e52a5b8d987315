"""Requests of the plain pages that can take long. A page can ask how far one has come, and ends it by leaving."""

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

from fastapi import HTTPException, Request
from fastapi.concurrency import run_in_threadpool

from pipelines.catalog.tables.tasks import showing

_T = TypeVar("_T")
_CLOSED_BY_CLIENT = 499  # as nginx logs it


class LongRequests:
    """The running requests that have the parameter `request_id`."""

    def __init__(self) -> None:
        self._progress: dict[str, dict[str, Any]] = {}

    def progress(self, request_id: str) -> dict[str, Any]:
        """Return `step`, `done` and `parts`, or nothing if no pass over the files is running."""
        return self._progress.get(request_id, {})

    async def answer(self, request: Request, work: Callable[[], _T]) -> _T:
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

"""The work of a NiceGUI page, in a thread: the page shows its progress, and a query ends when nobody wants it."""

import asyncio
import time
from collections.abc import Callable
from html import escape
from typing import TypeVar, cast

from nicegui import Client, app, run, ui

from curation.storage.store_cache import as_listed
from pipelines.catalog.scores.part_cache import exploring
from pipelines.catalog.tables.tasks import showing
from pipelines.catalog.words import formatting

_T = TypeVar("_T")
_LOOK_S = 0.05  # between two looks at whether a query is still wanted
_DRAW_S = 0.5  # before the progress is shown, and between its updates
_BAR = "progress bar"  # in the client's storage


class Abandoned(Exception):
    """The person has asked for something else."""


def add_progress_bar() -> None:
    """Give the page the box in which its work shows progress."""
    bar = ui.html(sanitize=False).classes("working panel").props('role="status"')
    bar.set_visibility(False)
    ui.context.client.storage[_BAR] = bar


async def query(work: Callable[[], _T], *, is_saved: bool = True, is_wanted: Callable[[], bool] = lambda: True) -> _T:
    """Do work that only reads. It rests while the browser is away, and ends with the tab.

    Args:
        is_saved: false if it applies rules that are not saved, whose results are not worth storing.

    Raises:
        Abandoned: `is_wanted` has become false.
    """
    return await in_thread(exploring(not is_saved)(work), is_wanted)


async def in_thread(work: Callable[[], _T], is_wanted: Callable[[], bool] | None = None) -> _T:
    """Without `is_wanted`, the work is finished in any case. If the tab is closed, the caller is cancelled."""
    client = ui.context.client
    progress = _Progress(client, can_stop=is_wanted is not None)
    task = asyncio.ensure_future(run.io_bound(as_listed(shared=True)(showing(progress.show)(work))))
    task.add_done_callback(lambda done: done.cancelled() or done.exception())  # nobody awaits an abandoned one
    try:
        while not (await asyncio.wait([task], timeout=_LOOK_S))[0]:
            if is_wanted is not None and not is_wanted():
                raise Abandoned
            progress.draw()
        return cast(_T, task.result())
    finally:
        progress.end()
        if _is_gone(client):
            raise asyncio.CancelledError


def _is_gone(client: Client) -> bool:
    return client.id not in Client.instances or app.is_stopping


class _Progress:
    """What one piece of work has last said. `show` is called in its thread, and the other methods in the page's."""

    def __init__(self, client: Client, *, can_stop: bool) -> None:
        self._client, self._can_stop = client, can_stop
        self._was_connected = client.has_socket_connection
        self._last: tuple[str, int, int] | None = None
        self._drawn_at = time.monotonic()
        self._is_shown = self._has_ended = False

    def show(self, step: str, done: int, parts: int) -> None:
        self._last = (step, done, parts) if parts else None
        if not self._can_stop:
            return
        while self._was_connected and not self._client.has_socket_connection and not self._is_over():
            time.sleep(_LOOK_S)  # it may only have lost its connection for a moment
        if self._is_over():
            raise Abandoned

    def _is_over(self) -> bool:
        return self._has_ended or _is_gone(self._client)

    def draw(self) -> None:
        if self._last is None or time.monotonic() < self._drawn_at + _DRAW_S:
            return
        step, done, parts = self._last
        words = f"{step[:1].upper()}{step[1:]}: {formatting.count(done)} of {formatting.counted(parts, 'file')}"
        self._set(f'<span>{escape(words)}</span><progress value="{done}" max="{parts}"></progress>')
        self._drawn_at = time.monotonic()

    def end(self) -> None:
        self._has_ended = True
        if self._is_shown:
            self._set("")

    def _set(self, content: str) -> None:
        if not _is_gone(self._client) and (bar := self._client.storage.get(_BAR)):
            bar.content, self._is_shown = content, bool(content)
            bar.set_visibility(self._is_shown)

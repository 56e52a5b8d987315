"""How the dashboard's tests serve, open and read pages; what a page must show is counted without the project's code."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import duckdb
import uvicorn
from fastapi import FastAPI
from playwright.sync_api import Page, Route, expect

from pipelines.dashboard.common.navigation import STEPS
from tests.pipelines.service.service_rig import free_port

RULES: dict[str, Any] = {"motion.coarse": {"drop_lowest": "25%"}, "text_area": {"max": 0.07}}
ATTACK = "<img src=x onerror=\"document.title='owned'\">"
WAIT_MS = 60_000  # a busy machine is slow; nothing here measures time
expect.set_options(timeout=WAIT_MS)


@contextmanager
def serving(*roots: Path, probe: str = "download.csv?rules=%7B%7D") -> Iterator[str]:
    """`clipmill dashboard` on a free port; yields its address once the first dataset answers `probe`."""
    command = [sys.executable, "-m", "pipelines.commands.main", "dashboard", *map(str, roots), "--port", "0"]
    environment = os.environ | {"PYTHONUNBUFFERED": "1"}
    server = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment)
    try:
        assert server.stdout is not None
        address = server.stdout.readline().split()[0].rstrip("/")
        if probe:
            fetch(f"{address}/d/{quote(roots[0].name)}/{probe}")  # at once: it prints its address only when it listens
        yield address
    finally:
        assert server.stdout is not None
        server.stdout.close()
        server.send_signal(signal.SIGINT)
        try:
            server.wait(20)
        except subprocess.TimeoutExpired:
            server.kill()


@contextmanager
def serving_app(app: FastAPI) -> Iterator[str]:
    """Routes without NiceGUI's pages, in a thread of this process; yields their address."""
    port = free_port()
    server = uvicorn.Server(uvicorn.Config(app, port=port, log_level="error"))
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    while not server.started:
        time.sleep(0.05)
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        server.should_exit = True
        thread.join(20)


@contextmanager
def watched(page: Page, server: str) -> Iterator[Page]:
    """A page that fails the test if anything is asked of another host or a script stumbles."""
    faults: list[str] = []
    listeners = {
        "request": lambda r: None if r.url.startswith((server, "data:", "blob:")) else faults.append(r.url),
        "pageerror": lambda error: faults.append(str(error)),
    }
    for event, listener in listeners.items():
        page.on(event, listener)
    yield page
    for event, listener in listeners.items():
        page.remove_listener(event, listener)
    assert faults == []


class Network:
    """Stands between Browse and the server. Requests of some kinds (`edit`, `clips`, `footage`) wait until `restore`,
    which is a latency longer than any typing, or fail."""

    def __init__(self, page: Page) -> None:
        self._page = page
        self._delayed: tuple[str, ...] = ()
        self._failing: tuple[str, ...] = ()
        self._waiting: list[Route] = []
        page.route(re.compile(r"/browse/\w+\?"), self._handle)

    def _handle(self, route: Route) -> None:
        kind = route.request.url.partition("?")[0].rpartition("/")[2]
        if kind in self._delayed:
            self._waiting.append(route)
        elif kind in self._failing:
            route.fulfill(status=503, json={"detail": "the store is away"})
        else:
            route.continue_()

    def delay(self, *kinds: str) -> None:
        self._delayed = kinds or ("edit", "clips", "footage")

    def restore(self, *, failing: tuple[str, ...] = ()) -> None:
        """Answer what has waited, and wait until the page has no key and no change left."""
        waiting, self._waiting, self._delayed, self._failing = self._waiting, [], (), failing
        for route in waiting:
            self._handle(route)
        wait_in_browse(self._page, "!unsaved.waiting.length && !order.steps.length")


def wait_in_browse(page: Page, condition: str) -> None:
    """Wait for a condition on what Browse's modules `unsaved` and `order` export."""
    modules = page.evaluate_handle("""() => {
        const main = document.querySelector('script[src$="/browse/static/main.js"]').src;
        return Promise.all(["unsaved.js", "order.js"].map((name) => import(new URL(name, main))));
    }""")
    page.wait_for_function(f"([unsaved, order]) => {condition}", arg=modules)


def exported(page: Page, clips: int) -> None:
    """Wait for the word that an export is done, which is not its progress: "0 of 23 clips, 0 B"."""
    expect(page.get_by_text(re.compile(f"^{clips} clips, "))).to_be_visible()


def kept_by_duckdb(root: Path, low: float, text: float | None = 0.07) -> int:
    """Counted without any of the project's code."""
    condition = f"AND list_max(text_area) <= {text}::FLOAT AND text_area_error IS NULL" if text is not None else ""
    row = duckdb.sql(
        f"SELECT count(*) FROM '{root}/clips/*.parquet' WHERE motion_coarse_error IS NULL "
        f"AND motion_coarse >= {low}::FLOAT {condition}"
    ).fetchall()[0]
    return int(row[0])


def kept_clips(page: Page) -> int:
    return int(page.locator('[data-test="kept-clips"]').inner_text().replace("\u202f", ""))


def low_in_link(page: Page) -> float:
    """The lower bound of the motion score that the page's link holds."""
    rules = json.loads(page.evaluate("new URLSearchParams(location.search).get('rules')"))
    return float(rules["motion.coarse"]["min"])


def settled(page: Page) -> None:
    """Wait until the page has answered the last change: the link holds what it shows."""
    page.locator(".clips .clip, .clips-none").first.wait_for(timeout=WAIT_MS)
    page.wait_for_function("() => location.search.includes('show=')", timeout=WAIT_MS)


def opened(page: Page, address: str, query: str = "") -> None:
    page.goto(f"{address}/d/films{query}")
    page.locator('[data-test="kept-clips"]').wait_for(timeout=WAIT_MS)  # `expect` describes the page at each try
    settled(page)


def unfold(page: Page) -> None:
    """Show every card of the page Decide."""
    page.locator("details.fold").evaluate_all("folds => folds.forEach(fold => { fold.open = true; })")


def fetch(address: str, **headers: str) -> tuple[int, dict[str, str], bytes]:
    try:
        with urllib.request.urlopen(urllib.request.Request(address, headers=headers), timeout=60) as answer:
            return answer.status, dict(answer.headers), answer.read()
    except urllib.error.HTTPError as error:
        return error.code, dict(error.headers), error.read()


PAGES = {path: title for pages in STEPS.values() for path, title in pages.items()}

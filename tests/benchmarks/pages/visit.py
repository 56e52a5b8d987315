"""What a person waits for in the dashboard, in Chromium: the pages of the benchmark `features`."""

import time
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import numpy as np
import psutil

from tests.benchmarks.harness import peak_gib
from tests.browser import chromium
from tests.pipelines.dashboard.pages import serving

STEPS = ("decide", "browse", "find", "drop", "review", "report")
VIEWS = {
    "filtered and sorted": "where=sharpness>0.5&sort=-motion.coarse",
    "by the cropped height, and sorted": "where=height>=360&sort=duration_s",
    "by a reason, and sorted": "verdict=copies worse&sort=-motion.coarse",
    "by a word of the caption": "where=caption~ab",
    "without a filter": "",
}
PAGES = {
    "Statistics": ("statistics", "text=What each filter drops"),
    "Compare with unsaved rules": ('compare?rules={"motion.coarse":{"min":0.2}}', "text=kept by both"),
    "Errors": ("errors", "text=went wrong"),
}
ANSWERED = """(selector) =>
    document.querySelector(selector) || document.getElementById("empty")?.textContent.startsWith("No clip")"""
DRAWN = """async () => {
    const visible = [...document.images].filter((image) => image.getBoundingClientRect().top < innerHeight);
    await Promise.allSettled(visible.filter((image) => image.checkVisibility()).map((image) => image.decode()));
    await new Promise(requestAnimationFrame);
}"""
COUNTS = """() => [...document.querySelectorAll('[data-test="alone"]')].map((each) => each.textContent).join()"""
DRAGGED, MOVES = "sharpness", 5
DRAGGED_PX = (250, 0)  # there and back, so that each move passes a clip in a small dataset too
LONGEST_WAIT_MS = 900_000


class Cost(NamedTuple):
    wall_s: float
    cpu_s: float
    requests: int
    server_s: float
    peak_gib: float


class Visit:
    """One run of the dashboard. `times` gets the costs of each thing waited for."""

    def __init__(self, page, link, place):
        self.page, self.link, self.place, self.times = page, link, place, defaultdict(list)
        listening = (each for each in psutil.net_connections() if each.status == psutil.CONN_LISTEN)
        self.server = psutil.Process(next(each.pid for each in listening if each.laddr.port == urlsplit(link).port))

    def cpu_s(self):
        return sum(self.server.cpu_times()[:2])

    def totals(self):
        return np.array([time.perf_counter(), self.cpu_s(), len(self.place.requests), self.place.cpu_s()])

    @contextmanager
    def timed(self, name, before=None):
        before = self.totals() if before is None else before
        yield
        self.times[name].append([*(self.totals() - before), peak_gib(self.server.pid)])

    def rest(self):
        """Wait until the dashboard has finished what it does after a page is drawn."""
        before = -1.0
        while (now := self.cpu_s()) - before > 0.05:
            before = now
            self.page.wait_for_timeout(500)

    def open(self, name, path, selector):
        self.page.goto("about:blank")
        self.rest()
        with self.timed(name):
            self.page.goto(f"{self.link}/{path}", wait_until="commit")
            self.wait_until_drawn(selector)

    def wait_until_drawn(self, selector):
        self.page.wait_for_function(ANSWERED, arg=selector, polling=10)
        self.page.evaluate(DRAWN)

    def first_screen(self):
        self.page.goto(self.link, wait_until="commit")
        self.wait_until_drawn(".choosing .clip, .clips-none")

    def decide(self):
        page = self.page
        self.rest()
        page.locator("details.fold").evaluate_all("folds => folds.forEach(fold => { fold.open = true; })")
        handle = page.get_by_label(DRAGGED, exact=True).locator(".q-slider__thumb").first
        handle.hover()
        box = handle.bounding_box()
        page.mouse.down()
        for move in range(MOVES):
            before = page.evaluate(COUNTS)
            with self.timed("Decide: a dragged threshold"):
                page.mouse.move(box["x"] + DRAGGED_PX[move % 2] + move, box["y"] + box["height"] / 2)
                page.wait_for_function(f"(before) => ({COUNTS})() !== before", arg=before)
        page.mouse.up()
        with self.timed("Decide: its histograms and clips too"):
            with self.timed("Decide: its exact counts"):
                page.wait_for_function("() => !document.querySelector('.estimated')")
            page.wait_for_function("() => location.search.includes('rules=')")
        self.open("Decide: opened again", "?decision=default", ".choosing .clip, .clips-none")

    def browse(self):
        for name, query in VIEWS.items():
            self.open(f"Browse: {name}", f"browse?{query}", ".tile")

    def find(self):
        self.open("Browse: the first search", "browse?q=a+bird", ".tile")
        for words in ("cars", "a+rabbit", "a+pan"):
            self.open("Browse: a further search", f"browse?q={words}", ".tile")

    def drop(self):
        page = self.page
        page.goto(f"{self.link}/browse?verdict=kept")
        self.wait_until_drawn(".tile img")
        self.rest()
        page.locator(".tile").first.focus()
        self.saved("Browse: dropping one clip", "d")
        page.locator(".tile").nth(1).focus()
        page.keyboard.press("Enter")
        page.get_by_label("Caption", exact=True).fill("A caption of one's own.")
        self.rest()
        self.saved("Browse: editing one caption", "Enter")
        page.keyboard.press("Escape")
        for _ in range(2):
            self.saved("Browse: undoing either", "Control+z")

    def saved(self, name, key):
        with self.timed(name), self.page.expect_response("**/browse/edit?*") as answer:
            self.page.keyboard.press(key)
        assert answer.value.ok, answer.value.text()
        self.rest()

    def review(self):
        self.open("Review", "review", ".tile")

    def report(self):
        for name, (path, selector) in PAGES.items():
            self.page.goto("about:blank")
            self.rest()
            with self.timed(name):
                self.page.goto(f"{self.link}/{path}", wait_until="commit")
                self.page.wait_for_selector(selector)


def costs(dataset, steps, place):
    """Yield the name and the median `Cost` of each thing waited for."""
    with chromium() as browser, browser.new_context(viewport={"width": 1400, "height": 900}) as window:
        window.set_default_timeout(LONGEST_WAIT_MS)
        page = window.new_page()
        at_start = np.array([time.perf_counter(), 0, len(place.requests), place.cpu_s()])
        with serving(dataset, probe="") as address:
            person = Visit(page, f"{address}/d/{Path(dataset).name}", place)
            with person.timed("the first screen", at_start):
                person.first_screen()
            for step in steps:
                getattr(person, step)()
    for name, times in person.times.items():
        cost = Cost(*np.median(times, axis=0))
        yield name, cost._replace(requests=round(cost.requests))

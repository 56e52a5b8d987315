"""What a person waits for in the dashboard, in Chromium, from the command's start through every page.

    python -m tests.benchmarks.pages.dashboard DATASET [--release 8d2c42f] [--rounds 1] [--steps decide browse ...]
    python -m tests.benchmarks.pages.dashboard JOB --service http://127.0.0.1:8000

DATASET comes from `grown_dataset`, and its job has saved the decision `default` and the report (`changes --steps
decide`). One clip is dropped and one caption edited; both are taken back. Each round starts the dashboard anew, so it
has only what the dataset's `cache/` holds. With --release, that commit's dashboard takes turns with this one.
Releases up to 0.8 delete the cache of other code, so both then start without one.
With --service, the pages are those of a job of `clipmill serve`, which already runs on this machine.
The step `search` needs embeddings, and runs only if it is named.

A time runs from the request or the key until the answer is drawn, with the visible images. The first screen counts from
the start of the command, or for a service from the request.
CPU time is the dashboard's, without Chromium. The disk cache is warm.
"""

import os
import time
from collections import defaultdict
from contextlib import contextmanager, nullcontext
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit

import numpy as np
import psutil

from tests.benchmarks.clusters.gpus import source_of
from tests.benchmarks.harness import new_parser, print_table
from tests.browser import chromium
from tests.pipelines.dashboard.pages import serving

STEPS = ("decide", "browse", "edit", "review", "others")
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


class Visit:
    """One run of the dashboard. `times` gets the wall and CPU time of each thing waited for."""

    def __init__(self, page, times, link):
        self.page, self.times, self.link = page, times, link
        listening = (each for each in psutil.net_connections() if each.status == psutil.CONN_LISTEN)
        self.server = psutil.Process(next(each.pid for each in listening if each.laddr.port == urlsplit(link).port))

    def cpu_s(self):
        return sum(self.server.cpu_times()[:2])

    def peak_gib(self):
        status = Path(f"/proc/{self.server.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 2**20

    @contextmanager
    def timed(self, name):
        began, cpu_s = time.perf_counter(), self.cpu_s()
        yield
        self.times[name].append((time.perf_counter() - began, self.cpu_s() - cpu_s))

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

    def search(self):
        self.open("Browse: the first search", "browse?q=a+bird", ".tile")
        for words in ("cars", "a+rabbit", "a+pan"):
            self.open("Browse: a further search", f"browse?q={words}", ".tile")

    def edit(self):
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

    def others(self):
        for name, (path, selector) in PAGES.items():
            self.page.goto("about:blank")
            self.rest()
            with self.timed(name):
                self.page.goto(f"{self.link}/{path}", wait_until="commit")
                self.page.wait_for_selector(selector)


def visit(browser, dataset, steps, times, service):
    """Return the dashboard's peak memory in GiB."""
    with browser.new_context(viewport={"width": 1400, "height": 900}) as window:
        window.set_default_timeout(LONGEST_WAIT_MS)
        page = window.new_page()
        began = time.perf_counter()
        with nullcontext(service) if service else serving(dataset, probe="browse") as address:
            person = Visit(page, times, f"{address}/d/{dataset.name}")
            earlier_cpu_s = person.cpu_s() if service else 0.0
            person.first_screen()
            times["the first screen"].append((time.perf_counter() - began, person.cpu_s() - earlier_cpu_s))
            for step in steps:
                getattr(person, step)()
            return person.peak_gib()


def main():
    parser = new_parser(__doc__)
    parser.add_argument("dataset", type=lambda text: Path(text).resolve())
    parser.add_argument("--steps", nargs="*", choices=(*STEPS, "search"), default=STEPS)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--release", help="a commit to compare with")
    parser.add_argument("--service", metavar="URL")
    args = parser.parse_args()
    times, peaks = defaultdict(lambda: defaultdict(list)), defaultdict(list)
    with chromium() as browser, source_of(args.release) as released:
        codes = {"now": Path(__file__).parents[3]} | ({args.release: released} if args.release else {})
        for _ in range(args.rounds):
            for name, folder in codes.items():
                with patch.dict(os.environ, PYTHONPATH=str(folder), PYTHONSAFEPATH="1"):
                    peaks[name].append(visit(browser, args.dataset, args.steps, times[name], args.service))
    header = ["median", *(f"{name}: {kind} s" for name in codes for kind in ("wall", "CPU"))]
    medians = {step: [np.median(times[name][step], axis=0).round(2) for name in codes] for step in times["now"]}
    print_table(header, ([step, *np.concatenate(values)] for step, values in medians.items()))
    print(f"at load {os.getloadavg()[0]:.1f}; peak GiB:", {name: round(max(each), 2) for name, each in peaks.items()})


if __name__ == "__main__":
    main()

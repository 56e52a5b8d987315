"""The Browse page on a large dataset: time from the request until the first screen's tiles and images are drawn.

    python -m tests.benchmarks.browse FOLDER [--clips 1000000]

FOLDER gets the synthetic dataset of `tests.benchmarks.many_clips` unless it has one. Each view is opened in Chromium at
1366x768 with an empty cache. The dashboard is started anew for every round, so each view is new to it, but it
has opened the dataset, as it does at startup; that is measured apart. CPU time is that of the dashboard and of all of
Chromium. Only clips with much motion have an image (160x90), so the first view shows none; the others show clips from
all Parquet files. Left out: network latency, object stores and a cold disk cache.
"""

import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import numpy as np
import psutil
from playwright.sync_api import Page

import clipmill
from tests.benchmarks.harness import new_parser, print_table
from tests.benchmarks.many_clips import MEDIA_ABOVE, write_dataset
from tests.browser import chromium
from tests.pipelines.dashboard.pages import serving

VIEWS = {
    "no filter": "",
    "sorted by a score": "sort=-motion.coarse",
    "filtered and sorted": f"where=motion.coarse>{MEDIA_ABOVE}&where=height>=720&sort=duration_s",
    "by drop reason": "verdict=text_area above&sort=-motion.coarse",
}
RULES = 'rules={"motion.coarse":{"drop_lowest":"25%25"},"text_area":{"max":0.07}}'
DRAWN = """async () => {
    while (!document.querySelector(".tile")) await new Promise((done) => setTimeout(done, 10));
    const visible = [...document.images].filter((image) => image.getBoundingClientRect().top < innerHeight);
    await Promise.all(visible.map((image) => image.decode()));
    await new Promise(requestAnimationFrame);
    return visible.length;
}"""
NEXT_SCREEN = """async () => {
    const shown = () => [...document.querySelectorAll(".tile:not([hidden])")], [before] = shown();
    const began = performance.now();
    document.dispatchEvent(new KeyboardEvent("keydown", { key: "Enter" }));
    while (!before.hidden) await new Promise((done) => setTimeout(done, 2));
    const images = shown().flatMap((tile) => [...tile.querySelectorAll("img")]);
    await Promise.all(images.map((image) => image.decode()));
    await new Promise(requestAnimationFrame);
    return [(performance.now() - began) / 1000, images.length];
}"""
SCREENS, LOOKING_S = 7, 4


def review_screens(page: Page, link: str) -> Iterator[tuple[float, float, float, int]]:
    """Yield the time from Enter to the next screenful, and the CPU time of its saves and videos too."""
    page.goto(f"{link}/review?decision=review")
    page.wait_for_selector(".tile", timeout=0)
    time.sleep(LOOKING_S)
    for _ in range(SCREENS):
        before = cpu_s()
        page.keyboard.press("d")
        time.sleep(LOOKING_S / 2)
        wall_s, images = page.evaluate(NEXT_SCREEN)
        time.sleep(LOOKING_S / 2)
        after = cpu_s()
        yield wall_s, after[0] - before[0], after[1] - before[1], images


def cpu_s() -> tuple[float, float]:
    """CPU time so far of the dashboard and of Chromium."""
    used: dict[bool, float] = defaultdict(float)
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            if (browser := "chrom" in child.name()) or "dashboard" in child.cmdline():
                used[browser] += sum(child.cpu_times()[:2])
    return used[False], used[True]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--clips", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if not (args.folder / "job.yaml").exists():
        write_dataset(args.folder, args.clips)
    rules = {"motion.coarse": {"max": MEDIA_ABOVE + 0.1, "on_error": "keep"}}  # the doubtful clips then have media
    clipmill.open(args.folder).decide(rules, "review")
    found = defaultdict(list)
    for _ in range(args.rounds):
        with chromium() as browser, serving(args.folder, probe="browse/sources") as address:
            found["start and open the dataset"].append((0.0, cpu_s()[0], 0.0, 0))
            page = browser.new_page(viewport={"width": 1366, "height": 768})
            page.route("**/unused", lambda route: route.abort())  # which turns the HTTP cache off
            for name, query in VIEWS.items():
                page.goto(f"{address}/d/{args.folder.name}/clip/none.txt.jpg")
                time.sleep(1)
                before, began = cpu_s(), time.perf_counter()
                page.goto(f"{address}/d/{args.folder.name}/browse?{RULES}&{query}", wait_until="commit")
                images = page.evaluate(DRAWN)
                wall_s, after = time.perf_counter() - began, cpu_s()
                found[name].append((wall_s, after[0] - before[0], after[1] - before[1], images))
                page.wait_for_selector(".captioned")
            found["Review: next screenful"] += review_screens(page, f"{address}/d/{args.folder.name}")
    medians = {name: np.median(rounds, axis=0).round(2) for name, rounds in found.items()}
    header = ["median", "wall s", "dashboard CPU s", "Chromium CPU s", "images"]
    print_table(header, ([name, *values] for name, values in medians.items()))


if __name__ == "__main__":
    main()

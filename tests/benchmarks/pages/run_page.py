"""How long a run's page takes to open: from its address to the drawn loss and to the last chart, in a new dashboard.

    python -m tests.benchmarks.pages.run_page work

The run is written, not trained. It is opened with the trainer's cache of its curves, which lacks as many steps as it
can, and without one, as a run of an earlier release is. A short run shows what any page costs.
The peer reads the same file with Python's `json`.
"""

import json
import shutil
from pathlib import Path

import psutil
from playwright.sync_api import Browser

from curation.runs.curves import Curves
from curation.runs.files import CURVES, METRICS
from curation.storage.storage import Storage
from tests.benchmarks.harness import new_parser, print_table, timed
from tests.browser import chromium
from tests.pipelines.dashboard.pages import serving
from tests.pipelines.dashboard.written_runs import add_attempt, add_steps, write_run

UNCACHED_STEPS, SHORT_STEPS = 10_000, 100


def write_long_run(output: Path, steps: int) -> None:
    shutil.rmtree(output, ignore_errors=True)
    stage, cached = write_run(output, [2 * steps]) / "01-a", max(1, steps - UNCACHED_STEPS)
    add_attempt(output, "running")
    add_steps(stage, range(1, cached + 1))
    curves = Curves(Storage(stage))
    curves.refresh()
    curves.write_cache()
    add_steps(stage, range(cached + 1, steps + 1))


def descendants_cpu_s() -> float:
    return sum(sum(child.cpu_times()[:2]) for child in psutil.Process().children(recursive=True))


def opening(browser: Browser, output: Path) -> tuple[float, float, float]:
    """Return the seconds until the loss and until the last chart, and the CPU seconds of dashboard and browser."""
    with serving(output, probe="") as address:
        page = browser.new_page()
        before_s = descendants_cpu_s()
        with timed() as cost:
            with timed() as first:
                page.goto(address)
                page.wait_for_function("() => document.querySelector('#loss canvas')", timeout=120_000)
            page.locator("#chart-learning_rate canvas").wait_for(timeout=120_000)  # the last chart
        cpu_s = descendants_cpu_s() - before_s
        page.close()
    return first.wall_s, cost.wall_s, cpu_s


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("work", type=Path)
    parser.add_argument("--steps", type=int, default=1_000_000)
    options = parser.parse_args()
    output = options.work / "long"
    write_long_run(output, options.steps)
    with timed() as peer, (output / "01-a" / METRICS).open() as file:
        losses = [json.loads(line)["loss"] for line in file]
    print(f"{len(losses)} steps; Python's json takes {peer.cpu_s:.1f} CPU s for them")
    short, rows = options.work / "short", []
    write_long_run(short, SHORT_STEPS)
    with chromium() as browser:
        for name, run in ((f"of {SHORT_STEPS} steps", short), ("with its cache", output), ("without", output)):
            loss_s, wall_s, cpu_s = opening(browser, run)
            rows.append([name, f"{loss_s:.1f}", f"{wall_s:.1f}", f"{cpu_s:.1f}", f"{cpu_s / peer.cpu_s:.2f}"])
            (run / "01-a" / CURVES).unlink(missing_ok=True)
    print_table(["The run", "s to the loss", "s to the last chart", "CPU seconds", "of the peer's"], rows)


if __name__ == "__main__":
    main()

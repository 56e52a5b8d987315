"""A decision and its report on a large dataset, and the part of their cost that a cluster would not divide.

    python -m tests.benchmarks.large_datasets.large_decisions DATASET [--rules clean]

DATASET comes from `grown_dataset`. Its cached results are deleted first, and its decision `default` is replaced. Each
step runs in a process of its own without Ray, so its time and peak memory are those of all tasks and the driver.
"driver" is the CPU time outside the tasks.
"""

import multiprocessing
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from pipelines.api.clips import Clips
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.scores import part_tasks, snapshot
from pipelines.report.page import write_report
from tests.benchmarks.harness import new_parser, peak_gib, timed

NAME = "default"


class Cost(NamedTuple):
    clock_s: float
    cpu_s: float
    driver_s: float
    peak_gib: float

    def __str__(self) -> str:
        cpu = f"{self.cpu_s:.1f} CPU s (driver {self.driver_s:.1f})"
        return f"{self.clock_s:.1f} s, {cpu}, peak {self.peak_gib:.2f} GiB"


def decide(root: Path, rules: Any) -> None:
    Clips(open_catalog(root)).decide(rules, NAME)


def report(root: Path) -> None:
    write_report(str(root), NAME)


def _timed(work: Callable[..., None], *arguments: Any) -> Cost:
    in_tasks, run = [], part_tasks.run

    def task(*given: Any) -> Any:
        began = time.thread_time()
        result = run(*given)
        in_tasks.append(time.thread_time() - began)
        return result

    with timed() as cost, patch.object(snapshot, "run", task):
        work(*arguments)
    return Cost(cost.wall_s, cost.cpu_s, cost.cpu_s - sum(in_tasks), peak_gib())


def measure(work: Callable[..., None], *arguments: Any) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        print(f"{work.__name__}: {pool.submit(_timed, work, *arguments).result()}", flush=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("dataset", type=Path)
    parser.add_argument("--rules", default="clean", help="a preset, or a file of rules")
    options = parser.parse_args()
    shutil.rmtree(options.dataset / "cache/decisions", ignore_errors=True)
    measure(decide, options.dataset, options.rules)
    measure(report, options.dataset)


if __name__ == "__main__":
    main()

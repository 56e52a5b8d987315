"""`decide` with percentiles, statistics and the report on a large dataset, and what 1 % more clips cost after that.

    python -m tests.benchmarks.large_decisions scale SMALL LARGE [--clips 100000000]
    python -m tests.benchmarks.large_decisions growth FOLDER [--clips 12288000]
    python -m tests.benchmarks.large_decisions balance FOLDER [--clips 10000000]

A folder gets the lean dataset of `tests.benchmarks.many_clips` unless it has one; SMALL has a tenth of the clips. Each
command runs in a process of its own without Ray, so its time and peak memory are those of all tasks and the driver.
"driver" is the CPU time outside the tasks, which a cluster would not divide.
"""

import multiprocessing
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from pipelines.catalog.clips import Clips
from pipelines.catalog.queries import parted_scores
from pipelines.catalog.queries.cache import open_catalog
from pipelines.report.page import write_report
from tests.benchmarks.harness import new_parser, peak_gib, timed
from tests.benchmarks.many_clips import write_dataset

NAME = "benchmark"
FIXED = {"motion.coarse": {"min": 0.2}, "aesthetic": {"min": 0.01, "frames": "mean"}, "text_area": {"max": 0.07}}
BALANCED = FIXED | {"balance": {"budget": "50%", "per_source": 3}, "validation_split": {"fraction": "1%"}}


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
    in_tasks, run = [], parted_scores.run

    def task(*given: Any) -> Any:
        began = time.thread_time()
        result = run(*given)
        in_tasks.append(time.thread_time() - began)
        return result

    with timed() as cost, patch.object(parted_scores, "run", task):
        work(*arguments)
    return Cost(cost.wall_s, cost.cpu_s, cost.cpu_s - sum(in_tasks), peak_gib())


def measured(label: str, work: Callable[..., None], *arguments: Any) -> Cost:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        cost = pool.submit(_timed, work, *arguments).result()
    print(f"{label}: {cost}", flush=True)
    return cost


def prepared(root: Path, clips: int) -> Path:
    """The dataset, with nothing to reuse."""
    if not (root / "job.yaml").exists():
        write_dataset(root, clips, lean=True)
    shutil.rmtree(root / "cache/decisions", ignore_errors=True)
    return root


def both_steps(root: Path, clips: int, rules: Any) -> list[Cost]:
    return [measured(f"{clips} clips, decide", decide, root, rules), measured(f"{clips} clips, report", report, root)]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("what", choices=("scale", "growth", "balance"))
    parser.add_argument("folders", type=Path, nargs="+")
    parser.add_argument("--clips", type=int)
    options = parser.parse_args()
    root = options.folders[-1]
    if options.what == "scale":
        clips = options.clips or 100_000_000
        small = both_steps(prepared(options.folders[0], clips // 10), clips // 10, "paper")
        large = both_steps(prepared(root, clips), clips, "paper")
        for field in ("clock_s", "cpu_s"):
            ratio = sum(getattr(each, field) for each in large) / sum(getattr(each, field) for each in small)
            print(f"ten times the clips take {ratio:.1f} times the {field}")
    elif options.what == "growth":
        clips = options.clips or 12_288_000  # a hundred files
        first = both_steps(prepared(root, clips), clips, FIXED)
        write_dataset(root, clips * 101 // 100, lean=True)
        second = both_steps(root, clips * 101 // 100, FIXED)
        for step, before, after in zip(("decide", "report"), first, second, strict=True):
            print(f"{step}: 1 % more clips take {after.cpu_s / before.cpu_s:.1%} of the CPU time")
    else:
        clips = options.clips or 10_000_000
        measured(f"{clips} clips, decide with balance and split", decide, prepared(root, clips), BALANCED)


if __name__ == "__main__":
    main()

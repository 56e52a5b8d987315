"""How busy a job keeps its actors, and what it costs the driver, on a real Ray of several nodes on this machine.

    python -m tests.benchmarks.clusters.cluster busy DATASET --nodes 4 --seconds 270
    python -m tests.benchmarks.clusters.cluster driver DATASET --nodes 1 --node-cpus 4 --sources 10000
    python -m tests.benchmarks.clusters.cluster commits DATASET --sources 100000

The job's own driver runs with the default spec: list, survey, pools, executor, commits and metrics. Its actors sleep
instead of working, so two cores can stand for many. `busy`: each source sleeps for the CPU times that a random video of
DATASET took in each stage, times a log-normal length (sigma 1), scaled to a mean of --mean seconds. `driver`: nothing
sleeps. `commits`: the same without Ray, the actors being called in the driver. A run is stopped after --seconds.
Left out: the network, the size of segments, storage latency and the time to load models.
"""

import argparse
import math
import os
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import psutil
import ray
from ray.cluster_utils import Cluster

from curation.ray_usage import no_usage_requests
from pipelines.catalog.dataset import Dataset
from pipelines.inputs.survey import survey
from pipelines.job import curate
from pipelines.job.execution.workplace import Work, Workplace
from pipelines.job.output import open_output
from pipelines.job.status.live import Progress, describe, told
from pipelines.spec import parse_spec
from tests.benchmarks.clusters.sleeping import Sleeper
from tests.benchmarks.harness import new_parser, peak_gib
from tests.pipelines.job.in_process import in_process

NODE_CPUS = 16
SMALL_NODE = {"object_store_memory": 80 << 20, "include_log_monitor": False}
STARTED = time.monotonic()


class TimeIsUpError(Exception):
    pass


def measured_times(root: str, mean_s: float) -> list[tuple[float, float]]:
    """Seconds in the source and the text stage, of each video; the log-normal length multiplies their mean by 1.65."""
    rows = [row for row in Dataset(root).sources().to_pylist() if row["status"] == "ok"]
    times = np.array(
        [
            [sum(row[f"{name}_s"] or 0 for name in ("probe", "cuts", "clips", "scores")), row["text_s"] or 0]
            for row in rows
        ]
    )
    print(f"{len(rows)} videos: source stage {times[:, 0].mean():.2f} s, text {times[:, 1].mean():.2f} s on average")
    return [tuple(each) for each in (times * mean_s / times.sum(axis=1).mean() / math.exp(0.5)).tolist()]


@contextmanager
def nodes(number: int, cpus: int) -> Iterator[Cluster]:
    """A head without CPUs, and so many nodes, all on the loopback address."""
    os.environ |= {"RAY_AUTH_MODE": "disabled", "RAY_enable_worker_prestart": "0", "RAY_worker_niceness": "0"}
    os.environ |= {"RAY_worker_register_timeout_seconds": "600", "RAY_prestart_worker_first_driver": "0"}
    with (
        no_usage_requests(),
        patch.dict(os.environ, RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0"),
        patch("ray._private.ray_constants.ENABLE_RAY_CLUSTER", False),  # this process has read the variable already
    ):
        cluster = Cluster(
            initialize_head=True,
            enable_token_auth=False,
            head_node_args={"num_cpus": 0, "include_dashboard": False} | SMALL_NODE,
        )
        try:
            for _ in range(number):
                cluster.add_node(num_cpus=cpus, memory=4 << 30, **SMALL_NODE)
            ray.init(cluster.address, log_to_driver=False, logging_level="ERROR")
            yield cluster
        finally:
            ray.shutdown()
            cluster.shutdown()


def all_memory() -> float:
    """GiB of this process and its descendants, with shared pages counted once."""
    total = 0
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
        with suppress(psutil.Error):
            total += process.memory_full_info().pss
    return total / 2**30


def run(folder: Path, times: list[tuple[float, float]], options: argparse.Namespace) -> float:
    """Returns when it ended."""
    draw = random.Random(0)
    with (folder / "list.txt").open("w") as file:
        for number in range(options.sources):
            length = draw.lognormvariate(0, 1)
            file.write(f"{folder}/{number:08d}_{'_'.join(f'{length * s:.4f}' for s in draw.choice(times))}.mp4\n")
    data = {
        "input": {"uris": [str(folder / "list.txt")]},
        "output": str(folder / "out"),
        "decision": {"preset": "none"},
    }
    spec = parse_spec(data | {"scores": {"text": {"actors": options.text_actors or "auto"}}}, "benchmark")
    real, here, marks = Work.stages, psutil.Process(), {}

    def stages(*arguments: Any) -> list[Any]:
        return [replace(each, actor=Sleeper, arguments=(each.name, str(folder))) for each in real(*arguments)]

    def show(progress: Progress) -> None:
        late = time.monotonic() - STARTED > options.seconds
        for name, reached in (
            ("early", 1 if options.what == "busy" else 500),
            ("last", 0 if late else options.sources),
        ):
            if progress.sources_done >= reached and name not in marks:
                marks[name] = np.array(
                    [progress.sources_done, time.process_time(), time.thread_time(), here.memory_info().rss]
                )
        if late:
            marks["ended"], marks["memory"] = time.time(), all_memory()
            raise TimeIsUpError

    began = time.process_time()
    named, dataset = curate.prepare(spec), Dataset(open_output(spec).root)
    work = survey(named, dataset)
    listing = time.process_time() - began
    progress = Progress(sources=work.sources, later=work.pending)
    with (
        suppress(TimeIsUpError),
        patch.object(Work, "stages", stages),
        in_process() if options.what == "commits" else nullcontext(),
        told(dataset.storage, lambda ended: describe(progress, ended)),
        Workplace(spec, None, dataset, progress) as place,
    ):
        curate._curate_sources(spec, dataset, work, place, progress, show)
    peak = 1024 * peak_gib()
    assert dataset.sources()["status"].to_pylist() == ["ok"] * progress.sources_done
    counted, cpu_s, main_s, grown = marks["last"] - marks["early"]
    print(f"driver, over {counted:.0f} sources after a warm-up: {1000 * cpu_s / counted:.2f} ms of CPU time each")
    print(f"  {1000 * main_s / counted:.2f} ms in its main thread, {grown / counted:.0f} bytes; peak {peak:.0f} MiB")
    print(f"listing and survey: {listing:.1f} s; all processes at the end: {marks.get('memory', math.nan):.1f} GiB")
    return marks.get("ended", time.time())


def report(folder: Path, slots: int, end: float) -> None:
    """From the actors' own records of when they slept."""
    by_actor = {path.name: np.loadtxt(path, ndmin=2) for path in folder.glob("slept-*") if path.stat().st_size}
    spans = np.concatenate(list(by_actor.values()))
    first = spans[:, 0].min()
    edges = np.linspace(first, end, 7)
    busy = [np.diff(np.clip(spans, start, stop)).sum() / (slots * (stop - start)) for start, stop in pairwise(edges)]
    print(
        f"of {slots} CPUs, in {end - first:.0f} s: {np.mean(busy):.1%} busy, {np.mean(busy[3:]):.1%} in the second half"
    )
    print("  by sixth:", ", ".join(f"{each:.0%}" for each in busy))
    for stage in ("source", "text"):
        mine = [each for name, each in by_actor.items() if stage in name]
        print(f"{stage}: {len(mine)} actors in all, {sum(each.max() > edges[-2] for each in mine)} in the last sixth")
    lengths = np.diff(spans).ravel()
    print(f"sleeps: mean {lengths.mean():.2f} s, longest {lengths.max():.0f} s")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("what", choices=["busy", "driver", "commits"])
    parser.add_argument("dataset", help="with the CPU times of real videos")
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--node-cpus", type=int, default=NODE_CPUS)
    parser.add_argument("--seconds", type=float, default=math.inf)
    parser.add_argument("--sources", type=int, default=10_000)
    parser.add_argument("--mean", type=float, default=6.0)
    parser.add_argument("--text-actors", type=int, help="a fixed number, for comparison")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    times = measured_times(options.dataset, options.mean * (options.what == "busy"))
    ray_nodes = nullcontext() if options.what == "commits" else nodes(options.nodes, options.node_cpus)
    with tempfile.TemporaryDirectory(prefix="clipmill-") as name, ray_nodes:
        end = run(Path(name), times, options)
        if options.what == "busy":
            report(Path(name), options.nodes * options.node_cpus, end)


if __name__ == "__main__":
    main()

"""What the checks of nodes cost a healthy job, against a release that has none. It needs root.

    python -m tests.benchmarks.clusters.healthy_cluster FOLDER [--release 29de731]

Each side has a head and a worker on separate hosts, which share one core. The sides run at the same time and swap cores
after each run, so that the machine's speed is the same for both. A job on one video of a second shows how much later a
job starts and ends; then a job without filters curates the videos in FOLDER.
CPU time is that of all processes of both hosts.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from tests.benchmarks.clusters.gpus import source_of
from tests.benchmarks.harness import Cost, new_parser, print_table
from tests.media import Shot, make_film
from tests.pipelines.hosts import PROJECT, TOKEN, Host, Hosts, wait_until

CLIPMILL = [sys.executable, "-P", "-m", "pipelines.commands.main"]
HUB = os.environ.get("HF_HOME", str(Path.home() / ".cache/huggingface"))
_LOOK_S = 1.0


def start_node(host: Host, *options: str) -> None:
    """A release does not say when Ray is up."""
    command = host.start(*CLIPMILL, "cluster", "--cpus=1", *options, CLIPMILL_ALLOW_JOIN="1")
    wait_until(lambda: host.processes("raylet/raylet"), 300, lambda: command.output, _LOOK_S)


def cluster_status(head: Host) -> str:
    """Return what `ray status` prints, which is an error while the head is starting."""
    command = head.start("ray", "status", "--address=head:6379", RAY_AUTH_MODE="token")
    command.wait()
    return command.output


class Side:
    """A cluster of this checkout, or of a release."""

    def __init__(self, stack: ExitStack, release: str | None, videos: Path) -> None:
        hosts = stack.enter_context(Hosts(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        self._shared, self._runs, source = hosts.shared, 0, PROJECT
        self._options = ["--address=auto"] if release else ["--address=auto", "--preset=none"]  # the release's default
        if release:
            with source_of(release) as folder:
                source = shutil.copytree(folder, hosts.shared / "release", ignore=shutil.ignore_patterns("pynvml.py"))
        subprocess.run([sys.executable, "-m", "compileall", "-q", "curation", "pipelines", "workers"], cwd=source)
        shutil.copytree(videos, hosts.shared / "videos")
        make_film(hosts.shared / "tiny.mp4", [Shot("bikes.1", 25)], size=(128, 72))
        self._hosts = [hosts.add(name, PYTHONPATH=str(source), HF_HOME=HUB) for name in ("head", "worker")]
        head, worker = self._hosts
        start_node(head)
        worker.file(TOKEN).parent.mkdir()
        shutil.copy(head.file(TOKEN), worker.file(TOKEN))
        start_node(worker, "--join=head:6379")
        # A raylet runs before it has registered, and a job that sees only one of the two CPUs is refused.
        wait_until(lambda: "/2.0 CPU" in cluster_status(head), 300, lambda: cluster_status(head), _LOOK_S)

    def curate(self, name: str, core: int) -> Cost:
        """Run a job with all of the cluster's processes, and those that they start, on this core."""
        for process in (process for host in self._hosts for process in host.processes()):
            subprocess.run(["taskset", "-acp", str(core), str(process.pid)], capture_output=True)
        self._runs += 1
        words = ["curate", self._shared / name, "-o", self._shared / f"out{self._runs}", *self._options]
        before, began = self._cpu_times(), time.monotonic()
        job, seen = self._hosts[0].start("taskset", "--cpu-list", core, *CLIPMILL, *words), dict(before)
        while job.poll() is None:
            seen |= self._cpu_times()
            with suppress(AssertionError):  # it is still running
                job.wait(_LOOK_S)
        assert job.poll() == 0, job.output
        return Cost(time.monotonic() - began, sum(seen.values()) - sum(before.values()))

    def _cpu_times(self) -> dict[int, float]:
        found = {}
        for process in (process for host in self._hosts for process in host.processes()):
            with suppress(psutil.Error):
                found[process.pid] = sum(process.cpu_times()[:2])
        return found


def in_words(runs: Sequence[Cost]) -> str:
    return "; ".join(f"{run.wall_s:.1f} s, CPU {run.cpu_s:.1f} s" for run in runs)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--release", default="29de731")
    parser.add_argument("--repeats", type=int, default=2)
    options, rows = parser.parse_args(), []
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        sides = [Side(stack, release, options.folder) for release in (None, options.release)]
        cores = sorted(os.sched_getaffinity(0))[:2]
        list(pool.map(Side.curate, sides, ["tiny.mp4"] * 2, cores))  # the first job fills the caches
        for name in ("tiny.mp4", "videos"):
            turns = [cores[::-1] if repeat % 2 else cores for repeat in range(options.repeats)]
            runs = [list(pool.map(Side.curate, sides, [name] * 2, each)) for each in turns]
            rows.append([name, *map(in_words, zip(*runs, strict=True))])
    print_table(["Input", "Clipmill", options.release], rows)


if __name__ == "__main__":
    main()

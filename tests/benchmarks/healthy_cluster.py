"""What the checks of nodes cost a healthy job, against a release that has none.

    python -m tests.benchmarks.healthy_cluster FOLDER --release 29de731

Each side has its own `clipmill cluster` and one source actor. Both run at the same time, so that they share whatever
else the machine does. A job on one video of a second shows how much later a job starts and ends; then a default job
curates the videos in FOLDER. CPU time is that of the command and of all of Ray's processes.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from threading import Barrier

import psutil

from tests.benchmarks.gpus import ROOT, source_of
from tests.benchmarks.harness import Cost, new_parser, print_table
from tests.media import Shot, make_film
from tests.pipelines.service.service_rig import free_port

CLIPMILL = [sys.executable, "-P", "-m", "pipelines.commands.main"]
_START_S = 20  # a release prints its address before Ray is up


def cpu_times(*roots: psutil.Process) -> dict[int, float]:
    found = {}
    for root in roots:
        with suppress(psutil.Error):
            for process in (root, *root.children(recursive=True)):
                with suppress(psutil.Error):
                    found[process.pid] = sum(process.cpu_times()[:2])
    return found


def cost_of(job: psutil.Popen, cluster: psutil.Popen) -> Cost:
    began, before, seen = time.monotonic(), cpu_times(cluster), {}
    while job.poll() is None:
        seen |= cpu_times(job, cluster)
        time.sleep(0.25)
    if job.returncode:
        sys.exit(f"a job ended with {job.returncode}")
    return Cost(time.monotonic() - began, sum(seen.values()) - sum(before.values()))


def measure(release: str | None, videos: Path, repeats: int, together: Barrier) -> list[Cost]:
    """The median cost of the tiny job and of the real one."""
    with source_of(release) as folder, ExitStack() as running:
        running.push(lambda kind, *_: kind and together.abort())  # or the other side would wait for ever
        subprocess.run([sys.executable, "-m", "compileall", "-q", folder], check=True)
        make_film(Path(folder, "tiny.mp4"), [Shot("bikes.1", 25)], size=(128, 72))
        environment = {name: value for name, value in os.environ.items() if name != "RAY_AUTH_MODE"}
        environment |= {
            "PYTHONPATH": f"{folder}:{ROOT}",
            "RAY_AUTH_TOKEN_PATH": f"{folder}/token",
            "RAY_TMPDIR": folder,
        }
        options = {"cwd": folder, "env": environment, "stdout": subprocess.PIPE}
        port = free_port()
        start = ["cluster", "--cpus=3", f"--port={port}", f"--dashboard-port={free_port()}"]
        cluster = running.enter_context(psutil.Popen([*CLIPMILL, *start], **options))
        running.callback(cluster.terminate)
        cluster.stdout.readline()
        time.sleep(_START_S)
        costs = {"tiny.mp4": [], str(videos.resolve()): []}
        for repeat in range(repeats):
            for number, (source, found) in enumerate(costs.items()):
                together.wait()
                words = ["curate", source, "-o", f"out{repeat}-{number}", "--address", f"127.0.0.1:{port}"]
                with psutil.Popen([*CLIPMILL, *words, "--set=resources.source_actors=1"], **options) as job:
                    found.append(cost_of(job, cluster))
        together.wait()
    return [Cost(median(c.wall_s for c in each), median(c.cpu_s for c in each)) for each in costs.values()]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--release", default="29de731")
    parser.add_argument("--repeats", type=int, default=3)
    options, together = parser.parse_args(), Barrier(2)
    with ThreadPoolExecutor(2) as pool:
        sides = [None, options.release]
        ours, theirs = pool.map(lambda side: measure(side, options.folder, options.repeats, together), sides)
    rows = [
        [job, *(f"{cost.wall_s:.1f} s, CPU {cost.cpu_s:.1f} s" for cost in (one, other))]
        for job, one, other in zip(("one tiny video", "the folder"), ours, theirs, strict=True)
    ]
    print_table(["Job", "Clipmill", options.release], rows)


if __name__ == "__main__":
    main()

"""Wall time and CPU time of whole process trees."""

import contextlib
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil


@dataclass(frozen=True)
class Cost:
    """`peak_gib`: resident memory of the largest child process so far."""

    wall_s: float
    cpu_s: float
    peak_gib: float


def measured(run: Callable[[], Any]) -> Cost:
    """The cost of a call, with that of all descendants that their parents waited for."""
    before, began = _cpu_s(), time.monotonic()
    run()
    peak_gib = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss / 2**20
    return Cost(time.monotonic() - began, _cpu_s() - before, peak_gib)


def of_command(*arguments: object, environment: Mapping[str, str] | None = None) -> Cost:
    """The cost of a clipmill command. Its descendants are also polled, because Ray does not wait for its own."""
    polled: dict[int, float] = {}

    def run() -> None:
        command = [Path(sys.executable).with_name("clipmill"), *map(str, arguments)]
        root = psutil.Popen(command, stdout=subprocess.DEVNULL, env=environment)
        while root.poll() is None:
            with contextlib.suppress(psutil.Error):
                for process in (root, *root.children(recursive=True)):
                    polled[process.pid] = sum(process.cpu_times()[:2])
            time.sleep(0.25)
        if root.returncode:
            raise SystemExit(f"clipmill {arguments[0]} ended with {root.returncode}")

    own = time.process_time()
    cost = measured(run)
    return Cost(cost.wall_s, max(cost.cpu_s - (time.process_time() - own), sum(polled.values())), cost.peak_gib)


def of_decoding(paths: Iterable[str | Path]) -> Cost:
    """One decode of each video, single-threaded and without audio, which would both add CPU time."""
    ffmpeg = ["ffmpeg", "-nostdin", "-v", "quiet", "-threads", "1", "-i"]
    commands = ([*ffmpeg, path, "-an", "-f", "null", "-"] for path in paths)
    return measured(lambda: [subprocess.run(command, check=True) for command in commands])


def _cpu_s() -> float:
    usages = resource.getrusage(resource.RUSAGE_SELF), resource.getrusage(resource.RUSAGE_CHILDREN)
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)

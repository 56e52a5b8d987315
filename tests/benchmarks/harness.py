"""What the benchmarks share: options, labelled videos, timing and tables."""

import argparse
import contextlib
import hashlib
import json
import os
import resource
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import psutil

from tests.networks.videos import Video, find_files

_RESAMPLES = 2000


def new_parser(docstring: str | None) -> argparse.ArgumentParser:
    """A parser whose `--help` prints the benchmark's docstring."""
    return argparse.ArgumentParser(description=docstring, formatter_class=argparse.RawDescriptionHelpFormatter)


def read_list(name: str) -> Any:
    """A list in lists/, such as `clean_videos`. $CLIPMILL_BENCHMARK_LISTS names a folder with other labels."""
    folder = Path(os.environ.get("CLIPMILL_BENCHMARK_LISTS", Path(__file__).with_name("lists")))
    return json.loads((folder / f"{name}.json").read_text())


def file_hash(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def find_listed(videos: Iterable[Video], *folders: Path) -> dict[Path, Video]:
    """The listed videos by their paths, once each. Files are recognized by their hashes, under any name."""
    wanted = {video["sha256"]: video for video in videos}
    found = dict(sorted(find_files(wanted.values(), *folders).items()))
    if not found:
        where = ", ".join(map(str, folders))
        raise SystemExit(f"{where} has none of the listed videos; see python -m tests.networks.videos -h")
    if missing := len(wanted) - len(found):
        print(f"{missing} of the listed videos are missing")
    return found


@dataclass
class Cost:
    wall_s: float = 0.0
    cpu_s: float = 0.0
    peak_bytes: int = 0  # of a command: the resident memory of its processes together


@contextlib.contextmanager
def timed() -> Iterator[Cost]:
    """The cost of a block, filled in at its end. It includes the descendants that their parents waited for."""
    cost, began_s, cpu_before_s = Cost(), time.perf_counter(), _cpu_s()
    yield cost
    cost.wall_s = time.perf_counter() - began_s
    cost.cpu_s = _cpu_s() - cpu_before_s


def _cpu_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def python_of(checkout: Path | None) -> Path:
    """Another checkout runs in its own environment, as it may need other libraries."""
    if checkout is None or checkout.resolve() == Path(__file__).resolve().parents[2]:
        return Path(sys.executable)
    python = checkout.absolute() / ".venv/bin/python"
    if not python.exists():
        raise SystemExit(f"{checkout} has no environment; run `make setup` there")
    return python


def of_command(*arguments: object, checkout: Path | None = None) -> Cost:
    """The cost of a clipmill command. Its descendants are also polled, because Ray does not wait for its own."""
    command = [python_of(checkout).with_name("clipmill"), *map(str, arguments)]
    polled_s: dict[int, float] = {}
    own_before_s, peak_bytes = time.process_time(), 0
    with timed() as cost:
        root = psutil.Popen(command, stdout=subprocess.DEVNULL)
        while root.poll() is None:
            with contextlib.suppress(psutil.Error):
                processes = root, *root.children(recursive=True)
                for process in processes:
                    polled_s[process.pid] = sum(process.cpu_times()[:2])
                peak_bytes = max(peak_bytes, sum(process.memory_info().rss for process in processes))
            time.sleep(0.25)
    if root.returncode:
        raise SystemExit(f"clipmill {arguments[0]} ended with {root.returncode}")
    polling_s = time.process_time() - own_before_s
    return Cost(cost.wall_s, max(cost.cpu_s - polling_s, sum(polled_s.values())), peak_bytes)


def of_decoding(paths: Iterable[str | Path]) -> Cost:
    """One decode of each video, single-threaded and without audio, which would both add CPU time."""
    ffmpeg = ["ffmpeg", "-nostdin", "-v", "quiet", "-threads", "1", "-i"]
    with timed() as cost:
        for path in paths:
            subprocess.run([*ffmpeg, path, "-an", "-f", "null", "-"], check=True)
    return cost


def peak_gib(pid: int | str = "self") -> float:
    """The peak resident memory of a process. That of `getrusage` would start from its parent's."""
    kib = Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]
    return int(kib) / 2**20


def interval(counts: np.ndarray) -> tuple[float, float]:
    """The 95 % interval of a ratio of sums, by resampling the rows. Each has the count and the total of one video."""
    counts = counts[counts[:, 1] > 0]
    sums = counts[np.random.default_rng(0).integers(len(counts), size=(_RESAMPLES, len(counts)))].sum(1)
    low, high = np.percentile(sums[:, 0] / sums[:, 1], (2.5, 97.5))
    return float(low), float(high)


def with_interval(counts: Sequence[float], totals: Sequence[float], digits: int) -> str:
    """The ratio of the two sums and its `interval`, as text."""
    if not np.sum(totals):
        return "-"
    low, high = interval(np.column_stack([counts, totals]))
    return f"{np.sum(counts) / np.sum(totals):.{digits}f} ({low:.{digits}f}-{high:.{digits}f})"


def print_table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """In Markdown, for docs/results.md. Each row is printed as soon as `rows` yields it."""
    print(f"| {' | '.join(header)} |\n|{'---|' * len(header)}")
    for row in rows:
        print(f"| {' | '.join(map(str, row))} |", flush=True)

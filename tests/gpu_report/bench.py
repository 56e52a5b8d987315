"""What the parts of `make test-gpu` share: their folder, the device, timing, and Clipmill's commands."""

import gzip
import json
import os
import re
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import torch

from tests.benchmarks.harness import new_parser

ON_GPU = torch.cuda.is_available()
"""Without a GPU, every model and size is tiny, and the figures mean nothing."""
DEVICE = torch.device("cuda" if ON_GPU else "cpu")
GIB = 2**30
_KINDS = {
    "compiled": "^triton",
    "attention": "flash|fmha|attention|sdpa",
    "copies": "nchwToNhwc|nhwcToNchw|direct_copy|CatArray|Memcpy|Memset|chunk_cat|split_with",
    "convolutions": "conv(?!ert)|fprop|dgrad|wgrad|implicit",
    "matrix products": "gemm|nvjet|cutlass|cublas",
    "norms": "[Nn]orm|Moments|GammaBeta|FusedParams|InternalGradients",
    "optimizer": "multi_tensor",
    "elementwise": "elementwise|reduce|upsample",
}
"""Patterns of kernels' names. The first that matches counts."""


def enter_work_folder(docstring: str, *choices: str) -> list[str]:
    """Parse a part's command line, and change to its folder. Returns the choices that were asked for, or all."""
    parser = new_parser(docstring)
    parser.add_argument("work", type=Path, help="keeps the random models for the other parts")
    if choices:
        parser.add_argument("--only", nargs="+", choices=choices)
    asked = parser.parse_args()
    asked.work.mkdir(parents=True, exist_ok=True)
    os.environ["PYTHONPATH"] = os.pathsep.join(os.path.abspath(each) for each in sys.path)
    sys.path[:] = map(os.path.abspath, sys.path)
    os.chdir(asked.work)
    return getattr(asked, "only", None) or list(choices)


def seconds(work: Callable[[], object], repeats: int = 1) -> float:
    """The median time of `work`, with all that it has queued on the GPU."""
    times = []
    for _ in range(repeats):
        _wait_for_gpu()
        began = time.perf_counter()
        work()
        _wait_for_gpu()
        times.append(time.perf_counter() - began)
    return statistics.median(times)


def _wait_for_gpu() -> None:
    if ON_GPU:
        torch.cuda.synchronize()


def peak_gib() -> float:
    """The most GPU memory that tensors have taken since the last call."""
    if not ON_GPU:
        return 0.0
    peak = torch.cuda.max_memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    return peak / GIB


def kernel_kinds(trace: Path) -> str:
    """The GPU's time in a profiler's trace, by kind of kernel."""
    kinds: Counter[str] = Counter()
    for event in json.loads(gzip.decompress(trace.read_bytes()))["traceEvents"]:
        if event.get("cat") in ("kernel", "gpu_memcpy", "gpu_memset"):
            matching = (kind for kind, pattern in _KINDS.items() if re.search(pattern, event["name"]))
            kinds[next(matching, "other")] += event["dur"] / 1e6
    fractions = ", ".join(f"{kind} {spent / kinds.total():.0%}" for kind, spent in kinds.most_common())
    return f"{kinds.total():.2f} s in kernels: {fractions}"


def clipmill(*arguments: object) -> str:
    """Run a command, and return its standard output."""
    return subprocess.run(_command(arguments), stdout=subprocess.PIPE, text=True, check=True).stdout


@contextmanager
def started(*arguments: object) -> Iterator[subprocess.Popen[str]]:
    """Start a command, whose messages are in `stdout`. It is killed after the block."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(_command(arguments), **options) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGKILL)


def _command(arguments: tuple[object, ...]) -> list[str]:
    return [sys.executable, "-m", "clipmill", *map(str, arguments)]

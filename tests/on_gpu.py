"""`make test-gpu`: run `clipmill doctor` and the trainer's device tests on this machine's GPUs, and write one report.

    python -m tests.on_gpu
    python -m tests.on_gpu --device cpu     # the same steps, which then say nothing about a GPU

Exit code: 0 if no step fails, 1 if one does, 2 without a GPU.
"""

import argparse
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TextIO

from curation import gpu

DEVICE_VARIABLE = "CLIPMILL_TEST_DEVICE"
_PYTEST = ["-m", "pytest", "-n0", "-m", "long", "-rA", "--tb=short", "tests/model/training/test_training_device.py"]
STEPS = {
    "doctor: a job, each model, sampling and training": ["-m", "clipmill", "doctor"],
    "compiled against plain gradients": [*_PYTEST, "-k", "compiled_gradients"],
    "a resumed run": [*_PYTEST, "-k", "resumed_run"],
    "two ranks": [*_PYTEST, "-k", "two_ranks"],
}
"""Python's arguments. Each step has its own process, because an error of CUDA lasts until the process ends."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run all steps, also after one has failed, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--device", choices=("cuda", "cpu"), default="cuda")
    parser.add_argument("--report", type=Path, default=Path("test-results/gpu.txt"))
    asked = parser.parse_args(argv)
    cards = len(gpu.memory_bytes()) if asked.device == "cuda" else 0
    if asked.device == "cuda" and not cards:
        print("No GPU was found, so nothing was tested. Check nvidia-smi and CUDA_VISIBLE_DEVICES.", file=sys.stderr)
        return 2
    asked.report.parent.mkdir(parents=True, exist_ok=True)
    verdicts = {}
    with asked.report.open("w", encoding="utf-8") as report:
        for name, arguments in STEPS.items():
            if name == "two ranks" and cards == 1:
                verdicts[name] = "skipped"
                continue
            _say(report, f"\n== {name}")
            verdicts[name] = "FAILED" if _run(arguments, _environment(cards), report) else "passed"
        _say(report, f"\n== GPUs: {cards}" if cards else "\n== On the CPU: no GPU was tested")
        for name, verdict in verdicts.items():
            _say(report, f"{verdict:8} {name}")
    print(f"\nThe report to send us is {asked.report}. It may name this machine and its paths.")
    return int("FAILED" in verdicts.values())


def _environment(cards: int) -> dict[str, str]:
    environment = dict(os.environ, PYTHONUNBUFFERED="1")
    if not cards:
        return environment | {DEVICE_VARIABLE: "cpu", "CUDA_VISIBLE_DEVICES": ""}
    environment.setdefault("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(cards))))  # or else the tests hide them
    environment.setdefault("NCCL_DEBUG", "WARN")
    return environment | {DEVICE_VARIABLE: "cuda"}


def _run(arguments: list[str], environment: dict[str, str], report: TextIO) -> int:
    with subprocess.Popen(
        [sys.executable, *arguments],
        env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace",
    ) as process:  # fmt: skip
        assert process.stdout is not None
        for line in process.stdout:
            _say(report, line.rstrip())
    _say(report, f"exit code {process.returncode}")
    return process.returncode


def _say(report: TextIO, line: str) -> None:
    for file in (sys.stdout, report):
        print(line, file=file, flush=True)


if __name__ == "__main__":
    sys.exit(main())

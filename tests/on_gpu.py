"""`make test-gpu`: run and time jobs, training and sampling on this machine's GPU, and write one report.

    python -m tests.on_gpu
    python -m tests.on_gpu --only sampling lora

The models have their published sizes and random weights, so nothing is downloaded. They take 40 GB in the work folder.
Without a GPU, the parts that measure run at tiny sizes, which shows only that they work.

Exit code: 0 if no step fails, and else 1.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TextIO

from curation import gpu

DEVICE_VARIABLE = "CLIPMILL_TEST_DEVICE"
_PYTEST = ["-m", "pytest", "-n0", "-m", "long", "-rA", "--tb=short", "tests/model/training/test_training_device.py"]
MEASUREMENTS = {
    "image-to-video": ["-m", "tests.gpu_report.svd_training", "WORK", "--only", "image-to-video"],
    "job": ["-m", "tests.gpu_report.job", "WORK"],
    "sampling": ["-m", "tests.gpu_report.sampling", "WORK"],
    "lora": ["-m", "tests.gpu_report.wan_lora", "WORK"],
    "stage-2": ["-m", "tests.gpu_report.svd_training", "WORK", "--only", "stage-2"],
    "scorers": ["-m", "tests.gpu_report.scorers", "WORK"],
    "tiny-model": ["-m", "tests.gpu_report.tiny_model", "WORK"],
}
CHECKS = {
    "doctor": ["-m", "clipmill", "doctor"],
    "compiled-gradients": [*_PYTEST, "-k", "compiled_gradients"],
    "resumed-run": [*_PYTEST, "-k", "resumed_run"],
    "two-ranks": [*_PYTEST, "-k", "two_ranks"],
}
STEPS = MEASUREMENTS | CHECKS
"""Python's arguments, the most informative first. Each has its own process, as an error of CUDA lasts until its end."""
_LONGEST_S = 900  # of a step
_DESCRIBE = (
    "import torch; print('torch', torch.__version__, 'cuDNN', torch.backends.cudnn.version(), "
    "torch.cuda.get_device_name() if torch.cuda.is_available() else 'CPU')"
)


def main(argv: Sequence[str] | None = None) -> int:
    """Run all steps, also after one has failed, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=STEPS, help="these steps alone")
    parser.add_argument("--work", type=Path, help="keeps the models for the next run; by default a temporary folder")
    parser.add_argument("--report", type=Path, default=Path("test-results/gpu.txt"))
    asked = parser.parse_args(argv)
    cards = len(gpu.memory_bytes())
    asked.report.parent.mkdir(parents=True, exist_ok=True)
    verdicts = {}
    with asked.report.open("w", encoding="utf-8") as report, tempfile.TemporaryDirectory() as temporary:
        _run(["-c", _DESCRIBE], _environment(cards), report)
        for name in asked.only or (STEPS if cards else MEASUREMENTS):
            if name == "two-ranks" and cards == 1:
                verdicts[name] = "skipped"
                continue
            _say(report, f"\n== {name}")
            arguments = [str(asked.work or temporary) if each == "WORK" else each for each in STEPS[name]]
            verdicts[name] = "FAILED" if _run(arguments, _environment(cards), report) else "passed"
        _say(report, f"\n== GPUs: {cards}" if cards else "\n== Tiny sizes on the CPU: no GPU was found or tested")
        for name, verdict in verdicts.items():
            _say(report, f"{verdict:8} {name}")
    print(f"\nThe report to send us is {asked.report}. It may name this machine and its paths.")
    return int("FAILED" in verdicts.values())


def _environment(cards: int) -> dict[str, str]:
    environment = dict(os.environ, PYTHONUNBUFFERED="1", HF_HUB_DISABLE_PROGRESS_BARS="1")
    if not cards:
        return environment | {DEVICE_VARIABLE: "cpu", "CUDA_VISIBLE_DEVICES": ""}
    environment.setdefault("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(cards))))  # or else the tests hide them
    environment.setdefault("NCCL_DEBUG", "WARN")
    return environment | {DEVICE_VARIABLE: "cuda"}


def _run(arguments: list[str], environment: dict[str, str], report: TextIO) -> int:
    began = time.monotonic()
    with subprocess.Popen(
        ["timeout", str(_LONGEST_S), sys.executable, *arguments],
        env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace",
    ) as process:  # fmt: skip
        assert process.stdout is not None
        for line in process.stdout:
            _say(report, line.rstrip())
    _say(report, f"exit code {process.returncode} after {time.monotonic() - began:.0f} s")
    return process.returncode


def _say(report: TextIO, line: str) -> None:
    for file in (sys.stdout, report):
        print(line, file=file, flush=True)


if __name__ == "__main__":
    sys.exit(main())

"""Time a stage as users run it: `clipmill train`, until a few steps and a trace are there."""

import json
import re
import shutil
import statistics
import time
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from tests.gpu_report.bench import kernel_kinds, started

_WARM_UP, _TIMED = 2, 3  # steps
_TRACED = _WARM_UP + _TIMED + 1
_ONLY_STEPS = {"every": 10**6, "every_minutes": 0, "validate_every": 0, "held_out_every": 0, "log_every": 1}


class Timing(NamedTuple):
    clips_per_s: float
    mfu: float | None
    data_wait: float
    memory_gib: float
    estimated_gib: float
    compiling_s: float
    kernels: str

    def __str__(self) -> str:
        mfu = "not known" if self.mfu is None else f"{self.mfu:.1%}"
        return (
            f"{self.clips_per_s:.3g} clips a second, MFU {mfu}, waiting for data {self.data_wait:.0%}\n"
            f"  memory: {self.memory_gib:.1f} GiB, estimated {self.estimated_gib:.1f} GiB\n"
            f"  compiling: {self.compiling_s:.0f} s\n"
            f"  a step: {self.kernels}"
        )


def time_stage(run: dict[str, Any]) -> Timing:
    """`run`: the keys of a run file with one stage. The run is killed, since its result would take minutes to write."""
    output = Path(run["output"])
    shutil.rmtree(output, ignore_errors=True)
    run_file = Path(f"{output.name}.yaml")
    run_file.write_text(yaml.safe_dump(run | {"saving": run.get("saving", {}) | _ONLY_STEPS | {"trace_step": _TRACED}}))
    began, compiling_from, estimated_gib = time.time(), None, 0.0
    with started("train", run_file) as process:
        for line in process.stdout:
            print(f"    {time.time() - began:4.0f} s  {line}", end="")
            if "compiling for" in line:
                compiling_from = compiling_from or time.time()
            if found := re.search(r"about ([\d.]+) GiB", line):
                estimated_gib = float(found[1])
            if f"the trace of step {_TRACED} is in" in line:
                break
        else:
            raise SystemExit(f"clipmill train ended with {process.wait()}")
    (stage,) = output.glob("01-*")
    steps = [json.loads(line) for line in (stage / "metrics.jsonl").read_text().splitlines()]
    timed = steps[_WARM_UP : _WARM_UP + _TIMED]

    def median(key: str) -> float:
        return statistics.median(step[key] for step in timed)

    return Timing(
        clips_per_s=median("samples_per_s"),
        mfu=median("mfu") if "mfu" in timed[0] else None,
        data_wait=median("data_wait_share"),
        memory_gib=max(step["memory_gib"] for step in timed),
        estimated_gib=estimated_gib,
        compiling_s=steps[0]["time"] - compiling_from if compiling_from else 0.0,
        kernels=kernel_kinds(next((stage / "traces").iterdir())),
    )

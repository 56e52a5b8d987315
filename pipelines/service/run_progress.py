"""How far a training run is, from the end of the files that it writes."""

import json
from contextlib import suppress
from itertools import pairwise
from typing import Any

from pydantic import BaseModel, Field

from curation.data_files import read_yaml
from curation.dataset.storage import Storage
from pipelines.service.record import RUN_FILE

_TAIL_BYTES = 1 << 15  # dozens of steps


class Training(BaseModel):
    """Where a training run is."""

    stage: str
    stage_number: int = Field(description="From 1.")
    stages: int
    step: int = Field(description="Of this stage.")
    steps: int
    fraction: float = Field(description="Of the steps of all stages.")
    loss: float | None = Field(description="The mean of the last steps.")
    left_s: float | None = Field(description="Wall seconds left in this stage; null while it does not run.")


def training_of(storage: Storage, *, is_running: bool) -> Training | None:
    """Return where the run in this folder is; None until it has begun a stage, and while that cannot be read."""
    with suppress(OSError, ValueError, KeyError, TypeError, IndexError):
        number, _, name = [each["reached"] for each in _attempts(storage) if each["reached"][0]][-1]
        steps = _steps_by_stage(storage)
        lines = _last_lines(storage, f"{number:02d}-{name}/metrics.jsonl")
        step, losses = lines[-1]["step"] if lines else 0, [line["loss"] for line in lines if "loss" in line]
        step_s = _step_seconds(lines) if is_running else None
        return Training(
            stage=name,
            stage_number=number,
            stages=len(steps),
            step=step,
            steps=steps[number - 1],
            fraction=(sum(steps[: number - 1]) + step) / sum(steps),
            loss=sum(losses) / len(losses) if losses else None,
            left_s=None if step_s is None else step_s * (steps[number - 1] - step),
        )
    return None


def saved_steps(storage: Storage) -> int:
    """Return the steps of all stages up to the run's newest checkpoint."""
    with suppress(OSError, ValueError, KeyError, TypeError):
        number, step, _ = max(each["saved"] for each in _attempts(storage))
        return sum(_steps_by_stage(storage)[: max(0, number - 1)]) + int(step)
    return 0


def _attempts(storage: Storage) -> list[dict[str, Any]]:
    storage.fs.invalidate_cache()
    return list(json.loads(storage.read("attempts.json"))["attempts"])


def _steps_by_stage(storage: Storage) -> list[int]:
    return [stage["steps"] for stage in read_yaml(storage.read(RUN_FILE))["stages"]]


def _last_lines(storage: Storage, name: str) -> list[dict[str, Any]]:
    try:
        start = max(0, storage.size(name) - _TAIL_BYTES)
        lines = storage.read_range(name, start, _TAIL_BYTES).split(b"\n")
    except FileNotFoundError:
        return []
    return [json.loads(line) for line in lines[1 if start else 0 : -1]]  # both ends may be cut off


def _step_seconds(lines: list[dict[str, Any]]) -> float | None:
    """The median, which a restart between two steps does not change."""
    gaps = sorted(later["time"] - earlier["time"] for earlier, later in pairwise(lines))
    return gaps[len(gaps) // 2] if gaps else None

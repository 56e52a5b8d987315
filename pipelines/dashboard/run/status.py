"""Where a run stands, from its attempts and the last lines of its metrics."""

import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from curation.runs.curves import whole_lines
from curation.runs.files import METRICS
from curation.storage import locks
from pipelines.catalog.words.formatting import clock, count
from pipelines.dashboard.run.folder import RunError, RunFolder, Stage

LATEST_STEPS = 20
"""The loss that is shown as a number is the mean of so many."""
_TAIL_BYTES = 64 << 10  # about 250 steps
_SILENT_S, _SILENT_STEPS = 300.0, 10  # a run is silent once both have passed without a step


class Interruption(NamedTuple):
    """An attempt that stopped or failed. Its `stage` is 0 if it was still starting.

    One that was killed may have come further than it has recorded, and so have lost more steps.
    """

    time: float
    outcome: str
    cause: str
    stage: int
    step: int
    lost_steps: int


@dataclass
class Progress:
    """A stage with the last lines of its metrics, and the name of its result once it has one."""

    stage: Stage
    lines: list[dict[str, Any]]
    result: str | None

    @property
    def last(self) -> dict[str, Any]:
        return self.lines[-1] if self.lines else {}

    @property
    def step(self) -> int:
        return int(self.last.get("step", self.stage.steps if self.result else 0))

    @property
    def loss(self) -> float | None:
        losses = [line["loss"] for line in self.lines if "loss" in line][-LATEST_STEPS:]
        return sum(losses) / len(losses) if losses else None

    @property
    def is_done(self) -> bool:
        return self.result is not None and self.step >= self.stage.steps

    def step_s(self, since: float) -> float | None:
        """Return the mean time of the recent steps after a moment, with the validations and checkpoints between."""
        timed = [line for line in self.lines if line.get("time", 0) > since]
        if len(timed) < 2 or timed[-1]["step"] <= timed[0]["step"]:
            return None
        return float(timed[-1]["time"] - timed[0]["time"]) / int(timed[-1]["step"] - timed[0]["step"])


@dataclass
class Status:
    """`state` is one word, and `detail` a sentence about it or nothing. `left_s` is the time left in `current`."""

    state: str
    detail: str
    stages: list[Progress]
    current: Progress | None
    interruptions: list[Interruption]
    ranks: int | None = None
    left_s: float | None = None


def read_status(run: RunFolder) -> Status:
    """Raises OSError."""
    stages = [Progress(stage, _last_lines(run, stage), run.result(stage)) for stage in run.stages]
    unfinished = [each for each in stages if not each.is_done]
    current = next(iter(unfinished or stages[-1:]), None)
    try:
        attempts = _attempts(run)
        interruptions = [_interruption(each) for each in attempts if each["outcome"] in ("stopped", "failed")]
    except KeyError, ValueError, TypeError, IndexError:
        raise RunError(f"{run.storage.url('attempts.json')} is damaged") from None
    last = attempts[-1] if attempts else {}
    status = Status("running", "", stages, current, interruptions, last.get("ranks"))
    if stages and not unfinished and last.get("outcome") != "running":
        status.state = "succeeded"
    elif last.get("outcome") in ("stopped", "failed"):
        status.state = last["outcome"]
        status.detail = f"{_capitalized(_cause(last))}."
    elif not last and not any(each.step for each in stages):
        status.state, status.detail = "waiting", "This run has not started."
    else:
        _judge_running(run, status, last)
    return status


def _judge_running(run: RunFolder, status: Status, attempt: dict[str, Any]) -> None:
    """A killed run cannot record its end, and those of earlier releases record no attempts."""
    current = status.current
    began = attempt.get("began", 0.0)
    step_s = current.step_s(began) if current else None
    stepped_at = max((each.last.get("time", 0.0) for each in status.stages), default=0.0)
    silent_s = time.time() - max(stepped_at, attempt.get("ended", 0.0), _lease_renewed_at(run))
    if silent_s > max(_SILENT_S, _SILENT_STEPS * (step_s or 0.0)):
        status.state = "silent"
        status.detail = f"Nothing was written for {clock(silent_s)}. The run has ended, or is compiling or saving."
    elif stepped_at <= began and run.storage.is_local:
        status.state = "starting"
    elif current and step_s is not None:
        status.left_s = step_s * max(0, current.stage.steps - current.step)
    if status.state == "running" and current and not run.storage.is_local:
        status.detail = f"Metrics reach an object store with each checkpoint; these end at step {count(current.step)}."


def _lease_renewed_at(run: RunFolder) -> float:
    """On a store, only the lease changes between checkpoints."""
    with suppress(OSError):
        return run.storage.modified_at(locks.NAME)
    return 0.0


def _attempts(run: RunFolder) -> list[dict[str, Any]]:
    """A failed attempt stands as running until the next one has read its last word."""
    attempts = list(run.record("attempts.json").get("attempts", ()))
    if attempts and attempts[-1]["outcome"] == "running":
        fault = run.record("fault.json")
        if fault.get("attempt") == attempts[-1]["id"]:
            reached = max(attempts[-1]["reached"], fault["reached"])
            attempts[-1] |= {"outcome": "failed", "cause": fault["cause"], "ended": fault["time"], "reached": reached}
    return attempts


def _interruption(attempt: dict[str, Any]) -> Interruption:
    stage, step, _ = attempt["reached"]
    saved_stage, saved_step, _ = attempt["saved"]
    lost_steps = step - saved_step if saved_stage == stage else step
    return Interruption(float(attempt["ended"]), attempt["outcome"], _cause(attempt), stage, step, lost_steps)


def _cause(attempt: dict[str, Any]) -> str:
    """Of a stop, the trainer often knows only the signal."""
    cause = str(attempt["cause"])
    if cause.startswith("SIG"):
        return f"it was asked to stop, with {cause}"
    return cause or "it was asked to stop"


def _last_lines(run: RunFolder, stage: Stage) -> list[dict[str, Any]]:
    name = f"{stage.folder}/{METRICS}"
    try:
        size = run.storage.size(name)
    except FileNotFoundError:
        return []
    start = max(0, size - _TAIL_BYTES)
    return whole_lines(run.storage.read_range(name, start, size - start)) if size else []


def _capitalized(sentence: str) -> str:
    return sentence[:1].upper() + sentence[1:].rstrip(".")

"""How far a training run is, as its page reads that from its files."""

import re
from contextlib import suppress

from pydantic import BaseModel, Field

from pipelines.dashboard.run import read_status
from pipelines.dashboard.run.folder import RunFolder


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


def training_of(output: str, *, is_running: bool) -> Training | None:
    """Return where the run in this folder is; None until it has begun, and while that cannot be read."""
    try:
        status = read_status(RunFolder(output))
    except OSError:
        return None
    current = status.current
    if current is None or status.ranks is None:
        return None
    return Training(
        stage=current.stage.name,
        stage_number=current.stage.number,
        stages=len(status.stages),
        step=current.step,
        steps=current.stage.steps,
        fraction=sum(each.step for each in status.stages) / sum(each.stage.steps for each in status.stages),
        loss=current.loss,
        left_s=status.left_s if is_running else None,
    )


def for_a_browser(message: str) -> str:
    """Return a run's last message without the trainer's advice for a terminal."""
    return re.sub(r"The same command resumes it; \S+ lists every attempt", "The log has the details.", message)


def saved_steps(output: str) -> int:
    """Return the steps of all stages up to the run's newest checkpoint."""
    run = RunFolder(output)
    with suppress(OSError, ValueError, KeyError, TypeError):
        number, step, _ = max(each["saved"] for each in run.record("attempts.json")["attempts"])
        return sum(stage.steps for stage in run.stages if stage.number < number) + int(step)
    return 0

"""How far a training run is, as its page reads that from its files."""

import re
from contextlib import suppress

from pydantic import BaseModel, Field

from pipelines.dashboard.run.folder import RunFolder, in_page_words
from pipelines.dashboard.run.saved import kept_steps
from pipelines.dashboard.run.status import read_status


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
    message = re.sub(r"The same command resumes it; \S+ lists every attempt", "The log has the details.", message)
    return in_page_words(message)


def is_finished_as_trained(output: str) -> bool:
    """Return whether every stage has its result by the run file with which the trainer has last begun."""
    with suppress(OSError):
        run = RunFolder(output, is_as_asked=False)
        return run.storage.exists("config.yaml") and all(each.is_done for each in read_status(run).stages)
    return False


def has_no_weights(output: str) -> bool:
    """Return whether the run has saved nothing that would be lost with it."""
    with suppress(OSError):
        run = RunFolder(output)
        return not any(
            kept_steps(run, stage) or run.storage.names(f"{stage.folder}/checkpoints") for stage in run.stages
        )
    return False


def saved_steps(output: str) -> int:
    """Return the steps of all stages up to the run's newest checkpoint."""
    run = RunFolder(output)
    with suppress(OSError, ValueError, KeyError, TypeError):
        number, step, _ = max(each["saved"] for each in run.record("attempts.json")["attempts"])
        return sum(stage.steps for stage in run.stages if stage.number < number) + int(step)
    return 0

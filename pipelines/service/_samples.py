"""What a sample passes before it is queued: a video of a run's finished stage, beside its starting model's.

A sample has a record and a folder of its own, as a job has. Its size and its sampling steps are the stage's.
"""

import io
from collections.abc import Iterable
from typing import NamedTuple

from PIL import Image

from curation.runs.sample_files import SampleOrder
from pipelines.dashboard.run_page import read_status
from pipelines.dashboard.run_page.folder import RunFolder
from pipelines.service._store import JobError
from pipelines.service.record import Record

MOST_UNFINISHED = 3  # of one owner
MOST_KEPT = 50  # of one run
MOST_S = 1800.0  # from the moment that Ray gets it
_LONGEST_SIDE_PX = 4096
_INPUTS = {"text_to_video": "prompt", "image_to_video": "image"}


class FinishedStage(NamedTuple):
    """A stage that can be sampled. It `takes` a prompt or an image."""

    number: int
    name: str
    step: int
    takes: str


def finished_stages(output: str) -> list[FinishedStage]:
    """Raises JobError(409) if the run's files cannot be read."""
    run, found = RunFolder(output), []
    try:
        for progress, keys in zip(read_status(run).stages, run.config.get("stages", ()), strict=False):
            if progress.is_done and keys.get("task") in _INPUTS:
                stage = progress.stage
                found.append(FinishedStage(stage.number, stage.name, progress.step, _INPUTS[keys["task"]]))
    except OSError as error:
        raise JobError(409, str(error)) from None
    return found


def checked_order(output: str, number: int, prompt: str | None, image: bytes | None, seed: int) -> SampleOrder:
    """Raises JobError: 409 a stage that cannot be sampled, 422 an input that it does not take."""
    if "://" in output:
        raise JobError(409, "a run on an object store cannot be sampled here; download its model")
    stage = next((each for each in finished_stages(output) if each.number == number), None)
    if stage is None:
        raise JobError(409, f"stage {number} is not a finished stage that makes videos from a prompt or an image")
    prompt = (prompt or "").strip() or None
    if stage.takes == "prompt" and (prompt is None or image is not None):
        raise JobError(422, f"the stage {stage.name} takes a prompt, and no image")
    if stage.takes == "image" and (image is None or prompt is not None):
        raise JobError(422, f"the stage {stage.name} takes an image, and no prompt")
    if image is not None:
        _check_image(image)
    return SampleOrder(output, number, stage.name, stage.step, seed, prompt)


def _check_image(image: bytes) -> None:
    """Only its header is read here."""
    try:
        size = Image.open(io.BytesIO(image), formats=("JPEG", "PNG")).size
    except (OSError, ValueError, Image.DecompressionBombError):
        size = None
    if size is None or max(size) > _LONGEST_SIDE_PX:
        raise JobError(422, f"image: a JPEG or PNG of at most {_LONGEST_SIDE_PX} pixels a side is needed")


def check_owners_limit(records: Iterable[Record], owner: str) -> None:
    """Raise JobError(429) if this owner has too many samples in the queue."""
    unfinished = [each for each in records if each.kind == "sample" and each.owner == owner and each.ended is None]
    if len(unfinished) >= MOST_UNFINISHED:
        raise JobError(429, f"{owner} has {MOST_UNFINISHED} samples that are not finished; wait for one, or cancel it")

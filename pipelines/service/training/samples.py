"""What a sample passes before it is queued: videos of a run's saved steps, beside its starting model's.

A sample has a record and a folder of its own, as a job has. Its size and its sampling steps are the stage's.
"""

import io
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from curation.dataset.trigger_word import model_text
from curation.images import ExtremeImage, open_image
from curation.runs.files import PROGRESS, SampleOrder
from curation.storage.storage import Storage
from pipelines.dashboard.run.folder import RunFolder
from pipelines.dashboard.run.saved import kept_steps
from pipelines.dashboard.run.status import read_status
from pipelines.service.jobs.record import Record
from pipelines.service.jobs.store import JobError

MOST_UNFINISHED = 3  # of one owner
MOST_KEPT = 50  # of one run
MOST_STEPS = 8  # in one sample
MOST_STILL_S = 1800.0  # without progress; reading a large model shows none
_LONGEST_SIDE_PX = 4096
_INPUTS = {"text_to_video": "prompt", "image_to_video": "image"}


class OpenStage(NamedTuple):
    """A stage that can be sampled. It `takes` a prompt or an image; with `takes_both`, a prompt beside the image.

    Attributes:
        steps: those that are saved, oldest first.
    """

    number: int
    name: str
    steps: list[int]
    is_done: bool
    takes: str
    takes_both: bool
    trigger_word: str


def open_stages(output: str, record: Record) -> list[OpenStage]:
    """Raises JobError(409) if the run's files cannot be read."""
    run, found = RunFolder(output), []
    try:
        is_wan = run.config.get("model", {}).get("family") == "wan"  # SVD's image-to-video has no text encoder
        for progress, keys in zip(read_status(run).stages, run.config.get("stages", ()), strict=False):
            stage, takes = progress.stage, _INPUTS.get(keys.get("task"))
            is_at_rest = (
                progress.is_done or record.ended is not None
            )  # else its checkpoints are gone when a worker is free
            steps = [each.step for each in kept_steps(run, stage) if is_at_rest or each.kind != "checkpoint"]
            if takes and steps:
                takes_both, word = takes == "image" and is_wan, str(keys.get("trigger_word") or "")
                found.append(OpenStage(stage.number, stage.name, steps, progress.is_done, takes, takes_both, word))
    except OSError as error:
        raise JobError(409, str(error)) from None
    return found


def checked_order(
    output: str,
    record: Record,
    number: int,
    prompt: str | None,
    image: bytes | None,
    seed: int,
    steps: Sequence[int] = (),
) -> SampleOrder:
    """Raises JobError: 409 a stage or step that cannot be sampled, 422 an input that it does not take."""
    if "://" in output:
        raise JobError(409, "a run on an object store cannot be sampled here; download its model")
    stage = next((each for each in open_stages(output, record) if each.number == number), None)
    if stage is None:
        what = "a finished stage, or one with a saved step, that makes videos from a prompt or an image"
        raise JobError(409, f"stage {number} is not {what}")
    if missing := sorted(set(steps) - set(stage.steps)):
        kept = ", ".join(map(str, stage.steps))
        raise JobError(409, f"step {missing[0]} of the stage {stage.name} is not kept; there are {kept}")
    prompt = (prompt or "").strip() or None
    if stage.takes == "prompt" and (prompt is None or image is not None):
        raise JobError(422, f"the stage {stage.name} takes a prompt, and no image")
    if stage.takes == "image" and (image is None or (prompt is not None and not stage.takes_both)):
        raise JobError(422, f"the stage {stage.name} takes an image{'' if stage.takes_both else ', and no prompt'}")
    if image is not None:
        _check_image(image)
    if stage.takes == "prompt" or stage.takes_both:
        prompt = model_text(prompt or "", stage.trigger_word)
    if not steps and not stage.is_done:
        steps = stage.steps[-1:]
    return SampleOrder(output, number, stage.name, max(steps or stage.steps), seed, prompt, sorted(set(steps)))


def is_stuck(sample: Record, folder: Storage) -> bool:
    """Return whether a sample that Ray has got has made no progress for too long."""
    last = datetime.fromisoformat(sample.started).timestamp() if sample.started else time.time()
    with suppress(OSError):
        last = max(last, folder.modified_at(PROGRESS))
    return time.time() - last > MOST_STILL_S


def _check_image(image: bytes) -> None:
    """Only its header is read here."""
    try:
        size = open_image(io.BytesIO(image), ("JPEG", "PNG")).size
    except ExtremeImage as error:
        raise JobError(422, f"image: {error}") from None
    except OSError, ValueError:
        size = None
    if size is None or max(size) > _LONGEST_SIDE_PX:
        raise JobError(422, f"image: a JPEG or PNG of at most {_LONGEST_SIDE_PX} pixels a side is needed")


def check_owners_limit(records: Iterable[Record], owner: str) -> None:
    """Raise JobError(429) if this owner has too many samples in the queue."""
    unfinished = [each for each in records if each.kind == "sample" and each.owner == owner and each.ended is None]
    if len(unfinished) >= MOST_UNFINISHED:
        raise JobError(429, f"{owner} has {MOST_UNFINISHED} samples that are not finished; wait for one, or cancel it")

"""The folder of a sample that was asked for on a run's page. The service writes the order, and a worker the videos."""

import json
from dataclasses import asdict, dataclass, field

from curation.storage.storage import Storage
from curation.stored_records import parse_record

ORDER = "sample.json"
IMAGE = "image"
TRAINED, START = "trained.mp4", "start.mp4"
PROGRESS = "progress.txt"
"""It says what the worker does, and is written again for as long as a network computes."""
NO_START = "no-start.txt"
"""It says why the starting model has made no video."""


def step_video(step: int) -> str:
    """Return the name of a saved step's video."""
    return f"step-{step}.mp4"


@dataclass(frozen=True)
class SampleOrder:
    """What to sample. The videos start from the file `IMAGE`, if that is there.

    Attributes:
        output: of the run.
        stage: its number, from 1.
        step: up to which the stage had been trained when the sample was asked for.
        steps: the saved steps that each make a `step_video`. Without any, the stage's result makes `TRAINED`.
    """

    output: str
    stage: int
    stage_name: str
    step: int
    seed: int
    prompt: str | None = None
    steps: list[int] = field(default_factory=list)

    def write(self, folder: Storage) -> None:
        folder.write(ORDER, json.dumps(asdict(self), indent=1).encode())

    @classmethod
    def read(cls, folder: Storage) -> "SampleOrder":
        """Raises OSError."""
        return parse_record(cls, folder.read(ORDER), folder.url(ORDER))

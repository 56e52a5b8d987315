"""The files of a training run that others than the trainer read."""

import hashlib
import json
import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple

from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, NewerFormat, parse_record

# ----------------------------------------------------------------------------------------------------------------------
# The names of these files, below the folder of a stage.

METRICS = "metrics.jsonl"
CURVES = "curves.parquet"
NOTICES = "notices.txt"
"""The warnings and errors of the stage's log, one a line and each once."""
SAMPLES = "samples"
BATCHES = "batches"
CLIPS = "clips.txt"
"""The key and size of each clip that the stage began with, unless there are very many."""
DATASETS = ".datasets.json"
"""In the folder of the run itself: the datasets that it has read, by which `clipmill remove` knows it as theirs."""
_STEPS_A_FILE = 100  # one is read whole for a step's clips, and has 8 MB at a batch of 1,536


def batches_file(step: int) -> str:
    """Return the file that lists the clips of a step. Steps count from 1."""
    first = (step - 1) // _STEPS_A_FILE * _STEPS_A_FILE + 1
    return f"{BATCHES}/{first:08d}.jsonl"


# ----------------------------------------------------------------------------------------------------------------------
# The LoRAs of a stage's saved steps. Each folder has the same files as the stage's own `lora/`.

STEPS = "steps"
_PROTECTED = ".protected"
_FOLDER = re.compile(r"step-(\d+)")
_LOADED_FIRST = ("pytorch_lora_weights.safetensors", "adapter_config.json", "model.safetensors")
"""A family writes one of these files last, so a folder without any of them is incomplete."""


def step_folder(step: int) -> str:
    """Return the folder of a step's LoRA, below that of its stage."""
    return f"{STEPS}/step-{step:08d}"


def saved_steps(storage: Storage) -> list[int]:
    """Return the steps that have a complete LoRA in a stage's folder, oldest first. Raises OSError."""
    found = []
    for match in filter(None, map(_FOLDER.fullmatch, storage.names(STEPS))):
        if not set(storage.names(f"{STEPS}/{match[0]}")).isdisjoint(_LOADED_FIRST):
            found.append(int(match[1]))
    return sorted(found)


def protect_step(storage: Storage, step: int) -> None:
    """Exempt a step from thinning out, because a result, a sample or another run stands on it. Raises OSError."""
    storage.write(f"{_PROTECTED}/{step}", b"")


def protected_steps(storage: Storage) -> set[int]:
    """Return the steps that `protect_step` was called for. Raises OSError."""
    return {int(name) for name in storage.names(_PROTECTED) if name.isdecimal()}


# ----------------------------------------------------------------------------------------------------------------------
# The encoded captions of a run, whose folder is `storage`. All functions raise OSError.
#
# Each is a file `captions/CLIP-DIGEST.safetensors`. CLIP is a hash of its clip's key, so a takedown can find it. DIGEST
# stands for the text and the encoder. The trainer encodes a caption again when its file is missing.

CAPTIONS = "captions"
_NAME = re.compile(r"(?P<clip>[0-9a-f]+)-(?P<digest>[0-9a-f]+)\.safetensors")


def caption_file(clip: str, digest: str) -> str:
    """Return the name of an encoded caption. `clip` is the clip's key, or empty for a prompt."""
    return f"{CAPTIONS}/{_hash(clip)}-{digest}.safetensors"


def caption_files(storage: Storage) -> dict[str, str]:
    """Return the name of each encoded caption, by its digest."""
    matches = filter(None, map(_NAME.fullmatch, storage.names(CAPTIONS)))
    return {match["digest"]: f"{CAPTIONS}/{match[0]}" for match in matches}


def caption_files_of(storage: Storage, clip_ids: Collection[str]) -> list[str]:
    """Return the names of the encoded captions of these clips."""
    wanted = set(map(_hash, clip_ids))
    matches = filter(None, map(_NAME.fullmatch, storage.names(CAPTIONS)))
    return sorted(f"{CAPTIONS}/{match[0]}" for match in matches if match["clip"] in wanted)


def _hash(clip: str) -> str:
    """A key may be long, or name folders of its shard."""
    return hashlib.sha256(clip.encode(errors="surrogateescape")).hexdigest()[:16]


# ----------------------------------------------------------------------------------------------------------------------
# The folder of a sample that was asked for on a run's page. The service writes the order, and a worker the videos.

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
    def read(cls, folder: Storage) -> SampleOrder:
        """Raises OSError."""
        return parse_record(cls, folder.read(ORDER), folder.url(ORDER))


# ----------------------------------------------------------------------------------------------------------------------
# The validation videos of a stage, whose folder is `storage`. All functions raise OSError.

VIDEO_NAME = re.compile(r"step-(?P<step>\d+)-(?P<clip>[^/]*)-(?P<place>\d+)\.mp4")
_ANY_FILE = re.compile(r"\.?step-\d+-(?P<clip>[^/]*)-\d+\.(mp4|json|png)(\.\w+)?")
_NAMED_CHARACTERS = 24  # the end of a clip's key that is in a file's name


class Video(NamedTuple):
    """`prompt` is None for a task without one, and before 0.9. `is_beside_clip`: the left half is the real clip."""

    file: str
    clip: str
    prompt: str | None
    is_beside_clip: bool
    seed: int | None = None


def files_by_step(storage: Storage) -> dict[int, list[re.Match[str]]]:
    """Return the parsed names of each step's videos, in the same order at every step. Each rank makes at least one."""
    matches = filter(None, map(VIDEO_NAME.fullmatch, storage.names(SAMPLES)))
    found: dict[int, list[re.Match[str]]] = {}
    for match in sorted(matches, key=lambda match: int(match["place"])):
        found.setdefault(int(match["step"]), []).append(match)
    return found


def read_videos(storage: Storage, files: Sequence[re.Match[str]]) -> list[Video]:
    """Return what is recorded beside these videos."""
    found = []
    for match in files:
        about: dict[str, Any] = {}
        name = f"{SAMPLES}/{match[0].removesuffix('.mp4')}.json"
        with suppress(FileNotFoundError, DamagedRecord, NewerFormat):  # it is only shown
            about = parse_record(dict, storage.read(name), storage.url(name))
        clip = str(about.get("clip", match["clip"]))
        found.append(Video(match[0], clip, about.get("prompt"), about.get("is_beside_clip", False), about.get("seed")))
    return found


def files_showing(storage: Storage, clip_ids: Collection[str]) -> list[str]:
    """Return the videos that were sampled for these clips, their prompts, and what a killed writer has left of them."""
    ends = {clip_id[-_NAMED_CHARACTERS:] for clip_id in clip_ids}
    matches = filter(None, map(_ANY_FILE.fullmatch, storage.names(SAMPLES)))
    return sorted(f"{SAMPLES}/{match[0]}" for match in matches if match["clip"] in ends)


def delete_files_showing(storage: Storage, clip_ids: Collection[str]) -> None:
    """Delete the `files_showing` these clips."""
    for name in files_showing(storage, clip_ids):
        if name.endswith((".mp4", ".json", ".png")):
            storage.remove(name)
        else:
            storage.remove_tree(name)

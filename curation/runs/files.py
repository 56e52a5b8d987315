"""The names of these files, below the folder of a stage."""

import hashlib
import re
from collections.abc import Collection

from curation.storage.storage import Storage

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

"""The LoRAs of a stage's saved steps. Each folder has the same files as the stage's own `lora/`."""

import re

from curation.dataset.storage import Storage

STEPS = "steps"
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

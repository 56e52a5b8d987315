"""What a model directory of Wan says about itself, read without its weights."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from curation.stored_records import DamagedRecord, parse_record
from model.errors import ModelDirectoryError
from model.families.json_files import read_json

INDEX = "model_index.json"
FRAMES_PER_LATENT = 4
"""The first frame has a latent of its own, so a clip has 1, 5, 9, ... frames."""
_SHAPE_FILE = "clip_shape.json"
_WIDEST = 3072  # the transformer of 5 B; those of 14 B have 5120 channels
_PIPELINE_MULTIPLE = 16  # diffusers' pipeline refuses other sizes
_COVERED = "Clipmill covers Wan2.1-T2V-1.3B and Wan2.2-TI2V-5B, for text-to-video"
_OTHER_TRAINERS = "For another model, `clipmill export` writes the clips for another trainer (docs/exports.md)"


@dataclass(frozen=True)
class ClipShape:
    """The videos that a model was last trained on."""

    frames: int
    height: int
    width: int
    fps: float

    def save(self, folder: Path) -> None:
        (folder / _SHAPE_FILE).write_text(json.dumps(asdict(self), indent=1) + "\n")

    @classmethod
    def load(cls, folder: Path) -> ClipShape | None:
        """Return what the trainer has noted beside a model or a LoRA, if it has."""
        path = folder / _SHAPE_FILE
        try:
            return parse_record(cls, path.read_bytes(), path) if path.is_file() else None
        except DamagedRecord as error:
            raise ModelDirectoryError(f"{error}; restore it, or delete it") from error


SMALL = ClipShape(81, 480, 832, 16.0)
"""Of Wan2.1-T2V-1.3B."""
LARGE = ClipShape(121, 704, 1280, 24.0)
"""Of Wan2.2-TI2V-5B."""


def is_wan(folder: Path) -> bool:
    """Return whether a folder has any Wan model, also one that `check_covered` refuses."""
    files = [folder / name for name in (INDEX, "config.json", "high_noise_model/config.json")]
    return any(
        str(read_json(file).get("_class_name")).startswith(("Wan", "VaceWan")) for file in files if file.is_file()
    )


def not_covered(name: object, what: str) -> ModelDirectoryError:
    """Return the error for a model that is not one of the two."""
    return ModelDirectoryError(f"{name} is {what}. {_COVERED}. {_OTHER_TRAINERS}")


def check_covered(folder: Path) -> None:
    """Raise ModelDirectoryError, with the model's name, unless it is built like one of the two that are covered."""
    if not is_wan(folder):
        raise ModelDirectoryError(
            f"{folder} holds no Wan model. To get one: hf download Wan-AI/Wan2.1-T2V-1.3B-Diffusers --local-dir wan"
        )
    if not (folder / INDEX).is_file():
        raise ModelDirectoryError(f"{folder} has Wan's own layout; download the repository that ends in -Diffusers")
    index, network = read_json(folder / INDEX), read_json(folder / "transformer/config.json")
    if any(index.get("transformer_2") or ()):
        raise not_covered(folder, "Wan2.2 A14B, which has two transformers")
    if index["_class_name"] != "WanPipeline":
        raise not_covered(folder, f"a {index['_class_name']}")
    if network.get("image_dim") or network.get("in_channels") != network.get("out_channels"):
        raise not_covered(folder, "Wan2.1 I2V, which reads an image")
    if network.get("num_attention_heads", 0) * network.get("attention_head_dim", 0) > _WIDEST:
        raise not_covered(folder, "Wan2.1-T2V-14B")


def usual_shape(folder: Path, loras: Sequence[tuple[str, float]] = ()) -> ClipShape:
    """Return the videos that a model makes by default: those of its first LoRA, if that says."""
    if loras and (of_lora := ClipShape.load(Path(loras[0][0]))):
        return of_lora
    is_large = read_json(folder / INDEX).get("expand_timesteps")  # only Wan 2.2 at 5 B has it
    return ClipShape.load(folder) or (LARGE if is_large else SMALL)


def size_multiple(autoencoder: dict[str, Any], transformer: dict[str, Any]) -> int:
    """Return, from their configurations, the number of which height and width must be multiples."""
    factor = autoencoder.get("scale_factor_spatial") or 8  # the files of 2.1 are older than this key
    return math.lcm(_PIPELINE_MULTIPLE, *(factor * side for side in transformer["patch_size"][1:]))


def why_not_frames(frames: int) -> str | None:
    """Return what is wrong with a number of frames, if anything."""
    over = (frames - 1) % FRAMES_PER_LATENT
    if not over:
        return None
    return (
        f"Wan takes one frame and then groups of four, such as {frames - over} or {frames - over + FRAMES_PER_LATENT}"
    )

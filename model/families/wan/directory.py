"""What a model directory of Wan says about itself, read without its weights."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from curation.runs.model_record import read_record
from model.errors import ModelDirectoryError
from model.families.json_files import read_json
from model.families.wan.published import T2V_SMALL, TI2V, ClipShape, Published, built_like

INDEX = "model_index.json"
FRAMES_PER_LATENT = 4
"""The first frame has a latent of its own, so a clip has 1, 5, 9, ... frames."""
SMALL, LARGE = T2V_SMALL.shape, TI2V.shape
"""The videos of Wan2.1-T2V-1.3B and of Wan2.2-TI2V-5B."""
_PIPELINES = ("WanPipeline", "WanImageToVideoPipeline")
_NETWORKS = ("transformer", "transformer_2", "vae", "text_encoder", "image_encoder")
_PIPELINE_MULTIPLE = 16  # diffusers' pipeline refuses other sizes
_COVERED = "Clipmill covers Wan 2.1 and 2.2 for text-to-video and image-to-video (docs/reference/wan.md)"
_OTHER_TRAINERS = "For another model, `clipmill export` writes the clips for another trainer (docs/exports.md)"


def is_wan(folder: Path) -> bool:
    """Return whether a folder has any Wan model, also one that `check_covered` refuses."""
    files = [folder / name for name in (INDEX, "config.json", "high_noise_model/config.json")]
    return any(
        str(read_json(file).get("_class_name")).startswith(("Wan", "VaceWan")) for file in files if file.is_file()
    )


def not_covered(name: object, what: str) -> ModelDirectoryError:
    """Return the error for a Wan model of another kind."""
    return ModelDirectoryError(f"{name} is {what}. {_COVERED}. {_OTHER_TRAINERS}")


def check_covered(folder: Path) -> None:
    """Raise ModelDirectoryError, with the model's name, unless it is built like one of those that are covered."""
    if not is_wan(folder):
        raise ModelDirectoryError(f"{folder} holds no Wan model. To get one: {T2V_SMALL.download()}")
    if not (folder / INDEX).is_file():
        raise ModelDirectoryError(f"{folder} has Wan's own layout; download the repository that ends in -Diffusers")
    index, network = read_json(folder / INDEX), read_json(folder / "transformer/config.json")
    if index["_class_name"] not in _PIPELINES:
        raise not_covered(folder, f"a {index['_class_name']}")
    if network.get("pos_embed_seq_len"):
        raise not_covered(folder, "Wan2.1 FLF2V, which reads the first and the last frame")
    latents = network["out_channels"]
    if network["in_channels"] not in (latents, 2 * latents + FRAMES_PER_LATENT):
        raise not_covered(folder, f"a model with {network['in_channels']} input channels, as those for control videos")
    if any(index.get("transformer_2") or ()) and not 0 < (index.get("boundary_ratio") or 0) < 1:
        raise ModelDirectoryError(f"{folder / INDEX} has two transformers, but no boundary_ratio; download it again")


def check_complete(folder: Path) -> None:
    """Raise ModelDirectoryError if a part or a file of weights is missing, as after a download that was cut off."""
    for name in part_names(folder):
        if not (folder / name).is_dir() or (name in _NETWORKS and not _has_all_weights(folder / name)):
            raise ModelDirectoryError(f"{folder / name} is incomplete; download the whole model")


def part_names(folder: Path) -> list[str]:
    """Return the folders that a model's index names."""
    return [name for name, kind in read_json(folder / INDEX).items() if isinstance(kind, list) and any(kind)]


def _has_all_weights(network: Path) -> bool:
    files = {file.name for file in network.glob("*.safetensors") if file.is_file()}
    maps = [read_json(index).get("weight_map", {}) for index in network.glob("*.safetensors.index.json")]
    return bool(files) and all(files.issuperset(each.values()) for each in maps)


def boundary_of(folder: Path) -> float | None:
    """Return the time from which the high-noise expert works, or None for a model with one transformer."""
    index = read_json(folder / INDEX)
    return float(index["boundary_ratio"]) if any(index.get("transformer_2") or ()) else None


def published_like(folder: Path) -> Published:
    """Return the published model that a directory is built like. Raises ModelDirectoryError."""
    check_covered(folder)
    return built_like(
        read_json(folder / "transformer/config.json"),
        is_ti2v=bool(read_json(folder / INDEX).get("expand_timesteps")),
        has_experts=boundary_of(folder) is not None,
        name=folder.absolute().name,
    )


def usual_shape(folder: Path, loras: Sequence[tuple[str, float]] = ()) -> ClipShape:
    """Return the videos that a model makes by default: those of its first LoRA that says."""
    for path in [*(Path(lora) for lora, _ in loras), folder]:
        if record := read_record(path):
            return ClipShape(record.frames, record.height, record.width, record.fps)
        if shape := ClipShape.load(path):
            return shape
    return published_like(folder).shape


def size_multiple(autoencoder: dict[str, Any], transformer: dict[str, Any]) -> int:
    """Return, from their configurations, the number of which height and width must be multiples."""
    factor = autoencoder.get("scale_factor_spatial") or 8  # the files of 2.1 are older than this key
    return math.lcm(_PIPELINE_MULTIPLE, *(factor * side for side in transformer["patch_size"][1:]))


def size_multiple_of(folder: Path) -> int:
    """Return `size_multiple` for a directory."""
    return size_multiple(read_json(folder / "vae/config.json"), read_json(folder / "transformer/config.json"))


def why_not_frames(frames: int) -> str | None:
    """Return what is wrong with a number of frames, if anything."""
    over = (frames - 1) % FRAMES_PER_LATENT
    if not over:
        return None
    return (
        f"Wan takes one frame and then groups of four, such as {frames - over} or {frames - over + FRAMES_PER_LATENT}"
    )

"""Wan's LoRAs: adapters in the attention and feed-forward layers of every block, and the one file that holds them.

The file names the layers as Wan's own code does. ComfyUI reads these names, and diffusers converts them. It has no
alpha, which both then take to be the rank, so alpha / rank is multiplied into B.
"""

import re
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from model.network.weight_files import read_metadata, read_weights, write_weights
from model.tasks.lora_files import DIFFUSERS_FILE, LoraError
from model.training.run_file.config import LoraConfig

_PREFIX = "diffusion_model.blocks."
_WANS_NAMES = {
    "attn1.to_q": "self_attn.q", "attn1.to_k": "self_attn.k", "attn1.to_v": "self_attn.v",
    "attn1.to_out.0": "self_attn.o",
    "attn2.to_q": "cross_attn.q", "attn2.to_k": "cross_attn.k", "attn2.to_v": "cross_attn.v",
    "attn2.to_out.0": "cross_attn.o",
    "ffn.net.0.proj": "ffn.0", "ffn.net.2": "ffn.2",
}  # fmt: skip
"""Of the layers that get an adapter, by diffusers' names."""
LAYERS = rf"blocks\.(\d+)\.({'|'.join(map(re.escape, _WANS_NAMES))})"
"""The same as a regular expression, which captures the block and the layer."""


def add_lora(transformer: Any, lora: LoraConfig) -> None:
    """Add fresh adapters in float32, which change nothing yet, and freeze everything else."""
    import peft

    transformer.requires_grad_(False)
    config = peft.LoraConfig(r=lora.rank, lora_alpha=lora.alpha, target_modules=LAYERS)
    peft.inject_adapter_in_model(config, transformer)
    for parameter in transformer.parameters():
        if parameter.requires_grad:  # peft gives them the dtype of their layer
            parameter.data = parameter.data.float()


def write_lora(weights: dict[str, Tensor], lora: LoraConfig, folder: Path) -> None:
    """Write the parameters of the adapters. Raises CheckpointError."""
    written = {}
    for name, weight in weights.items():
        match = re.match(rf"{LAYERS}\.(lora_[AB])\.", name)
        assert match is not None
        block, layer, side = match.groups()
        scale = lora.alpha / lora.rank if side == "lora_B" else 1.0
        written[f"{_PREFIX}{block}.{_WANS_NAMES[layer]}.{side}.weight"] = weight * scale
    write_weights(written, folder / DIFFUSERS_FILE)


def wan_lora_file(path: Path) -> Path | None:
    """Return the file, if a folder or a file is a LoRA as `write_lora` writes it. Raises CheckpointError."""
    file = path / DIFFUSERS_FILE if path.is_dir() else path
    if file.suffix != ".safetensors" or not file.is_file():
        return None
    return file if any(key.startswith(_PREFIX) for key in read_weights(file)) else None


@torch.no_grad()
def merge_lora(transformer: Any, path: Path, scale: float = 1.0) -> None:
    """Add a LoRA to the weights. `path`: a file in a layout that diffusers reads, or the trainer's folder.

    Raises:
        LoraError, CheckpointError: it cannot be read, or is for another network. No weight has changed then.
    """
    from diffusers import WanPipeline

    file = path / DIFFUSERS_FILE if path.is_dir() else path
    if not file.is_file():
        raise LoraError(f"{file} is missing; name the `lora` folder of a run of Wan, or a LoRA's file")
    stored = read_weights(file)
    try:
        converted = WanPipeline.lora_state_dict(stored)
    except (KeyError, ValueError) as error:
        raise LoraError(f"{file} is not a LoRA of Wan") from error
    if read_metadata(file).get("lora_adapter_metadata"):
        raise LoraError(f"{file} has its alpha in its metadata, which is not read; sample with diffusers")
    weights, changes = dict(transformer.named_parameters()), []
    for key in converted:
        layer = key.removeprefix("transformer.").rpartition(".lora_")[0]
        down, up = (converted.get(f"transformer.{layer}.lora_{side}.weight") for side in "AB")
        weight: Any = weights.get(f"{layer}.weight")
        is_whole = key.endswith(".weight") and weight is not None and down is not None and up is not None
        if not is_whole or weight.shape != (len(up), down.shape[-1]):
            raise LoraError(f"{file}: {key} does not fit this model; give the one that the LoRA was trained on")
        if ".lora_A." in key:
            changes.append((weight, up, down))
    for weight, up, down in changes:
        weight.copy_(weight.float() + scale * up.to(weight.device).float() @ down.to(weight.device).float())

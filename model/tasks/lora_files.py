"""LoRA files in the layouts there are:

adapter_config.json, adapter_model.safetensors    peft's; what `save_lora` writes
pytorch_lora_weights.safetensors                  diffusers', one file of any name: what its training scripts write
any.safetensors                                   ComfyUI's, for the published network

In diffusers' the rank is that of the shapes. Alpha stands in the file's metadata, or beside each layer's weights, or
nowhere: then it is the rank.

ComfyUI (comfy/lora.py) knows the spatial layers of the video UNet by diffusers' names, and the temporal ones, which are
what a camera LoRA changes, only by those of the checkpoint that it has opened: `lora_unet_`, and the layer's name with
underscores for dots.
"""

import json
import math
import re
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from torch import Tensor

from curation.weights.unfilled import Unfilled
from model.errors import CheckpointError
from model.network.checkpoints import sgm_keys
from model.network.unet import VideoUNet
from model.network.unet_config import UNetConfig
from model.network.weight_files import read_metadata, read_weights, write_weights

CONFIG_FILE = "adapter_config.json"
WEIGHTS_FILE = "adapter_model.safetensors"
DIFFUSERS_FILE = "pytorch_lora_weights.safetensors"
PREFIX = "base_model.model."
_COMFYUI = "lora_unet_"


class LoraError(ValueError):
    """An adapter cannot be used; the message names it and says why."""


def read_lora(path: Path) -> tuple[dict[str, Any], dict[str, Tensor], Path]:
    """An adapter: what decides its strength (r, lora_alpha, use_rslora), its weights under peft's names
    (`<layer>.lora_A.weight`), and the file they are in. `path`: its directory or file.

    Raises:
        LoraError: files that are missing or damaged, or scalings that differ between layers.
    """
    if path.is_file() and path.name == WEIGHTS_FILE:
        path = path.parent
    single = path if path.is_file() else path / DIFFUSERS_FILE
    if single.is_file() and not (path / CONFIG_FILE).exists():
        return _read_diffusers(single)
    for file in (CONFIG_FILE, WEIGHTS_FILE):
        if not (path / file).is_file():
            raise LoraError(
                f"{path / file} is missing; a LoRA directory holds {CONFIG_FILE} and {WEIGHTS_FILE}, "
                f"or diffusers' {DIFFUSERS_FILE}"
            )
    try:
        config = json.loads((path / CONFIG_FILE).read_text())
        kind = config.get("peft_type")
    except (OSError, ValueError, AttributeError) as error:
        raise LoraError(f"{path / CONFIG_FILE}: not a JSON object ({error})") from error
    if kind != "LORA":
        raise LoraError(f"{path / CONFIG_FILE}: peft_type {kind!r}; LORA is needed")
    read = _weights(path / WEIGHTS_FILE)
    weights = {key.removeprefix(PREFIX): value for key, value in read.items()}
    return _strength(config, path / CONFIG_FILE), weights, path / WEIGHTS_FILE


def write_for_comfyui(path: Path, target: Path, *, dtype: torch.dtype | None = None) -> None:
    """Write an adapter of the published network as ComfyUI reads it; `path` as for `read_lora`.

    Raises:
        LoraError: as `read_lora`, or an adapter of another network.
        CheckpointError: no space, or no permission.
    """
    strength, weights, file = read_lora(path)
    alpha = strength["lora_alpha"] * (math.sqrt(strength["r"]) if strength["use_rslora"] else 1)
    layers, written = _published_layers(), {}
    names = _comfyui_names(layers)
    for key, value in weights.items():
        layer, _, part = key.removesuffix(".weight").rpartition(".")
        layer += ".weight"
        side = 1 if part == "lora_A" else 0
        if layer not in layers or layers[layer].shape[side] != value.shape[side]:
            raise LoraError(
                f"{file}: {key} {tuple(value.shape)} does not fit the published video UNet, ComfyUI's only one"
            )
        name = names[layer]
        written[f"{name}.{'lora_down' if side else 'lora_up'}.weight"] = value
        written[f"{name}.alpha"] = torch.tensor(float(alpha))
    write_weights(written, target, dtype=dtype)


def _published_layers() -> dict[str, Tensor]:
    with torch.device("meta"), Unfilled():
        return dict(VideoUNet(UNetConfig()).state_dict())


def _comfyui_names(layers: dict[str, Tensor]) -> dict[str, str]:
    """Return ComfyUI's name of each layer, by the key of its weight."""
    names = {key: name for key, name in sgm_keys(layers, UNetConfig()).items() if key.endswith(".weight")}
    return {key: _COMFYUI + name.removesuffix(".weight").replace(".", "_") for key, name in names.items()}


def _from_comfyui(weights: dict[str, Tensor], file: Path) -> dict[str, Tensor]:
    """Return the weights under diffusers' names."""
    layers = {name: key.removesuffix(".weight") for key, name in _comfyui_names(_published_layers()).items()}
    renamed = {}
    for key, value in weights.items():
        name, _, part = key.partition(".")
        if name not in layers:
            raise LoraError(f"{file}: {key} is no layer of the published video UNet")
        renamed[f"{layers[name]}.{part.replace('lora_', 'lora.')}"] = value
    return renamed


def _read_diffusers(file: Path) -> tuple[dict[str, Any], dict[str, Tensor], Path]:
    stored = _weights(file)
    if any(key.startswith(_COMFYUI) for key in stored):
        stored = _from_comfyui(stored, file)
    weights = {_peft_name(key): value for key, value in stored.items()}
    alphas = {float(weights.pop(key)) for key in list(weights) if key.endswith(".alpha")}
    if len(alphas) > 1:
        raise LoraError(f"{file}: alpha differs between layers ({sorted(alphas)}); one for all layers is supported")
    rank = next((value.shape[0] for key, value in weights.items() if key.endswith(".lora_A.weight")), None)
    if rank is None:
        raise LoraError(f"{file}: no weights of a LoRA in it (<layer>.lora.down.weight or <layer>.lora_A.weight)")
    told = json.loads(read_metadata(file).get("lora_adapter_metadata", "{}"))
    config = {key.removeprefix("unet."): value for key, value in told.items()}
    return _strength({"r": rank, "lora_alpha": next(iter(alphas), rank)} | config, file), weights, file


def _peft_name(key: str) -> str:
    """`unet.X.lora.down.weight`, or `X.processor.to_q_lora.down.weight` of older versions, as `X.lora_A.weight`."""
    key = re.sub(r"\.processor\.(to_[a-z]+)_lora\.", r".\1.lora.", key.removeprefix("unet."))
    key = key.replace(".to_out.lora.", ".to_out.0.lora.")
    return key.replace(".lora.down.", ".lora_A.").replace(".lora.up.", ".lora_B.")


def _weights(file: Path) -> dict[str, Tensor]:
    try:
        return read_weights(file)
    except (CheckpointError, SafetensorError) as error:
        raise LoraError(str(error)) from error


def _strength(config: dict[str, Any], path: Path) -> dict[str, Any]:
    """Rank, alpha, and how the two become a factor."""
    rank, alpha = config.get("r"), config.get("lora_alpha")
    if not isinstance(rank, int) or rank < 1 or not isinstance(alpha, int | float):
        raise LoraError(f"{path}: r {rank!r} and lora_alpha {alpha!r}; a rank of at least 1 and a number are needed")
    for key in ("rank_pattern", "alpha_pattern", "use_dora"):
        if config.get(key):
            raise LoraError(f"{path}: {key} is not supported; one rank and one alpha for all layers are")
    return {"r": rank, "lora_alpha": alpha, "use_rslora": bool(config.get("use_rslora"))}

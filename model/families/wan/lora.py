"""Wan's LoRAs: adapters in the attention and feed-forward layers of every block, and the one file that holds them.

The file names the layers as Wan's own code does. ComfyUI reads these names, and diffusers converts them. It has no
alpha, which both then take to be the rank, so alpha / rank is multiplied into B. With two experts, each has a file.
"""

import re
from functools import partial
from pathlib import Path
from typing import Any

from torch import Tensor
from torch.utils.hooks import RemovableHandle

from model.network.weight_files import read_metadata, read_weights, write_weights
from model.tasks.lora_files import DIFFUSERS_FILE, LoraError
from model.training.run_file.config import Expert, LoraConfig
from model.training.step.adapters import Adapter, Adapters

_PREFIX = "diffusion_model.blocks."
_WANS_NAMES = {
    "attn1.to_q": "self_attn.q", "attn1.to_k": "self_attn.k", "attn1.to_v": "self_attn.v",
    "attn1.to_out.0": "self_attn.o",
    "attn2.to_q": "cross_attn.q", "attn2.to_k": "cross_attn.k", "attn2.to_v": "cross_attn.v",
    "attn2.to_out.0": "cross_attn.o",
    "attn2.add_k_proj": "cross_attn.k_img", "attn2.add_v_proj": "cross_attn.v_img",
    "ffn.net.0.proj": "ffn.0", "ffn.net.2": "ffn.2",
}  # fmt: skip
"""Of the layers that get an adapter, by diffusers' names. Only Wan 2.1 for images has those that read CLIP's tokens."""
LAYERS = rf"blocks\.(\d+)\.({'|'.join(map(re.escape, _WANS_NAMES))})"
"""The same as a regular expression, which captures the block and the layer."""
_EXPERT = "expert"  # the key in a file's metadata
_COMPOUNDS = "poly|res|resolution|def|fi|key|light|angle|quality|contrast|detail|speed|motion|heels?|fantasy|tech"
_EXPERT_AS_WORD = rf"\b(high|low)\b(?! ({_COMPOUNDS})\b)"
_EXPERT_IN_NAME = (r"(high|low) ?noise", r"(?<!high )(?<!low )(?<! and )\b(high|low)$", _EXPERT_AS_WORD)
"""In a name whose words are set apart by spaces. The first of these that is found decides."""
_OF_DIFFSYNTH = re.compile(r"(?:pipe\.dit\.)?(blocks\.\d+\.(\w+_attn\.\w+|ffn\.\d)\.lora_[AB])(\.default)?\.weight")


def add_lora(transformer: Any, lora: LoraConfig) -> None:
    """Add fresh adapters in float32, which change nothing yet, and freeze everything else."""
    import peft

    transformer.requires_grad_(False)
    config = peft.LoraConfig(r=lora.rank, lora_alpha=lora.alpha, target_modules=LAYERS)
    peft.inject_adapter_in_model(config, transformer)
    for parameter in transformer.parameters():
        if parameter.requires_grad:  # peft gives them the dtype of their layer
            parameter.data = parameter.data.float()


def write_lora(weights: dict[str, Tensor], lora: LoraConfig, folder: Path, expert: Expert | None = None) -> None:
    """Write the parameters of the adapters. Raises CheckpointError."""
    written = {}
    for name, weight in weights.items():
        match = re.match(rf"{LAYERS}\.(lora_[AB])\.", name)
        assert match is not None
        block, layer, side = match.groups()
        scale = lora.alpha / lora.rank if side == "lora_B" else 1.0
        written[f"{_PREFIX}{block}.{_WANS_NAMES[layer]}.{side}.weight"] = weight * scale
    write_weights(written, folder / DIFFUSERS_FILE, metadata={_EXPERT: expert} if expert else None)


def wan_lora_file(path: Path) -> Path | None:
    """Return the file, if a folder or a file is a LoRA as `write_lora` writes it. Raises CheckpointError."""
    file = path / DIFFUSERS_FILE if path.is_dir() else path
    if file.suffix != ".safetensors" or not file.is_file():
        return None
    return file if any(key.startswith(_PREFIX) for key in read_weights(file)) else None


def expert_of(path: Path) -> Expert | None:
    """Return the expert that a LoRA is for. Ours say so inside, and others in their file's or their folder's name."""
    file = _file_of(path)
    read_weights(file, prefix=_EXPERT)  # reads no tensor, but refuses a file that is damaged
    told = read_metadata(file).get(_EXPERT, "")
    is_named = file.name != DIFFUSERS_FILE  # else its folder's name is the LoRA's
    of_folder = expert_in_name(file.absolute().parent.name, is_strict=is_named)
    return expert_in_name(told) or expert_in_name(file.stem) or of_folder


def expert_in_name(name: str, *, is_strict: bool = False) -> Expert | None:
    """Return the expert of a name such as `style_HIGH_fp16`, but not of `low_poly`.

    Args:
        is_strict: the word must come last, or before `noise`.
    """
    words = " ".join(re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|\d+", name)).lower()
    for pattern in _EXPERT_IN_NAME[: 2 if is_strict else None]:
        found = {match[1] for match in re.finditer(pattern, words)}
        if len(found) > 1:
            return None
        if found:
            return "high_noise" if "high" in found else "low_noise"
    return None


def read_adapters(path: Path) -> Adapters:
    """Read a LoRA of ours, of musubi-tuner or of DiffSynth-Studio, or in another layout that diffusers reads.

    Raises:
        LoraError, CheckpointError: it cannot be read, or has more than low-rank pairs.
    """
    from diffusers import WanPipeline

    file, stored = _file_of(path), {}
    for key, weight in read_weights(file).items():
        match = _OF_DIFFSYNTH.fullmatch(key)
        stored[f"diffusion_model.{match[1]}.weight" if match else key] = weight.float().clone()
    if any("dora_scale" in key for key in stored):
        raise LoraError(f"{file} is a DoRA, which is not read")
    if whole := [key for key, weight in stored.items() if key.rpartition(".")[2].startswith("diff") and weight.any()]:
        raise LoraError(f"{file} has more than low-rank pairs, such as {whole[0]}")  # diffusers would drop these
    try:
        converted = WanPipeline.lora_state_dict(stored)
    except (KeyError, ValueError, IndexError) as error:
        raise LoraError(f"{file} is not a LoRA of Wan") from error
    if read_metadata(file).get("lora_adapter_metadata"):
        raise LoraError(f"{file} has its alpha in its metadata, which is not read; sample with diffusers")
    layers = {}
    for key in converted:
        layer = key.removeprefix("transformer.").rpartition(".lora_")[0]
        down, up = (converted.get(f"transformer.{layer}.lora_{side}.weight") for side in "AB")
        if not key.endswith(".weight") or down is None or up is None or down.ndim != 2:
            raise LoraError(f"{file}: {key} does not fit this model; give the one that the LoRA was trained on")
        layers[layer] = Adapter(down, up)
    if not layers:
        raise LoraError(f"{file} is not a LoRA of Wan")
    return Adapters(file, layers, expert_of(file))


def attach_lora(transformer: Any, adapters: Adapters, scale: float) -> list[RemovableHandle]:
    """Add a LoRA to the outputs of its layers, until the handles are removed. The weights stay as they are.

    So a loaded model can take other LoRAs, and bfloat16 does not round away what a LoRA changes in a weight.
    """
    handles = []
    for name, (down, up) in adapters.layers.items() if scale else ():
        layer = transformer.get_submodule(name)
        device = "cpu" if layer.weight.is_meta else layer.weight.device  # an offloaded layer's pair is offloaded too
        pair = Adapter(down.to(device, layer.weight.dtype), (scale * up).to(device, layer.weight.dtype))
        handles.append(layer.register_forward_hook(partial(_add_to_output, pair)))
    return handles


def _add_to_output(pair: Adapter, _layer: Any, inputs: tuple[Tensor, ...], output: Tensor) -> Tensor:
    return output + inputs[0] @ pair.down.to(inputs[0]).T @ pair.up.to(inputs[0]).T


def _file_of(path: Path) -> Path:
    file = path / DIFFUSERS_FILE if path.is_dir() else path
    if not file.is_file():
        raise LoraError(f"{file} is missing; name the `lora` folder of a run of Wan, or a LoRA's file")
    return file

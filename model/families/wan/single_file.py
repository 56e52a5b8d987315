"""Model directories that are another one with a new transformer: from one file as ComfyUI keeps it, or with LoRAs.

Such a file has no configuration, for which diffusers would ask the hub, and mostly no autoencoder and text encoder.

Wan's files are merged one at a time, in the precision in which they are stored, and its other parts are hard links
where possible.
"""

import os
import shlex
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import torch
from safetensors import SafetensorError, safe_open
from torch import Tensor

from model.errors import ModelDirectoryError
from model.families.wan._files import TRANSFORMERS, without_progress_bars
from model.families.wan.directory import INDEX, boundary_of, check_complete, check_covered, not_covered, part_names
from model.families.wan.lora import expert_in_name, read_adapters
from model.families.wan.model import WanModel
from model.families.wan.published import Published, built_like
from model.network.weight_files import read_weights, write_weights
from model.tasks.lora_files import LoraError
from model.training.run_file.config import EXPERTS
from model.training.step.adapters import Adapters

_PREFIX = "model.diffusion_model."
_PATCHES, _HEAD = "patch_embedding.weight", "head.modulation"
_TI2V_CHANNELS, _CHANNELS = 48, 16  # of the latents
_OTHER_KINDS = {"vace_blocks.": "Wan VACE", "face_adapter.": "Wan Animate", "audio_injector.": "Wan S2V"}


def is_wan_file(path: Path) -> bool:
    """Return whether this is a safetensors file with a transformer under Wan's own names."""
    return {_PATCHES, _HEAD} <= _shapes(path).keys()


def refuse_single_file(path: Path) -> None:
    """Raise ModelDirectoryError, with the way out, if the path is such a file."""
    if not is_wan_file(path):
        return
    published = _published(path)
    message = f"{path} is only the transformer of a model like {published.name}. Get all of it: {published.download()}"
    if not _is_scaled(path):
        command = shlex.join(["clipmill", "sample", "convert", str(path), "mine", "--base", published.name])
        message += f"\nTo use this file's weights: {command}"
    raise ModelDirectoryError(message)


def convert_file(path: Path, base: Path, target: Path, dtype: torch.dtype) -> None:
    """Write a model directory that is `base` with this transformer. Raises ModelDirectoryError."""
    from diffusers import WanTransformer3DModel

    check_covered(base)
    if _is_scaled(path):
        raise ModelDirectoryError(f"{path} has scaled fp8 weights, which diffusers cannot read; take the one in fp16")
    _check_unused(target)
    expert = "high_noise" if boundary_of(base) is None else expert_in_name(path.stem)
    if expert is None:
        raise ModelDirectoryError(f"{base} has two experts; put high_noise or low_noise into the name of {path}")
    part = TRANSFORMERS[expert]
    unfit = ModelDirectoryError(f"{path} does not fit {base}; it is of a model like {_published(path).name}")
    try:
        with without_progress_bars():
            transformer = WanTransformer3DModel.from_single_file(
                read_weights(path, prefix=_PREFIX) or str(path),
                config=str(base),
                subfolder=part,
                torch_dtype=dtype,
                local_files_only=True,
            )
    except (ValueError, RuntimeError, NotImplementedError) as error:
        raise unfit from error
    weights = transformer.state_dict()
    stored = [key for key in _shapes(path) if key.endswith(".weight")]
    if any(each.is_meta for each in weights.values()) or len(stored) > sum(key.endswith(".weight") for key in weights):
        raise unfit  # diffusers only warns of weights that are missing or left over
    transformer.register_to_config(_name_or_path="")
    with _model_like(base, target, but=[part]):
        transformer.save_pretrained(target / part)


def merge_loras(base: Path, loras: Sequence[tuple[str, float]], target: Path, dtype: torch.dtype | None) -> None:
    """Write a model directory that is `base` with these LoRAs in its weights. Only one file is in memory at a time.

    Args:
        dtype: of the transformers' matrices; None leaves them as they are stored.

    Raises:
        ModelDirectoryError, ValueError: the target exists, or a LoRA cannot be read or does not fit.
    """
    _check_unused(target)
    model, read = WanModel.without_weights(base), [(read_adapters(Path(path)), scale) for path, scale in loras]
    check_complete(base)
    for adapters, _ in read:
        if problem := adapters.why_not_for(model.transformer):
            raise LoraError(problem)
    parts = {TRANSFORMERS[each]: each for each in EXPERTS} if model.experts else {TRANSFORMERS["high_noise"]: None}
    with _model_like(base, target, but=list(parts)):
        for part, expert in parts.items():
            own = [(adapters, scale) for adapters, scale in read if adapters.is_for(expert)]
            shutil.copytree(base / part, target / part, ignore=shutil.ignore_patterns("*.safetensors", "*.bin"))
            for file in (base / part).glob("*.safetensors"):
                weights = {key: _merged(key, weight, own, dtype) for key, weight in read_weights(file).items()}
                write_weights(weights, target / part / file.name)


def _merged(key: str, weight: Tensor, loras: Sequence[tuple[Adapters, float]], dtype: torch.dtype | None) -> Tensor:
    total = weight
    for adapters, scale in loras:
        if pair := adapters.layers.get(key.removesuffix(".weight")):
            total = total.float().addmm(pair.up, pair.down, alpha=scale)
    return total.to(dtype if dtype and weight.ndim == 2 else weight.dtype)


def _check_unused(target: Path) -> None:
    if target.exists():
        raise ModelDirectoryError(f"{target} exists; choose another folder")


@contextmanager
def _model_like(base: Path, target: Path, *, but: Sequence[str]) -> Iterator[None]:
    """Give the target all parts of `base` but those that the block writes. Its index comes last."""
    try:
        yield
        for each in base.iterdir():
            if each.name in part_names(base) and each.name not in but:
                shutil.copytree(each, target / each.name, copy_function=_link_or_copy)
        shutil.copyfile(base / INDEX, target / INDEX)
    except BaseException:
        shutil.rmtree(target, ignore_errors=True)  # else the same command would be refused
        raise


def _shapes(path: Path) -> dict[str, list[int]]:
    if path.suffix == ".safetensors" and path.is_file():
        with suppress(SafetensorError), safe_open(path, framework="pt") as file:
            keys = file.keys()
            if _PREFIX + _PATCHES in keys:  # a whole checkpoint has its other networks under other prefixes
                keys = [key for key in keys if key.startswith(_PREFIX) or "." not in key]
            return {key.removeprefix(_PREFIX): file.get_slice(key).get_shape() for key in keys}
    return {}


def _is_scaled(path: Path) -> bool:
    return any(key.endswith(("scaled_fp8", ".scale_weight", ".weight_scale")) for key in _shapes(path))


def _published(path: Path) -> Published:
    shapes = _shapes(path)
    for prefix, kind in _OTHER_KINDS.items():
        if any(key.startswith(prefix) for key in shapes):
            raise not_covered(path, kind)
    width, channels = shapes[_PATCHES][:2]
    network = {
        "in_channels": channels,
        "out_channels": _CHANNELS,
        "num_attention_heads": 1,
        "attention_head_dim": width,
    }
    lacks_clip = channels != _CHANNELS and not any(key.startswith("img_emb.") for key in shapes)
    has_experts = lacks_clip or expert_in_name(path.stem) is not None
    return built_like(network, is_ti2v=channels == _TI2V_CHANNELS, has_experts=has_experts, name=path.name)


def _link_or_copy(source: str, target: str) -> None:
    """The text encoder has 11 GB or more."""
    try:
        os.link(os.path.realpath(source), target)
    except OSError:
        shutil.copyfile(source, target)

"""Read the networks of a directory in diffusers' layout. It runs no code of the directory, and reads no pickles."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError, safe_open

from curation.plural import plural
from model.errors import ModelDirectoryError
from model.families.json_files import read_json
from model.families.wan._first_frame import ImageEncoder

TRANSFORMERS = {"high_noise": "transformer", "low_noise": "transformer_2"}
"""The folder of each expert. A model without experts has only the first."""
_SCHEDULERS = ("UniPCMultistepScheduler", "FlowMatchEulerDiscreteScheduler")


def read_transformer(folder: Path, dtype: torch.dtype | None) -> Any:
    """Return the transformer. Without a dtype, it stays mapped from its files, unless they are in float16."""
    from diffusers import WanTransformer3DModel

    return _network(WanTransformer3DModel, folder, torch_dtype=dtype or _stored_dtype(folder))


def read_autoencoder(folder: Path) -> Any:
    from diffusers import AutoencoderKLWan

    return _network(AutoencoderKLWan, folder, torch_dtype=torch.float32)


def read_text_encoder(folder: Path) -> Any:
    from transformers import UMT5EncoderModel

    return _network(UMT5EncoderModel, folder, dtype="auto")


def read_tokenizer(folder: Path) -> Any:
    from transformers import AutoTokenizer

    with _reading(folder):
        return AutoTokenizer.from_pretrained(folder, trust_remote_code=False)


def read_image_encoder(model: Path) -> ImageEncoder:
    from transformers import CLIPImageProcessor, CLIPVisionModel, CLIPVisionModelWithProjection

    with _reading(model / "image_processor") as folder:
        processor = CLIPImageProcessor.from_pretrained(folder)
    architectures = read_json(model / "image_encoder/config.json").get("architectures") or ()
    kind = CLIPVisionModelWithProjection if CLIPVisionModelWithProjection.__name__ in architectures else CLIPVisionModel
    network = _network(kind, model / "image_encoder", dtype=torch.float32)
    return ImageEncoder(processor, network.requires_grad_(False))


def read_scheduler(folder: Path) -> Any:
    import diffusers

    kind = read_json(folder / "scheduler_config.json").get("_class_name")
    if kind not in _SCHEDULERS:
        raise ModelDirectoryError(f"{folder} is a {kind}; known: {', '.join(_SCHEDULERS)}")
    return getattr(diffusers, kind).from_pretrained(folder)


@contextmanager
def without_progress_bars() -> Iterator[None]:
    """Each rank would draw its own."""
    from diffusers.utils import logging as of_diffusers
    from transformers.utils import logging as of_transformers

    showing = [library for library in (of_diffusers, of_transformers) if library.is_progress_bar_enabled()]
    for library in showing:
        library.disable_progress_bar()
    try:
        yield
    finally:
        for library in showing:
            library.enable_progress_bar()


def _stored_dtype(folder: Path) -> torch.dtype:
    with _reading(folder):
        for path in sorted(folder.glob("*.safetensors"))[:1]:
            with safe_open(path, framework="pt") as file:
                if any(file.get_slice(key).get_dtype() != "F32" for key in file.keys()):  # noqa: SIM118 - not a dict
                    return torch.bfloat16
    return torch.float32


def _network(kind: Any, folder: Path, **options: Any) -> Any:
    """Both libraries only warn of weights that a file lacks, and use random ones."""
    with _reading(folder):
        network, report = kind.from_pretrained(folder, use_safetensors=True, output_loading_info=True, **options)
    if missing := sorted(report["missing_keys"]):
        weights = plural(len(missing), "weight")
        raise ModelDirectoryError(f"{folder} lacks {weights}, first {missing[0]}; download it again")
    if hasattr(network, "register_to_config"):  # diffusers would write this path into a model that gets published
        network.register_to_config(_name_or_path="")
    return network


@contextmanager
def _reading(folder: Path) -> Iterator[Path]:
    if not folder.is_dir():  # the libraries would take it for a name on the hub
        raise ModelDirectoryError(f"{folder} is missing; download the whole model")
    try:
        with without_progress_bars():
            yield folder
    except (OSError, ValueError, SafetensorError) as error:
        raise ModelDirectoryError(f"{folder} cannot be read: {error}") from error

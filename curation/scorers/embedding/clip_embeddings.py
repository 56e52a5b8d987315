"""CLIP embeddings by open_clip: image tower on frames, text tower on captions (Stable Video Diffusion, App. C).

The paper takes the first, centre and last frame and the cosine to every caption; the same image embeddings feed the
aesthetic head, search and near-duplicate detection, stored as float16. Every similarity model has

    name, dimension             recorded with the column, length of an embedding
    frame_short_side_px         frames at this size or larger, RGB
    embed_images(frames) -> (N, dimension) float32, unit length; raises CannotScore
    embed_texts(texts) -> (N, dimension) float32, unit length

Weights are a file (OpenAI's published TorchScript archives, or an open_clip checkpoint) of a named architecture, or a
folder in the layout of the hub: `open_clip_config.json` beside `open_clip_model.safetensors` or
`open_clip_pytorch_model.bin`.
"""

import json
import pickle
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.precision import fast_autocast
from curation.scorers.embedding.frame_size import check_size
from curation.scoring.batching import Batches
from curation.weights.packaged import WeightsUnavailable
from curation.weights.torch_file import read_torchscript

_TENSORS, _TOKENIZER = "open_clip_model.safetensors", "tokenizer.json"
_PLAIN_TEXT_TOWER = {"context_length", "vocab_size", "width", "heads", "layers"}


class ClipSimilarity:
    """open_clip's image and text towers.

    Args:
        weights: one file or folder, see above.
        architecture: open_clip's name of it; not used for a folder, whose configuration says it.
        name: recorded with the column; the architecture if left out.
        batch: images, or texts, per call.
        int8: on a CPU, run the image tower of OpenAI's models with 8-bit weights, if they are in the hub's layout.
    """

    def __init__(
        self,
        *,
        weights: Sequence[Path],
        architecture: str = "ViT-L-14-quickgelu",
        name: str | None = None,
        device: str = "cpu",
        batch: int = 64,
        int8: bool = False,
    ) -> None:
        self._path, self._architecture, self._device = weights[0], architecture, device
        self.name = name or f"clip_{architecture}"
        self._images = Batches(batch, self.name)
        self._texts = Batches(batch, self.name)
        config = self._cpu_config = _openai_config(self._path) if device == "cpu" else None
        self._is_int8 = int8 and config is not None
        if config is None or not int8:
            size, self.dimension = self._model.visual.image_size, _text_width(self._model)
        else:
            size, self.dimension = config["vision_cfg"]["image_size"], config["embed_dim"]
        self.frame_short_side_px = int(size[0] if isinstance(size, tuple | list) else size)

    def embed_images(self, frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.float32]:
        """(N, dimension) unit vectors of N RGB frames of any sizes. Raises CannotScore: `too_small`."""
        for frame in frames:
            check_size(frame)
        if not frames:
            return np.zeros((0, self.dimension), np.float32)
        if self._is_int8:
            return np.stack(list(map(_int8_tower(self._path), frames)))
        return np.stack(self._images.map(self._embed, frames))

    def embed_texts(self, texts: Sequence[str]) -> NDArray[np.float32]:
        """(N, dimension) unit vectors of N texts; what is longer than the text tower's context is cut off."""
        if not texts:
            return np.zeros((0, self.dimension), np.float32)
        if self._cpu_text_tower is not None:
            return self._cpu_text_tower(texts)
        import torch

        model, tokenizer = self._loaded

        def run(batch: Sequence[str]) -> list[NDArray[np.float32]]:
            tokens = tokenizer(list(batch)).to(self._device)
            with torch.inference_mode(), fast_autocast(self._device):
                features = model.encode_text(tokens, normalize=False)
            return list(torch.nn.functional.normalize(features.float(), dim=-1).cpu().numpy())

        return np.stack(self._texts.map(run, texts))

    @cached_property
    def _cpu_text_tower(self) -> Callable[[Sequence[str]], NDArray[np.float32]] | None:
        config = (self._cpu_config or {}).get("text_cfg", {})
        if config.keys() != _PLAIN_TEXT_TOWER or not (self._path / _TOKENIZER).is_file():
            return None
        from curation.scorers.embedding._clip_numpy import TextTower

        return TextTower(self._path / _TENSORS, self._path / _TOKENIZER, config)

    @cached_property
    def _loaded(self) -> tuple[Any, Any]:
        model, tokenizer = load_open_clip(self._path, self._architecture)
        return model.to(self._device), tokenizer

    @property
    def _model(self) -> Any:
        return self._loaded[0]

    def _embed(self, frames: Sequence[NDArray[np.uint8]]) -> list[NDArray[np.float32]]:
        import torch

        with torch.inference_mode():
            pictures = torch.cat([self._pictures(frame) for frame in frames])
            with fast_autocast(self._device):
                features = self._model.encode_image(pictures, normalize=False)
            return list(torch.nn.functional.normalize(features.float(), dim=-1).cpu().numpy())

    def _pictures(self, frame: NDArray[np.uint8]) -> Any:
        """(1, 3, S, S), what open_clip's own preprocessing gives: bicubic to the short side, centre crop, normalise."""
        settings = self._model.visual.preprocess_cfg
        return preprocess(frame, self.frame_short_side_px, settings["mean"], settings["std"], self._device)


@lru_cache(maxsize=1)
def _int8_tower(folder: Path) -> Any:
    """The embeddings and the checks share it. It is built on first use, which a search by words never comes to."""
    from safetensors import safe_open

    from curation.scorers.embedding._clip_openvino import ImageTower

    with safe_open(folder / _TENSORS, "numpy") as file:
        names = [name for name in file.keys() if name.startswith("visual.")]  # noqa: SIM118  # it is no mapping
        return ImageTower(lambda name: file.get_tensor(f"visual.{name}").astype(np.float32, copy=False), names)


def _openai_config(folder: Path) -> dict[str, Any] | None:
    """Return the configuration of a folder whose image tower is built like OpenAI's, else None."""
    with suppress(OSError, ValueError, KeyError, TypeError):  # `load_open_clip` says what is wrong with it
        config = json.loads((folder / "open_clip_config.json").read_bytes())["model_cfg"]
        is_plain = config["vision_cfg"].keys() == {"image_size", "layers", "width", "patch_size"}
        if is_plain and config["quick_gelu"] and (folder / _TENSORS).is_file():
            return dict(config)
    return None


def preprocess(frame: NDArray[np.uint8], size_px: int, mean: Sequence[float], std: Sequence[float], device: Any) -> Any:
    """(1, 3, size, size) float tensor of an RGB frame, resized on the device as PIL's antialiased bicubic does."""
    import torch
    import torch.nn.functional as F

    picture = torch.from_numpy(np.ascontiguousarray(frame)).to(device).permute(2, 0, 1)[None].float()
    height, width = picture.shape[2:]
    rows, columns = (size_px * side // min(height, width) for side in (height, width))
    for size in ((height, columns), (rows, columns)):  # one after the other, each result in 8 bits, as PIL does
        if picture.shape[2:] != size:
            picture = F.interpolate(picture, size=size, mode="bicubic", antialias=True, align_corners=False)
            picture = picture.round().clamp(0, 255)
    top, left = round((rows - size_px) / 2), round((columns - size_px) / 2)
    picture = picture[..., top : top + size_px, left : left + size_px] / 255
    return (picture - picture.new_tensor(mean)[:, None, None]) / picture.new_tensor(std)[:, None, None]


def load_open_clip(path: Path, architecture: str) -> tuple[Any, Any]:
    """Model in evaluation mode and tokenizer, from a folder in the hub's layout or from one checkpoint file.

    Raises:
        WeightsUnavailable: the file does not hold this architecture.
    """
    import open_clip
    import torch

    from curation.weights.unfilled import Unfilled

    if path.is_dir() and not (path / "open_clip_config.json").exists():  # CoCa is published as weights alone
        found = [*path.glob("open_clip_model.safetensors"), *path.glob("open_clip_pytorch_model.bin")]
        path = found[0] if found else path
    if path.is_dir():
        try:
            config = json.loads((path / "open_clip_config.json").read_bytes())
            if "trust_remote_code" in json.dumps(config):  # open_clip would hand it to the tokenizer
                raise WeightsUnavailable(f"{path} asks to run its own code (trust_remote_code); use another model")
            with Unfilled():
                model = open_clip.create_model(f"local-dir:{path}", require_pretrained=True)
        except (RuntimeError, FileNotFoundError, KeyError, json.JSONDecodeError) as error:
            raise WeightsUnavailable(f"{path} is not a model folder of open_clip: {error}") from error
        return model.eval(), open_clip.get_tokenizer(f"local-dir:{path}")
    with Unfilled():  # `pretrained_text` would look for a hub
        model = open_clip.create_model(architecture, load_weights=False, pretrained_text=False)
    try:
        if arrays := read_torchscript(path):
            model.load_state_dict({key: torch.from_numpy(arrays[key]).float() for key in model.state_dict()})
        else:
            open_clip.load_checkpoint(model, str(path), weights_only=True)
    except (RuntimeError, KeyError, AssertionError, pickle.UnpicklingError) as error:
        first = str(error).strip().splitlines()[0]
        raise WeightsUnavailable(f"{path} does not hold the weights of open_clip's {architecture}: {first}") from error
    return model.eval(), open_clip.get_tokenizer(architecture)


def _text_width(model: Any) -> int:
    """Length of the shared embedding."""
    text = getattr(model, "text", model)
    projection = text.text_projection
    return int(projection.shape[1] if hasattr(projection, "shape") else projection.out_features)


def caption_similarity(images: NDArray[np.floating[Any]], captions: NDArray[np.floating[Any]]) -> NDArray[np.float32]:
    """(captions, frames) cosines of unit vectors (F, D) and (C, D)."""
    return np.asarray(captions @ images.T, np.float32)

"""SigLIP 2 embeddings (Tschannen et al. 2025), through transformers. Stage contract: see clip_embeddings.py.

The model sees the whole frame, squeezed into a square, where CLIP sees the middle square.
"""

from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image

from curation.precision import fast_autocast
from curation.scorers.embedding.frame_size import check_size
from curation.scoring.batching import Batches
from curation.weights.packaged import WeightsUnavailable

_CPU_BATCH = 2  # so that activations stay in the CPU's cache


class Siglip:
    """The image and the text tower. Each is prepared on first use.

    Args:
        weights: one folder in the layout of the hub.
        batch: images, or texts, per call on a GPU.
        int8: on an x86 CPU, run the image tower in 8-bit integers.

    Raises:
        WeightsUnavailable: the folder does not hold such a model.
    """

    def __init__(
        self,
        *,
        weights: Sequence[Path],
        name: str = "siglip2",
        device: str = "cpu",
        batch: int = 64,
        int8: bool = False,
    ) -> None:
        from transformers import SiglipConfig

        self.name, self._folder, self._device, self._int8 = name, weights[0], device, int8
        self._config: Any = self._loaded(SiglipConfig)
        self.dimension = int(self._config.vision_config.hidden_size)
        self.frame_short_side_px = int(self._config.vision_config.image_size)
        self._batches = Batches(_CPU_BATCH if device == "cpu" else batch, name)

    def embed_images(self, frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.float32]:
        """(N, dimension) unit vectors of N RGB frames of any sizes. Raises CannotScore: `too_small`."""
        import torch

        def run(batch: Sequence[NDArray[np.uint8]]) -> list[NDArray[np.float32]]:
            images = torch.from_numpy(self.resized(batch)).to(self._device)
            return self._unit_vectors(self._image_tower, images.permute(0, 3, 1, 2) / 127.5 - 1)

        return np.array(self._batches.map(run, frames), np.float32).reshape(-1, self.dimension)

    def resized(self, frames: Sequence[NDArray[np.uint8]]) -> NDArray[np.uint8]:
        """(N, S, S, 3): the frames at the model's size. Raises CannotScore: `too_small`."""
        for frame in frames:
            check_size(frame)
        square = (self.frame_short_side_px,) * 2
        images = (Image.fromarray(frame).resize(square, Image.Resampling.BILINEAR) for frame in frames)
        return np.stack([np.asarray(image) for image in images])

    def embed_texts(self, texts: Sequence[str]) -> NDArray[np.float32]:
        """(N, dimension) unit vectors of N texts; what is longer than the text tower's context is cut off."""
        import torch

        def run(batch: Sequence[str]) -> list[NDArray[np.float32]]:
            encoded = self._tokenizer.encode_batch([text.lower() for text in batch])
            return self._unit_vectors(self._text_tower, torch.tensor([each.ids for each in encoded]))

        return np.array(self._batches.map(run, texts), np.float32).reshape(-1, self.dimension)

    def _unit_vectors(self, tower: Any, inputs: Any) -> list[NDArray[np.float32]]:
        import torch

        with torch.inference_mode(), fast_autocast(self._device):
            features = tower(inputs.to(self._device)).pooler_output
        return list(torch.nn.functional.normalize(features.float(), dim=-1).cpu().numpy())

    @cached_property
    def _image_tower(self) -> Any:
        from curation.scoring import int8

        tower = self._model.vision_model.to(self._device)
        if self._int8 and self._device == "cpu" and int8.available():
            int8.quantize(tower.encoder)
        return tower

    @cached_property
    def _text_tower(self) -> Any:
        return self._model.text_model.to(self._device)

    @cached_property
    def _model(self) -> Any:
        """Its weights are mapped, and read as they are used."""
        from transformers import SiglipModel

        model, loading = self._loaded(SiglipModel, output_loading_info=True)
        if missing := loading["missing_keys"]:  # they would be random
            raise WeightsUnavailable(f"{self._folder} does not hold a SigLIP model: it lacks {min(missing)}")
        return model.eval()

    @cached_property
    def _tokenizer(self) -> Any:
        """The model was trained on lower-case text that is padded to its full context."""
        from tokenizers import Tokenizer

        length = self._config.text_config.max_position_embeddings
        tokenizer = Tokenizer.from_file(str(self._folder / "tokenizer.json"))
        tokenizer.enable_truncation(length)
        tokenizer.enable_padding(length=length, pad_id=tokenizer.token_to_id("<pad>"))
        return tokenizer

    def _loaded(self, kind: Any, **options: Any) -> Any:
        from safetensors import SafetensorError
        from transformers.utils import logging

        verbosity = logging.get_verbosity()
        logging.set_verbosity_error()  # it warns of token ids in its own default configuration, which is not used
        logging.disable_progress_bar()  # type: ignore[no-untyped-call]
        try:
            return kind.from_pretrained(self._folder, local_files_only=True, **options)
        except (OSError, ValueError, RuntimeError, SafetensorError) as error:
            raise WeightsUnavailable(f"{self._folder} does not hold a SigLIP model: {error}") from error
        finally:
            logging.set_verbosity(verbosity)

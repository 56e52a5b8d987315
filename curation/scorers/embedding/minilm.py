"""all-MiniLM-L6-v2 in NumPy: a question's vector is there before torch and transformers would be imported.

BERT (Devlin et al. 2018) of six layers, mean-pooled. For a few sentences; conse.py embeds many faster.
"""

import json
import math
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from curation.scorers.embedding.numpy_layers import Array, attention, linear, norm
from curation.weights.packaged import WeightsUnavailable

_MOST_TOKENS = 256


class MiniLM:
    """Unit vectors of sentences.

    Args:
        weights: a folder that holds `model.safetensors`, `tokenizer.json` and `config.json`, or the first of them.

    Raises:
        WeightsUnavailable: a file is missing or is none of these.
    """

    def __init__(self, weights: Path) -> None:
        from safetensors import SafetensorError
        from safetensors.numpy import load_file
        from tokenizers import Tokenizer

        folder = weights if weights.is_dir() else weights.parent
        try:
            self._tokenizer = Tokenizer.from_str((folder / "tokenizer.json").read_text(encoding="utf-8"))
            config = json.loads((folder / "config.json").read_text(encoding="utf-8"))
            self._weights = load_file(folder / "model.safetensors")
        except (OSError, ValueError, SafetensorError) as error:
            raise WeightsUnavailable(f"{folder} does not hold all-MiniLM-L6-v2: {error}") from error
        self._tokenizer.no_padding()
        self._tokenizer.enable_truncation(_MOST_TOKENS)
        self._layers, self._heads = config["num_hidden_layers"], config["num_attention_heads"]
        self._epsilon = config["layer_norm_eps"]

    def embed_texts(self, texts: Sequence[str]) -> NDArray[np.float32]:
        """(N, 384) unit vectors of N sentences."""
        vectors = np.stack([self._states(self._tokenizer.encode(text).ids).mean(axis=0) for text in texts])
        return np.asarray(vectors / np.linalg.norm(vectors, axis=1, keepdims=True), np.float32)

    def _states(self, tokens: Sequence[int]) -> Array:
        """The last layer's states, (tokens, 384)."""
        weights, at = self._weights, "embeddings"
        x = weights[f"{at}.word_embeddings.weight"][list(tokens)]
        x = x + weights[f"{at}.position_embeddings.weight"][: len(tokens)]
        x = self._norm(f"{at}.LayerNorm", x + weights[f"{at}.token_type_embeddings.weight"][0])
        for number in range(self._layers):
            layer = f"encoder.layer.{number}"
            x = self._norm(f"{layer}.attention.output.LayerNorm", x + self._attention(f"{layer}.attention", x))
            inner = _gelu(self._linear(f"{layer}.intermediate.dense", x))
            x = self._norm(f"{layer}.output.LayerNorm", x + self._linear(f"{layer}.output.dense", inner))
        return x

    def _attention(self, at: str, x: Array) -> Array:
        q, k, v = (self._linear(f"{at}.self.{name}", x) for name in ("query", "key", "value"))
        return self._linear(f"{at}.output.dense", attention(q, k, v, self._heads))

    def _linear(self, at: str, x: Array) -> Array:
        return linear(x, self._weights[f"{at}.weight"], self._weights[f"{at}.bias"])

    def _norm(self, at: str, x: Array) -> Array:
        return norm(x, self._weights[f"{at}.weight"], self._weights[f"{at}.bias"], self._epsilon)


_erf = np.frompyfunc(math.erf, 1, 1)  # a few thousand numbers take less time than importing scipy's


def _gelu(x: Array) -> Array:
    return np.asarray(x * (1 + _erf(x / np.sqrt(np.float32(2))).astype(np.float32)) / 2)

"""SigLIP's text tower in NumPy: a query's vector is there before torch and transformers would be imported.

Every token attends to every other, the padding too, and the state of the last position is the text's. For a few
sentences; `curation.scorers.embedding.siglip` embeds many faster.
"""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from curation.scorers.embedding.numpy_layers import Array, attention, norm
from curation.weights.packaged import WeightsUnavailable

_CONFIG, _WEIGHTS, _TOKENIZER = "config.json", "model.safetensors", "tokenizer.json"
_TOWER = "text_model."
_ACTIVATION = "gelu_pytorch_tanh"
_DEFAULTS = {"num_hidden_layers": 12, "num_attention_heads": 12, "layer_norm_eps": 1e-6, "hidden_act": _ACTIVATION}
"""What transformers takes where a configuration is silent."""


def padding_tokenizer(folder: Path, length: int) -> Any:
    """The model was trained on lower-case text that is padded to its full context."""
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(str(folder / _TOKENIZER))
    tokenizer.enable_truncation(length)
    tokenizer.enable_padding(length=length, pad_id=tokenizer.token_to_id("<pad>"))
    return tokenizer


class SiglipTexts:
    """Unit vectors of texts. The weights are mapped, and each is read when it is used.

    Raises:
        WeightsUnavailable: the folder holds no such model, or one of another activation, precision or file layout.
    """

    def __init__(self, folder: Path) -> None:
        from safetensors import SafetensorError, safe_open

        try:
            self._config = _DEFAULTS | json.loads((folder / _CONFIG).read_text(encoding="utf-8"))["text_config"]
            self._file = safe_open(folder / _WEIGHTS, "numpy")
            self._positions = self._tensor("embeddings.position_embedding.weight")
        except (OSError, ValueError, KeyError, TypeError, SafetensorError) as error:
            raise WeightsUnavailable(f"{folder} does not hold a SigLIP model: {error}") from error
        if self._config["hidden_act"] != _ACTIVATION or self._positions.dtype != np.float32:
            raise WeightsUnavailable(f"{folder} holds a SigLIP model that only transformers runs")
        self._tokenizer = padding_tokenizer(folder, len(self._positions))

    def embed_texts(self, texts: Sequence[str]) -> Array:
        """(N, dimension) unit vectors of N texts."""
        vectors = np.stack([self._vector(self._tokenizer.encode(text.lower()).ids) for text in texts])
        return np.asarray(vectors / np.linalg.norm(vectors, axis=1, keepdims=True), np.float32)

    def _vector(self, tokens: Sequence[int]) -> Array:
        words = self._file.get_slice(f"{_TOWER}embeddings.token_embedding.weight")
        x = np.concatenate([words[token : token + 1] for token in tokens]) + self._positions
        for number in range(self._config["num_hidden_layers"]):
            layer = f"encoder.layers.{number}"
            normed = self._norm(f"{layer}.layer_norm1", x)
            q, k, v = (self._linear(f"{layer}.self_attn.{each}_proj", normed) for each in "qkv")
            mixed = attention(q, k, v, self._config["num_attention_heads"])
            x = x + self._linear(f"{layer}.self_attn.out_proj", mixed)
            inner = self._linear(f"{layer}.mlp.fc1", self._norm(f"{layer}.layer_norm2", x))
            x = x + self._linear(f"{layer}.mlp.fc2", _gelu(inner))
        return self._linear("head", self._norm("final_layer_norm", x[-1]))

    def _linear(self, at: str, x: Array) -> Array:
        return x @ self._tensor(f"{at}.weight").T + self._tensor(f"{at}.bias")

    def _norm(self, at: str, x: Array) -> Array:
        return norm(x, self._tensor(f"{at}.weight"), self._tensor(f"{at}.bias"), self._config["layer_norm_eps"])

    def _tensor(self, name: str) -> Array:
        return np.asarray(self._file.get_tensor(_TOWER + name))


def _gelu(x: Array) -> Array:
    """The approximation by tanh (Hendrycks and Gimpel 2016)."""
    return np.asarray(x * (1 + np.tanh((2 / np.pi) ** 0.5 * (x + 0.044715 * x * x * x))) / 2)

"""CLIP's text tower in NumPy: a question's vector is there before torch and open_clip would be imported.

A transformer of causal attention whose state at the end token is the text's (Radford et al. 2021), so what would pad a
text is left out. For a few sentences; `curation.scorers.embedding.clip_embeddings` embeds many faster.
"""

import html
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.scorers.embedding.numpy_layers import Array, attention, linear, norm
from curation.weights.packaged import WeightsUnavailable

_CONFIG, _WEIGHTS, _TOKENIZER = "open_clip_config.json", "open_clip_model.safetensors", "tokenizer.json"
_KEYS = {"context_length", "vocab_size", "width", "heads", "layers"}
_LEFT = ("visual.", "token_embedding.")
"""What is not read: the other tower, and the vectors of words that are in no question."""
_EPSILON = 1e-5


class ClipTexts:
    """Unit vectors of texts.

    Args:
        folder: one that `reads` takes.

    Raises:
        WeightsUnavailable: a file is not what its name says.
    """

    def __init__(self, folder: Path) -> None:
        from safetensors import SafetensorError, safe_open
        from tokenizers import Tokenizer

        try:
            self._text = _config(folder)["text_cfg"]
            self._tokenizer = Tokenizer.from_str((folder / _TOKENIZER).read_text(encoding="utf-8"))
            self._file = safe_open(folder / _WEIGHTS, "numpy")
            names = [name for name in self._file.keys() if not name.startswith(_LEFT)]  # noqa: SIM118
            self._weights = {name: self._file.get_tensor(name) for name in names}
        except (OSError, ValueError, KeyError, SafetensorError) as error:
            raise WeightsUnavailable(f"{folder} does not hold a CLIP model: {error}") from error
        self._tokenizer.no_padding()
        self._tokenizer.enable_truncation(self._text["context_length"])

    @staticmethod
    def reads(path: Path) -> bool:
        """Whether this is a folder as on the hub, with one of OpenAI's models: others have other towers."""
        if not all((path / name).is_file() for name in (_CONFIG, _WEIGHTS, _TOKENIZER)):
            return False
        model = _config(path)
        return bool(model.get("quick_gelu")) and model["text_cfg"].keys() == _KEYS

    def embed_texts(self, texts: Sequence[str]) -> NDArray[np.float32]:
        """(N, dimension) unit vectors of N texts."""
        vectors = np.stack([self._state(self._tokenizer.encode(_clean(text)).ids) for text in texts])
        vectors = vectors @ self._weights["text_projection"]
        return np.asarray(vectors / np.linalg.norm(vectors, axis=1, keepdims=True), np.float32)

    def _state(self, tokens: Sequence[int]) -> Array:
        """The last layer's state at the last token, (width,)."""
        words = self._file.get_slice("token_embedding.weight")
        x = np.concatenate([words[token : token + 1] for token in tokens])
        x = x + self._weights["positional_embedding"][: len(tokens)]
        later = np.triu(np.full((len(tokens), len(tokens)), -np.inf, np.float32), 1)
        for number in range(self._text["layers"]):
            layer = f"transformer.resblocks.{number}"
            q, k, v = np.split(linear(self._norm(f"{layer}.ln_1", x), *self._of(f"{layer}.attn.in_proj_")), 3, axis=1)
            mixed = attention(q, k, v, self._text["heads"], later)
            x = x + linear(mixed, *self._of(f"{layer}.attn.out_proj."))
            inner = linear(self._norm(f"{layer}.ln_2", x), *self._of(f"{layer}.mlp.c_fc."))
            x = x + linear(_quick_gelu(inner), *self._of(f"{layer}.mlp.c_proj."))
        return self._norm("ln_final", x[-1:])[0]

    def _of(self, at: str) -> tuple[Array, Array]:
        return self._weights[f"{at}weight"], self._weights[f"{at}bias"]

    def _norm(self, at: str, x: Array) -> Array:
        return norm(x, *self._of(f"{at}."), _EPSILON)


def _config(folder: Path) -> dict[str, Any]:
    model: dict[str, Any] = json.loads((folder / _CONFIG).read_text(encoding="utf-8"))["model_cfg"]
    return model


def _clean(text: str) -> str:
    """As open_clip's tokenizer does."""
    import ftfy  # slow to import, and most jobs embed no text

    return html.unescape(html.unescape(ftfy.fix_text(text))).strip()


def _quick_gelu(x: Array) -> Array:
    """x * sigmoid(1.702 x), by a function that does not overflow."""
    return np.asarray(x * (1 + np.tanh(np.float32(0.851) * x)) / 2)

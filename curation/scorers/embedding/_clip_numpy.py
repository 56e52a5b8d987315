"""The text tower of OpenAI's CLIP for a CPU. It needs no torch, whose import would be most of a first search."""

import html
from collections.abc import Mapping, Sequence
from itertools import batched
from pathlib import Path

import ftfy
import numpy as np
from numpy.typing import NDArray
from safetensors import safe_open
from tokenizers import Tokenizer

_TEXTS_AT_ONCE = 8
_HALF_QUICK_GELU = 1.702 / 2
_EPSILON = 1e-5

Floats = NDArray[np.float32]


class TextTower:
    """Gives what open_clip's `encode_text` does. It pads no text: under causal attention, padding changes nothing.

    Args:
        config: open_clip's `text_cfg`.
    """

    def __init__(self, tensors: Path, tokenizer: Path, config: Mapping[str, int]) -> None:
        self._heads, self._layers = config["heads"], config["layers"]
        self._tokenizer = Tokenizer.from_file(str(tokenizer))
        self._tokenizer.enable_truncation(config["context_length"])
        self._tokenizer.encode_special_tokens = True  # a text that spells one does not end there
        with safe_open(tensors, "numpy") as file:
            names = [name for name in file.keys() if not name.startswith("visual.")]  # noqa: SIM118  # it is no mapping
            self._arrays = {name: file.get_tensor(name).astype(np.float32, copy=False) for name in names}

    def __call__(self, texts: Sequence[str]) -> Floats:
        """Return a unit vector for each text."""
        vectors = np.concatenate([self._encode(some) for some in batched(texts, _TEXTS_AT_ONCE, strict=False)])
        return np.asarray(vectors / np.linalg.norm(vectors, axis=1, keepdims=True), np.float32)

    def _tokens(self, text: str) -> list[int]:
        cleaned = html.unescape(html.unescape(ftfy.fix_text(text)))  # as the texts that CLIP was trained on
        return list(self._tokenizer.encode(" ".join(cleaned.split()).lower()).ids)

    def _encode(self, texts: Sequence[str]) -> Floats:
        """The texts form one sequence, in which a token sees only the earlier ones of its own text."""
        tokens = list(map(self._tokens, texts))
        lengths = list(map(len, tokens))
        places = np.concatenate([np.arange(length) for length in lengths])
        owners = np.repeat(np.arange(len(texts)), lengths)
        is_seen = np.tril(owners[:, None] == owners)
        x = self._arrays["token_embedding.weight"][np.concatenate(tokens)]
        x = x + self._arrays["positional_embedding"][places]
        for number in range(self._layers):
            x = self._block(x, is_seen, f"transformer.resblocks.{number}")
        ends = x[np.cumsum(lengths) - 1]
        return self._norm(ends, "ln_final") @ self._arrays["text_projection"]

    def _block(self, x: Floats, is_seen: NDArray[np.bool], name: str) -> Floats:
        mixed = self._linear(self._norm(x, f"{name}.ln_1"), f"{name}.attn.in_proj_")
        queries, keys, values = mixed.reshape(len(x), 3, self._heads, -1).transpose(1, 2, 0, 3)
        logits = np.where(is_seen, queries @ keys.mT / keys.shape[-1] ** 0.5, -np.inf)
        weights = np.exp(logits - logits.max(axis=-1, keepdims=True))
        attended = np.asarray(weights @ values / weights.sum(axis=-1, keepdims=True), np.float32)
        x = x + self._linear(attended.transpose(1, 0, 2).reshape(x.shape), f"{name}.attn.out_proj.")
        inner = self._linear(self._norm(x, f"{name}.ln_2"), f"{name}.mlp.c_fc.")
        sigmoid = (1 + np.tanh(_HALF_QUICK_GELU * inner)) / 2  # this form cannot overflow
        return x + self._linear(inner * sigmoid, f"{name}.mlp.c_proj.")

    def _norm(self, x: Floats, name: str) -> Floats:
        standard = (x - x.mean(axis=1, keepdims=True)) / np.sqrt(x.var(axis=1, keepdims=True) + _EPSILON)
        return np.asarray(standard * self._arrays[f"{name}.weight"] + self._arrays[f"{name}.bias"])

    def _linear(self, x: Floats, prefix: str) -> Floats:
        return x @ self._arrays[f"{prefix}weight"].T + self._arrays[f"{prefix}bias"]

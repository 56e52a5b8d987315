"""Layers of a transformer in NumPy: for the few words of a question, which torch takes seconds to be imported for."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float32]


def linear(x: Array, weight: Array, bias: Array) -> Array:
    """(tokens, out) of (tokens, in)."""
    # As a product of matrices this would wake BLAS's threads, which takes longer than the few words of a question.
    return np.asarray(np.vecdot(x[:, None], weight) + bias)


def norm(x: Array, weight: Array, bias: Array, epsilon: float) -> Array:
    """Layer norm."""
    centred = x - x.mean(axis=-1, keepdims=True)
    deviation = np.sqrt((centred**2).mean(axis=-1, keepdims=True) + np.float32(epsilon))
    return np.asarray(centred / deviation * weight + bias)


def attention(q: Array, k: Array, v: Array, heads: int, mask: Any = 0) -> Array:
    """(tokens, width) of queries, keys and values (tokens, width); `mask` is added to the scores (tokens, tokens)."""
    q, k, v = (each.reshape(len(each), heads, -1).swapaxes(0, 1) for each in (q, k, v))
    scores = q @ k.swapaxes(1, 2) / np.sqrt(np.float32(q.shape[-1])) + mask
    shares = np.exp(scores - scores.max(axis=-1, keepdims=True))
    found = shares / shares.sum(axis=-1, keepdims=True) @ v
    return found.swapaxes(0, 1).reshape(found.shape[1], -1)

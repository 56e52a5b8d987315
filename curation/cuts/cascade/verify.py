"""A second look at what may be a transition: the pictures themselves, as a small convolutional network sees them.

Eight pictures from before to after, one frame apart around a hard cut and further around a gradual one, so that all
transitions look alike however long they last. In a transition one picture gives way to another; whatever moves goes
from place to place.
"""

import functools
from dataclasses import replace
from pathlib import Path

import numpy as np

from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import HEIGHT, WIDTH

WEIGHTS = Path(__file__).with_name("verify.npz")
PICTURES = 8
STRIDES = (1, 2, 1, 2, 2)  # of the convolutions after the first
_LUMA = HEIGHT * WIDTH
_LONG_FRAMES, _CERTAIN = 10, 0.9
_APART = 2  # frames; two transitions that lie closer are one


def pictures(thumbs: np.ndarray, start: int, end: int) -> np.ndarray:
    """(8, THUMB_BYTES) of thumbs (N, THUMB_BYTES) around the transition [start, end); start == end for a hard cut."""
    apart = max(1.0, (end - start + 1) / 4)
    at = (start + end - 1) / 2 + apart * (np.arange(PICTURES) - (PICTURES - 1) / 2)
    found: np.ndarray = thumbs[np.clip(np.rint(at + 1e-6).astype(int), 0, len(thumbs) - 1)]
    return found


def planes(seen: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """(B, 36, 64, 8) luma and (B, 18, 32, 16) chroma, as the network takes them, of pictures (B, 8, THUMB_BYTES).

    Each scaled to the contrast of the brighter side, so that dark scenes look like others.
    """
    count = len(seen)
    luma = seen[..., :_LUMA].reshape(count, PICTURES, HEIGHT, WIDTH).astype(np.float32)
    chroma = seen[..., _LUMA:].reshape(count, 2 * PICTURES, HEIGHT // 2, WIDTH // 2).astype(np.float32)
    contrast = luma.std((2, 3)).max(1)[:, None, None, None] + 8
    luma = (luma - luma.mean((1, 2, 3), keepdims=True)) / contrast
    return luma.transpose(0, 2, 3, 1), ((chroma - 128) / contrast).transpose(0, 2, 3, 1)


class Verifier:
    """The network with its weights, by name as tests/networks/cuts writes them."""

    def __init__(self, weights: dict[str, np.ndarray]) -> None:
        self._weights = {name: array.astype(np.float32) for name, array in weights.items()}

    def odds(self, seen: np.ndarray) -> np.ndarray:
        """(B,) log odds that pictures (B, 8, THUMB_BYTES) show a transition."""
        w = self._weights
        luma, chroma = planes(seen)
        x = np.concatenate(
            [_convolved(luma, w["luma"], w["luma_bias"], 2), _convolved(chroma, w["chroma"], w["chroma_bias"], 1)], 3
        )
        for k, stride in enumerate(STRIDES):
            x = _convolved(x, w[f"conv{k}"], w[f"conv{k}_bias"], stride)
        pooled = np.concatenate([x.mean((1, 2)), x.max((1, 2))], 1)
        hidden = np.maximum(pooled @ w["hidden"] + w["hidden_bias"], 0)
        odds: np.ndarray = hidden @ w["last"] + w["last_bias"]
        return odds[:, 0]

    def verified(self, thumbs: np.ndarray, proposed: list[Transition]) -> list[Transition]:
        """What was proposed among thumbs (N, THUMB_BYTES), as probable as it is; where two overlap, the surer one."""
        return without_overlaps(self.scored(thumbs, proposed))

    def scored(self, thumbs: np.ndarray, proposed: list[Transition]) -> list[Transition]:
        """Return every proposal with the probability that both networks give it."""
        if not proposed:
            return []
        odds = self.odds(np.stack([pictures(thumbs, each.start, each.end) for each in proposed]))
        sure = 1 / (1 + np.exp(-inputs(proposed, odds) @ self._weights["calibration"]))
        return [replace(each, probability=float(value)) for each, value in zip(proposed, sure, strict=True)]


def without_overlaps(candidates: list[Transition]) -> list[Transition]:
    """Return the candidates in order, and of two that touch, the more probable one.

    A long and certain transition never gives way to a hard cut, since its frames would then stay in a shot.
    """

    def is_long(each: Transition) -> bool:
        return each.end - each.start >= _LONG_FRAMES and each.probability >= _CERTAIN

    def touches(kept: Transition, other: Transition) -> bool:
        gap = max(kept.start - other.end, other.start - kept.end)
        return gap < _APART if is_long(kept) else gap <= _APART

    found: list[Transition] = []
    for one in sorted(candidates, key=lambda each: (is_long(each), each.probability), reverse=True):
        if not any(touches(kept, one) for kept in found):
            found.append(one)
    return sorted(found, key=lambda each: each.start)


def inputs(proposed: list[Transition], odds: np.ndarray) -> np.ndarray:
    """(N, 4) for the regression that tells the probability: log odds of both networks, whether gradual, and 1."""
    first = np.clip([each.probability for each in proposed], 1e-3, 1 - 1e-3)
    gradual = [each.kind == "gradual" for each in proposed]
    return np.stack([np.log(first / (1 - first)), odds, gradual, np.ones(len(odds))], 1)


def _convolved(x: np.ndarray, kernel: np.ndarray, bias: np.ndarray, stride: int) -> np.ndarray:
    """3x3 convolution of (B, H, W, in) with a kernel (9 * in, out), zeros around, and what of it is positive."""
    x = np.pad(x, ((0, 0), (1, 1), (1, 1), (0, 0)))
    windows = np.lib.stride_tricks.sliding_window_view(x, (3, 3), axis=(1, 2))[:, ::stride, ::stride]
    flat = windows.transpose(0, 1, 2, 4, 5, 3).reshape(-1, len(kernel))
    return np.maximum(flat @ kernel + bias, 0).reshape(*windows.shape[:3], -1)


@functools.cache
def published() -> Verifier:
    """The network as it comes with this package."""
    with np.load(WEIGHTS) as weights:
        return Verifier(dict(weights))

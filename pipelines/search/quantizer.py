"""Compress the three embeddings of a clip to 264 bytes, from which their products with a query can be estimated.

This is product quantization (Jégou et al. 2011) after a transform. The frames of a clip are similar, so they are coded
as three components: their mean, their trend and their curvature. Each component is rotated to its principal axes, and
the bytes go to the axes that vary most. FAISS trains the codebooks and finds the codes.

A query is answered by table lookups in NumPy. FAISS's own search gives only the best of one component, while a clip
is ranked by its best frame, which needs all three.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from curation.scorers.concepts.classifier import Classifier, probability
from curation.scorers.duplicates.clusters import nearest_codes, train_codebook
from curation.scorers.embedding.scorer import FRAMES
from pipelines.store.embedding_file import Batch, EmbeddingFile

Arrays = Mapping[str, np.ndarray]

_CODE_BYTES = 256  # with 8 bytes of scales and a file's axes, a clip takes less than 300
_MIX = np.array([[1, 1, 1] / np.sqrt(3), [1, 0, -1] / np.sqrt(2), [1, -2, 1] / np.sqrt(6)], np.float32)
"""From frames to components. It is orthogonal, so an error counts the same in both."""
_WIDTHS = (1, 2, 4, 8)
"""How many axes can share one byte."""
_ERROR = {0: 1.0, 8: 0.33, 4: 0.1, 2: 0.01, 1: 0.0006}
"""By width, the fraction of a normal variable's variance that `_codebook` loses. The width 0 is no code."""
_BLOCK = 16  # axes that get the same width; their bytes are then an even number
_TRAINING_POINTS = 16_384
_TINY = 1e-12


class Component(NamedTuple):
    """How one component is coded.

    Attributes:
        centre: its mean (dimension,).
        axes: the principal axes that are coded, (axes, dimension).
        spreads: the standard deviation along each.
        counts: how many of them have each of the `_WIDTHS`.
    """

    centre: np.ndarray
    axes: np.ndarray
    spreads: np.ndarray
    counts: np.ndarray


class Codes(NamedTuple):
    """Compressed clips. The last axis of each array is that of the clips.

    Attributes:
        pairs: two bytes in each row, so that one lookup serves both. The components follow one another.
        gains: for each component, the factor of its decoded vector.
        lengths: of the first component, for cosines.
    """

    pairs: np.ndarray
    gains: np.ndarray
    lengths: np.ndarray

    def take(self, clips: np.ndarray) -> Codes:
        """Return the codes at these positions."""
        return Codes(*(array.take(clips, axis=-1) for array in self))


@dataclass(frozen=True)
class Quantizer:
    """The axes of some embeddings, and for each of the `_WIDTHS` a codebook (256, width)."""

    components: tuple[Component, ...]
    codebooks: tuple[np.ndarray, ...]

    @classmethod
    def fit(cls, frames: np.ndarray) -> Quantizer:
        """Return the quantizer for clips like these, (clips, frames, dimension)."""
        analyses = [_principal_axes(vectors) for vectors in _components(frames)]
        widths = _allot_bytes(np.stack([variances for _, _, variances in analyses]))
        components = []
        for (centre, axes, variances), its_widths in zip(analyses, widths, strict=True):
            counts = np.array([_BLOCK * np.count_nonzero(its_widths == width) for width in _WIDTHS])
            spreads = np.sqrt(np.maximum(variances[: counts.sum()], _TINY))
            components.append(Component(centre, axes[: counts.sum()].astype(np.float16), spreads, counts))
        return cls(tuple(components), tuple(map(_codebook, _WIDTHS)))

    @classmethod
    def of_arrays(cls, arrays: Arrays) -> Quantizer:
        """The inverse of `arrays`. Raises KeyError."""
        components = []
        for number in range(len(_MIX)):
            components.append(Component(*(arrays[f"{name} {number}"] for name in Component._fields)))
        return cls(tuple(components), tuple(arrays[f"codebook {width}"] for width in _WIDTHS))

    def arrays(self) -> Arrays:
        """Return all that it consists of, by name."""
        arrays = {f"codebook {width}": codebook for width, codebook in zip(_WIDTHS, self.codebooks, strict=True)}
        for number, component in enumerate(self.components):
            arrays |= {f"{name} {number}": array for name, array in component._asdict().items()}
        return arrays

    def encode(self, frames: np.ndarray) -> Codes:
        """Compress clips (clips, frames, dimension)."""
        columns, gains = [np.empty((len(frames), 0), np.uint8)], []
        mixed = _components(frames)
        for component, vectors in zip(self.components, mixed, strict=True):
            whitened = (vectors - component.centre) @ (component.axes.astype(np.float32).T / component.spreads)
            gain = np.sqrt(np.vecdot(whitened, whitened) / max(1, whitened.shape[1]))
            whitened /= np.maximum(gain, _TINY)[:, None]
            gains.append(np.minimum(gain, np.finfo(np.float16).max))
            for codebook, groups in self._groups(component, whitened):
                columns.append(nearest_codes(groups, codebook).reshape(len(frames), -1))
        pairs = np.hstack(columns).view("<u2").T
        return Codes(pairs, np.array(gains, np.float16), np.linalg.norm(mixed[0], axis=1).astype(np.float16))

    def products(self, codes: Codes, vector: np.ndarray) -> np.ndarray:
        """Estimate the product of each frame's embedding with a vector: (clips, frames)."""
        return np.asarray(np.stack(list(self._component_products(codes, vector)), axis=1) @ _MIX)

    def cosines(self, codes: Codes, vector: np.ndarray) -> np.ndarray:
        """Estimate the cosine of each clip's mean embedding with a unit vector."""
        products = next(self._component_products(codes, vector))
        return np.asarray(np.clip(products / np.maximum(codes.lengths.astype(np.float32), _TINY), -1, 1))

    def _component_products(self, codes: Codes, vector: np.ndarray) -> Iterator[np.ndarray]:
        pairs = iter(codes.pairs)
        looked_up = np.empty(len(codes.lengths), np.float32)
        for component, gains in zip(self.components, codes.gains, strict=True):
            weights = (component.axes.astype(np.float32) @ vector) * component.spreads
            sums = np.zeros_like(looked_up)
            for codebook, groups in self._groups(component, weights[None]):
                for low, high in (groups @ codebook.T).reshape(-1, 2, len(codebook)):
                    table = np.add.outer(high, low).ravel()
                    sums += table.take(next(pairs), out=looked_up, mode="wrap")  # the default mode copies `out`
            yield sums * gains + component.centre @ vector

    def _groups(self, component: Component, values: np.ndarray) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """Yield each codebook in use with the values (clips, axes) that it codes, as (clips * bytes, width)."""
        by_width = np.split(values, np.cumsum(component.counts)[:-1], axis=1)
        for codebook, some in zip(self.codebooks, by_width, strict=True):
            if some.size:
                yield codebook, some.reshape(-1, codebook.shape[1])


def _components(frames: np.ndarray) -> np.ndarray:
    """Return (components, clips, dimension)."""
    numbers = frames.astype(np.float32)
    numbers[~np.isfinite(numbers)] = 0  # one broken embedding must not spoil the axes of a whole file
    return np.asarray((_MIX @ numbers).swapaxes(0, 1))


def _principal_axes(vectors: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the mean, and the axes with their variances, the largest first. Zeros fill the last block."""
    centre = vectors.mean(axis=0)
    centred = vectors - centre
    variances, axes = np.linalg.eigh(centred.T @ centred / len(vectors))
    missing = -len(variances) % _BLOCK
    return centre, np.pad(axes.T[::-1], [(0, missing), (0, 0)]), np.pad(variances[::-1], (0, missing))


def _allot_bytes(variances: np.ndarray) -> np.ndarray:
    """Return each block's width, (components, blocks). Bytes go where they lower the squared error most."""
    sums = variances.reshape(len(variances), -1, _BLOCK).sum(axis=2)
    steps = []
    for block, variance in np.ndenumerate(sums):
        for before, after in zip(_ERROR, list(_ERROR)[1:], strict=False):
            more_bytes = _block_bytes(after) - _block_bytes(before)
            steps.append((variance * (_ERROR[before] - _ERROR[after]) / more_bytes, block, after, more_bytes))
    widths, left = np.zeros(sums.shape, int), _CODE_BYTES
    for gain, block, width, more_bytes in sorted(steps, key=lambda step: -step[0]):
        if more_bytes > left or gain <= _TINY:
            break
        widths[block] = width
        left -= more_bytes
    return widths


def _block_bytes(width: int) -> int:
    return _BLOCK // width if width else 0


@cache
def _codebook(width: int) -> np.ndarray:
    """Whitened embeddings are close to normal, so one codebook serves all files."""
    return train_codebook(np.random.default_rng(0).standard_normal((_TRAINING_POINTS, width), np.float32))


# ----------------------------------------------------------------------------------------------------------------------
# Embeddings as searches and concepts compare them: with one byte for each number.
#
# That halves the memory of those that are held. Stored concepts were computed from such numbers, so every exact
# comparison rounds in the same way, and a concept has the values that Browse shows.

_AT_ONCE = 128  # clips whose numbers fit into a core's cache


class Rounded(NamedTuple):
    """Some clips in ascending places.

    Attributes:
        rows: one for each clip. `codes` times `scales` are its frames; their sum times `mean_scale` is a unit vector.
    """

    rows: np.ndarray

    @classmethod
    def of_batch(cls, batch: Batch) -> Rounded:
        """Return its clips, with their rows as places."""
        rows = np.empty(len(batch.rows), _row_type(batch.frames.shape[2]))
        rows["place"] = batch.rows
        for start in range(0, len(rows), _AT_ONCE):
            some = rows[start : start + _AT_ONCE]
            frames = batch.frames[start : start + _AT_ONCE].astype(np.float32)
            scales = np.maximum(np.abs(frames).max(axis=2, keepdims=True), 1e-12) / 127
            codes = np.rint(frames / scales)
            sums = (scales.swapaxes(1, 2) @ codes)[:, 0]
            some["codes"], some["scales"] = codes, scales[..., 0]
            some["mean_scale"] = 1 / np.maximum(np.sqrt(np.vecdot(sums, sums)), 1e-12)
        return cls(rows)

    @classmethod
    def joined(cls, pieces: Iterable[Rounded]) -> Rounded:
        """Return the clips of all these."""
        rows = [piece.rows for piece in pieces if len(piece.rows)]
        return cls(np.concatenate(rows) if rows else np.empty(0, _row_type(1)))

    @classmethod
    def of_file(cls, path: str, model: str) -> Rounded:
        """Return those of a local file of `clips/`."""
        file = EmbeddingFile.open(*os.path.split(os.path.abspath(path)), model)
        return cls.joined(map(cls.of_batch, file.batches()))

    @classmethod
    def of_table(cls, clips: pa.Table, model: str) -> Rounded:
        """Return those of the columns `embedding` and `embedding_model`."""
        return cls.of_batch(Batch.of_table(clips, model))

    @property
    def places(self) -> np.ndarray:
        """The rows of the clips that have an embedding of the model."""
        return np.asarray(self.rows["place"])

    def frames(self, place: int) -> np.ndarray | None:
        """Return the embeddings (frames, dimension) of a clip; None if it has none."""
        at = int(np.searchsorted(self.places, place))
        if at == len(self.rows) or self.places[at] != place:
            return None
        return np.asarray(self.rows["codes"][at] * self.rows["scales"][at, :, None], np.float32)

    def products(self, vector: np.ndarray) -> np.ndarray:
        """Return the product of each frame's embedding with a vector: (clips, frames)."""
        products = np.empty((len(self.rows), FRAMES), np.float32)
        for start in range(0, len(self.rows), _AT_ONCE):
            codes = self.rows["codes"][start : start + _AT_ONCE].astype(np.float32)
            np.vecdot(codes, vector, out=products[start : start + _AT_ONCE])
        return np.asarray(products * self.rows["scales"])

    def probabilities(self, classifier: Classifier) -> np.ndarray:
        """Return one for each of `places`."""
        return probability(classifier.logits(self.products(classifier.weights)))


def _row_type(dimension: int) -> np.dtype:
    scales = [("scales", "<f4", (FRAMES,)), ("mean_scale", "<f4")]
    return np.dtype([("place", "<u4"), *scales, ("codes", "i1", (FRAMES, dimension))])

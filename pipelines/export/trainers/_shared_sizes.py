"""A few sizes that all clips of an export share, because trainers drop or repeat the clips of a small bucket.

Sizes are added one by one, each time the one that the clips gain most from, and each is then chosen again given the
others. No clip is enlarged.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from pipelines.export.trainers.sizes import Size, best

MOST_SIZES = 4
_FREE_CUT = 0.08  # of the image: 1.85:1 becomes 16:9 at no cost
_MOST_CUT = 0.45  # 16:9 may become square
_WORTH_A_SIZE = 0.05  # the mean gain in quality for which a bucket is added
_TAKEN = 10  # against a quality of at most 1: leaving a clip out is far worse than a small or tight frame
_TINY_PX = 240  # the short side below which a clip is left out ...
_TINY_OF_MEDIAN = 0.5  # ... unless most clips are small too
_SAMPLE = 400  # distinct sizes of clips that are enough to choose by
_ROUNDS = 3


@dataclass(frozen=True)
class Sizing:
    """What is asked of an export's sizes.

    Attributes:
        size: no clip exceeds its area; or, if `exact`, all have it.
        placed: by id, the size that a clip has in the folder already.
    """

    size: Size
    exact: bool = False
    placed: Mapping[str, Size] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{'exactly ' if self.exact else ''}{self.size[0]}x{self.size[1]}"

    @classmethod
    def parse(cls, text: str) -> "Sizing":
        """From its `str`. Raises ValueError."""
        width, height = map(int, text.removeprefix("exactly ").split("x"))
        return cls((width, height), text.startswith("exactly "))

    def assign(self, clips: Mapping[str, tuple[Size, int]], step: int) -> dict[str, Size | str]:
        """For each clip, given by its size and frames, the size that it gets or the reason why it gets none."""
        if self.exact:
            return {
                name: self.size if _fits(self.size, size) else f"smaller than {self.size[0]}x{self.size[1]}"
                for name, (size, _) in clips.items()
            }
        found: dict[str, Size | str] = {}
        smallest = max(step, self._smallest_px([size for size, _ in clips.values()]))
        amounts: Counter[Size] = Counter()
        for name, (size, frames) in clips.items():
            if name in self.placed and _fits(self.placed[name], size):
                found[name] = self.placed[name]
            elif min(size) < smallest:
                found[name] = f"tiny: a side is under {smallest} pixels"
            else:
                amounts[size] += frames
        shared = choose(amounts, math.prod(self.size), step, sorted(set(self.placed.values())))
        none = f"its shape fits none of the {len(shared)} shared sizes; --exact-size crops any shape"
        values = _values(list(amounts), shared)
        chosen = {size: shared[row.argmax()] for size, row in zip(amounts, values, strict=True) if row.any()}
        return {name: found.get(name) or chosen.get(size) or none for name, (size, _) in clips.items()}

    def _smallest_px(self, clips: Sequence[Size]) -> int:
        usual = np.median([min(size) for size in clips])
        return min(_TINY_PX, min(self.size), int(_TINY_OF_MEDIAN * usual))


def choose(clips: Counter[Size], area: int, step: int, known: Sequence[Size] = ()) -> list[Size]:
    """The known sizes and those that these clips need besides, up to `MOST_SIZES`.

    Args:
        clips: how much there is of each size.
        area: pixels that no size exceeds.
        step: width and height are multiples of it.
    """
    spread = sorted(clips)[:: 1 + len(clips) // _SAMPLE]
    sample = sorted({*spread, *(size for size, _ in clips.most_common(_SAMPLE))})
    own = {size: found for size in sample if (found := best(size, area, step))}
    if not own:
        return list(known)
    widths, heights = (range(step, max(sides) + 1, step) for sides in zip(*own.values(), strict=True))
    sizes = [*known, *((width, height) for width in widths for height in heights if width * height <= area)]
    ideal = np.array([_values([size], [found], most_cut=1)[0, 0] for size, found in own.items()])
    quality = np.minimum(_values(list(own), sizes) / ideal[:, None], 1)
    worth = quality + _TAKEN * (quality > 0)
    weights = np.array([clips[size] for size in own]) / sum(clips[size] for size in own)

    def held(chosen: list[int]) -> np.ndarray:
        return np.asarray(worth[:, chosen].max(axis=1, initial=0))

    def best_beside(chosen: list[int]) -> int:
        return int((weights @ np.maximum(worth, held(chosen)[:, None])).argmax())

    chosen = list(range(len(known)))
    while len(chosen) < MOST_SIZES:
        more = [*chosen, best_beside(chosen)]
        for _ in range(_ROUNDS):
            for place in range(len(known), len(more)):
                more[place] = best_beside(more[:place] + more[place + 1 :])
        takes_more = np.count_nonzero(held(more)) > np.count_nonzero(held(chosen))
        if not takes_more and weights @ (held(more) - held(chosen)) < _WORTH_A_SIZE:
            break
        chosen = more
    return [sizes[each] for each in chosen]


def _values(clips: Sequence[Size], sizes: Sequence[Size], most_cut: float = _MOST_CUT) -> np.ndarray:
    """(clips, sizes): the side of a square with as many pixels, less for what is cut off; 0 if it is no choice."""
    clip, size = np.reshape(clips, (-1, 1, 2)), np.reshape(sizes, (1, -1, 2))
    ratio = size[..., 0] * clip[..., 1] / (size[..., 1] * clip[..., 0])
    kept = np.minimum(ratio, 1 / ratio)
    value = np.sqrt(size.prod(axis=2) * kept) * np.minimum(1, kept + _FREE_CUT)
    return np.where((size <= clip).all(axis=2) & (1 - kept <= most_cut), value, 0)


def _fits(size: Size, clip: Size) -> bool:
    return size[0] <= clip[0] and size[1] <= clip[1]

"""Which size each clip is given: never larger than it is, never more pixels than asked for, and little cut off."""

import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np

from curation.advice import Advised
from curation.clips.delivery import Box, Delivery
from pipelines.catalog.words.formatting import clip_count, percent

Size = tuple[int, int]
"""(width, height) in pixels."""


def best(size: Size, area: int, step: int) -> Size | None:
    """The size that shows the most of a clip's picture, in pixels; None for a clip that is smaller than `step`."""
    widths = range(step, size[0] + 1, step)
    sizes = ((width, min(size[1], area // width) // step * step) for width in widths)
    return max((each for each in sizes if each[1]), key=lambda each: (_shown(each, size), each), default=None)


def cut_off(size: Size, clip: Size) -> float:
    """The share of a clip's picture that is cut off when it is scaled to cover `size`."""
    ratio = (size[0] * clip[1]) / (size[1] * clip[0])
    return 1 - min(ratio, 1 / ratio)


def _shown(size: Size, clip: Size) -> float:
    """Pixels, less those that what is cut off would deserve."""
    return math.prod(size) * (1 - cut_off(size, clip))


# ----------------------------------------------------------------------------------------------------------------------
# Where a clip is cut off to get a bucket's shape: around its faces, or else evenly.

COLUMNS = ("face_left", "face_top", "face_right", "face_bottom")
_FACE_HEIGHT = 0.4  # where the middle of the faces lies, from the top


def framed(delivery: Delivery, row: Mapping[str, Any], size: Size) -> Delivery:
    """The delivery with its box narrowed to the shape of `size`; the same one where the middle is the place."""
    if any(row.get(name) is None for name in COLUMNS):
        return delivery
    box = delivery.box.even()
    middle = box.middle(size)
    across = (row["face_left"] + row["face_right"]) / 2 * delivery.stored.width
    down = (row["face_top"] + row["face_bottom"]) / 2 * delivery.stored.height
    if not (0 <= across - box.left <= box.width and 0 <= down - box.top <= box.height):  # a manual crop left them out
        return delivery
    left = _within(across - middle.width / 2, box.left, box.width - middle.width)
    top = _within(down - _FACE_HEIGHT * middle.height, box.top, box.height - middle.height)
    moved = Box(left, top, *middle.size)
    return delivery if moved == middle else replace(delivery, box=moved)


def _within(wanted: float, first: int, room: int) -> int:
    """The nearest even position."""
    return first + min(max(0, 2 * round((wanted - first) / 2)), room)


# ----------------------------------------------------------------------------------------------------------------------
# The sizes of an export. Clips share a size where that costs little, or if only a few sizes are allowed.
#
# Sizes are added one by one, each time the one that the clips gain most from. No clip is enlarged.

MAX_CROP = 0.1
"""The fraction of its image that a clip loses to its size at most, unless fewer sizes are asked for."""
# How the reasons for leaving a clip out begin.
TINY = "tiny"
TOO_SMALL = "smaller than"
NO_SHARED_SIZE = "its shape fits none"
_CROP_MARGIN = 0.005  # the rectangle that is cut out is rounded to even pixels
_CROP_WEIGHT = 1.5  # lost image counts more than lost pixels; from 2 on, 854x480 would no longer become 832x480
_FREE_CUT = 0.08  # of the image: 1.85:1 becomes 16:9 at no cost
_MOST_CUT = 0.45  # if the sizes are limited: 16:9 may become square
_WORTH_A_SIZE = 0.05  # the mean gain in quality for which a bucket is added
_TAKEN = 10  # against a quality of at most 1: leaving a clip out is far worse than a small or tight frame
_TINY_PX = 240  # the short side below which a clip is left out ...
_TINY_OF_MEDIAN = 0.5  # ... unless most clips are small too
_SAMPLE = 400  # distinct sizes of clips that are enough to choose a few by
_ROUNDS = 3


class Shape(NamedTuple):
    """A clip's size, and whether a person has chosen its rectangle."""

    size: Size
    is_manual: bool = False


Clips = Mapping[str, tuple[Shape, int]]
"""By id, each clip's shape and frames."""


class _Tolerance(NamedTuple):
    """What a clip gives up to share a size: a fraction of its image, and it keeps this fraction of its sides."""

    crop: float
    resolution: float


_FOR_ANY_BUCKETS = _Tolerance(crop=0.04, resolution=0.95)  # 1.85:1 joins 16:9; 832x480 does not become 768x432
_FOR_FULL_BUCKETS = _Tolerance(crop=MAX_CROP - _CROP_MARGIN, resolution=0.75)  # 832x480 may become 640x352


@dataclass(frozen=True)
class Sizing:
    """What is asked of an export's sizes.

    Attributes:
        size: no clip exceeds its area; or, if `exact`, all have it.
        most: the number of sizes, whatever is cropped for that; None for as many as the clips need.
        full_buckets: the trainer drops or repeats the clips of a small bucket.
        placed: by the stem of its files' names, the size that a clip has in the folder already.
        real: clips count as only as large as their real resolution.
    """

    size: Size
    exact: bool = False
    most: int | None = None
    full_buckets: bool = False
    placed: Mapping[str, Size] = field(default_factory=dict)
    real: bool = False

    def __str__(self) -> str:
        limit = f" in {self.most} sizes" if self.most else ""
        return f"{'exactly ' if self.exact else ''}{self.size[0]}x{self.size[1]}{limit}{' real' if self.real else ''}"

    @classmethod
    def parse(cls, text: str) -> Sizing:
        """From its `str`. Raises ValueError."""
        found = re.fullmatch(r"(exactly )?(\d+)x(\d+)(?: in (\d+) sizes)?( real)?", text)
        if found is None:
            raise ValueError(f"{text!r} is no sizing")
        most = int(found[4]) if found[4] else None
        return cls((int(found[2]), int(found[3])), bool(found[1]), most, real=bool(found[5]))

    def assign(self, clips: Clips, step: int, staying: Mapping[str, Size] | None = None) -> dict[str, Size | str]:
        """For each clip, the size that it gets or the reason why it gets none. Those `staying` keep theirs."""
        if self.exact:
            too_small = f"{TOO_SMALL} {self.size[0]}x{self.size[1]}"
            return {
                name: self.size if _fits(self.size, shape.size) else too_small for name, (shape, _) in clips.items()
            }
        found: dict[str, Size | str] = {}
        usual_px = np.median([min(shape.size) for shape, _ in clips.values()])
        tiny_px = max(step, min(_TINY_PX, min(self.size), int(_TINY_OF_MEDIAN * usual_px)))
        amounts: Counter[Shape] = Counter()
        for name, (shape, frames) in clips.items():
            smallest_px = step if shape.is_manual else tiny_px
            if staying and name in staying and _fits(staying[name], shape.size):
                found[name] = staying[name]
            elif min(shape.size) < smallest_px:
                found[name] = f"{TINY}: a side is under {smallest_px} pixels"
            else:
                amounts[shape] += frames
        chosen = self._chosen(amounts, step) if amounts else {}
        return {name: found.get(name) or chosen[shape] for name, (shape, _) in clips.items()}

    def _chosen(self, amounts: Counter[Shape], step: int) -> Mapping[Shape, Size | str]:
        area, known = math.prod(self.size), sorted(set(self.placed.values()))
        if self.most is None:
            tolerance = _FOR_FULL_BUCKETS if self.full_buckets else _FOR_ANY_BUCKETS
            return _needed_sizes(amounts, area, step, known, tolerance)
        by_size: Counter[Size] = Counter()
        for shape, frames in amounts.items():
            by_size[shape.size] += frames
        shared = _few_sizes(by_size, area, step, known, self.most)
        none = f"{NO_SHARED_SIZE} of the shared sizes; --exact-size crops any shape"
        values = _values([shape.size for shape in amounts], shared)
        return {shape: shared[row.argmax()] if row.any() else none for shape, row in zip(amounts, values, strict=True)}


def _own_size(shape: Shape, area: int, step: int) -> Size:
    """The best size for this clip alone. It exceeds `MAX_CROP` only if the clip is too small for any other."""
    clip = shape.size
    widths = np.arange(step, clip[0] + 1, step)
    tallest = np.minimum(clip[1], max(area, step * step) // widths) // step * step
    rounded_down = widths * clip[1] // clip[0] // step * step
    heights = np.minimum([rounded_down, rounded_down + step, tallest], tallest)
    sizes = np.stack([np.tile(widths, len(heights)), heights.ravel()], axis=1)
    sizes = sizes[sizes[:, 1] > 0]
    crops = _crops([clip], sizes)[0]
    allowed = crops <= max(MAX_CROP - _CROP_MARGIN, crops.min())
    shown = np.where(allowed, sizes.prod(axis=1) * (1 - crops) ** _CROP_WEIGHT, 0)
    chosen = shown.argmax()
    if shape.is_manual:  # of the ways to round it, the one that is truest to its shape
        is_near = (np.abs(sizes - sizes[chosen]) <= step).all(axis=1)
        chosen = np.lexsort((-shown, np.where(is_near, crops.round(2), 1)))[0]
    return int(sizes[chosen, 0]), int(sizes[chosen, 1])


def _needed_sizes(
    clips: Counter[Shape], area: int, step: int, known: Sequence[Size], tolerance: _Tolerance
) -> dict[Shape, Size]:
    """A size for every shape: a known one, its own, or that of another clip that is within the tolerance."""
    shapes = sorted(clips)
    own = [_own_size(shape, area, step) for shape in shapes]
    sizes = [*known, *sorted(set(own) - set(known))]
    frames = [shape.size for shape in shapes]
    values, crops = _values(frames, sizes, most_cut=1), _crops(frames, sizes)
    is_own = np.array([sizes.index(size) for size in own])[:, None] == np.arange(len(sizes))
    quality = values / values[is_own][:, None]
    may_lose = np.array([0 if shape.is_manual else tolerance.crop for shape in shapes])
    is_acceptable = (crops <= np.maximum(may_lose, crops[is_own])[:, None]) & (quality >= tolerance.resolution)
    worth = np.where(is_acceptable, _TAKEN + np.minimum(quality, 1), 0)
    weights = np.array([clips[shape] for shape in shapes]) / clips.total()
    chosen = list(range(len(known)))
    while True:
        held = worth[:, chosen].max(axis=1, initial=0)
        gains = weights @ np.maximum(worth - held[:, None], 0)
        if held.all() and gains.max() < _WORTH_A_SIZE:
            break
        chosen.append(int(gains.argmax()))
    return {shape: sizes[chosen[row.argmax()]] for shape, row in zip(shapes, worth[:, chosen], strict=True)}


def _few_sizes(clips: Counter[Size], area: int, step: int, known: Sequence[Size], most: int) -> list[Size]:
    """The known sizes and those that these clips need besides, up to `most`; each is chosen again given the others.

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
    while len(chosen) < most:
        more = [*chosen, best_beside(chosen)]
        for _ in range(_ROUNDS):
            for place in range(len(known), len(more)):
                more[place] = best_beside(more[:place] + more[place + 1 :])
        takes_more = np.count_nonzero(held(more)) > np.count_nonzero(held(chosen))
        if not takes_more and weights @ (held(more) - held(chosen)) < _WORTH_A_SIZE:
            break
        chosen = more
    return [sizes[each] for each in chosen]


def _crops(clips: Sequence[Size], sizes: Sequence[Size] | np.ndarray) -> np.ndarray:
    """(clips, sizes): the fraction of the image that is cut off."""
    clip, size = np.reshape(clips, (-1, 1, 2)), np.reshape(sizes, (1, -1, 2))
    ratio = size[..., 0] * clip[..., 1] / (size[..., 1] * clip[..., 0])
    return np.asarray(1 - np.minimum(ratio, 1 / ratio))


def _values(clips: Sequence[Size], sizes: Sequence[Size], most_cut: float = _MOST_CUT) -> np.ndarray:
    """(clips, sizes): the side of a square with as many pixels, less for what is cut off; 0 if it is no choice."""
    clip, size = np.reshape(clips, (-1, 1, 2)), np.reshape(sizes, (1, -1, 2))
    kept = 1 - _crops(clips, sizes)
    value = np.sqrt(size.prod(axis=2) * kept) * np.minimum(1, kept + _FREE_CUT)
    return np.where((size <= clip).all(axis=2) & (1 - kept <= most_cut), value, 0)


def _fits(size: Size, clip: Size) -> bool:
    return size[0] <= clip[0] and size[1] <= clip[1]


# ----------------------------------------------------------------------------------------------------------------------
# What the sizes of an export cost its clips, and what fewer sizes would cost.

_FEW_SIZES = 4  # offered to a trainer that needs full buckets
_MUCH_SMALLER = 0.7  # of the pixels that the clip would have

Assigned = Mapping[str, Size | str]
"""What `Sizing.assign` returns."""


def size_notes(sizing: Sizing, clips: Clips, assigned: Assigned, step: int) -> list[str]:
    """One sentence on what these sizes cost, if anything, and one on fewer sizes, if the trainer would gain by them."""
    if sizing.exact or sizing.most:
        usual = Sizing(sizing.size, full_buckets=sizing.full_buckets).assign(clips, step)
        option = "--exact-size" if sizing.exact else f"--max-sizes {sizing.most}"
        return [Advised(_comparison("your limit", clips, assigned, usual), f" ({option})")]
    found = []
    if cropped := _cropped(clips, assigned):
        cause = f"they are too small for sides in multiples of {step} pixels"
        if sizing.placed:
            cause = f"this folder has them in these sizes already (export to a new one), or {cause}"
        found.append(f"{cropped}: {cause}")
    if sizing.full_buckets and _count(assigned) > _FEW_SIZES:
        fewer = replace(sizing, most=_FEW_SIZES, placed={}).assign(clips, step)
        fact = _comparison("for fuller buckets, a limit", clips, fewer, assigned)
        found.append(Advised(fact, f" (--max-sizes {_FEW_SIZES})"))
    return found


def _comparison(limit: str, clips: Clips, fewer: Assigned, usual: Assigned) -> str:
    before, after = _sizes(usual), _sizes(fewer)
    costs = [cropped] if (cropped := _cropped(clips, fewer)) else []
    both = before.keys() & after.keys()
    if smaller := sum(math.prod(after[name]) < _MUCH_SMALLER * math.prod(before[name]) for name in both):
        costs.append(f"over {percent(1 - _MUCH_SMALLER)} fewer pixels for {clip_count(smaller)}")
    if lost := len(before.keys() - after.keys()):
        costs.append(f"{clip_count(lost)} left out")
    cost = "; ".join(costs) or f"at most {percent(MAX_CROP)} of any image"
    return f"{limit} takes the number of sizes from {_count(usual)} to {_count(fewer)}. The cost: {cost}"


def _cropped(clips: Clips, assigned: Assigned) -> str:
    """How many clips lose more than `MAX_CROP`; empty if none does."""
    crops = {name: cut_off(size, clips[name][0].size) for name, size in _sizes(assigned).items()}
    names = [name for name, crop in crops.items() if crop > MAX_CROP]
    if not names:
        return ""
    manual = sum(clips[name][0].is_manual for name in names)
    among = f" ({manual} with a manual crop)" if manual else ""
    return f"up to {percent(max(crops.values()))} of the image is cut off {clip_count(len(names))}{among}"


def _sizes(assigned: Assigned) -> dict[str, Size]:
    return {name: size for name, size in assigned.items() if not isinstance(size, str)}


def _count(assigned: Assigned) -> int:
    return len(set(_sizes(assigned).values()))

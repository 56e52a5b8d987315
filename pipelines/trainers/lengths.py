"""Which lengths the clips of a dataset are cut to, and how each is cut: long pieces first.

A clip of 116 frames and the lengths 29 and 81 gives 81 + 29, although four of 29 would keep six frames more: a model
learns long motion only from long clips. A few lengths are enough: each is one more bucket that has to fill a batch.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import accumulate, combinations

from curation.clips.clip import Stretch
from pipelines.trainers.target import Model

MOST = 3
"""Lengths that are chosen unless others are asked for."""
_REACH = 0.1  # of the clips must be as long as the longest length, so that its bucket is not nearly empty

Lengths = tuple[int, ...]
"""In frames, rising."""


def pack(frames: int, lengths: Lengths) -> list[int]:
    """The lengths, the longest first, that a clip is cut to; none, when it is shorter than each."""
    pieces = []
    for length in reversed(lengths):
        number, frames = divmod(frames, length)
        pieces += [length] * number
    return pieces


def placed(pieces: Sequence[int], frames: int, words: Sequence[tuple[float, float]] = ()) -> tuple[Stretch, ...]:
    """Pieces of these lengths in a row, in the middle of a clip; or where they cut least into its spoken words, which
    are given as (start, end) in frames."""
    edges, spare = list(accumulate(pieces, initial=0)), frames - sum(pieces)

    def cost(shift: int) -> tuple[int, int]:
        depth = sum(max(0, min(shift + edge - start, end - shift - edge)) for edge in edges for start, end in words)
        return round(depth), abs(shift - spare // 2)

    shift = min(range(spare + 1), key=cost) if words else spare // 2
    return tuple(Stretch(shift + start, length) for start, length in zip(edges, pieces, strict=False))


def kept(clips: Counter[int], lengths: Lengths) -> int:
    """Frames that these lengths keep. `clips`: how many clips there are of each number of frames."""
    return sum(number * sum(pack(frames, lengths)) for frames, number in clips.items())


def choose(clips: Counter[int], model: Model, most: int = MOST) -> Lengths:
    """Up to `most` lengths that fit these clips: the longest that enough of them reach, and those that lose least.

    Of two sets that keep the same to a hundredth of the footage, that with fewer lengths, then that with longer ones.
    """
    total = sum(frames * number for frames, number in clips.items())
    return max(
        (chosen for number in range(1, most + 1) for chosen in _sets(clips, model, number)),
        key=lambda lengths: (round(100 * kept(clips, lengths) / max(1, total)), -len(lengths), lengths[::-1]),
    )


def extend(clips: Counter[int], model: Model, known: Lengths) -> Lengths:
    """The lengths of an earlier export, with one more if lengths chosen anew would keep a twentieth more."""
    total = sum(frames * number for frames, number in clips.items())
    if 20 * (kept(clips, choose(clips, model)) - kept(clips, known)) < total:
        return known
    others = (tuple(sorted({*known, length})) for length in model.lengths)
    return max(others, key=lambda lengths: (kept(clips, lengths), lengths))


def _sets(clips: Counter[int], model: Model, number: int) -> list[Lengths]:
    """The sets of so many lengths with the longest one that enough clips reach."""
    allowed = model.lengths
    reached = [n for n in allowed if sum(k for frames, k in clips.items() if frames >= n) >= _REACH * clips.total()]
    longest = max(reached, default=model.shortest)
    shorter = [length for length in allowed if length < longest]
    return [(*others, longest) for others in combinations(shorter, number - 1)]

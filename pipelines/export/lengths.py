"""Which lengths the clips of a dataset are cut to, and how each is cut: long pieces first.

A clip of 116 frames and the lengths 29 and 81 gives 81 + 29, although four of 29 would keep six frames more: a model
learns long motion only from long clips. A few lengths are enough: each is one more bucket that has to fill a batch.
"""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, combinations, pairwise
from typing import Any, NamedTuple, Protocol

import numpy as np

from curation.clips.clip import Stretch
from curation.scorers.transcript.writing import clip_transcript

MOST = 3
"""Lengths that are chosen unless others are asked for."""
_REACH = 0.1  # of the clips must be as long as the longest length, so that its bucket is not nearly empty

Lengths = tuple[int, ...]
"""In frames, rising."""


class Model(Protocol):
    """What takes the clips."""

    @property
    def lengths(self) -> Sequence[int]:
        """Those to choose from, rising."""


Cut = Callable[[int, Lengths], list[int]]
"""Gives the lengths of a clip's pieces, as `pack` does."""


def pack(frames: int, lengths: Lengths) -> list[int]:
    """The lengths, the longest first, that a clip is cut to; none, when it is shorter than each."""
    pieces = []
    for length in reversed(lengths):
        number, frames = divmod(frames, length)
        pieces += [length] * number
    return pieces


def placed(pieces: Sequence[int], frames: int) -> tuple[Stretch, ...]:
    """Pieces of these lengths in a row, in the middle of a clip."""
    edges, shift = accumulate(pieces, initial=0), (frames - sum(pieces)) // 2
    return tuple(Stretch(shift + start, length) for start, length in zip(edges, pieces, strict=False))


def kept(clips: Counter[int], lengths: Lengths, cut: Cut = pack) -> int:
    """Frames that these lengths keep. `clips`: how many clips there are of each number of frames."""
    return sum(number * sum(cut(frames, lengths)) for frames, number in clips.items())


def choose(clips: Counter[int], model: Model, most: int = MOST, cut: Cut = pack) -> Lengths:
    """Up to `most` lengths that fit these clips: the longest that enough of them reach, and those that lose least.

    Of two sets that keep the same to a hundredth of the footage, that with fewer lengths, then that with longer ones.
    """
    total = sum(frames * number for frames, number in clips.items())
    return max(
        (chosen for number in range(1, most + 1) for chosen in _sets(clips, model, number)),
        key=lambda lengths: (round(100 * kept(clips, lengths, cut) / max(1, total)), -len(lengths), lengths[::-1]),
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
    longest = max(reached, default=allowed[0])
    shorter = [length for length in allowed if length < longest]
    return [(*others, longest) for others in combinations(shorter, number - 1)]


# ----------------------------------------------------------------------------------------------------------------------
# Pieces of a clip with speech are moved and shortened so that they end, and if possible start, between sentences.

_NEAR_S = 2.0  # the footage that a piece gives up to end with its sentence
# What an edge costs, as a fraction of `_NEAR_S`. Between two sentences it costs nothing.
_AT_PAUSE = 0.4
_IN_SENTENCE = 1.0
_IN_WORD_PER_S = 1.0  # on top of that, by its distance from the word's nearer end
_START_WEIGHT = 0.4  # against an end
_PAUSE_S = 0.3
_SLACK_S = 0.06  # three of the 20 ms steps in which words are timed
_PER_FRAME_MOVED = 1e-3  # of equal places, the one in the middle of the clip
_SENTENCE_END = re.compile(r"[.!?…。！？।؟]\W*$")
_CLAUSE_END = re.compile(r"[,;:，、；：،]\W*$")
_MORE_LENGTHS = 3
_SAMPLE = 50  # clips that are enough to choose lengths by


class Speech(NamedTuple):
    """What it costs to cut a clip at each edge of its frames, from 0 to the number of frames."""

    costs: np.ndarray
    rate_fps: int

    @classmethod
    def of(cls, row: Mapping[str, Any], frames: int, rate_fps: int) -> Speech | None:
        """None if nobody is known to speak in the clip."""
        words = row.get("transcript_words") if clip_transcript(row) else None
        if not words:
            return None
        times = np.arange(frames + 1) / rate_fps
        costs = np.zeros(frames + 1)
        for word in words:
            depth_s = np.minimum(times - word["start_s"], word["end_s"] - times)
            costs = np.where(depth_s >= 0, _IN_SENTENCE + _IN_WORD_PER_S * depth_s, costs)
        costs[times <= words[0]["start_s"] + _SLACK_S] = 0
        gaps = [(word, following["start_s"]) for word, following in pairwise(words)]
        for word, until_s in [*gaps, (words[-1], times[-1])]:
            is_inside = (word["end_s"] - _SLACK_S <= times) & (times <= until_s + _SLACK_S)
            costs[is_inside] = _gap_cost(word["word"], until_s - word["end_s"])
        return cls(costs, rate_fps)

    def is_cut(self, piece: Stretch) -> bool:
        """Whether the piece ends in the middle of a sentence, and not even at a pause."""
        return bool(self.costs[piece.start + piece.frames] >= _IN_SENTENCE)

    def pieces(self, lengths: Lengths) -> tuple[Stretch, ...]:
        """As many pieces as the clip would have without speech, in the places and lengths that are worth most."""
        frames, near = len(self.costs) - 1, _NEAR_S * self.rate_fps
        usual = placed(pack(frames, lengths), frames)
        worth_until = np.zeros(frames + 1)  # of the pieces so far, if none reaches beyond this edge
        steps = []
        for piece in usual:
            options = [length for length in lengths if abs(length - piece.frames) <= near and length <= frames]
            worth = np.full((len(options), frames + 1), -np.inf)  # by the piece's length and end
            for number, length in enumerate(options):
                starts = np.arange(frames - length + 1)
                cost = near * (self.costs[length:] + _START_WEIGHT * self.costs[starts])
                moved = np.abs(starts - piece.start) + abs(length - piece.frames)
                worth[number, length:] = worth_until[starts] + length - cost - _PER_FRAME_MOVED * moved
            worth_until = np.maximum.accumulate(worth.max(axis=0))
            steps.append((options, worth))
        found, edge = list[Stretch](), frames
        for options, worth in reversed(steps):
            best, end = divmod(int(worth[:, : edge + 1].argmax()), edge + 1)
            edge = end - options[best]
            found.insert(0, Stretch(edge, options[best]))
        return tuple(found)


def _gap_cost(word: str, gap_s: float) -> float:
    if _SENTENCE_END.search(word):
        return 0.0
    return _AT_PAUSE if gap_s >= _PAUSE_S or _CLAUSE_END.search(word) else _IN_SENTENCE


def with_lengths_for_speech(lengths: Lengths, spoken: Sequence[Speech], clips: Counter[int], model: Model) -> Lengths:
    """These lengths and up to three shorter ones, each of which lets more pieces end between sentences.

    `clips` counts all clips by their frames: those without speech must not lose by it.
    """
    sample = spoken[:: 1 + len(spoken) // _SAMPLE]

    def end_costs(chosen: Lengths) -> float:
        ends = (clip.costs[each.start + each.frames] for clip in sample for each in clip.pieces(chosen))
        return float(sum(min(cost, _IN_SENTENCE) for cost in ends))

    for _ in range(_MORE_LENGTHS):
        now = end_costs(lengths)
        shorter = [length for length in model.lengths if length < lengths[-1] and length not in lengths]
        sets = (tuple(sorted([*lengths, length])) for length in reversed(shorter))
        harmless = [each for each in sets if kept(clips, each) >= kept(clips, lengths)]
        best = min(harmless, key=end_costs) if now and harmless else lengths
        if end_costs(best) >= now:
            break
        lengths = best
    return lengths

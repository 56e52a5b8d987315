"""A long video's ranges, whose cuts are found apart and then joined. They depend on nothing but the video."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np

from curation.cuts.cut import Cut
from curation.video.info import VideoInfo

RANGE_FRAMES = 2400
"""The usual length of a range, 80 s at 30 fps. A video with fewer frames than two ranges is not split."""
CONTEXT_FRAMES = 192
"""On each side of a range, also seen by its detector: a slow dissolve and some of its shots, as in the cascade."""
_SHORTEST = 0.25  # of the usual length; few keyframes make ranges uneven
_LAST_PIECES = (2, 4)  # of the last two ranges; by tests/benchmarks/jobs/long_video.py
_SHORTEST_PIECE = 400  # frames, about two clips
_APART = 2  # frames; cuts of two ranges that lie closer are one
_SLACK = 2 * _APART  # two ranges may each see a cut on the other's side of their edge

Frames = tuple[int, int]
"""The frames [first, stop)."""


@dataclass(frozen=True)
class Range:
    """The frames [first, stop). The cuts that reach into them and the clips that start in them are the range's."""

    first: int
    stop: int

    def __contains__(self, frame: int) -> bool:
        return self.first <= frame < self.stop

    def owns(self, cut: Cut) -> bool:
        return self.first - _SLACK <= cut.end_frame and cut.start_frame < self.stop + _SLACK

    def windows(self, wanted: Sequence[Frames]) -> list[Frames]:
        """What its detector sees of the wanted stretches."""
        low, high = self.first - CONTEXT_FRAMES, self.stop + CONTEXT_FRAMES
        return [(max(a, low), min(b, high)) for a, b in wanted if a < self.stop and self.first < b]


def split(info: VideoInfo, wanted: Sequence[Frames], length: int = RANGE_FRAMES) -> list[Range]:
    """Ranges that cover the video, each with about `length` frames of the wanted stretches.

    A range's context starts at a keyframe, so nothing before it is decoded.
    """
    is_wanted = np.zeros(info.frames, bool)
    for first, stop in wanted:
        is_wanted[first:stop] = True
    before, total = np.cumsum(is_wanted), int(is_wanted.sum())
    possible = np.flatnonzero(info.keyframe[: max(0, info.frames - CONTEXT_FRAMES)]) + CONTEXT_FRAMES
    possible = possible[possible > CONTEXT_FRAMES]
    edges = [0]
    if total >= 2 * length and len(possible):
        count = 2 * round(total / length / 2)  # even, as the number of cores is
        for aim in total * np.arange(1, count) / count:
            edge = int(possible[np.argmin(np.abs(before[possible] - aim))])
            if min(before[edge] - before[edges[-1]], total - before[edge]) >= _SHORTEST * length:
                edges.append(edge)
    return [Range(first, stop) for first, stop in pairwise([*edges, info.frames])]


def tapered(ranges: Sequence[Range]) -> list[Range]:
    """The ranges of a split video with the last ones in pieces, so that workers finish at about the same time.

    For steps without context, to which a piece adds no frames.
    """
    if len(ranges) < len(_LAST_PIECES):
        return list(ranges)
    pieces = list(ranges[: -len(_LAST_PIECES)])
    for part, most in zip(ranges[-len(_LAST_PIECES) :], _LAST_PIECES, strict=True):
        frames = part.stop - part.first
        count = max(1, min(most, frames // _SHORTEST_PIECE))
        edges = [part.first + frames * number // count for number in range(count + 1)]
        pieces += [Range(first, stop) for first, stop in pairwise(edges)]
    return pieces


def joined(by_range: Iterable[Sequence[Cut]]) -> list[Cut]:
    """The cuts of consecutive ranges in order; one that two ranges have found counts once."""
    cuts: list[Cut] = []
    for found in by_range:
        reach = max((cut.end_frame for cut in cuts), default=-math.inf) + _APART
        later = []
        for cut in found:
            if cut.start_frame <= reach:
                for same in [each for each in cuts if _touch(each, cut)]:
                    cuts.remove(same)
                    cut = _as_one(same, cut)
            later.append(cut)
        cuts += later
    return sorted(cuts, key=lambda cut: cut.frame)


def _touch(one: Cut, other: Cut) -> bool:
    return one.start_frame <= other.end_frame + _APART and other.start_frame <= one.end_frame + _APART


def _as_one(one: Cut, other: Cut) -> Cut:
    """Of two hard cuts the surer one. Of a long transition, each range may have seen a part."""
    if one.kind == other.kind == "hard":
        return max(one, other, key=lambda cut: cut.confidence)
    last = max(one, other, key=lambda cut: cut.end_frame)
    return replace(last, kind="gradual", start_frame=min(one.start_frame, other.start_frame))

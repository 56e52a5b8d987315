"""The paper's passes at 1, 2 and 4 fps: where the content before and after a place is unrelated, it is a transition.

The test knows no kind of transition. Content is unrelated if its colours change far more than they do in the same time
on either side, and if its detail cannot be followed through the change, as it can through motion or a change of light.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise

import numpy as np

from curation.cuts.cascade._block_features import weighted_mean
from curation.cuts.cascade._tracking import LAGS, Tracks, compared
from curation.cuts.cascade.judge import PROPOSED, SURE, Transition
from curation.cuts.pairs import HEIGHT, WIDTH, halved, luma

_PASSES_FPS = (4, 2, 1)  # the fastest comes first, because it locates a change best
_BESIDE_S = 0.6  # the most of each side that a change is compared with
_SIDE_LAG = 8  # the most frames over which the detail of a side is followed
_NOISE = 0.02  # the distance between the colours of two frames of a calm shot
_FAINT_ENDS = 1 / 6  # of a candidate's length, on each side

# A logistic regression on the tuning videos of `cuts`, `cut_sweep` and `single_shots` gave these log odds.
_PER_CONTRAST, _PER_STEADINESS, _BIAS = 1.2, 2.9, -2.4

_UNPROPOSED = -1.9  # log odds of a place that no network has accepted
_OTHER_COLOURS = 0.38  # the least distance across such a place
_FOLLOWED = 0.25  # the correlation of detail above which motion or light explains it
_IN_VIEW = 0.8  # the fraction of the frame that stays in view, unless the camera has turned away
_MORE_LOST = 0.4  # the fraction of the detail that it loses beyond what its sides lose in the same time

# Colours and tracks mistake a person who leaves a close view for a wipe, and a push for a pan.
_SCENERY_STAYS, _PUSHED = -1.5, 3.0  # the most, and the least, log odds of each
_UNCHANGED, _SAME_DETAIL = 0.4, 0.7  # the change and the correlation of a block
_UNCHANGED_BLOCKS, _SAME_BLOCKS = 5, 2  # of the six in a column; a banner or a title fills fewer
_SEAM = 3.0  # its step in brightness over that of the usual line
_SEAM_TRAVEL = 1 / 3  # of the frame: the least in all, and the most in one step
_PUSH_S = 0.8  # across the frame; a slower seam may be a straight edge of the scene in a pan
_NARROWEST_PX = 3

_LUMA_BINS = 8
_CHROMA_EDGES = 128 + np.array([-28, -16, -8, -2, 3, 9, 17, 29])  # most colours are pale
_CHROMA_BINS = len(_CHROMA_EDGES) + 1
_CHROMA_BIN = np.digitize(np.arange(256), _CHROMA_EDGES)
_BINS = _LUMA_BINS * _CHROMA_BINS**2


class Content:
    """Tells how unrelated two of the thumbs (N, THUMB_BYTES) are."""

    def __init__(self, thumbs: np.ndarray, tracks: Tracks, rate_fps: float) -> None:
        self._frames = luma(thumbs)
        self._colours = _histograms(thumbs)
        self._rate_fps = rate_fps
        self._followed = {lag: _followed(tracks, lag) for lag in LAGS}
        self._lost = {lag: _lost(tracks, lag) for lag in LAGS}
        self._in_view = tracks.in_view

    def weigh(self, candidate: Transition, hard_cuts: Sequence[int] = ()) -> Transition:
        """Make a gradual candidate more probable if its two sides are unrelated, and less so if they are not.

        One of which the networks are sure stays so. Its sides end at `hard_cuts`, beyond which all is unrelated.
        """
        if candidate.kind == "hard":
            return candidate
        margin = 1 + int(_FAINT_ENDS * (candidate.end - candidate.start))
        first = max((cut for cut in hard_cuts if cut < candidate.start), default=0)
        stop = min((cut for cut in hard_cuts if cut > candidate.end), default=len(self._colours))
        before, after = max(first, candidate.start - 1 - margin), min(candidate.end + margin, stop - 1)
        log_odds, frames = self._log_odds(before, after), self._frames[before : after + 1]
        is_doubtful = PROPOSED <= candidate.probability < SURE
        if _keeps_scenery(frames):
            log_odds = min(log_odds, _SCENERY_STAYS)
        elif is_doubtful and any(_is_pushed(each, self._rate_fps) for each in (frames, frames.mT)):
            log_odds = max(log_odds, _PUSHED)
        weighted = candidate.probability * np.exp(log_odds)
        probability = float(weighted / (weighted + 1 - candidate.probability))
        if candidate.probability >= SURE:
            probability = max(probability, SURE)
        return replace(candidate, probability=probability)

    def passes(self, accepted: list[Transition]) -> list[Transition]:
        """Return the places of unrelated content in the shots that these transitions leave, weak ones too."""
        is_taken = np.zeros(len(self._colours), bool)
        for each in accepted:
            is_taken[each.start : each.end + 1] = True
        found = []
        for pass_fps in _PASSES_FPS:
            gap = 2 * max(1, round(self._rate_fps / pass_fps))  # from the pass's frame before a place to the one after
            distances = 1 - np.einsum("ij,ij->i", self._colours[:-gap], self._colours[gap:])
            changed = np.flatnonzero(distances > _OTHER_COLOURS).tolist()
            free = [at for at in changed if not is_taken[at : at + gap + 1].any()]
            for log_odds, before in sorted(((self._log_odds(at, at + gap), at) for at in free), reverse=True):
                after = before + gap
                probability = float(1 / (1 + np.exp(-log_odds - _UNPROPOSED)))
                if probability < PROPOSED or is_taken[before:after].any() or not self._is_replaced(before, after):
                    continue
                found.append(Transition("gradual", before + 1, after, probability))
                is_taken[before:after] = True
        return found

    def _log_odds(self, before: int, after: int) -> float:
        """Return the evidence that two frames show different shots. Sides in turmoil give little of it."""
        gap = min(after - before, round(_BESIDE_S * self._rate_fps))
        beside = (self._distance(before - gap, before) + self._distance(after, after + gap)) / 2
        contrast = np.log((self._distance(before, after) + _NOISE) / (beside + _NOISE))
        lag = _lag_within(min(after - before, _SIDE_LAG))
        steadiness = self._followed[lag].take([before, after + lag], mode="clip").mean()
        return float(_PER_CONTRAST * contrast + _PER_STEADINESS * steadiness + _BIAS)

    def _is_replaced(self, before: int, after: int) -> bool:
        """Return whether detail vanishes between two frames, while it lasts on both sides of them."""
        lag = _lag_within(after - before)
        inside = slice(before + lag, after + 1)
        has_sides = min(before, len(self._colours) - after) >= lag // 2
        is_pan = self._in_view[lag][inside].mean(axis=1).min() < _IN_VIEW
        is_followed = self._followed[lag][inside].min() > _FOLLOWED
        lost_beside = self._lost[lag].take([before, after + lag], mode="clip").max()
        is_lost = self._lost[lag][inside].max() > lost_beside + _MORE_LOST
        return bool(has_sides and is_lost and not is_pan and not is_followed)

    def _distance(self, first: int, second: int) -> float:
        one, other = self._colours.take([first, second], axis=0, mode="clip")
        return max(0.0, 1 - float(one @ other))


def _keeps_scenery(frames: np.ndarray) -> bool:
    """Return whether a strip from top to bottom is the same in the first and last frame. A transition leaves none."""
    blocks = compared(frames[[0, -1]])
    is_unchanged = (blocks.change < _UNCHANGED).sum(axis=0) >= _UNCHANGED_BLOCKS
    has_detail = (blocks.correlation > _SAME_DETAIL).sum(axis=0) >= _SAME_BLOCKS
    return bool((is_unchanged & has_detail).any())


def _is_pushed(frames: np.ndarray, rate_fps: float) -> bool:
    """Return whether a straight seam moves across the frames, and the images on both sides of it move along."""
    levels, width = frames.astype(np.float32), frames.shape[2]
    steps = np.median(np.abs(levels[:, :, 2:] - levels[:, :, :-2]), axis=1)
    has_seam = steps.max(axis=1) > _SEAM * (np.median(steps, axis=1) + 1)
    moves = []
    for number, (start, end) in enumerate(pairwise(steps.argmax(axis=1).tolist())):
        is_fast = 1 / (_PUSH_S * rate_fps) <= abs(end - start) / width < _SEAM_TRAVEL
        if is_fast and has_seam[number : number + 2].all() and _move_along(levels[number : number + 2], start, end):
            moves.append(end - start)
    return abs(sum(moves)) >= _SEAM_TRAVEL * width


def _move_along(pair: np.ndarray, start: int, end: int) -> bool:
    """Return whether the images on both sides of a seam follow it between two columns. Beside a bus, one stays."""
    shift, width = end - start, pair.shape[2]
    gain = (np.abs(pair[0] - pair[1]) - np.abs(np.roll(pair[0], shift, axis=1) - pair[1])).mean(axis=0)
    sides = gain[max(0, shift) : min(start, end)], gain[max(start, end) + 2 : width + min(0, shift)]
    return all(side.mean() > 0 for side in sides if len(side) >= _NARROWEST_PX)


def _lag_within(frames: int) -> int:
    return max((lag for lag in LAGS if lag <= frames), default=1)


def _followed(tracks: Tracks, lag: int) -> np.ndarray:
    """Return for each frame how well the detail that changed can be followed back, from about 0 to 1."""
    return weighted_mean(tracks.followed[lag].correlation, tracks.in_place[lag].change * tracks.in_view[lag])


def _lost(tracks: Tracks, lag: int) -> np.ndarray:
    """Return for each frame the fraction of its detail that has neither stayed in place nor moved there."""
    return weighted_mean(np.minimum(tracks.in_place[lag].change, tracks.followed[lag].change), tracks.in_view[lag])


def _histograms(thumbs: np.ndarray) -> np.ndarray:
    """Return the square roots of each frame's colour histogram, so that the dot product of equal ones is 1."""
    count = len(thumbs)
    blue, red = np.split(_CHROMA_BIN[thumbs[:, HEIGHT * WIDTH :]], 2, axis=1)
    level = halved(thumbs).reshape(count, -1) // (256 // _LUMA_BINS)
    bins = (blue * _CHROMA_BINS + red) * _LUMA_BINS + level + _BINS * np.arange(count)[:, None]
    counts = np.bincount(bins.ravel(), minlength=count * _BINS).reshape(count, _BINS)
    return np.sqrt(counts.astype(np.float32) / level.shape[1])

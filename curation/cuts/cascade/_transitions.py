"""The transitions in consecutive frames: what the networks find at two frame rates, and what the paper's passes add.

Thresholds here and in the modules that this one calls were chosen on the training and validation videos, and on the
tuning part of the benchmark of clean clips.
"""

from dataclasses import replace
from itertools import pairwise

import cv2
import numpy as np

from curation.cuts.cascade import judge, verify
from curation.cuts.cascade._blends import blends
from curation.cuts.cascade._extent import widened
from curation.cuts.cascade._fades import with_fades
from curation.cuts.cascade._jumps import jump_cuts
from curation.cuts.cascade._passes import Content
from curation.cuts.cascade._tracking import Tracks
from curation.cuts.cascade.evidence import evidence
from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import HEIGHT, WIDTH, luma, plain_steps

_SLOW_FPS = 6.0  # at this rate a dissolve of five seconds is as short as those that the networks were trained on
_SLOW_FRAMES = 9  # at that rate; shorter transitions are left to the full rate
_SLOW_ODDS = 0.35  # sped up, changes of light look like dissolves too
_APART = 2  # frames; transitions that lie closer are one


def transitions(
    thumbs: np.ndarray, rate_fps: float, min_confidence: float
) -> tuple[list[Transition], list[Transition]]:
    """The accepted transitions among thumbs (N, THUMB_BYTES) in order, and the rejected candidates between them."""
    thumbs = without_bars(thumbs)
    shown = new_frames(thumbs, rate_fps)
    at = [*shown.tolist(), len(thumbs)]
    accepted, rejected = (
        [replace(each, start=at[each.start], end=at[each.end]) for each in found]
        for found in _search(thumbs[shown], rate_fps * len(shown) / len(thumbs), min_confidence)
    )
    return accepted, rejected


def _search(thumbs: np.ndarray, rate_fps: float, min_confidence: float) -> tuple[list[Transition], list[Transition]]:
    tracks = Tracks(thumbs)
    content = Content(thumbs, tracks, rate_fps)
    proposed = judge.published().transitions_of(evidence(thumbs, tracks))
    scored = verify.published().scored(thumbs, proposed)
    hard_cuts = [each.start for each in scored if each.kind == "hard" and each.probability >= judge.SURE]
    found = verify.without_overlaps([content.weigh(each, hard_cuts) for each in scored])
    slow = _slow(thumbs, rate_fps)

    def sure(candidates: list[Transition]) -> list[Transition]:
        return [each for each in candidates if each.probability >= min_confidence]

    accepted = sure(found)
    for each in sure(slow):
        parts = _touching(each, accepted)
        # Where the full rate saw most of it, or several transitions, the full rate is more exact.
        if not parts or (len(parts) == 1 and 0 < parts[0].end - parts[0].start < 0.7 * (each.end - each.start)):
            whole = replace(each, start=min(x.start for x in (each, *parts)), end=max(x.end for x in (each, *parts)))
            accepted = [*(other for other in accepted if other not in parts), whole]
    others = [*jump_cuts(thumbs), *blends(thumbs, rate_fps), *content.passes(accepted)]
    for each in sure(others):
        if not _touching(each, accepted):
            accepted.append(each)
    accepted, unsettled = widened(thumbs, sorted(accepted, key=lambda each: each.start), rate_fps)
    accepted, fades = with_fades(thumbs, accepted, rate_fps)
    rejected = [each for each in (*found, *slow, *others) if not _touching(each, accepted)]
    return accepted, rejected + unsettled + fades


def _touching(one: Transition, others: list[Transition]) -> list[Transition]:
    return [each for each in others if one.start <= each.end + _APART and each.start <= one.end + _APART]


def _slow(thumbs: np.ndarray, rate_fps: float) -> list[Transition]:
    """Candidates for long dissolves and fades."""
    stride = round(rate_fps / _SLOW_FPS)
    if stride < 2 or len(thumbs) < stride * _SLOW_FRAMES:
        return []
    few = thumbs[::stride]
    proposed = [each for each in judge.published().transitions(few) if each.end - each.start >= _SLOW_FRAMES]
    return [
        Transition(
            "gradual", each.start * stride, min(each.end * stride, len(thumbs)), odds / (odds + 1 - each.probability)
        )
        for each in verify.published().verified(few, proposed)
        for odds in [_SLOW_ODDS * each.probability]
    ]


# ----------------------------------------------------------------------------------------------------------------------
# Thumbs without their bars. Bars make unrelated shots look alike, and hide how little contrast a dark scene has.

_BLACK = 24  # luma
_STEADY = 6  # grey levels by which a pixel of a coloured or patterned bar may change
_MIN_SIDE = 0.25  # fraction of a side that the image takes at least; 16:9 inside 9:16 takes 0.32
_MIN_AREA = 0.15  # fraction of the frame; less that moves is a subject before still scenery, not an image between bars


def without_bars(thumbs: np.ndarray) -> np.ndarray:
    """Thumbs (N, THUMB_BYTES), without the lines at the sides that stay black, or never change."""
    brightest, darkest = luma(thumbs).max(0), luma(thumbs).min(0)
    lit = (brightest > _BLACK) & (brightest - darkest > _STEADY)
    rows, columns = _image(lit)
    if lit[rows, columns].size < _MIN_AREA * lit.size:
        rows, columns = _image(brightest > _BLACK)
    if lit[rows, columns].shape == lit.shape:
        return thumbs
    chroma = thumbs[:, HEIGHT * WIDTH :].reshape(-1, HEIGHT // 2, WIDTH // 2)
    half_rows, half_columns = (slice((each.start + 1) // 2, each.stop // 2) for each in (rows, columns))
    planes = (
        [cv2.resize(each, (WIDTH, HEIGHT)) for each in luma(thumbs)[:, rows, columns]],
        [cv2.resize(each, (WIDTH // 2, HEIGHT // 2)) for each in chroma[:, half_rows, half_columns]],
    )
    return np.hstack([np.reshape(each, (len(thumbs), -1)) for each in planes])


def _image(lit: np.ndarray) -> tuple[slice, slice]:
    """Return the rows and columns between the bars, given the pixels that belong to no bar."""
    return _inside(lit.mean(1) > 0.2), _inside(lit.mean(0) > 0.2)


def _inside(lit: np.ndarray) -> slice:
    """The lines between two bars of equal width, without the one on each side that is partly bar."""
    bar = min(int(lit.argmax()), int(lit[::-1].argmax()))
    if not bar or len(lit) - 2 * bar < _MIN_SIDE * len(lit):
        return slice(0, len(lit))
    return slice(bar + 1, len(lit) - bar - 1)


# ----------------------------------------------------------------------------------------------------------------------
# Frames that only hold the image before them, as in animation on twos or video that was stored at a higher rate.
#
# After a held frame the image takes a double step, which the networks mistake for a cut. So they do not see held
# frames.

_LONGEST_S = 0.17  # on fours; an image that stays longer may be a shot
_NOISE = 1.5  # grey levels by which coding may change a held frame
_HELD = 0.2  # the most that it changes, as a fraction of the steps before and after it
_MAX_STEP = 55.0  # grey levels; beside a larger step the image may be a shot, as in a fast series of photos


def new_frames(thumbs: np.ndarray, rate_fps: float) -> np.ndarray:
    """Positions of the thumbs (N, THUMB_BYTES) that are not held."""
    is_new = np.ones(len(thumbs), bool)
    steps = plain_steps(thumbs) if len(thumbs) > 1 else np.zeros(0)
    for before, after in pairwise(np.flatnonzero(steps > _NOISE).tolist()):
        if 1 < after - before <= _LONGEST_S * rate_fps:
            smaller, larger = sorted(steps[[before, after]])
            is_held = steps[before + 1 : after].max() < _HELD * smaller and larger < _MAX_STEP
            is_new[before + 2 : after + 1] = not is_held
    return np.flatnonzero(is_new)

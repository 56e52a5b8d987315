"""The transitions in consecutive frames: what the networks find at two frame rates, and what the paper's passes add.

Thresholds here and in the modules that this one calls were chosen on the training and validation videos, and on the
tuning part of the benchmark of clean clips.
"""

from dataclasses import replace

import numpy as np

from curation.cuts.cascade import judge, verify
from curation.cuts.cascade._bars import without_bars
from curation.cuts.cascade._blends import blends
from curation.cuts.cascade._extent import widened
from curation.cuts.cascade._fades import with_fades
from curation.cuts.cascade._held import new_frames
from curation.cuts.cascade._jumps import jump_cuts
from curation.cuts.cascade._passes import Content
from curation.cuts.cascade._tracking import Tracks
from curation.cuts.cascade.evidence import evidence
from curation.cuts.cascade.judge import Transition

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
    found = verify.without_overlaps([content.weigh(each) for each in verify.published().scored(thumbs, proposed)])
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

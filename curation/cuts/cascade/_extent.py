"""The full extent of a transition.

The networks mark the middle of a wipe, a flash or a zoom transition, often as one hard cut. Its other frames change
far faster than the shot beside them, so a transition grows on each side until the shot has settled. But a step that
stands out from these is a hard cut into fast motion, and keeps its place.
"""

from dataclasses import replace

import cv2
import numpy as np

from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import luma, plain_steps

_MAX_GROWTH_S = 0.8  # what lasts longer is motion in the shot
_SHOT_S = 1.5  # beside a transition, in which the shot's usual step is measured
_MIN_FRAMES = 10
_UNSETTLED, _NOISE = 1.8, 0.4  # a step belongs to the transition above this many usual steps plus grey levels
_EFFECT, _EFFECT_LEVELS = 4.0, 6.0  # likewise, the step beside a hard cut that shows it to be more than one
_EFFECT_AREA = 0.3  # fraction of the frame that such an effect changes; an animated title changes less
_BLURRED = 0.75  # the most of a shot's detail that a whip or a zoom leaves beside the cut
_DETAIL_NOISE = 0.2  # grey levels between neighbouring pixels
_BLENDED = 0.4  # cosine of two consecutive changes, above which the frame between them mixes both shots
_STANDS_OUT = 1.5  # the step of a hard cut over the largest unsettled one beside it
_BLENDED_FRAMES = 2  # so few are left out beside any cut
_TAIL_FRAMES = 6  # a gradual transition grows by these, or by half its length; what lasts longer may be motion
_UNSETTLED_CONFIDENCE = 0.4


def widened(thumbs: np.ndarray, found: list[Transition], rate_fps: float) -> tuple[list[Transition], list[Transition]]:
    """Transitions among thumbs (N, THUMB_BYTES), in order and apart, each with the unsettled frames beside it.

    Those that may be motion in the shot are returned apart, as candidates, which a job trims.
    """
    shot = round(_SHOT_S * rate_fps)
    wider, candidates = list[Transition](), list[Transition]()
    for k, each in enumerate(found):
        before = thumbs[wider[-1].end if wider else 0 : each.start + 1][::-1]
        after = thumbs[each.end - 1 : found[k + 1].start if k + 1 < len(found) else None]
        left, right = (_unsettled(side[:shot], each.kind == "hard", rate_fps) for side in (before, after))
        grown = replace(each, kind="gradual", start=each.start - left, end=each.end + right)
        if each.kind == "gradual":
            most = max(_TAIL_FRAMES, (each.end - each.start) // 2)
            left, right = (count if count <= most else 0 for count in (left, right))
        elif left + right > _BLENDED_FRAMES and _stands_out(thumbs, each.start, grown):
            left = right = 0
        start, end = each.start - left, each.end + right
        if start < end:
            each = Transition("gradual", start, end, each.probability)
        wider.append(each)
        candidates += remains(grown, [each])
    return wider, candidates


def remains(effect: Transition, found: list[Transition]) -> list[Transition]:
    """The frames of an effect that these transitions, in order, leave in the shots, as candidates that a job trims."""
    edges = [effect.start, *(edge for each in found for edge in (each.start, each.end)), effect.end]
    parts = zip(edges[::2], edges[1::2], strict=True)
    return [Transition("gradual", start, end, _UNSETTLED_CONFIDENCE) for start, end in parts if start < end]


def _detail(thumbs: np.ndarray) -> np.ndarray:
    """(N, 2) mean difference of neighbouring pixels across and down. A whip smears the image in one direction only."""
    light = luma(thumbs)
    neighbours = (light[:, :, 1:], light[:, :, :-1]), (light[:, 1:], light[:, :-1])
    differences = (cv2.absdiff(*(each.reshape(len(light), -1) for each in pair)) for pair in neighbours)
    return np.hstack([cv2.reduce(each, 1, cv2.REDUCE_AVG, dtype=cv2.CV_32F) for each in differences]) + _DETAIL_NOISE


def _stands_out(thumbs: np.ndarray, cut: int, around: Transition) -> bool:
    steps, at = plain_steps(thumbs[around.start - 1 : around.end + 1]), cut - around.start
    return bool(steps[at] > _STANDS_OUT * np.delete(steps, at).max())


def _unsettled(side: np.ndarray, hard: bool, rate_fps: float) -> int:
    """How many frames of a shot belong to a transition. `side` leads away from it, from one frame outside the shot."""
    short = len(side) < _MIN_FRAMES
    if len(side) < 4 or (hard and short):
        return 0
    steps, light = plain_steps(side[1:]), luma(side).astype(np.float32)
    bridged = steps if short else np.maximum(steps[:-1], steps[1:])  # over a repeated frame
    usual = steps[-1] if short else np.median(bridged[len(bridged) // 3 :])
    count = int(np.argmax(bridged <= _UNSETTLED * usual + _NOISE))
    if count > _MAX_GROWTH_S * rate_fps:
        return 0
    area = (np.abs(light[1 + count] - light[1]) > _EFFECT_LEVELS).mean()
    if not hard or (bridged[0] >= _EFFECT * usual + _EFFECT_LEVELS and area >= _EFFECT_AREA):
        return count
    first, settled = _detail(side[[1, 1 + count]])
    if area >= _EFFECT_AREA and (first < _BLURRED * settled).any():
        return count
    into, onward = np.diff(light[:3], axis=0).reshape(2, -1)
    blended = into @ onward > _BLENDED * np.linalg.norm(into) * np.linalg.norm(onward)
    return count if blended and steps[0] > _EFFECT_LEVELS else 0

"""Fades to and from black or white beside a transition or an end of the video, found by their brightness.

The networks often see only the hard cut that follows a fade out. And where they see a fade, they only guess its ends.
"""

from dataclasses import replace

import numpy as np

from curation.cuts.cascade._extent import remains
from curation.cuts.cascade.judge import Transition
from curation.cuts.pairs import halved

_BLACK, _WHITE = 16, 235  # luma
_LONGEST_S = 3.0
_MIN_LEVELS = 8.0  # by which a fade changes the mean brightness
_FADED = 0.6  # the most that it leaves of a shot's contrast, and of its distance from black or white
_NEARLY_BLANK = 0.35  # likewise without a hard cut to end it; more is a change of light, or a dissolve
_SETTLED = 0.25  # fraction of its mean speed at which it has ended
_MIN_FRAMES = 3
_SAME = 0.5  # correlation of its middle and its end; a pan from a dark wall has less


def with_fades(
    thumbs: np.ndarray, found: list[Transition], rate_fps: float
) -> tuple[list[Transition], list[Transition]]:
    """Transitions among thumbs (N, THUMB_BYTES), in order and apart, the gradual ones with the whole of their fades.

    Fades beside a hard cut or an end of the thumbs are returned apart, as candidates, which a job trims.
    """
    light = halved(thumbs).reshape(len(thumbs), -1)
    longest = round(_LONGEST_S * rate_fps)
    every = [Transition("hard", 0, 0, 1.0), *found, Transition("hard", len(light), len(light), 1.0)]
    grown, candidates = list[Transition](), list[Transition]()
    for k, each in enumerate(every):
        low = grown[-1].end if grown else 0
        high = every[min(k + 1, len(every) - 1)].start
        if each.kind == "hard":
            faded = _FADED if 0 < each.start < len(light) else _NEARLY_BLANK
            out, into = (
                _fade_in(side, longest, faded) for side in (light[low : each.start][::-1], light[each.end : high])
            )
            candidates += remains(replace(each, start=each.start - out, end=each.end + into), [each])
        else:
            blank = each.start + int(light[each.start : each.end].std(1).argmin())
            if out := _fade_in(light[low : blank + 1][::-1], longest, _NEARLY_BLANK):
                each = replace(each, start=min(each.start, blank + 1 - out), exact_start=True)
            if into := _fade_in(light[blank:high], longest, _NEARLY_BLANK):
                each = replace(each, end=max(each.end, blank + into), exact_end=True)
        grown.append(each)
    return grown[1:-1], candidates


def _fade_in(light: np.ndarray, longest: int, faded: float) -> int:
    """How many of these frames (N, pixels) fade in from the first one; 0 if they do not."""
    light = light[: longest + longest // 3]
    if len(light) < 2 * _MIN_FRAMES:
        return 0
    levels = light.mean(1)
    gains = levels - _BLACK if levels[0] < (_BLACK + _WHITE) / 2 else _WHITE - levels
    frames = np.arange(1, len(light) - 1)[:longest]
    later = np.minimum(frames + np.maximum(_MIN_FRAMES, frames // 3), len(light) - 1)
    risen = gains[frames] - gains[0]
    speeds = (gains[later] - gains[frames]) / (later - frames)
    ends = frames[(risen >= _MIN_LEVELS) & (speeds < _SETTLED * risen / frames)]
    if not len(ends) or (end := int(ends[0])) < _MIN_FRAMES:
        return 0
    first, whole = light[0], light[end]
    middle = light[np.argmax(gains[: end + 1] >= (gains[0] + gains[end]) / 2)]
    is_faded = gains[0] <= faded * gains[end] and first.std() <= faded * whole.std()
    return end if is_faded and np.cov(middle, whole)[0, 1] >= _SAME * middle.std() * whole.std() else 0

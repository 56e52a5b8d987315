"""Frames that a job leaves out beside the detected transitions, because a clip must be one shot.

Chosen on the tuning part of tests/benchmarks/clean_clips/clean.py; shot_detection/cut_rules.py measures what they gain.
"""

import itertools
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from numpy.typing import NDArray

from curation.cuts.cut import MIN_CONFIDENCE, Cut
from curation.video.info import VideoInfo

# The faint ends of a gradual transition escape the detector, and the trim of a clip's ends. A margin is a fraction of
# its length, and at least some frames, or half of a shorter one.
_WIDE, _NARROW = (0.25, 3), (0.15, 2)
_LIKELY = 0.4  # of the confidence that a cut needs; about half of such candidates are cuts


def cuts_for_job(
    info: VideoInfo, cuts: Sequence[Cut], candidates: Sequence[Cut], min_s: float, min_confidence: float
) -> list[Cut]:
    """Return the cuts of a video with their margins, and after them the candidates at which a job splits."""
    # In a recording that begins between keyframes, the decoder recovers with a jump at the first one.
    first_keyframes = {start + int(info.keyframe[start:].argmax()) for start in info.breaks}
    candidates = [each for each in candidates if each.kind != "hard" or each.end_frame not in first_keyframes]
    return with_margins(cuts, candidates, info.frames, float(info.nominal_rate), min_s, info.breaks, min_confidence)


def with_margins(
    cuts: Sequence[Cut],
    candidates: Sequence[Cut],
    frames: int,
    rate_fps: float,
    min_s: float,
    breaks: Sequence[int] = (),
    min_confidence: float = MIN_CONFIDENCE,
) -> list[Cut]:
    """The cuts, with gradual ones widened, and the candidates that a clip should not hold.

    A likely one splits the shot. If it is no cut, little is lost; if it is one, `continuity` would have dropped the
    clip. Every shot keeps a part of `min_s`.
    `breaks`: frames at which a shot begins for another reason, such as a gap.
    """
    wider = _with_tails(cuts, frames, min_s * rate_fps)
    edges = [(cut.start_frame, cut.end_frame) for cut in wider] + [(frame, frame) for frame in breaks]
    edges = [(0, 0), *sorted(edges), (frames, frames)]
    likely = [each for each in candidates if each.confidence >= _LIKELY * min_confidence]
    likely.sort(key=lambda each: -each.confidence)
    shots = [(start, end) for (_, start), (end, _) in itertools.pairwise(edges)]
    while shots:
        first, last = shots.pop()
        for each in likely:
            is_inside = first < each.end_frame and each.start_frame < last
            if is_inside and max(each.start_frame - first, last - each.end_frame) > min_s * rate_fps:
                start, end = max(first, each.start_frame), min(last, each.end_frame)  # the next shot decides for itself
                wider.append(replace(each, start_frame=start, end_frame=end))
                shots += [(first, start), (end, last)]
                break
    return wider


def _with_tails(cuts: Sequence[Cut], frames: int, shortest: float) -> list[Cut]:
    """Return the cuts with wide margins, but with narrow ones beside a shot that only then has `shortest` frames."""
    wide, narrow = ([_widened(cut, frames, *margin) for cut in cuts] for margin in (_WIDE, _NARROW))

    def lengths(between: list[Cut]) -> NDArray[np.int64]:
        return np.subtract([*(cut.start_frame for cut in between), frames], [0, *(cut.end_frame for cut in between)])

    for shot in np.flatnonzero((lengths(wide) < shortest) & (lengths(narrow) >= shortest)).tolist():
        if shot > 0:
            wide[shot - 1] = replace(wide[shot - 1], end_frame=narrow[shot - 1].end_frame)
        if shot < len(cuts):
            wide[shot] = replace(wide[shot], start_frame=narrow[shot].start_frame)
    return wide


def _widened(cut: Cut, frames: int, fraction: float, least: int) -> Cut:
    length = cut.end_frame - cut.start_frame
    tail = max(round(fraction * length), min(least, length // 2))
    start = cut.start_frame if cut.exact_start else max(0, cut.start_frame - tail)
    end = cut.end_frame if cut.exact_end else min(frames, cut.end_frame + tail)
    return replace(cut, start_frame=start, end_frame=end)

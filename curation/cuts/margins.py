"""Frames that a job leaves out beside the detected transitions, because a clip must be one shot.

Chosen on the tuning part of tests/benchmarks/clean.py.
"""

import itertools
from collections.abc import Sequence
from dataclasses import replace

from curation.cuts.cut import Cut

_TAIL = 0.15  # of a gradual transition's length: its faint ends escape the detector
_DOUBTFUL = 0.1  # confidence of a rejected candidate
_TRIM_S = 1.2  # of a shot, at either end


def with_margins(
    cuts: Sequence[Cut],
    candidates: Sequence[Cut],
    frames: int,
    rate_fps: float,
    min_s: float,
    breaks: Sequence[int] = (),
) -> list[Cut]:
    """The cuts, with gradual ones widened, and the ends of shots that hold a doubtful candidate as transitions.

    Trimming such an end saves the clip, which `continuity` would drop. No shot is trimmed below `min_s`.
    `breaks`: frames at which a shot begins for another reason, such as a gap.
    """
    wider = [_widened(cut, frames) for cut in cuts]
    edges = [(cut.start_frame, cut.end_frame) for cut in wider] + [(frame, frame) for frame in breaks]
    edges = [(0, 0), *sorted(edges), (frames, frames)]
    doubtful = sorted((each for each in candidates if each.confidence >= _DOUBTFUL), key=lambda each: -each.confidence)
    for (_, start), (end, _) in itertools.pairwise(edges):
        first, last = start, end
        for each in doubtful:
            if not (first < each.end_frame and each.start_frame < last):
                continue
            if each.end_frame - start <= _TRIM_S * rate_fps and last - each.end_frame > min_s * rate_fps:
                wider.append(replace(each, kind="gradual", start_frame=first))
                first = each.end_frame
            elif end - each.start_frame <= _TRIM_S * rate_fps and each.start_frame - first > min_s * rate_fps:
                wider.append(replace(each, kind="gradual", end_frame=last))
                last = each.start_frame
    return wider


def _widened(cut: Cut, frames: int) -> Cut:
    tail = round(_TAIL * (cut.end_frame - cut.start_frame))
    return replace(cut, start_frame=max(0, cut.start_frame - tail), end_frame=min(frames, cut.end_frame + tail))

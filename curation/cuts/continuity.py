"""The score `continuity`: 1 minus the confidence of the strongest sign of a transition inside a clip.

A candidate too weak to split a shot is still a reason to prefer other clips.
"""

import math
from collections.abc import Sequence

from curation.cuts.cascade.detector import LearnedDetector
from curation.cuts.cut import Cut, CutDetector
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo


def continuity(
    candidates: Sequence[tuple[int, int, float]], start_frame: int = -1, end_frame: float = math.inf
) -> float:
    """Of the frames [start_frame, end_frame) of a clip with these `Evidence.candidates`."""
    inside = (confidence for start, end, confidence in candidates if start_frame < end and start < end_frame)
    return round(1.0 - max(inside, default=0.0), 3)


def cuts_and_candidates(
    detector: CutDetector, info: VideoInfo, frames: FilmFrames
) -> tuple[list[Cut], list[Cut] | None]:
    """A detector's cuts, and the candidates that it rejected; None where it does not tell them."""
    if isinstance(detector, LearnedDetector):
        return detector.cuts_and_candidates(info, frames)
    return detector.detect(info, frames), None


def possible_cuts(frames: FilmFrames) -> list[tuple[int, int, float]]:
    """Return every sign of a transition in a stored clip, which is decoded for it. Raises CannotDecode."""
    cuts, rejected = LearnedDetector().cuts_and_candidates(frames.info, frames)
    inside = (cut for cut in cuts + rejected if cut.end_frame > 0 and cut.start_frame < frames.info.frames)
    return [(cut.start_frame, cut.end_frame, cut.confidence) for cut in inside]

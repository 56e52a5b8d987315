"""The score `continuity`: 1 minus the confidence of the strongest sign of a transition inside a clip.

A candidate too weak to split a shot is still a reason to prefer other clips.
"""

from collections.abc import Sequence

from curation.cuts.cascade.detector import LearnedDetector
from curation.cuts.cut import Cut, CutDetector
from curation.video.clip_frames import probed
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo


def continuity(candidates: Sequence[Cut], start_frame: int, end_frame: int) -> float:
    """Of the frames [start_frame, end_frame) of a video with these candidates."""
    inside = (each.confidence for each in candidates if start_frame < each.end_frame and each.start_frame < end_frame)
    return round(1.0 - max(inside, default=0.0), 3)


def cuts_and_candidates(
    detector: CutDetector, info: VideoInfo, frames: FilmFrames
) -> tuple[list[Cut], list[Cut] | None]:
    """A detector's cuts, and the candidates that it rejected; None where it does not tell them."""
    if isinstance(detector, LearnedDetector):
        return detector.cuts_and_candidates(info, frames)
    return detector.detect(info, frames), None


def continuity_of_file(data: bytes | memoryview) -> float:
    """Of a clip's MP4 file, which is decoded for it. Raises CannotDecode."""
    with probed(data) as info:
        return continuity(possible_cuts(info), 0, info.frames)


def possible_cuts(info: VideoInfo) -> list[Cut]:
    """Every sign of a transition in a stored clip, which is decoded for it. Raises CannotDecode."""
    cuts, rejected = LearnedDetector().cuts_and_candidates(info)
    return cuts + rejected

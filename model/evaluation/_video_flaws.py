"""What curation is meant to change in a model's videos, measured by the scorers that curated its clips."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
from scipy.stats import wasserstein_distance

from curation.cuts.cascade.detector import LearnedDetector
from curation.scorers.motion.coarse_flow import FLOW_SHORT_SIDE_PX, PAIR_S, CoarseMotion, scaled_size
from curation.scorers.overlays.bars import inside_bars
from curation.video.probe import probe
from model.evaluation.videos import find_videos, first_frames

_STATIC_MOTION = 0.1  # about twice `motion.coarse` of the paper's example of a static clip


@dataclass(frozen=True)
class Flaws:
    """Of one video."""

    motion: float
    """As version 1 of the score `motion.coarse`, which is the paper's and underrates fast motion."""
    cuts: bool
    bars: bool


def find_flaws(path: Path, fps: float) -> Flaws:
    """Of a video file with at least two frames."""
    frames = first_frames(find_videos([str(path)])[0], None).pixels
    luma = np.stack([cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in frames])
    return Flaws(
        motion=_motion(luma, fps),
        cuts=_has_cut(path),
        bars=inside_bars(luma).area < luma[0].size,
    )


def flawed_fractions(videos: Sequence[Flaws]) -> dict[str, float]:
    """The fractions of videos that are static, that hold a cut and that have bars."""
    return {
        "static": float(np.mean([video.motion < _STATIC_MOTION for video in videos])),
        "cuts": float(np.mean([video.cuts for video in videos])),
        "bars": float(np.mean([video.bars for video in videos])),
    }


def motion_distance(first: Sequence[Flaws], second: Sequence[Flaws]) -> float:
    """Earth mover's distance between the motion of two sets of videos: 1 if one set moves twice as much.

    On a log scale, so that a few fast videos do not outweigh the rest. The offset keeps static videos close together.
    """
    scales = [np.log2([video.motion + _STATIC_MOTION for video in videos]) for videos in (first, second)]
    return float(wasserstein_distance(*scales))


def _has_cut(path: Path) -> bool:
    """A transition over all frames does not count: with no shot beside it, the detector cannot tell it from motion."""
    info = probe(path)
    return any(cut.end_frame - cut.start_frame < info.frames for cut in LearnedDetector().detect(info))


def _motion(luma: np.ndarray, fps: float) -> float:
    """Flow at 2 fps, or from the first frame to the last in a shorter video. Tiny frames are enlarged for it."""
    step = int(np.clip(round(PAIR_S * fps), 1, len(luma) - 1))
    numbers = np.arange(0, len(luma), step)
    frames = luma[numbers]
    if min(frames.shape[1:]) < FLOW_SHORT_SIDE_PX:
        size = scaled_size(frames.shape[1], frames.shape[2], FLOW_SHORT_SIDE_PX)
        frames = np.stack([cv2.resize(frame, size, interpolation=cv2.INTER_CUBIC) for frame in frames])
    return CoarseMotion().measure(frames, numbers / fps)["score"]

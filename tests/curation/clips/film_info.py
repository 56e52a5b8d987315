"""What is known of a film that is nowhere: its times and key frames."""

from fractions import Fraction

import numpy as np

from curation.video.info import VideoInfo


def film(steps: list[int], keys: list[int], *, rank: list[int] | None = None, start: int = 0) -> VideoInfo:
    """A film of frames lasting `steps` ms. VP9, so that every key frame counts without reading packets."""
    pts = start + np.concatenate([[0], np.cumsum(steps)[:-1]]).astype(np.int64)
    keyframe = np.zeros(len(steps), dtype=bool)
    keyframe[keys] = True
    return VideoInfo(
        path="synthetic",
        container="matroska",
        codec="vp9",
        profile="",
        pixel_format="yuv420p",
        bit_depth=8,
        width=64,
        height=48,
        rotation=0,
        sample_aspect_ratio=Fraction(1),
        color_range="tv",
        color_space="1",
        time_base=Fraction(1, 1000),
        nominal_rate=Fraction(25),
        pts=pts,
        packet_size=np.ones(len(steps), dtype=np.int64),
        keyframe=keyframe,
        decode_rank=np.arange(len(steps)) if rank is None else np.array(rank),
        end_pts=int(pts[-1]) + steps[-1],
        audio=None,
    )


def is_vfr(info: VideoInfo) -> bool:
    """Whether frame durations differ by more than the rounding of the time base."""
    steps = np.diff(info.exact.pts)
    return info.frames >= 3 and bool(steps.max() - steps.min() > max(1.0, 0.02 * float(np.median(steps))))


def start_s(info: VideoInfo) -> float:
    """The first frame's time in the container's clock."""
    return float(int(info.pts[0]) * info.time_base)

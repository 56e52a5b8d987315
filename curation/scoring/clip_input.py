"""What a scorer is shown of a clip: frames from the shared decode where they do, else decoded from the clip's file."""

from dataclasses import replace

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotDecode
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.scorer import KEY_FRAMES, SMALL_FRAMES, ClipInput, Frames, LumaFrames, covers
from curation.video.clip_frames import sample_luma

TimedFrames = tuple[NDArray[np.uint8], NDArray[np.float64]]


def clip_input(clip: FinishedClip, wanted: Frames | None, *, needs_luma: bool = False, threads: int = 1) -> ClipInput:
    """Raises CannotDecode."""
    luma = (clip.luma or LumaFrames(*sample_luma(clip.data))) if needs_luma else None
    given = ClipInput(np.zeros((0, 0, 0, 3), np.uint8), np.zeros(0), clip.data, dict(clip.row), luma, clip.source)
    if wanted is None:
        return given
    frames, times = _shared_frames(clip, wanted) or given.sample(wanted, threads)
    return replace(given, frames=frames, times=times)


def _shared_frames(clip: FinishedClip, wanted: Frames) -> TimedFrames | None:
    """None if the frames that travel with the clip are not the wanted ones."""
    row = clip.row
    if covers(KEY_FRAMES, wanted):
        if not clip.frames:
            raise CannotDecode("no_frames", "no frame was decoded")
        last_s = row.get("duration_s", 0.0) * (1 - 1 / (row.get("frames") or 1))
        return _reduced(np.stack(clip.frames), wanted.short_side), np.linspace(0, last_s, len(clip.frames))
    if covers(SMALL_FRAMES, wanted) and clip.small is not None:
        frames, times = clip.small
        largest = min(row.get(side) or wanted.short_side for side in ("width", "height"))
        if not len(frames) or min(frames.shape[1:3]) >= min(wanted.short_side, largest) - 1:  # sizes are even
            return _reduced(frames, wanted.short_side), times
    return None


def _reduced(frames: NDArray[np.uint8], short_side: int) -> NDArray[np.uint8]:
    if not len(frames) or min(frames.shape[1:3]) <= short_side:
        return frames
    scale = short_side / min(frames.shape[1:3])
    size = round(frames.shape[2] * scale), round(frames.shape[1] * scale)
    return np.stack([cv2.resize(frame, size, interpolation=cv2.INTER_AREA) for frame in frames])

"""The frames that travel with a cropped clip: as large as if the clip had never had anything outside its crop."""

from contextlib import suppress

import cv2
import numpy as np

from curation.clips.clean_range import CleanRange
from curation.clips.delivery import Box
from curation.errors import CannotDecode
from curation.scoring.finished_clip import Cropped, FinishedClip
from curation.scoring.scorer import KEY_FRAMES, SMALL_FRAMES
from curation.video.clip_frames import sample_part

_SAME_TIME_S = 1e-4


def cropped_frames(clip: FinishedClip, box: Box, *, key_frames: bool, trim: CleanRange | None = None) -> Cropped:
    """The clip's 2 fps frames inside the box and the range, and with `key_frames` its first, middle and last one.

    What cannot be made here is left out. A scorer that wants it then decodes the clip, and records why that fails.
    """
    cropped = Cropped(box, small=_small_frames(clip, box), trim=trim)
    if trim and cropped.small:
        frames, times = cropped.small
        is_inside = (times > trim.start_s - _SAME_TIME_S) & (times < trim.end_s - _SAME_TIME_S)
        cropped.small = frames[is_inside], times[is_inside]
    if key_frames:
        with suppress(CannotDecode):
            cropped.frames = _key_frames(clip, box, trim)
    return cropped


def _key_frames(clip: FinishedClip, box: Box, trim: CleanRange | None) -> list[np.ndarray]:
    size = clip.row["width"], clip.row["height"]
    is_small = clip.frames and clip.frames[0].shape[1::-1] == size  # then the shared decode has every pixel
    if is_small and not trim:
        return [box.cut(frame, size) for frame in clip.frames]
    span = slice(trim.start, trim.end) if trim else None
    return list(sample_part(clip.data, None, KEY_FRAMES.short_side, box.cut, span=span)[0])


def _small_frames(clip: FinishedClip, box: Box) -> tuple[np.ndarray, np.ndarray] | None:
    """Without another decode, which would double the cost of a job that has no models."""
    if clip.small is None or not len(clip.small[0]):
        return None
    frames, times = clip.small
    size = clip.row["width"], clip.row["height"]
    if box.size == size:
        return clip.small
    if frames[0].shape[1::-1] == size:
        return np.stack([box.cut(frame, size) for frame in frames]), times
    if clip.luma is None or len(clip.luma.frames) != len(frames):  # of a long clip, luma has fewer frames
        return None
    scale = min(1.0, SMALL_FRAMES.short_side / min(box.size))
    larger, part = _scaled(size, scale), _scaled(box.size, scale)
    enlarged = (_enlarged(frame, luma, larger) for frame, luma in zip(frames, clip.luma.frames, strict=True))
    return np.stack([cv2.resize(box.cut(frame, size), part) for frame in enlarged]), times  # the cut rounds inward


def _scaled(size: tuple[int, int], scale: float) -> tuple[int, int]:
    return round(size[0] * scale), round(size[1] * scale)


def _enlarged(frame: np.ndarray, luma: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """A small RGB frame at a larger size, with the detail of its luma frame. Colour stays coarser, as in 4:2:0."""
    coarse = cv2.resize(cv2.resize(luma, frame.shape[1::-1], interpolation=cv2.INTER_AREA), size)
    detail = cv2.subtract(cv2.resize(luma, size), coarse, dtype=cv2.CV_16S)
    return np.asarray(cv2.add(cv2.resize(frame, size), cv2.merge([detail] * 3), dtype=cv2.CV_8U))

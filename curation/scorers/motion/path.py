"""The camera's path through a clip, estimated once from the background.

The scores `shake` and `camera` follow from it, and what it leaves unexplained is `motion.subject`.
"""

from dataclasses import dataclass
from typing import NamedTuple

import cv2
import numpy as np

from curation.scorers.motion._background import detail, stretch_of
from curation.scorers.motion.coarse_flow import FIELD_SHORT_SIDE_PX, PAIR_S

_TRACKED_FPS = 15
_SHORT_STEPS = 2  # where no background lasts for half a second, as under a violent shake, it is sought in so many steps
_MOSTLY = 0.5
_MIN_SHAKE_STEPS = 5
_SMOOTH_S = 0.15
_FAST_PAN = 50.0  # percent of the frame in a second; the shaky tuning clips above the limit of `clean` have up to 41
_PAN_S = 0.4  # over which a pan keeps its direction, and shake does not


class Step(NamedTuple):
    """The motion in about half a second, with the attributes of `Stretch`; `camera` is (4,)."""

    camera: np.ndarray
    gradient: np.ndarray
    votes: np.ndarray


@dataclass(frozen=True)
class CameraPath:
    """The motion in each of S steps between tracked frames. Make it with `camera_path`.

    The arrays have a row for each step, with the attributes of `Stretch` in _background.py.
    """

    _camera: np.ndarray
    _gradient: np.ndarray
    _votes: np.ndarray
    _subject: np.ndarray
    _is_compact: np.ndarray
    _gaps_s: np.ndarray
    _size: tuple[int, int]

    def shake(self) -> float:
        """Return the median distance of the camera from its smoothed path, in percent of the frame.

        A camera that follows fast action is never even, so in a fast pan the distance counts relative to its speed.
        """
        sure = np.flatnonzero(self._is_known)
        if len(sure) < _MIN_SHAKE_STEPS:
            return 0.0
        every, fps = np.arange(len(self._camera)), 1 / self._gaps_s.mean()
        shifts = np.column_stack([np.interp(every, sure, axis) for axis in self._camera[sure, :2].T])
        shifts *= 100 * min(self._size) / np.array(self._size)
        jitter = (shifts - _smoothed(shifts, _SMOOTH_S * fps)).cumsum(axis=0)
        jitter -= _smoothed(jitter, _SMOOTH_S * fps)
        pan_speed = fps * np.median(np.linalg.norm(_smoothed(shifts, _PAN_S * fps), axis=1))
        return float(np.median(np.linalg.norm(jitter, axis=1)) / max(1, pan_speed / _FAST_PAN))

    def subject_speed(self) -> float:
        """Return how fast the subject moves against the background, in the unit of `motion.coarse`.

        Where no background can be followed, as in a tape's snow, nothing counts.
        """
        return float(np.nansum(self._subject) / self._gaps_s.sum() * FIELD_SHORT_SIDE_PX * PAIR_S)

    def half_seconds(self) -> tuple[list[Step], np.ndarray]:
        """Return the motion at about 2 fps, as the network behind `camera` takes it, and each step's seconds."""
        count = np.clip(round(self._gaps_s.sum() / PAIR_S), 1, len(self._gaps_s))
        steps, gaps_s, is_sure = [], [], self._is_known & ~self._is_compact
        if is_sure.mean() < _MOSTLY:  # then the compact background is no passing subject, but all that there is
            is_sure = self._is_known
        for part in np.array_split(np.arange(len(self._gaps_s)), count):
            camera = gradient = np.full(4, np.nan)
            if len(sure := part[is_sure[part]]):
                camera, gradient = (len(part) * each[sure].mean(axis=0) for each in (self._camera, self._gradient))
            steps.append(Step(camera, gradient, self._votes[part].mean(axis=0)))
            gaps_s.append(self._gaps_s[part].sum())
        return steps, np.array(gaps_s)

    @property
    def _is_known(self) -> np.ndarray:
        return np.asarray(np.isfinite(self._subject))


def camera_path(frames: np.ndarray, times_s: np.ndarray) -> CameraPath:
    """Estimate the path through two or more gray frames (N, H, W), which are shown at these times.

    The frames must not repeat, and should have about 128x72 pixels.
    """
    rate_fps = (len(frames) - 1) / (times_s[-1] - times_s[0])
    stride = int(np.clip(round(rate_fps / _TRACKED_FPS), 1, len(frames) - 1))
    details = [detail(frame) for frame in frames[::stride]]
    most_steps = max(1, round(PAIR_S * rate_fps / stride))
    stretches, at = [], 0
    while at < len(details) - 1:
        stretch = stretch_of(details[at : at + most_steps + 1])
        if np.isnan(stretch.subject) and len(stretch.camera) > _SHORT_STEPS:
            stretch = stretch_of(details[at : at + _SHORT_STEPS + 1])
        stretches.append(stretch)
        at += len(stretch.camera)
    cameras, gradients, votes, subjects, are_compact = zip(*stretches, strict=True)
    counts = np.array([len(each) for each in cameras])
    height, width = frames[0].shape
    return CameraPath(
        np.concatenate(cameras),
        np.repeat(gradients / counts[:, None], counts, axis=0),
        np.repeat(votes, counts, axis=0),
        np.repeat(subjects, counts),
        np.repeat(are_compact, counts),
        np.diff(times_s[::stride]),
        (width, height),
    )


def _smoothed(values: np.ndarray, sigma_steps: float) -> np.ndarray:
    return cv2.GaussianBlur(values, (1, 0), sigmaX=1, sigmaY=sigma_steps)

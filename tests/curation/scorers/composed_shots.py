"""Shots whose camera path is known: a moving subject is pasted over a still scene, along which a camera moves."""

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

WIDTH, HEIGHT, RATE_FPS, FRAMES = 320, 180, 24, 60
_SCENE_HEIGHT = 2.2 * HEIGHT
_TIMES_S = (np.arange(FRAMES) - FRAMES / 2) / RATE_FPS


@dataclass(frozen=True)
class Subject:
    """RGB frames, and masks that are 255 inside the subject."""

    frames: Sequence[np.ndarray]
    masks: Sequence[np.ndarray]


def camera_path(label: str, rng: np.random.Generator) -> np.ndarray:
    """Return (FRAMES, 4) shifts in short sides, logarithms of the zoom, and turns in radians."""
    speeds = rng.choice([-1, 1], 4) * rng.uniform((0.06, 0.06, 0.05, 0.06), (0.4, 0.3, 0.18, 0.2))
    if label == "complex":
        speeds[1] = speeds[0] * rng.uniform(0.7, 1)
    kinds = {"static": [], "horizontal": [0], "vertical": [1], "zooming": [2], "rotating": [3], "complex": [0, 1]}
    return np.outer(_TIMES_S, speeds * np.isin(range(4), kinds[label]))


def shaken(path: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Return the path with vibrations of 2 to 5 Hz, by 3 % of the short side."""
    phases = 2 * np.pi * (np.outer(_TIMES_S, rng.uniform(2, 5, 2)) + rng.random(2))
    return path + np.pad(0.03 * np.sin(phases), ((0, 0), (0, 2)))


def composed(
    scene: np.ndarray, path: np.ndarray, subject: Subject | None, area: float, rng: np.random.Generator
) -> np.ndarray:
    """Return the RGB frames. The subject has this fraction of their area, and drifts through their middle."""
    scene = _scaled(scene, _SCENE_HEIGHT / len(scene))
    frames = np.stack([_view(scene, *place) for place in path])
    if subject is not None:
        # It moves with the camera's vibrations, but not with its steady moves: the camera follows it.
        vibration = (
            path[:, :2] - np.polynomial.polynomial.polyval(_TIMES_S, np.polyfit(_TIMES_S, path[:, :2], 1)[::-1]).T
        )
        velocity = rng.normal(0, (0.2, 0.08)) * rng.choice([0.2, 1])
        _paste(subject, frames, area, HEIGHT * (np.outer(_TIMES_S, velocity) + vibration))
    return frames


def _view(scene: np.ndarray, right: float, down: float, zoom: float, turn: float) -> np.ndarray:
    centre = np.array(scene.shape[1::-1]) / 2
    warp = cv2.getRotationMatrix2D(centre, np.degrees(turn), np.exp(zoom))
    warp[:, 2] += (WIDTH / 2 + right * HEIGHT, HEIGHT / 2 + down * HEIGHT) - centre
    return cv2.warpAffine(scene, warp, (WIDTH, HEIGHT), borderMode=cv2.BORDER_REFLECT)


def _paste(subject: Subject, frames: np.ndarray, area: float, offsets_px: np.ndarray) -> None:
    count = len(subject.frames)
    order = np.pad(np.arange(count), (0, max(0, FRAMES - count)), "reflect")[:FRAMES]
    moments = [cv2.moments(subject.masks[number], binaryImage=True) for number in order]
    sizes, *sums = (np.array([each[name] for each in moments]) for name in ("m00", "m10", "m01"))
    # Its centre and size are smoothed, so that it keeps its own jolts.
    sizes, x, y = cv2.GaussianBlur(np.stack([sizes, *sums], 1), (1, 0), sigmaX=1, sigmaY=4).T
    scales = np.sqrt(area * WIDTH * HEIGHT / sizes)
    corners = np.array([WIDTH, HEIGHT]) / 2 + offsets_px - np.stack([x, y], 1) * (scales / sizes)[:, None]
    for frame, number, scale, corner in zip(frames, order, scales, corners, strict=True):
        warp = np.column_stack([scale * np.eye(2), corner])
        image, mask = (cv2.warpAffine(each[number], warp, (WIDTH, HEIGHT)) for each in (subject.frames, subject.masks))
        np.copyto(frame, image, where=mask[..., None] > 127)


def _scaled(image: np.ndarray, scale: float) -> np.ndarray:
    return cv2.resize(image, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA if scale < 1 else cv2.INTER_CUBIC)

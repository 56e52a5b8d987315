"""Shots with known camera motion, made from real pictures of the packaged films."""

import cv2
import numpy as np

from curation.scorers.motion._camera_label import label_and_confidence
from curation.scorers.motion.path import CameraPath, camera_path
from tests.networks.camera.path import path_at_2_fps


def camera_move(
    picture: np.ndarray, transforms: list[np.ndarray], crop: float = 0.25, noise: float = 1.0
) -> np.ndarray:
    """Frames of a still picture under 2x3 pixel transforms, cropped so that no border shows, with sensor noise."""
    height, width = picture.shape[:2]
    dy, dx = int(height * crop), int(width * crop)
    generator = np.random.default_rng(0)
    frames = []
    for matrix in transforms:
        frame = cv2.warpAffine(picture, np.float32(matrix), (width, height), borderMode=cv2.BORDER_REFLECT)
        frame = frame[dy : height - dy, dx : width - dx]
        frames.append(np.clip(frame + generator.normal(0, noise, frame.shape), 0, 255).astype(np.uint8))
    return np.stack(frames)


def shifts(offsets: list[tuple[float, float]]) -> list[np.ndarray]:
    return [np.array([[1, 0, x], [0, 1, y]]) for x, y in offsets]


def times(count: int, gap_s: float = 0.5) -> np.ndarray:
    return np.arange(count) * gap_s


def path_of(frames: np.ndarray, rate_fps: float) -> CameraPath:
    return camera_path(frames, times(len(frames), 1 / rate_fps))


def tracked_label(frames: np.ndarray, times_s: np.ndarray) -> str:
    """The `camera` label from frames at 2 fps alone."""
    return label_and_confidence(path_at_2_fps(frames, times_s))[0]

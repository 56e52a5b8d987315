"""Shots with known camera motion, made from real pictures of the packaged films."""

import cv2
import numpy as np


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

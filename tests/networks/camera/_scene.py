"""A camera move over real footage, with depth, moving subjects, overlays, blur and noise.

Each pair of frames is rendered alone, because it is tracked alone. So a pan of any length needs no wider image.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from tests.networks.camera._moves import Move
from tests.networks.camera.path import SHORT_SIDE_PX

Shot = np.ndarray
"""(N, H, W) grey frames at 2 fps from a fixed camera, or a single frame."""

_SIZES = ((228, SHORT_SIDE_PX), (170, SHORT_SIDE_PX), (SHORT_SIDE_PX, 228))
_SIZE_PRIOR = (0.65, 0.15, 0.2)


@dataclass(frozen=True)
class _Subject:
    """Something before the scene. `mask` and `texture` have the frame's size; speeds are pixels per step."""

    mask: np.ndarray
    texture: np.ndarray
    is_followed: bool
    velocity: np.ndarray
    restlessness: float


class Scene:
    """A random scene from these shots."""

    def __init__(self, shots: Sequence[Shot], rng: np.random.Generator) -> None:
        self._rng, self._shots = rng, shots
        self._width, self._height = _SIZES[rng.choice(len(_SIZES), p=_SIZE_PRIOR)]
        self._y, self._x = np.mgrid[: self._height, : self._width].astype(np.float32)
        self._shot = self._random_shot()
        self._nearness = self._random_nearness()
        self._subjects = [self._random_subject() for _ in range(rng.choice(4, p=(0.4, 0.42, 0.13, 0.05)))]
        self._defocus_px = int(rng.integers(5, 40)) if self._subjects and rng.random() < 0.3 else 1
        self._overlay = self._random_overlay()
        self._contrast = rng.choice([1, 1, rng.uniform(0.2, 1)])
        self._noise = rng.uniform(0, 2)

    def pairs(self, move: Move) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """The frames before and after each step."""
        start = int(self._rng.integers(len(self._shot)))
        for number, (turn, travel) in enumerate(zip(move.turn, move.travel, strict=True)):
            at = (start + number) % max(1, len(self._shot) - 1)
            flow = self._flow(turn) + self._flow(travel) * self._nearness[..., None]
            before = self._background(at)
            after = self._warped(self._background(min(at + 1, len(self._shot) - 1)), flow)
            for subject in self._subjects:
                own = self._subject_flow(subject, flow)
                before += subject.mask * (subject.texture - before)
                after += self._warped(subject.mask, own) * (self._warped(subject.texture, own) - after)
            blur_px = 1 + int(np.abs(turn[:2]).max() * SHORT_SIDE_PX * self._rng.uniform(0, 0.1))
            yield self._finished(before, blur_px), self._finished(after, blur_px)

    def _background(self, at: int) -> np.ndarray:
        return cv2.blur(self._shot[at], (self._defocus_px, self._defocus_px)).astype(np.float32)

    def _random_shot(self) -> Shot:
        """A part of one, at the frame's size."""
        shot = self._shots[int(self._rng.integers(len(self._shots)))]
        scale = min(shot.shape[1] / self._height, shot.shape[2] / self._width) * self._rng.choice([1, 1, 0.8])
        height, width = int(scale * self._height), int(scale * self._width)
        top, left = self._rng.integers((shot.shape[1] - height + 1, shot.shape[2] - width + 1))
        parts = shot[:, top : top + height, left : left + width]
        return np.stack([cv2.resize(part, (self._width, self._height)) for part in parts])

    def _smooth(self, cells: int, channels: int = 1) -> np.ndarray:
        """Random values that change slowly over the frame."""
        coarse = self._rng.normal(0, 1, (cells, cells, channels)).astype(np.float32)
        return cv2.resize(coarse, (self._width, self._height))

    def _random_nearness(self) -> np.ndarray:
        """Inverse depth with a mean of 1: ground up to a horizon, perhaps walls, and layers that stand on it."""
        rng = self._rng
        ground = np.maximum(self._y / self._height - rng.uniform(-1, 0.6), 0)
        walls = rng.choice([0, 1]) * rng.random() * np.abs(self._x / self._width - rng.random())
        nearness = np.maximum(ground, walls) + rng.uniform(0.02, 0.4)
        for _ in range(rng.integers(3)):
            nearness = np.where(self._smooth(4) > 0.6, nearness.max() * rng.uniform(0.4, 1.3), nearness)
        scaled: np.ndarray = (nearness / nearness.mean()).astype(np.float32)
        return scaled

    def _random_subject(self) -> _Subject:
        rng = self._rng
        across = (self._x / self._width - rng.normal(0.5, 0.18)) / rng.uniform(0.07, 0.42)
        down = (self._y / self._height - rng.normal(0.62, 0.15)) / rng.uniform(0.15, 0.75)
        mask = np.clip(12 * (1 - np.hypot(across, down) + 0.15 * self._smooth(6)), 0, 1).astype(np.float32)
        velocity = rng.normal(0, (1, 0.4)) * rng.choice([0, 0, 2, 8])
        texture = self._random_shot()[0].astype(np.float32)
        return _Subject(mask, texture, rng.random() < 0.3, velocity, rng.lognormal(0.4, 0.9))

    def _random_overlay(self) -> np.ndarray:
        """Grey levels of bars and text; 0 where there are none."""
        rng, overlay = self._rng, np.zeros((self._height, self._width), np.uint8)
        if rng.random() < 0.12:
            bar = int(rng.uniform(0.05, 0.2) * self._height)
            overlay[:bar] = overlay[-bar:] = 1
        for _ in range(rng.choice(4, p=(0.6, 0.2, 0.1, 0.1))):
            text = "".join(map(chr, rng.integers(65, 91, rng.integers(3, 24))))
            place = int(rng.uniform(0, 0.6) * self._width), int(rng.choice([0.12, 0.8, 0.93]) * self._height)
            cv2.putText(overlay, text, place, cv2.FONT_HERSHEY_SIMPLEX, rng.uniform(0.25, 0.5), 255)
        return overlay

    def _flow(self, step: np.ndarray) -> np.ndarray:
        """(H, W, 2) in pixels."""
        right, down, zoom, turn = (step * SHORT_SIDE_PX).tolist()
        radius = float(np.hypot(self._width, self._height) / np.sqrt(12))
        x, y = (self._x - self._width / 2) / radius, (self._y - self._height / 2) / radius
        return np.dstack([right + zoom * x - turn * y, down + zoom * y + turn * x])

    def _subject_flow(self, subject: _Subject, scene: np.ndarray) -> np.ndarray:
        carried = 0 if subject.is_followed else scene[self._height * 2 // 3, self._width // 2] + subject.velocity
        effort = subject.restlessness * self._rng.lognormal(0, 0.7)
        lean = self._flow(self._rng.normal(0, effort / SHORT_SIDE_PX, 4) * (1, 0.7, 0.6, 0.4))
        flow: np.ndarray = np.asarray(carried, np.float32) + lean + self._smooth(7, 2) * np.float32(0.3 * effort)
        return flow

    def _warped(self, image: np.ndarray, flow: np.ndarray) -> np.ndarray:
        x, y = self._x - flow[..., 0], self._y - flow[..., 1]
        return cv2.remap(image, x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REFLECT)

    def _finished(self, image: np.ndarray, blur_px: int) -> np.ndarray:
        image = cv2.blur(image, (blur_px, blur_px)) * float(self._contrast * self._rng.normal(1, 0.01))
        image += self._noise * self._rng.standard_normal(image.shape, np.float32)
        return np.where(self._overlay > 0, self._overlay, cv2.convertScaleAbs(image))

"""The gradual transitions of composed videos.

Clock wipes, slices, squeezes and pixelation are left out on purpose: the benchmark `cut_sweep` measures with them how
the detector does on kinds that it has never seen.
"""

import cv2
import numpy as np

from curation.cuts.pairs import HEIGHT, WIDTH
from tests.networks.cuts.footage import Planes

_X, _Y = np.meshgrid(np.linspace(-1, 1, WIDTH), np.linspace(-1, 1, HEIGHT))


def mix(old: list[np.ndarray], new: Planes, rng: np.random.Generator) -> None:
    """Replace the first frames of a new shot by a random transition from these last frames of the old one."""
    frames = len(old[0])
    progress = np.arange(1, frames + 1, dtype=np.float32) / (frames + 1)
    if rng.random() < 0.3:
        progress = progress**2 * (3 - 2 * progress)
    effects = {_dissolve: 0.53, _wipe: 0.22, _push: 0.12, _zoom: 0.07, _blur: 0.06}
    effect = list(effects)[rng.choice(len(effects), p=list(effects.values()))]
    mixed = effect(_stacked(old), _stacked([plane[:frames] for plane in new]), progress, rng)
    new[0][:frames] = mixed[..., 0]
    for number in (1, 2):
        new[number][:frames] = mixed[:, ::2, ::2, number]


def _stacked(planes: list[np.ndarray]) -> np.ndarray:
    """Return the frames as (N, 36, 64, 3)."""
    luma, *chroma = planes
    return np.stack([luma, *(plane.repeat(2, 1).repeat(2, 2) for plane in chroma)], axis=-1)


def _dissolve(old: np.ndarray, new: np.ndarray, progress: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    weight = progress[:, None, None, None]
    if rng.random() < 0.15:  # in linear light, as on film
        return np.asarray(np.sqrt(old**2 + weight * (new**2 - old**2)))
    mixed: np.ndarray = old + weight * (new - old)
    if rng.random() < 0.12:  # with a glow
        mixed += 4 * weight * (1 - weight) * rng.uniform((0, -20, -20), (110, 20, 20))
    return mixed


def _wipe(old: np.ndarray, new: np.ndarray, progress: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    angle = rng.integers(4) * np.pi / 2 if rng.random() < 0.65 else rng.uniform(0, 2 * np.pi)
    line = np.cos(angle) * _X + np.sin(angle) * _Y
    x, y = _X, _Y
    if rng.random() < 0.3:
        x, y = _X + rng.uniform(-1, 1), _Y + rng.uniform(-1, 1)
    iris = np.hypot(x * rng.uniform(1, 1.8), y)
    box = np.maximum(np.abs(x), np.abs(y))
    patches = cv2.resize(rng.random(rng.integers(2, 9, 2)), (WIDTH, HEIGHT), interpolation=int(rng.integers(3)))
    order = rng.choice(np.stack([line, line, line, np.abs(line), iris, box, patches])) * rng.choice([-1, 1])
    order = (order - order.min()) / np.ptp(order)
    softness = rng.choice([0.02, rng.uniform(0.02, 0.6)])
    cover = np.clip((progress[:, None, None] * (1 + softness) - order) / softness, 0, 1)[..., None]
    mixed: np.ndarray = old + cover * (new - old)
    if rng.random() < 0.15:  # behind a coloured band
        mixed += np.minimum(12 * cover * (1 - cover), 1) * (rng.uniform((16, 80, 80), (235, 180, 180)) - mixed)
    return mixed


def _push(old: np.ndarray, new: np.ndarray, progress: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """One shot slides over the other, or both slide. A short push may be smeared like a whip pan."""
    turns = int(rng.choice([0, 0, 1, 2, 2, 3]))
    old, new = np.rot90(old, turns, (1, 2)), np.rot90(new, turns, (1, 2))
    old_moves, new_moves = rng.choice([(1, 1), (1, 1), (1, 1), (1, 0), (0, 1)])
    is_smeared = len(old) < 14 and rng.random() < 0.35
    side = old.shape[2]
    mixed = []
    for before, after, done in zip(old, new, progress.tolist(), strict=True):
        shift = round(done * side)
        left = before[:, shift:] if old_moves else before[:, : side - shift]
        right = after[:, :shift] if new_moves else after[:, side - shift :]
        smear_px = round(side * done * (1 - done)) if is_smeared else 0
        mixed.append(cv2.blur(np.hstack([left, right]), (1 + smear_px, 1)))
    return np.rot90(np.array(mixed), -turns, (1, 2))


def _zoom(old: np.ndarray, new: np.ndarray, progress: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """The old shot zooms or spins away, and the new one comes to rest."""
    zoom = rng.uniform(0.3, 2.5)
    spin_degrees = rng.choice([0, 0, rng.uniform(-120, 120)])
    for frames, away, direction in ((old, progress, 1), (new, 1 - progress, rng.choice([-0.4, 0, 1]))):
        for frame, strength in zip(frames, direction * np.minimum(2 * away, 1.2) ** 2, strict=True):
            matrix = cv2.getRotationMatrix2D((WIDTH / 2, HEIGHT / 2), spin_degrees * strength, np.exp(zoom * strength))
            frame[:] = cv2.warpAffine(frame, matrix, (WIDTH, HEIGHT), borderMode=cv2.BORDER_REFLECT)
    return _dissolve(old, new, _steeper(progress, rng), rng)


def _blur(old: np.ndarray, new: np.ndarray, progress: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    mixed = _dissolve(old, new, _steeper(progress, rng), rng)
    widest_px = rng.uniform(4, 30) * rng.choice([(1, 0), (1, 0), (0, 0.6), (0.5, 0.5)])
    for frame, done in zip(mixed, progress, strict=True):
        frame[:] = cv2.blur(frame, (1 + 2 * np.rint(min(done, 1 - done) * widest_px)).astype(int).tolist())
    return mixed


def _steeper(progress: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Under an effect, the shots may change over within a part of its time."""
    return np.asarray(np.clip(0.5 + (progress - 0.5) * float(rng.choice([1, 3, 100])), 0, 1))

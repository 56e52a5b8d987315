"""Graphics over a composed video: tickers, banners, titles, subtitles, logos and frames. They ignore its cuts."""

import string
from dataclasses import dataclass

import cv2
import numpy as np

from curation.cuts.pairs import HEIGHT, WIDTH
from tests.networks.cuts.footage import Planes

_FINE = 4  # text is drawn at this multiple of a thumb's size
_LETTERS = list(string.ascii_letters + 10 * " ")


@dataclass(frozen=True)
class _Box:
    """A rectangle in pixels of the chroma planes, which have 32x18."""

    top: int
    left: int
    height: int
    width: int

    def of(self, plane: np.ndarray) -> np.ndarray:
        """Return this part of all frames of a plane, as a view."""
        scale = 2 * plane.shape[1] // HEIGHT
        return plane[:, scale * self.top :, scale * self.left :][:, : scale * self.height, : scale * self.width]


def add_overlays(video: Planes, rng: np.random.Generator) -> None:
    """Draw a random choice of graphics over the video."""
    frames = len(video[0])
    always = slice(0, frames)

    def between(low: int, high: int) -> int:
        return int(rng.integers(low, high + 1))

    def sometime() -> slice:
        if rng.random() < 0.3:
            return always
        start = between(0, frames - 1)
        return slice(max(0, start - between(0, 60)), start + between(15, 120))

    if rng.random() < 0.55:  # a ticker
        height, margin = between(1, 4), between(0, 2)
        box = _Box(18 - height - between(0, 1), margin, height, 32 - 2 * margin)
        _draw(video, always, box, rng, plate=0.9, speed_px=rng.uniform(0.1, 1.2))
    if rng.random() < 0.4:  # a lower third
        _draw(video, sometime(), _Box(between(11, 14), between(0, 4), between(2, 4), between(12, 28)), rng, plate=1)
    for _ in range(between(-1, 2)):  # titles
        margin = between(2, 10)
        _draw(video, sometime(), _Box(between(1, 11), margin, between(1, 4), 32 - 2 * margin), rng, plate=0.25)
    for _ in range(between(0, 2)):  # logos and scores
        width = between(2, 9)
        _draw(video, always, _Box(1, int(rng.choice([1, 31 - width])), between(1, 3), width), rng, plate=0.7)
    if rng.random() < 0.35:  # subtitles
        start, top, plate = 0, between(10, 15), float(rng.random() < 0.3)
        while start < frames:
            stop, margin = start + between(10, 80), between(2, 12)
            _draw(video, slice(start, stop), _Box(top, margin, between(1, 3), 32 - 2 * margin), rng, plate=plate)
            start = stop + max(0, between(-15, 15))
    if rng.random() < 0.12:  # a side panel
        width = between(5, 12)
        _draw(video, always, _Box(0, int(rng.choice([0, 32 - width])), 18, width), rng, plate=1)


def _draw(
    video: Planes, when: slice, box: _Box, rng: np.random.Generator, *, plate: float, speed_px: float = 0
) -> None:
    """Draw text that scrolls by `speed_px` a frame. `plate` is the probability of a coloured plate behind it."""
    planes = [box.of(plane[when]) for plane in video]
    frames, height, width = planes[0].shape
    opacity = np.ones((frames, 1, width), np.float32)
    if frames < len(video[0]) and rng.random() < 0.5:
        from_ends = np.minimum(np.arange(1, frames + 1), np.arange(frames, 0, -1))
        opacity *= np.minimum(from_ends / rng.uniform(2, 16), 1)[:, None, None]
        if rng.random() < 0.4:  # it unrolls instead of fading
            opacity[:] = opacity > np.arange(width) / width
    ink = float(rng.choice([235, 235, 210, 16]))
    if rng.random() < plate:
        colour = rng.uniform((16, 60, 60), (235, 220, 220)).tolist()
        ink = 235 if colour[0] < 150 else 16
        cover = opacity * min(1.0, rng.uniform(0.5, 2))
        for plane, level in zip(planes, colour, strict=True):
            plane += cover[..., :: width // plane.shape[2]] * (level - plane)
    columns = (_FINE * (np.arange(width) + speed_px * np.arange(frames)[:, None])).astype(int)
    letters = _text(height, int(columns.max()) + 1, rng)[:, columns].swapaxes(0, 1)
    planes[0] += opacity * letters * (ink - planes[0])


def _text(height: int, fine_width: int, rng: np.random.Generator) -> np.ndarray:
    """Return the coverage of random lines of text, at a finer width so that it can scroll smoothly."""
    canvas = np.zeros((_FINE * height, fine_width), np.uint8)
    line_px = _FINE * min(height, int(rng.integers(2, 9)))
    for bottom in range(line_px, len(canvas) + 1, line_px):
        words = "".join(rng.choice(_LETTERS, WIDTH + 3 * fine_width // line_px))
        origin = (0, bottom - line_px // 5)
        cv2.putText(canvas, words, origin, cv2.FONT_HERSHEY_SIMPLEX, line_px / 32, 255, 1 + line_px // 12)
    return np.asarray(cv2.blur(canvas, (3, 3))[1::_FINE].astype(np.float32) / 255)

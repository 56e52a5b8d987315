"""Edited videos of the world, with the flaws of web video, and a list that gives each shot a caption."""

import csv
import io
import itertools
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, NamedTuple

import cv2
import numpy as np

from model.video_io import from_bytes, write_video

# ----------------------------------------------------------------------------------------------------------------------
# One shot of the world: a colored shape moves straight away from near the center, over a gray, textured ground.
#
# Positions and lengths are fractions of the frame's side, from its center; y points down.

COLORS = {"red": (255, 65, 55), "green": (40, 210, 60), "blue": (55, 125, 255), "yellow": (235, 215, 35)}
"""All are brighter than the ground, since motion is scored on gray frames."""
SHAPES = {
    "square": [(-0.8, -0.8), (0.8, -0.8), (0.8, 0.8), (-0.8, 0.8)],
    "triangle": [(0, -1), (1, 1), (-1, 1)],
    "bar": [(-1.15, -0.42), (1.15, -0.42), (1.15, 0.42), (-1.15, 0.42)],
}
"""Their corners, in units of `RADIUS`."""
DIRECTIONS = {"left": (-1, 0), "right": (1, 0), "up": (0, -1), "down": (0, 1)}
RADIUS = 0.23
FPS, SHOT_FRAMES, SIDE_PX = 12, 14, 128

_START = -0.05  # along its direction
_TRAVEL = (0.2, 0.38)  # the least and the greatest distance that a shape moves in a shot
_OFF_CENTER = 0.1  # how far to the side of the center it may pass
_PAN, _ZOOM = 0.4, 0.6  # how far the camera moves right, and how much it magnifies, in a shot
_GROUND_PX = 2 * SIDE_PX
_GROUND_LEVELS = (55, 75)
_GROUND_TEXTURE = {10: 14, 32: 7, 128: 9}  # by cells along the ground's side, their standard deviation
_PAINT_CELLS, _PAINT_DEVIATION = 48, 0.07  # of the shape's brightness; a flat one looks like compression damage
_SUPERSAMPLING = 4

Camera = Literal["static", "pan", "zoom"]


class Subject(NamedTuple):
    """What a caption says."""

    color: str
    shape: str
    direction: str

    @property
    def caption(self) -> str:
        return f"a {self.color} {self.shape} moves {self.direction}"


SUBJECTS = [Subject(*each) for each in itertools.product(COLORS, SHAPES, DIRECTIONS)]
UNSEEN = [
    Subject(color, shape, list(DIRECTIONS)[(row + column) % len(DIRECTIONS)])
    for row, color in enumerate(COLORS)
    for column, shape in enumerate(SHAPES)
]
"""One direction for each color and shape, which no corpus shows or names."""
SEEN = [each for each in SUBJECTS if each not in UNSEEN]


@dataclass(frozen=True)
class Shot:
    """`travel` is the distance that the shape moves on screen, which is 0 in a still shot."""

    subject: Subject
    travel: float
    off_center: float
    camera: Camera
    ground_seed: int

    @classmethod
    def random(cls, random: np.random.Generator, subject: Subject, camera: Camera = "static") -> Shot:
        travel, off_center = random.uniform(*_TRAVEL), random.uniform(-_OFF_CENTER, _OFF_CENTER)
        return cls(subject, travel, off_center, camera, int(random.integers(2**32)))

    def frames(self) -> np.ndarray:
        """RGB uint8 (SHOT_FRAMES, SIDE_PX, SIDE_PX, 3)."""
        random = np.random.default_rng(self.ground_seed)
        ground, shape = _ground(random), _painted(self.subject, random)
        along = np.array(DIRECTIONS[self.subject.direction])
        frames = []
        for time in np.linspace(0, 1, SHOT_FRAMES):
            center = along * (_START + self.travel * time) + along[::-1] * self.off_center
            placed = cv2.warpAffine(shape, np.column_stack([np.eye(2), center * SIDE_PX]), (SIDE_PX, SIDE_PX))
            opacity = placed[..., 3] / np.float32(255)
            frames.append(cv2.blendLinear(placed[..., :3].copy(), self._view(ground, time), opacity, 1 - opacity))
        return np.stack(frames)

    def _view(self, ground: np.ndarray, time: float) -> np.ndarray:
        scale = 1 + _ZOOM * time if self.camera == "zoom" else 1
        pan_px = _PAN * time * SIDE_PX if self.camera == "pan" else 0
        shift = SIDE_PX / 2 - scale * _GROUND_PX / 2
        return cv2.warpAffine(ground, np.array([[scale, 0, shift - pan_px], [0, scale, shift]]), (SIDE_PX, SIDE_PX))


def outline(shape: str, side_px: int, scale: float = 1.0) -> np.ndarray:
    """A shape's opacity at the center of a frame, uint8 (side_px, side_px)."""
    large = np.zeros((_SUPERSAMPLING * side_px,) * 2, np.uint8)
    corners = (RADIUS * scale * np.array(SHAPES[shape]) + 0.5) * len(large) - 0.5
    cv2.fillPoly(large, [corners.round().astype(np.int32)], (255,))
    return cv2.resize(large, (side_px, side_px), interpolation=cv2.INTER_AREA)


def _painted(subject: Subject, random: np.random.Generator) -> np.ndarray:
    """The shape at the center of a frame, RGBA uint8."""
    brightness = cv2.resize(random.normal(1, _PAINT_DEVIATION, (_PAINT_CELLS,) * 2), (SIDE_PX, SIDE_PX))
    paint = (brightness[..., None] * COLORS[subject.color]).clip(0, 255).astype(np.uint8)
    return np.dstack([paint, outline(subject.shape, SIDE_PX)])


def _ground(random: np.random.Generator) -> np.ndarray:
    gray = np.full((_GROUND_PX, _GROUND_PX), random.uniform(*_GROUND_LEVELS))
    for cells, deviation in _GROUND_TEXTURE.items():
        gray += cv2.resize(random.normal(0, deviation, (cells, cells)), gray.shape, interpolation=cv2.INTER_CUBIC)
    return np.repeat(gray.clip(0, 255).astype(np.uint8)[..., None], 3, axis=2)


# ----------------------------------------------------------------------------------------------------------------------

LIST = "videos.csv"
SHOTS_PER_VIDEO = 8
BAR_FRACTION = 1 / 8
"""Of the side, for each of the four bars."""
LOGO_BOX = (0.72, 0.04, 0.97, 0.18)
"""Left, top, right and bottom, as fractions of the frame."""

# The fractions of videos and of shots with each flaw.
_WITH_BARS, _WITH_LOGO = 0.15, 0.15
_STILL, _WRONG_CAPTION, _DISSOLVED = 0.15, 0.04, 0.2
_CAMERAS: dict[Camera, float] = {"static": 0.8, "pan": 0.1, "zoom": 0.1}
_DISSOLVE_FRAMES = 4
_NOTE = ".rendered"


class Row(NamedTuple):
    """A line of the list. Like a list from the web, it does not say what is wrong with its shot."""

    uri: str
    start: float
    end: float
    caption: str


class EditedVideo(NamedTuple):
    """Frames, RGB uint8 (T, H, W, 3), with what they really show and what the list says."""

    frames: np.ndarray
    shots: list[Shot]
    rows: list[Row]


def edited_video(seed: int, number: int) -> EditedVideo:
    """One video of a corpus. It does not depend on how many others there are."""
    random = np.random.default_rng([seed, number])
    frames: list[np.ndarray] = []
    shots, rows = [], []
    for _ in range(SHOTS_PER_VIDEO):
        camera = list(_CAMERAS)[random.choice(len(_CAMERAS), p=list(_CAMERAS.values()))]
        shot = Shot.random(random, SEEN[random.integers(len(SEEN))], camera)
        if random.random() < _STILL:
            shot = replace(shot, travel=0.0, camera="static")
        pixels = shot.frames()
        if frames and random.random() < _DISSOLVED:
            weights = np.linspace(0, 1, _DISSOLVE_FRAMES + 2)[1:-1]
            frames += [cv2.addWeighted(frames[-1], 1 - weight, pixels[0], weight, 0) for weight in weights]
        said = SEEN[random.integers(len(SEEN))] if random.random() < _WRONG_CAPTION else shot.subject
        start_s, end_s = (round(frame / FPS, 3) for frame in (len(frames), len(frames) + SHOT_FRAMES))
        rows.append(Row(f"{number:05d}.mp4", start_s, end_s, said.caption))
        shots.append(shot)
        frames += list(pixels)
    has_bars, has_logo = random.random() < _WITH_BARS, random.random() < _WITH_LOGO
    if has_logo:
        frames = list(map(_with_logo, frames))
    if has_bars:
        frames = list(map(_with_bars, frames))
    return EditedVideo(np.stack(frames), shots, rows)


def write_corpus(folder: Path, videos: int, seed: int) -> Iterator[Path]:
    """Write the videos, yielding each, and then their list. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / _NOTE).write_text(f"{videos} videos of seed {seed}, by `clipmill world render`\n", encoding="utf-8")
    (folder / LIST).unlink(missing_ok=True)  # an interrupted run must not leave the captions of another seed
    table = io.StringIO()
    writer = csv.writer(table)
    writer.writerow(Row._fields)
    for number in range(videos):
        video = edited_video(seed, number)
        writer.writerows(video.rows)
        yield write_video(from_bytes(video.frames), folder / video.rows[0].uri, fps=FPS)
    (folder / LIST).write_text(table.getvalue(), encoding="utf-8")


def is_corpus(folder: Path) -> bool:
    """Whether a folder is empty, or `write_corpus` has written into it."""
    return (folder / _NOTE).exists() or not any(folder.iterdir())


def _with_logo(frame: np.ndarray) -> np.ndarray:
    left, top, right, bottom = (round(each * SIDE_PX) for each in LOGO_BOX)
    frame = cv2.rectangle(frame.copy(), (left, top), (right, bottom), (255, 255, 255), cv2.FILLED)
    return cv2.putText(frame, "TV7", (left + 2, bottom - 4), cv2.FONT_HERSHEY_SIMPLEX, 0.45, (0, 0, 0), 1, cv2.LINE_AA)


def _with_bars(frame: np.ndarray) -> np.ndarray:
    """Shrink the frame into a black border, as after two conversions between aspect ratios."""
    bar_px = round(BAR_FRACTION * SIDE_PX)
    inside = cv2.resize(frame, (SIDE_PX - 2 * bar_px,) * 2, interpolation=cv2.INTER_AREA)
    return np.pad(inside, ((bar_px, bar_px), (bar_px, bar_px), (0, 0)))

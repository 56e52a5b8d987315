"""Shards of the rendered world with many camera moves and with things that turn, for `paper_network`.

The clips are not curated and have no motion score, so the motion bucket tells the network nothing about the camera.
"""

import cv2
import numpy as np

from model.world.corpus import COLORS, SEEN, SHOT_FRAMES, SIDE_PX, Shot
from tests.model.training.training_shards import encode, write_shard

VIEWS = 8
STORED_PX = 32  # twice the model's size, since H.264 halves that of the colors
KINDS = ("static",) * 3 + ("pan", "zoom", "turn")
CAMERA_KINDS = ("static", "pan", "zoom") * 2 + ("turn",)
GROUND_CONTRAST, GROUND_LEVEL, GROUND_BLUR_PX = 4, 110, 5
CAMERA_LABELS = {"static": "static", "pan": "horizontal", "zoom": "zooming"}
TURN_DEG = (8, 20)  # from one frame to the next


class HighContrastShot(Shot):
    """The usual ground is so faint that its motion hardly changes the loss, and a short run does not learn it."""

    def _view(self, ground, time):
        view = cv2.GaussianBlur(super()._view(ground, time), (0, 0), GROUND_BLUR_PX)
        return (GROUND_CONTRAST * (view - cv2.mean(ground)[0]) + GROUND_LEVEL).clip(0, 255).astype(np.uint8)


def resized(frames, side_px):
    return np.stack([cv2.resize(frame, (side_px, side_px), interpolation=cv2.INTER_AREA) for frame in frames])


def turning(random, colors, frames, step_deg):
    """An upright prism with a side of each color, which turns about its axis."""
    radius, half_height = random.uniform(0.28, 0.47) * SIDE_PX, random.uniform(0.2, 0.33) * SIDE_PX
    rows = slice(round(SIDE_PX / 2 - half_height), round(SIDE_PX / 2 + half_height))
    views = np.full((frames, SIDE_PX, SIDE_PX, 3), random.integers(50, 80), np.uint8)
    corners_deg = random.uniform(0, 360) + np.linspace(0, 360, len(colors) + 1)
    for number, view in enumerate(views):
        edges = np.round(SIDE_PX / 2 + radius * np.sin(np.radians(corners_deg + number * step_deg))).astype(int)
        for left, right, color in zip(edges, edges[1:], colors, strict=False):
            view[rows, left:right] = color  # empty for a side that faces away
    return views


def orbit(random):
    """Views of a box's whole turn. Its four colors are always in the same order, so one view implies all."""
    return turning(random, list(COLORS.values()), VIEWS, 360 / VIEWS)


def world_clip(number, kinds=KINDS, shot_class=Shot):
    """Return the frames, the metadata and the caption of a clip. What turns has any colors, speed and direction."""
    random, kind = np.random.default_rng(number), kinds[number % len(kinds)]
    if kind == "turn":
        colors = random.choice(list(COLORS.values()), random.integers(3, 7))
        step_deg = random.uniform(*TURN_DEG) * random.choice([-1, 1])
        return turning(random, colors, SHOT_FRAMES, step_deg), {"camera": "static"}, "a prism turns"
    shot = shot_class.random(random, SEEN[random.integers(len(SEEN))], kind)
    return shot.frames(), {"camera": CAMERA_LABELS[kind]}, shot.subject.caption


def camera_clip(number):
    return world_clip(number, CAMERA_KINDS, HighContrastShot)


def orbit_clip(number):
    return orbit(np.random.default_rng(number)), {"elevation_deg": 0.0}, ""


def shard_of(path, make_clip, clips):
    """Return the `data` of a run for a shard, which is written unless it exists."""
    if not path.exists():
        samples = [
            (f"clip{number}", encode(resized(frames, STORED_PX)), metadata, caption)
            for number, (frames, metadata, caption) in enumerate(map(make_clip, range(clips)))
        ]
        write_shard(path.with_suffix(".tmp"), samples).rename(path)
    return {"shards": [str(path)]}

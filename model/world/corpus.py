"""Edited videos of the world, with the flaws of web video, and a list that gives each shot a caption."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import cv2
import numpy as np

from model.video_io import from_bytes, write_video
from model.world.scenes import FPS, SEEN, SHOT_FRAMES, SIDE_PX, Camera, Shot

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

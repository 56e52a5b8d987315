"""Joins shots by cuts, dissolves and fades, and says where these are."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

import cv2
import numpy as np

from tests.media.shots import Shot, render

JoinKind = Literal["hard", "dissolve", "fade_black", "fade_white"]


@dataclass(frozen=True)
class Join:
    """How a shot goes over into the next. `frames` mixed frames (0 for a hard cut)."""

    kind: JoinKind = "hard"
    frames: int = 0
    hold: int = 0  # of a fade: plain frames in its middle, part of `frames`


@dataclass(frozen=True)
class JoinLabel:
    """Where a join lies in the film. Mixed frames are [start_frame, end_frame); for a hard cut both are the cut."""

    kind: JoinKind
    start_frame: int
    end_frame: int


def joined(
    shots: Sequence[Shot], joins: Sequence[Join], size: tuple[int, int]
) -> tuple[Iterator[np.ndarray], tuple[JoinLabel, ...], int]:
    """(frames, labels, number of frames). A join's mixed frames come out of the shots' own lengths:
    a dissolve overlaps the two shots, a fade darkens the end of one and the start of the next.

    `joins` may hold one more entry than there are gaps between shots at either end: with len(shots) + 1 entries, the
    first and the last say how the film fades in and out ("hard" means not at all).
    """
    ends = len(joins) == len(shots) + 1
    assert ends or len(joins) == len(shots) - 1, "one join between two shots, or also one before and one after"
    inner = list(joins[1:-1] if ends else joins)
    opening, closing = (joins[0], joins[-1]) if ends else (Join(), Join())
    labels: list[JoinLabel] = []
    at = 0
    if opening.frames:
        labels.append(JoinLabel(opening.kind, 0, opening.frames))
    for index, shot in enumerate(shots):
        at += shot.frames
        if index < len(inner):
            join = inner[index]
            if join.kind == "dissolve":
                labels.append(JoinLabel(join.kind, at - join.frames, at))
                at -= join.frames
            elif join.kind == "hard":
                labels.append(JoinLabel("hard", at, at))
            else:
                half = (join.frames - join.hold) // 2
                labels.append(JoinLabel(join.kind, at - half, at - half + join.frames))
                at += join.hold
    if closing.frames:
        labels.append(JoinLabel(closing.kind, at - closing.frames, at))

    def frames() -> Iterator[np.ndarray]:
        tail: list[np.ndarray] = []  # the overlapping end of the shot before
        for index, shot in enumerate(shots):
            before = inner[index - 1] if index else opening
            after = inner[index] if index < len(inner) else closing
            overlap = after.frames if after.kind == "dissolve" and index < len(inner) else 0
            fading_in, fading_out = before.frames - before.hold, after.frames - after.hold
            fade_in = fading_in - fading_in // 2 if index else before.frames
            fade_out = fading_out // 2 if index < len(inner) else after.frames
            held: list[np.ndarray] = []
            for k, image in enumerate(render(shot, size)):
                if before.kind == "dissolve" and k < len(tail):
                    image = cv2.addWeighted(tail[k], 1 - (k + 1) / (len(tail) + 1), image, (k + 1) / (len(tail) + 1), 0)
                elif before.kind in _FADE_TO and k < fade_in:
                    image = _faded(image, (k + 1) / (fade_in + 1), _FADE_TO[before.kind])
                left = shot.frames - 1 - k
                if after.kind in _FADE_TO and left < fade_out:
                    at_end = index == len(shots) - 1
                    share = (left + 1) / (fade_out + 1) if at_end else left / fade_out
                    image = _faded(image, share, _FADE_TO[after.kind])
                if left < overlap:
                    held.append(image)
                else:
                    yield image
            tail = held
            if after.kind in _FADE_TO and index < len(inner):
                for _ in range(after.hold):
                    yield np.full((size[1], size[0], 3), _FADE_TO[after.kind], np.uint8)

    return frames(), tuple(labels), at


_FADE_TO = {"fade_black": 0, "fade_white": 255}


def _faded(image: np.ndarray, share: float, level: int) -> np.ndarray:
    return cv2.convertScaleAbs(image, alpha=share, beta=level * (1 - share))

"""Where a clip's subject is: what moves against the scene, and else what is near the upper middle."""

from collections.abc import Sequence

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.alignment import aligned
from curation.scorers.overlays._planes import SCENE_AGREEMENT
from curation.scorers.overlays.bars import Luma, Rect, evenly

_PAIRS = 4  # of consecutive frames
_CELLS = 32  # each way
_NOISE = 0.3  # levels of change that a clip without a moving subject has
_MOTION_WEIGHT = 2.0
_CENTRE_WEIGHT, _CENTRE_SPREAD = 2.0, 0.25  # the spread is a fraction of the side
_CENTRE_HEIGHT = 0.4  # from the top: heads are above the middle
_BODY_WIDTH, _HAIR, _BODY_HEIGHT = 3.0, 0.3, 3.0  # in sides of the face: in all, above it, and below it


def subject_weights(frames: Luma, picture: Rect, overlays: Sequence[Rect]) -> NDArray[np.float32]:
    """What each pixel of `picture` is worth. Needs two frames."""
    return weights_of(subject_motion(frames, picture, overlays), picture)


def subject_motion(frames: Luma, picture: Rect, overlays: Sequence[Rect]) -> NDArray[np.float32]:
    """Return what moves against the scene, in a square of cells over `picture`. It needs two frames."""
    firsts = evenly(np.arange(len(frames) - 1), _PAIRS)
    motion = np.mean([_own_motion(frames[first], frames[first + 1], picture, overlays) for first in firsts], axis=0)
    return np.asarray(motion)


def weights_of(motion: NDArray[np.float32], picture: Rect) -> NDArray[np.float32]:
    """Return `subject_weights` from a square of motion of any size."""
    offsets = np.linspace(-0.5, 0.5, len(motion)), np.linspace(0, 1, len(motion)) - _CENTRE_HEIGHT
    across, down = (np.exp(-0.5 * (each / _CENTRE_SPREAD) ** 2) for each in offsets)
    weights = (1 + _CENTRE_WEIGHT * np.outer(down, across)) * (1 + _MOTION_WEIGHT * motion / (motion.mean() + _NOISE))
    return np.asarray(cv2.resize(weights, (picture.width, picture.height)), np.float32)


def framing_weights(picture: Rect, faces: Sequence[Rect]) -> NDArray[np.float32]:
    """Return what a shot is framed on, whether it moves or not: its middle, and equally the upper bodies of `faces`."""
    across, down = (np.linspace(-0.5, 0.5, side, dtype=np.float32) for side in (picture.width, picture.height))
    middle = np.outer(np.exp(-0.5 * (down / _CENTRE_SPREAD) ** 2), np.exp(-0.5 * (across / _CENTRE_SPREAD) ** 2))
    bodies = np.zeros_like(middle)
    for face in faces:
        head = face.grown(round((_BODY_WIDTH - 1) / 2 * face.width), round(_HAIR * face.height))
        body = head._replace(bottom=face.bottom + round(_BODY_HEIGHT * face.height))
        body.within(picture).moved(-picture.left, -picture.top).of(bodies)[:] = 1
    return np.asarray(middle / middle.sum() + bodies / max(1.0, bodies.sum()), np.float32)


def _own_motion(first: Luma, second: Luma, picture: Rect, overlays: Sequence[Rect]) -> NDArray[np.float32]:
    """(_CELLS, _CELLS) change that the camera's move does not explain. Changing captions are no subject."""
    before, after = cv2.pyrDown(picture.of(first)), cv2.pyrDown(picture.of(second))
    change = cv2.absdiff(aligned(before, after, agreement=SCENE_AGREEMENT), after).astype(np.float32)
    for box in overlays:
        Rect(*(edge // 2 for edge in box.moved(-picture.left, -picture.top))).of(change)[:] = 0
    cells = cv2.resize(change, (_CELLS, _CELLS), interpolation=cv2.INTER_AREA)
    return np.asarray(np.maximum(cells - np.median(cells), 0), np.float32)

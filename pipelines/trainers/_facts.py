"""Sentences about what was measured of a clip. Each is empty unless it is certain: a caption may omit, but not lie."""

import math
from collections.abc import Mapping
from typing import Any

from curation.clips.correction import correction_of

COLUMNS = ("camera", "camera_confidence", "flow_dx", "flow_dy", "flow_divergence", "face_area")
_CERTAIN = 0.9  # of `camera_confidence`
_MOVES = {
    # The optical flow that must confirm the move, its least mean, and the words if it is negative and positive.
    "horizontal": ("flow_dx", 0.1, ("moves to the right", "moves to the left")),
    "vertical": ("flow_dy", 0.1, ("moves down", "moves up")),
    "zooming": ("flow_divergence", 0.01, ("moves back", "moves in")),
}
_FACE_ASPECT = 1.3  # height to width of a face's box
_SHOT_SIZES = {"a close-up": (0.45, math.inf), "a medium close-up": (0.28, 0.40), "a medium shot": (0.15, 0.24)}
"""By the face's fraction of the frame's height. In the gaps, either name would do. A small face proves no wide shot."""


def camera(row: Mapping[str, Any], is_whole: bool) -> str:
    """How the camera moves. A move may lie in another part of the clip, so it is said only of the whole."""
    if (row.get("camera_confidence") or 0) < _CERTAIN or _is_stale(row, "camera"):
        return ""
    if row["camera"] == "static":
        return "The camera holds a static shot."
    if row["camera"] not in _MOVES or not is_whole:
        return ""
    column, least, words = _MOVES[row["camera"]]
    flow = row.get(column) or 0
    return f"The camera {words[flow > 0]}." if abs(flow) >= least else ""


def shot_size(row: Mapping[str, Any], shown_height_px: int) -> str:
    """The shot size, if the largest face gives the same one in the first, middle and last frame."""
    if _is_stale(row, "face_area"):
        return ""
    pixels = row["width"] * row["height"]
    heights = [math.sqrt(_FACE_ASPECT * area * pixels) / shown_height_px for area in row.get("face_area") or ()]
    for name, (least, most) in _SHOT_SIZES.items():
        if heights and least <= min(heights) and max(heights) <= most:
            return f"The framing is {name}."
    return ""


def _is_stale(row: Mapping[str, Any], column: str) -> bool:
    """Whether it was measured before a trim, split, join or manual crop."""
    correction = correction_of(row)
    return correction is not None and column in correction.stale

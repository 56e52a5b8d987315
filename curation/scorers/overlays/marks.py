"""The repair of a clip in which a person has marked overlays, or has said that found ones are none.

It is the search's own `best_repair`, run on the boxes that the clip's row stores. So it needs no frame once the clip's
`Subject` has been measured.
"""

import math
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.clips.clean_range import CleanRange, clean_range, range_columns
from curation.clips.delivery import CROP_SUBJECT
from curation.clips.mask import OVERLAY_BOXES
from curation.scorers.overlays._face_network import Face, FaceNetwork
from curation.scorers.overlays._repair import CERTAIN, LIKELY, POSSIBLE, Overlay, Timeline, best_repair
from curation.scorers.overlays._subject import subject_motion, weights_of
from curation.scorers.overlays.bars import Rect, evenly
from curation.scorers.overlays.crop import Cropper
from curation.scorers.overlays.overlays import FACE_FRAMES, faces_of_scene

Row = Mapping[str, Any]

_SIDE = 256  # of the square that stands for the image inside the bars
_IMAGE = Rect(0, 0, _SIDE, _SIDE)
_STORED_CELLS = 16  # of the motion, each way
_SHORTEST_S = 2.0  # that a new trim may leave: the default of `clips.min`
_ROUNDING = 0.05  # of a cell or a frame, which stored sides and times may be off by
_OVERLAY = "an overlay"


class Subject(NamedTuple):
    """What a crop of a stored clip should keep.

    Attributes:
        faces: each with its four sides in fractions of the frame, and its probability.
        motion: what moves against the scene, in cells over the image inside the bars.
    """

    faces: list[list[float]]
    motion: list[list[float]]


def measure_subject(rgb: NDArray[np.uint8], row: Row) -> Subject:
    """Find the faces and the motion in a stored clip's whole frames at 2 fps."""
    frames = np.stack([cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in rgb])
    size = np.tile(frames.shape[:0:-1], 2)
    image = Rect(*np.rint(_inside_bars(row) * size).astype(int).tolist())
    found = (face for faces in _face_network().find(evenly(frames, FACE_FRAMES)) for face in faces)
    faces = [np.append(box / size, probability).round(3).tolist() for box, probability in found]
    motion = np.zeros((_STORED_CELLS, _STORED_CELLS))
    if len(frames) > 1:
        motion += cv2.resize(subject_motion(frames, image, ()), motion.shape, interpolation=cv2.INTER_AREA)
    return Subject(faces, motion.round(1).tolist())


def repair_columns(row: Row, subjects: Sequence[Subject], may_grow: bool) -> dict[str, Any]:
    """Return the clean rectangle and range for the `overlay_boxes` of this row, and what is left in them.

    Args:
        subjects: of its stored clips. Without any, the crop spares the row's main faces and the middle.
        may_grow: an overlay was taken away, so frames that were trimmed for an overlay may return.
    """
    image = _inside_bars(row)
    corner, size = np.tile(image[:2], 2), np.tile(image[2:] - image[:2], 2)

    def in_image(sides: Sequence[float]) -> Rect:
        left, top, right, bottom = (sides - corner) / size * _SIDE
        across, down = _touched(left, right), _touched(top, bottom)
        return Rect(across.start, down.start, across.stop, down.stop).within(_IMAGE)

    def as_overlay(box: Row) -> Overlay:
        frames = _touched(*(box[edge] / row["duration_s"] * row["frames"] for edge in ("start_s", "end_s")))
        during = range(frames.start, min(frames.stop, row["frames"]))
        return Overlay(in_image([box[side] for side in Rect._fields]), box["probability"], (during,))

    overlays = [each for each in map(as_overlay, row[OVERLAY_BOXES]) if each.box.area]
    timeline = _timeline(row, may_grow)
    covered = np.zeros((_SIDE, _SIDE), bool)
    for overlay in overlays:
        overlay.box.of(covered)[:] |= overlay.probability >= CERTAIN
    lasting = [each.box for each in overlays if each.probability >= CERTAIN and each.during == (timeline.whole,)]
    faces = faces_of_scene([Face(in_image(face[:4]), face[4]) for face in _faces(row, subjects)], lasting)
    motion = np.mean([each.motion for each in subjects], axis=0) if subjects else np.zeros((1, 1))
    weights = weights_of(cv2.resize(motion, covered.shape) * ~covered, _IMAGE)
    # This runs whenever the dataset is read, so a stricter limit would change a crop that a person has reviewed.
    # For the same reason, a clip that was stored without its subject keeps the limits that need none.
    has_subject = row.get(CROP_SUBJECT) is not None
    size_px = (size[0] * row["width"], size[1] * row["height"]) if has_subject else (0, 0)
    cropper = Cropper(_IMAGE, faces, weights, size_px, subject_in_large_crop=0)
    repair = best_repair(_IMAGE, overlays, timeline, cropper, optional_from=LIKELY if has_subject else POSSIBLE)

    # A bar may end inside the next pixel.
    safe = Rect(*np.where(image == (0, 0, 1, 1), _IMAGE, _IMAGE.grown(-1, -1)).tolist())
    rectangle = repair.rectangle.within(safe) if repair.rectangle.area else repair.rectangle
    sides = corner + np.array(rectangle) / _SIDE * size
    columns: dict[str, Any] = {f"clean_{name}": float(side) for name, side in zip(Rect._fields, sides, strict=True)}
    columns["crop_area"] = float(rectangle.area / _IMAGE.area * size[0] * size[1])
    if has_subject:
        columns[CROP_SUBJECT] = cropper.subject_in(repair.rectangle)
    columns |= {"overlay_area": float(covered.mean()), "overlay_left": repair.left_of(overlays)}
    return columns | _range_columns(row, timeline, repair.frames)


@cache
def _face_network() -> FaceNetwork:
    return FaceNetwork()


def _inside_bars(row: Row) -> NDArray[np.float64]:
    return np.array([row[f"crop_{side}"] for side in Rect._fields] if row["picture_area"] else [0.0, 0.0, 1.0, 1.0])


def _touched(start: float, end: float) -> range:
    return range(math.floor(start + _ROUNDING), math.ceil(end - _ROUNDING))


def _faces(row: Row, subjects: Sequence[Subject]) -> list[list[float]]:
    if subjects or row["face_left"] is None:
        return [face for subject in subjects for face in subject.faces]
    return [[*(row[f"face_{side}"] for side in Rect._fields), 1.0]]


def _timeline(row: Row, may_grow: bool) -> Timeline:
    """A row does not store its other flaws in time, so all frames that it has trimmed count as flawed."""
    frames, trim = row["frames"], clean_range(row)
    timeline = Timeline(np.arange(frames), np.linspace(0, row["duration_s"], frames + 1), min_s=_SHORTEST_S)
    if trim is None:
        return timeline
    timeline = timeline._replace(min_s=min(_SHORTEST_S, timeline.duration_s(range(trim.start, trim.end))))
    if may_grow and row["clean_reason"] == _OVERLAY:
        return timeline
    return timeline.with_flaws([range(trim.start), range(trim.end, frames)], row["clean_reason"])


def _range_columns(row: Row, timeline: Timeline, frames: range) -> dict[str, Any]:
    before = clean_range(row)
    if frames == timeline.whole:  # with flaws, no crop is clean; but a masked or manually kept clip needs its trim
        return {} if timeline.flawed else range_columns(None)
    if before and frames == range(before.start, before.end):
        return {}
    start_s, end_s = timeline.edges_s[[frames.start, frames.stop]].round(6).tolist()
    columns = range_columns(CleanRange(frames.start, frames.stop, start_s, end_s))
    if timeline.flawed:
        return columns
    return columns | {"clean_reason": _OVERLAY, "clean_continuity": None, "clean_black": None}

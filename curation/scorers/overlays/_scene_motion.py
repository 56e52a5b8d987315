"""A second look at a possible overlay: what moves with its surroundings is in the scene.

After a small move, a sign is found again in the searched frames. What moves further or turns is tracked through the
tiny copies of all frames.
The constants were chosen on the tuning parts of tests/benchmarks/clean_clips/single_shots.py and clean.py.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._regions import Region
from curation.scorers.overlays._repair import POSSIBLE
from curation.scorers.overlays._temporal_cues import detail_of
from curation.scorers.overlays.bars import Box, Luma, evenly

Points = NDArray[np.float32]

_BEYOND_DOUBT = 0.95  # scenery stayed below 0.9, and an editor may move a video together with its logo
_SAME_DETAIL = 0.2  # correlation; a translucent mark before a moving scene has little more
_SAME_CONTENT, _SAME_AROUND = 0.8, 0.4  # correlations of what has moved
_COMPARED_FRAMES, _NEAR_PX = 3, 24
# The following distances are in pixels of the tiny frames.
_AROUND_PX, _GAP_PX = 16, 3
_WINDOW_PX = 7, 7
_MOVED_PX = 1.5
_RETURN_PX = 0.5  # a point that is tracked there and back must end this near its start
_MOST_POINTS, _FEWEST_POINTS = 24, 3
_LEAST_TRACKED = 0.4  # of the points inside; the others may be covered, or leave the frame
_WEAKEST = 0.2  # of the strongest texture in a region
_MOST_STEPS = 90
_OTHER_SHIFT = 0.5  # of the region's shift: points that differ by more do not move with it
_INSIDE_AGREE, _AROUND_AGREE = 0.75, 0.3  # fractions of the points; around an object, some are background


@dataclass(frozen=True)
class SceneMotion:
    """The searched `frames` of a clip, their `numbers` in it, and the `run` of tiny copies of all its frames."""

    frames: Luma
    numbers: NDArray[np.int64]
    run: Luma

    def without_scenery(self, regions: Iterable[Region], places: NDArray[np.int64]) -> list[Region]:
        """Leave out the regions that belong to the scene. They were found in the `frames` at these places."""

        def is_scenery(region: Region) -> bool:
            if region.clearest is None or not POSSIBLE <= region.probability < _BEYOND_DOUBT:
                return False
            return self.carries(region.box, int(places[region.clearest]))

        return [region for region in regions if not is_scenery(region)]

    def carries(self, box: Box, at: int) -> bool:
        """Return whether what a box shows in one of `frames` leaves its place together with its surroundings."""
        details = [detail_of(patch) for patch in box.of(self.frames)]
        stays = [_correlation(each, details[at]) > _SAME_DETAIL for each in details]
        if stays[0] and stays[-1]:
            return False
        gone = sorted(np.flatnonzero(np.logical_not(stays)), key=lambda place: abs(place - at))[:_COMPARED_FRAMES]
        if any(_is_displaced(box, self.frames[at], self.frames[place]) for place in gone):
            return True
        scale = np.divide(self.run.shape[:0:-1], self.frames.shape[:0:-1])
        tiny = Box(*np.rint(np.tile(scale, 2) * box).astype(int).tolist())
        has_left = []
        for direction in (1, -1):
            steps = _steps_until_moved(self.run[self.numbers[at] :: direction][:_MOST_STEPS], tiny)
            if steps is None:
                continue
            # In tiny frames a thin mark vanishes, and the scene behind it is tracked. The next large frame shows that.
            beyond = np.flatnonzero(direction * (self.numbers - self.numbers[at]) >= steps)[::direction]
            if len(beyond):
                has_left.append(not stays[beyond[0]])
        return bool(has_left) and all(has_left)


def _is_displaced(box: Box, frame: Luma, other: Luma) -> bool:
    """Return whether another frame shows a box's content and its surroundings a little aside."""
    near = box.grown(_NEAR_PX, _NEAR_PX).within(Box(0, 0, *frame.shape[::-1]))
    place = box.moved(-near.left, -near.top)
    before, after = detail_of(near.of(frame)), detail_of(near.of(other))
    _, match, _, (left, top) = cv2.minMaxLoc(cv2.matchTemplate(after, place.of(before), cv2.TM_CCORR_NORMED))
    moved_back = np.roll(after, (place.top - top, place.left - left), axis=(0, 1))
    place.of(before)[:] = 0
    place.of(after)[:] = 0
    place.of(moved_back)[:] = 0
    # The edges of a ticker's banner match at any shift, so the surroundings must match better than in place.
    needed = max(_SAME_AROUND, _correlation(before, after) + _SAME_DETAIL)
    return bool(match > _SAME_CONTENT) and _correlation(before, moved_back) > needed


def _correlation(one: NDArray[np.float32], other: NDArray[np.float32]) -> float:
    return float(cv2.matchTemplate(one, other, cv2.TM_CCORR_NORMED).item())


def _steps_until_moved(run: Luma, box: Box) -> int | None:
    """Return after how many frames a box's content has moved. None if it stays, vanishes, or moves alone."""
    whole = Box(0, 0, *run.shape[:0:-1])
    inside = _textured_points(run[0], box)
    around = _corners(run[0], *(box.grown(px, px).within(whole) for px in (_AROUND_PX, _GAP_PX)))
    if min(len(inside), len(around)) < _FEWEST_POINTS:
        return None
    points = start = np.concatenate([inside, around])
    is_inside = np.arange(len(start)) < len(inside)
    is_tracked = np.ones(len(start), bool)
    for step in range(1, len(run)):
        moved = _tracked(points, run[step - 1], run[step])
        is_tracked &= np.linalg.norm(_tracked(moved, run[step], run[step - 1]) - points, axis=1) < _RETURN_PX
        if is_tracked[is_inside].mean() < _LEAST_TRACKED:
            return None
        points = moved
        shift = np.median((points - start)[is_inside & is_tracked], axis=0)
        distance = np.linalg.norm(shift)
        if distance >= _MOVED_PX:
            agrees = is_tracked & (np.linalg.norm(points - start - shift, axis=1) < _OTHER_SHIFT * distance)
            is_rigid = agrees[is_inside & is_tracked].mean() >= _INSIDE_AGREE
            return step if is_rigid and agrees[~is_inside].mean() >= _AROUND_AGREE else None
    return None


def _textured_points(frame: Luma, box: Box) -> Points:
    """Return points that can be tracked. A small region has too few corners."""
    texture = box.of(cv2.cornerMinEigenVal(frame, blockSize=3))
    rows, columns = np.nonzero(texture > _WEAKEST * texture.max(initial=0))
    return evenly(np.column_stack([columns + box.left, rows + box.top]), _MOST_POINTS).astype(np.float32)


def _corners(frame: Luma, box: Box, hole: Box) -> Points:
    mask = np.zeros(frame.shape, np.uint8)
    box.of(mask)[:] = 1
    hole.of(mask)[:] = 0
    corners = cv2.goodFeaturesToTrack(frame, _MOST_POINTS, qualityLevel=0.05, minDistance=2, mask=mask)
    return np.zeros((0, 2), np.float32) if corners is None else corners.reshape(-1, 2)


def _tracked(points: Points, before: Luma, after: Luma) -> Points:
    return np.asarray(cv2.calcOpticalFlowPyrLK(before, after, points, None, winSize=_WINDOW_PX, maxLevel=1)[0])

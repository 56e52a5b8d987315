"""From the network's masks to boxes, each with the probability that it is an overlay.

That is a logistic regression on the `cues` of a region. tests/benchmarks/scores/overlay_regions.py fits it, on videos
that the network was not trained on.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays._network import CELL_PX
from curation.scorers.overlays._planes import Edges
from curation.scorers.overlays._repair import LIKELY
from curation.scorers.overlays.bars import Luma, Rect, evenly

FindText = Callable[[NDArray[np.uint8]], Sequence[NDArray[np.float32]]]
"""An RGB image to the corners of its text boxes."""
Masks = NDArray[np.float32]

WEIGHTS = {
    "bias": -3.65,
    "peak": 0.66,
    "text": 1.31,
    "lasting_text": 0.46,
    "moving": -1.3,
    "faint_line": 5.2,
    "shared_mark": 2.5,
    "lone_shared_mark": 3.6,
    "corner_text": 1.2,
    "centred_line": 0.56,
    "loose_block": -1.0,
    "standing": -2.0,
    "drifting": 3.5,
}
_OUTLINE, _FAINT_OUTLINE = 0.5, 0.17  # probabilities at a region's edge: in any frame, and in the mean of all
_GONE, _ALIKE = 0.4, 0.5  # below this peak, and this correlation with its clearest frame, a region has gone
_MOST_REGIONS = 12
_DRIFT_PX = 64  # from one frame to the next; a mark that jumps farther is another region
_FEWEST_DRIFTING, _STRAIGHT_PX = 3, 1.0  # frames, and their root mean square distance from a straight path
_SURE = 0.9  # the peak that a region needs before a fixed camera
_AROUND_PX = 48, 16
_CORNER, _OFF_CENTRE = 0.325, 0.04  # of the side
_BLOCK = 0.16  # of the height; a line or two of captions are lower
_FREE_SIDE = 0.1  # of the width; banners and lower thirds begin nearer to a side
_CHANGE_LEVELS = 25  # of the scene behind a faint line, over the clip
_SAME = 0.25  # correlation of a shared mark with a clip that shows it
_WIDE = 0.3  # of the width
_SHARED_LEVELS, _SHARED_FACTOR = 0.8, 8  # a mark's detail exceeds this sum of levels and of the usual detail
_SHARED_GAIN = 12  # with which the text detector sees a mark of a few levels
_HIGHEST_MARK = 0.33  # of the height; the outline of a lone object before a fixed camera can pass for a huge letter
_FINE = 4  # masks are enlarged so many times, to find edges inside their cells


@dataclass(frozen=True)
class Region:
    """A possible overlay, and in which of the frames it may be `shown`."""

    box: Rect
    cues: dict[str, float]
    shown: NDArray[np.bool_]

    @property
    def probability(self) -> float:
        """That it is one."""
        return _probability(self.cues)


def find_regions(masks: Masks, frames: Luma, shared: Edges | None, picture: Rect, find_text: FindText) -> list[Region]:
    """Return the regions of `masks`, which cover `picture` in each of the frames. `shared`: see `Evidence`."""
    mean = _sharpened_mean(frames)
    wide = _wide_lines(mean, picture, find_text)
    marks = [] if shared is None else _shared_marks(masks, mean, shared, picture, find_text)
    found = list(patches(masks, masks.max(axis=0) / _OUTLINE, picture))
    for box, peaks in (*patches(masks, masks.mean(axis=0) / _FAINT_OUTLINE, picture), *marks):
        if not _touches(box, (other for other, _ in found)):
            found.append((box, peaks))
    found = sorted(found, key=lambda patch: -patch[1].max())[:_MOST_REGIONS]
    # Before a fixed camera, labels on objects last and are shared just like overlays, so the network must be sure.
    if is_fixed_camera(frames, shared, picture, (box for box, _ in found)):
        found = [(box, peaks) for box, peaks in found if peaks.max() >= _SURE]
    found += [(line, np.zeros(1, np.float32)) for line in wide if not _touches(line, (box for box, _ in found))]
    regions = []
    for box, peaks in found:
        frame = frames[peaks.argmax()]
        lines = _lines(frame, box, picture, find_text) if peaks.max() > _OUTLINE or box in wide else []
        lasting = _lines(mean, box, picture, find_text) if peaks.mean() > _FAINT_OUTLINE else []
        own_wide = [line for line in wide if _touches(line, [box])]
        lasting += own_wide
        own_marks = [mark for mark, _ in marks if _touches(mark, [box])]
        lasting += [mark for mark in own_marks if not _is_in_corner(mark, picture)]  # these were read as text
        whole = _around([box, *lines, *lasting, *own_marks])
        cues = {"bias": 1.0, "peak": _log_odds(float(peaks.max())), "text": bool(lines), "lasting_text": bool(lasting)}
        scene_changes = np.median(np.ptp(whole.of(frames), axis=0)) > _CHANGE_LEVELS
        cues["faint_line"] = bool(own_wide and scene_changes and not lines)
        cues["shared_mark"] = bool(own_marks)
        cues["lone_shared_mark"] = bool(own_marks) and _is_lone(shared, own_marks, picture)
        is_text = bool(lines or lasting)
        cues["centred_line"] = is_text and _is_centred_line(whole, picture)
        cues["corner_text"] = is_text and _is_in_corner(whole, picture)
        cues["moving"] = moves(whole, int(peaks.argmax()), frames, picture)
        is_faint = peaks.max() < _OUTLINE or cues["shared_mark"]
        shown = np.ones(len(frames), bool) if is_faint else _shown(whole.of(frames), peaks)
        is_placed = cues["centred_line"] or cues["corner_text"] or cues["shared_mark"]
        cues["loose_block"] = is_text and not is_placed and whole.height > _BLOCK * picture.height
        cues["standing"] = cues["loose_block"] and bool(shown.all()) and _stands_on_edge(whole, picture)
        is_settled = shown.all() and _probability(cues) >= LIKELY
        track = _track(lines[0], int(peaks.argmax()), frames, picture) if lines and not is_settled else {}
        cues["drifting"] = bool(track) and _drifts(track, frames, picture)
        region = Region(whole, cues, shown)
        regions.append(_followed(region, track) if region.probability >= LIKELY else region)
    return regions


def patches(masks: Masks, level: Masks, picture: Rect) -> Iterator[tuple[Rect, Masks]]:
    """The connected parts where `level` is above 1, each with its peak in every mask."""
    inside = cv2.resize(level, None, fx=_FINE, fy=_FINE) > 1
    _, labels, boxes, _ = cv2.connectedComponentsWithStats(inside.view(np.uint8))
    scale = np.tile(np.divide((picture.width, picture.height), inside.shape[::-1]), 2)
    cells = labels[_FINE // 2 :: _FINE, _FINE // 2 :: _FINE]
    for label in np.unique(cells[cells > 0]):
        x, y, width, height, _ = boxes[label]
        box = Rect(*(scale * (x, y, x + width, y + height)).round().astype(int).tolist())
        if box.area:
            yield box.moved(picture.left, picture.top), np.sort(masks[:, cells == label])[:, -3:].mean(axis=1)


def _probability(cues: dict[str, float]) -> float:
    log_odds = sum(WEIGHTS[name] * value for name, value in cues.items())
    return float(1 / (1 + np.exp(-log_odds)))


def _shown(patch: Luma, peaks: Masks) -> NDArray[np.bool_]:
    """In which frames a region may show. The network misses it in some, but these have the same fine detail."""
    detail = np.stack([detail_of(each).ravel() for each in patch])
    detail /= np.linalg.norm(detail, axis=1, keepdims=True) + 1
    likeness = detail @ detail[peaks.argmax()]
    # What is the same at both ends has hardly left in between: an editor's zoom or shake has displaced it.
    if min(likeness[0], likeness[-1]) > _ALIKE:
        return np.ones(len(patch), bool)
    return np.asarray((peaks > _GONE) | (likeness > _ALIKE))


def _track(line: Rect, clearest: int, frames: Luma, picture: Rect) -> dict[int, Rect]:
    """Return by frame where a line of one frame has moved. The network loses it over busy scenery."""
    wanted, places = detail_of(line.of(frames[clearest])), {clearest: line}
    for numbers in (range(clearest - 1, -1, -1), range(clearest + 1, len(frames))):
        place = line
        for number in numbers:
            near = place.grown(_DRIFT_PX, _DRIFT_PX).within(picture)
            matches = cv2.matchTemplate(detail_of(near.of(frames[number])), wanted, cv2.TM_CCORR_NORMED)
            _, best, _, (x, y) = cv2.minMaxLoc(matches)
            if best < _ALIKE:
                break
            place = places[number] = Rect(x, y, x + line.width, y + line.height).moved(near.left, near.top)
    return places


def _drifts(track: dict[int, Rect], frames: Luma, picture: Rect) -> bool:
    """Whether a line moves along a straight path, and leaves behind what lies above it. Text of the scene does not."""
    numbers = sorted(track)
    corners = np.array([track[number][:2] for number in numbers], float)
    if len(numbers) < _FEWEST_DRIFTING or np.linalg.norm(corners[-1] - corners[0]) < _DRIFT_PX:
        return False
    _, aside = np.linalg.svd(corners - corners.mean(axis=0), compute_uv=False) / np.sqrt(len(numbers))
    above = [track[number].moved(0, -track[number].height) for number in numbers]
    if aside > _STRAIGHT_PX or any(box.within(picture) != box for box in above):
        return False
    details = [detail_of(box.of(frames[number])) for number, box in zip(numbers, above, strict=True)]
    return bool(np.median([cv2.matchTemplate(*pair, cv2.TM_CCORR_NORMED) for pair in pairwise(details)]) < _SAME)


def _followed(region: Region, track: dict[int, Rect]) -> Region:
    """Add the frames and places to which its line has moved."""
    boxes, shown = [region.box], region.shown.copy()
    for number, place in track.items():
        if not shown[number] and place.within(region.box).area < place.area:
            boxes.append(place)
            shown[number] = True
    return Region(_around(boxes), region.cues, shown)


def _around(boxes: Sequence[Rect]) -> Rect:
    edges = np.array(boxes)
    return Rect(*edges[:, :2].min(axis=0).tolist(), *edges[:, 2:].max(axis=0).tolist())


def _touches(box: Rect, others: Iterable[Rect]) -> bool:
    return any(box.within(other).area for other in others)


def read_lines(image: Luma, find_text: FindText) -> list[Rect]:
    """Return the boxes of the lines of text in an image."""
    padded = np.pad(image, [(0, -side % 32) for side in image.shape], "edge")  # PP-OCR would stretch it
    found = map(cv2.boundingRect, find_text(cv2.cvtColor(padded, cv2.COLOR_GRAY2RGB)))
    return [Rect(x, y, x + width, y + height) for x, y, width, height in found]


def _lines(frame: Luma, box: Rect, picture: Rect, find_text: FindText) -> list[Rect]:
    """The lines of text that the box covers a good part of."""
    near = box.grown(*_AROUND_PX).within(picture)
    lines = (line.moved(near.left, near.top).within(picture) for line in read_lines(near.of(frame), find_text))
    return [line for line in lines if 5 * line.within(box).area > line.area]


def _wide_lines(mean: Luma, picture: Rect, find_text: FindText) -> list[Rect]:
    """A stock library's mark can be too faint for the network. It is large, so half the size shows it."""
    halves = read_lines(cv2.resize(picture.of(mean), None, fx=0.5, fy=0.5, interpolation=cv2.INTER_AREA), find_text)
    lines = (Rect(*(2 * edge for edge in half)).moved(picture.left, picture.top).within(picture) for half in halves)
    return [line for line in lines if line.area and line.width > max(_WIDE * picture.width, 3 * line.height)]


def _shared_marks(
    masks: Masks, mean: Luma, shared: Edges, picture: Rect, find_text: FindText
) -> list[tuple[Rect, Masks]]:
    """Patches that stand out in the detail that the source's shots share: near a corner, or text anywhere."""
    detail = np.zeros((picture.height, picture.width), np.float32)
    detail[4:-4, 4:-4] = np.abs(picture.of(shared))[4:-4, 4:-4]  # the seams of bars are shared, too
    cells = cv2.blur(cv2.resize(detail, masks.shape[:0:-1], interpolation=cv2.INTER_AREA), (2, 2))
    found = patches(masks, cells / (_SHARED_LEVELS + _SHARED_FACTOR * np.percentile(cells, 85)), picture)
    marks = []
    for box, peaks in found:
        if min(box.width, box.height) <= CELL_PX or not _shows(mean, shared, box):
            continue
        if _is_in_corner(box, picture):
            marks.append((box, peaks))
        elif not _touches(box, (mark for mark, _ in marks)) and _is_lone(shared, [box.grown(*_AROUND_PX)], picture):
            enhanced = cv2.convertScaleAbs(shared, alpha=_SHARED_GAIN, beta=128).astype(np.uint8)
            lines = _lines(enhanced, box, picture, find_text)
            marks += [(line, peaks) for line in lines if line.height < _HIGHEST_MARK * picture.height]
    return marks


def _shows(mean: Luma, shared: Edges, box: Rect) -> bool:
    """Whether this clip has the shared detail; some shots of a source have no logo."""
    own = box.of(mean).astype(np.float32) - cv2.blur(box.of(mean), (5, 5))
    return bool(cv2.matchTemplate(own, box.of(shared).astype(np.float32), cv2.TM_CCORR_NORMED).item() > _SAME)


def _is_lone(shared: Edges | None, marks: Sequence[Rect], picture: Rect) -> bool:
    """Whether the marks have most of the shared detail. Before a fixed camera, the scenery has."""
    assert shared is not None
    inside = sum(np.abs(mark.of(shared)).sum() for mark in marks)
    return bool(2 * inside > np.abs(picture.grown(-4, -4).of(shared)).sum())


def _sharpened_mean(frames: Luma) -> Luma:
    """The scene blurs in it, and a translucent or tiny mark stands out."""
    mean = frames.mean(axis=0, dtype=np.float32)
    image: Luma = (64 + 3.5 * mean - 3 * cv2.blur(mean, (11, 11))).clip(0, 255).astype(np.uint8)
    return image


def _is_centred_line(box: Rect, picture: Rect) -> bool:
    offset = (box.left + box.right) / 2 - (picture.left + picture.right) / 2
    return abs(offset) < _OFF_CENTRE * picture.width and box.width > 2 * box.height


def _stands_on_edge(box: Rect, picture: Rect) -> bool:
    """Whether the bottom edge cuts it off, as it does a counter or a lectern. An editor keeps a margin."""
    beside = min(box.left - picture.left, picture.right - box.right)
    return box.bottom >= picture.bottom and beside > _FREE_SIDE * picture.width


def _is_in_corner(box: Rect, picture: Rect) -> bool:
    sideways = min(box.right - picture.left, picture.right - box.left) / picture.width
    upright = min(box.bottom - picture.top, picture.bottom - box.top) / picture.height
    return max(sideways, upright) < _CORNER


def _log_odds(probability: float) -> float:
    bounded = min(max(probability, 0.2), 0.9997)
    return float(np.log(bounded / (1 - bounded)))


# ----------------------------------------------------------------------------------------------------------------------
# An overlay stays in its place, which says little if the scene does so too.

_SCENE_AROUND_PX = 24
_TRACKED_FRAMES = 4
_MATCH, _BETTER_MATCH = 0.5, 0.15  # correlations: of the same detail, and what a shift must add
_MOVED = 0.3  # of the tracked frames
_MARK_PX = 8  # around a region or beside a bar, which may belong to it
_SAME_SCENERY = 0.35  # correlation of detail; tuning videos with faint marks stay below 0.15


def moves(box: Rect, number: int, frames: Luma, picture: Rect) -> bool:
    """Return whether the detail that the box has in the frame of this number lies a little aside in the others."""
    near = box.grown(_SCENE_AROUND_PX, _SCENE_AROUND_PX).within(picture)
    place = box.moved(-near.left, -near.top)
    wanted = place.of(detail_of(near.of(frames[number])))

    def is_aside(other: Luma) -> bool:
        matches = cv2.matchTemplate(detail_of(other), wanted, cv2.TM_CCORR_NORMED)
        return bool(matches.max() > max(_MATCH, matches[place.top, place.left] + _BETTER_MATCH))

    others = evenly(np.delete(near.of(frames), number, axis=0), _TRACKED_FRAMES)
    return sum(map(is_aside, others)) > _MOVED * len(others)


def is_fixed_camera(frames: Luma, shared: Edges | None, picture: Rect, boxes: Iterable[Rect]) -> bool:
    """Return whether the scenery outside the boxes stays in place: in the whole source, if its detail is `shared`."""
    first, lasting = detail_of(frames[0]), detail_of(frames[-1]) if shared is None else shared.astype(np.float32)
    for box in boxes:
        box.grown(_MARK_PX, _MARK_PX).of(first)[:] = box.grown(_MARK_PX, _MARK_PX).of(lasting)[:] = 0
    first, lasting = (picture.grown(-_MARK_PX, -_MARK_PX).of(each) for each in (first, lasting))
    return bool((first * lasting).sum() > _SAME_SCENERY * np.linalg.norm(first) * np.linalg.norm(lasting))


def detail_of(image: Luma) -> NDArray[np.float32]:
    """Return the image's difference from its blurred copy."""
    levels = image.astype(np.float32)
    return np.asarray(levels - cv2.blur(levels, (5, 5)), np.float32)

"""Logos, watermarks and subtitles, and the largest rectangle without them.

An overlay stays put while the scene changes. That shows on three time scales:

- across the source: edges that different shots share are a logo, even in a shot where nothing moves;
- across the clip: so are edges that last while everything around them changes, and text in the mean of its frames;
- for half a second: subtitles. The text detector sees one mosaic per clip, in which every region comes from the moment
  when it held the most edges still, so one call finds text shown at any time.

Frames are (N, H, W) full-range luma at 2 fps, of about 512x288 pixels. The constants were chosen on the tuning part of
tests/benchmarks/clean.py.
"""

import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.scorers.overlays.bars import Box, Luma, evenly, inside_bars

Edges = NDArray[np.int16]
FindText = Callable[[NDArray[np.uint8]], Sequence[NDArray[np.float32]]]
"""An RGB image to the corners of its text boxes."""

_MARGIN_PX = 4
_CELL_PX = 8


@dataclass(frozen=True)
class SourceLayout:
    """What a whole source shows: the image inside its bars, and its logos, each with its edges."""

    picture: Box
    logos: Sequence[tuple[Box, Edges]]


def source_layout(frames: Luma) -> SourceLayout | None:
    """From frames spread over the source; None without any."""
    if not len(frames):
        return None
    different = _most_different(frames, 16)
    picture = inside_bars(different)
    if len(different) < 4:
        return SourceLayout(picture, [])
    edges = _edges(different)
    lasting = _lasting(edges, (len(edges) - 3) // 3)  # title cards and credits have no logo
    return SourceLayout(picture, [(box, box.of(lasting).copy()) for box in _marks(edges, lasting, picture)])


def find_overlays(frames: Luma, picture: Box, source: SourceLayout | None, find_text: FindText) -> list[Box]:
    """Boxes of everything that is laid over `picture` at any time of a clip of two frames or more."""
    edges = _edges(frames)
    some = evenly(edges, 16)
    lasting = _lasting(some, len(some) // 7)
    found = _marks(some, lasting, picture)
    for box, logo in source.logos if source else ():
        if max(_correlation(logo, each) for each in box.of(some)) > 0.3:
            found.append(box)
    mosaic, origin = _mosaic(frames, edges)
    # The text detector misses faint marks, so what lasts is amplified.
    image = cv2.add(mosaic, 3 * lasting.clip(-6, 6), dtype=cv2.CV_8U)
    for corners in find_text(cv2.cvtColor(image, cv2.COLOR_GRAY2RGB)):
        box = _bounds(corners).within(picture)
        if min(box.width, box.height) >= 4:
            shown = int(np.bincount(box.of(origin).ravel()).argmax())
            same = np.array([_correlation(box.of(edges[shown]), each) for each in box.of(edges)])
            if _is_overlaid(box, edges, same, picture, level=_is_level(corners)):
                found += [_with_banner(box, frames[shown], picture), _with_emblem(box, edges, same, picture)]
    found += _faint_text(frames, edges, picture, find_text)
    return [box.grown(_MARGIN_PX, _MARGIN_PX).within(picture) for box in found if box.within(picture).area]


def largest_rectangle(picture: Box, overlays: Sequence[Box]) -> Box:
    """The largest rectangle in `picture` that touches no overlay; empty if there is none."""
    best = Box(picture.left, picture.top, picture.left, picture.top)
    downward = sorted((box for each in overlays if (box := each.within(picture)).area), key=lambda box: box.top)
    floor = Box(picture.left, picture.bottom, picture.right, picture.bottom)
    lefts = sorted({picture.left, *(box.right for box in downward)})
    rights = sorted({picture.right, *(box.left for box in downward)}, reverse=True)
    for left, right in itertools.product(lefts, rights):
        if (right - left) * picture.height <= best.area:
            continue
        top = picture.top
        for box in (*downward, floor):
            if box.left < right and box.right > left:
                best = max(best, Box(left, top, right, box.top), key=lambda each: each.area)
                top = max(top, box.bottom)
    return best


def _faint_text(frames: Luma, edges: Edges, picture: Box, find_text: FindText) -> list[Box]:
    """Text in the sharpened mean of the frames, where the scene blurs and a translucent or tiny mark stands out."""
    mean = evenly(frames, 24).mean(axis=0, dtype=np.float32)
    image = (64 + 3.5 * mean - 3 * cv2.blur(mean, (11, 11))).clip(0, 255).astype(np.uint8)
    found = []
    for corners in find_text(cv2.cvtColor(image, cv2.COLOR_GRAY2RGB)):
        box = _bounds(corners).within(picture)
        if min(box.width, box.height) < 4 or box.width < 1.3 * box.height or not _is_level(corners):
            continue
        middle = len(edges) // 2
        same = np.array([_correlation(box.of(edges[middle]), each) for each in box.of(edges)])
        stock_mark = box.width > 0.3 * picture.width and box.width > 3 * box.height
        if stock_mark or (min(_depths(box, picture)) < 0.22 and not _moves(box, edges, middle, same)):
            found.append(box)
    return found


def _is_level(corners: NDArray[np.float32]) -> bool:
    whole = _bounds(corners)
    return bool(cv2.contourArea(corners) > 0.7 * (whole.width - 1) * (whole.height - 1))


def _most_different(frames: Luma, count: int) -> Luma:
    """Up to `count` frames of which no two are similar, so that a long static shot has one vote."""
    thumbs = np.stack([cv2.resize(frame[::4, ::4], (16, 16), interpolation=cv2.INTER_AREA) for frame in frames])
    flat = thumbs.reshape(len(frames), -1).astype(np.float32)
    distance = np.where(flat.std(axis=1) > 8, np.inf, 0)  # blank frames show nothing
    chosen: list[int] = []
    while not chosen or (len(chosen) < count and distance.max() > 6):
        chosen.append(int(distance.argmax()))
        distance = np.minimum(distance, np.abs(flat - flat[chosen[-1]]).mean(axis=1))
    return frames[sorted(chosen)]


def _marks(edges: Edges, lasting: Edges, picture: Box) -> list[Box]:
    """Patches of lasting edges that stand out from how much lasts elsewhere."""
    inner = picture.grown(-4, -4)  # the seams of bars last, too
    kept = inner.of(lasting).astype(np.float32)
    energy = cv2.blur(np.abs(kept), (9, 7))
    some = evenly(inner.of(edges), 6)
    detail = cv2.blur(np.abs(some).sum(axis=0, dtype=np.int16).astype(np.float32) / len(some), (9, 7))
    ratio = energy / (detail + 0.5)
    textured = ratio[::4, ::4][detail[::4, ::4] > 1]
    usual = float(np.percentile(textured, 70)) if textured.size else 1.0
    static = usual > 0.17
    strong = (energy > 4) & (ratio > 0.6) if static else (energy > 0.5) & (ratio > 0.06 + 2.5 * usual)
    mask = cv2.morphologyEx(strong.astype(np.uint8), cv2.MORPH_CLOSE, np.ones((5, 13), np.uint8))
    found = []
    for x, y, width, height, area in cv2.connectedComponentsWithStats(mask)[2][1:].tolist():
        box = Box(x, y, x + width, y + height)
        if area < 200 or min(width, height) < 6:
            continue
        around = box.grown(20, 20).of(energy)
        inside = float(box.of(energy).mean())
        outside = float(around.sum() - box.of(energy).sum()) / max(1, around.size - box.area)
        # A strong logo must not take in the faint scenery that touches it.
        core = _bounds((box.of(energy) > 0.06 * box.of(energy).max()).view(np.uint8))
        placed = core.moved(x + inner.left, y + inner.top)
        sideways, upright = _depths(placed, picture)
        # A line lasts while the camera moves along it, so edges must run in several directions.
        isotropy = _isotropy(box.of(kept))
        distinct = min(inside / (outside + 0.01), 80) * isotropy
        if static:  # only its place and its isolation tell a logo from the scene
            is_mark = sideways < 0.33 and upright < 0.22 and min(x, y) > 0 and distinct > 4
        else:  # a mistake in the middle costs the whole clip
            is_mark = distinct > 6.5 and ((area > 600 and isotropy > 0.2) or min(sideways, upright) < 0.25)
        if is_mark:
            found.append(placed)
    return found


def _depths(box: Box, picture: Box) -> tuple[float, float]:
    """Fractions of the width and of the height that a crop loses to get rid of the box."""
    sideways = min(box.right - picture.left, picture.right - box.left) / picture.width
    return sideways, min(box.bottom - picture.top, picture.bottom - box.top) / picture.height


def _isotropy(patch: NDArray[np.float32]) -> float:
    """0 where all edges are parallel, 1 where they run in all directions (structure tensor)."""
    gradients = np.stack([cv2.Sobel(patch, -1, 1, 0).ravel(), cv2.Sobel(patch, -1, 0, 1).ravel()])
    low, high = np.linalg.eigvalsh(gradients @ gradients.T)
    return float(low / (high + 1e-6))


def _correlation(a: Edges, b: Edges) -> float:
    x, y = a.astype(np.float32).ravel(), b.astype(np.float32).ravel()
    return float(x @ y / (np.linalg.norm(x) * np.linalg.norm(y) + 1e-6))


def _bounds(points_or_mask: np.ndarray) -> Box:
    x, y, width, height = cv2.boundingRect(points_or_mask)
    return Box(x, y, x + width, y + height)


def _is_overlaid(box: Box, edges: Edges, same: NDArray[np.float64], picture: Box, *, level: bool) -> bool:
    """Whether text is an overlay and not a part of the scene. `same`: its correlation with each frame, in place."""
    shown = int(same.argmax())
    text = box.of(edges[shown])
    held = float(np.delete(same, shown).max())
    crisp = float(np.percentile(np.abs(text), 95)) > 25
    centred = abs(box.left + box.right - picture.left - picture.right) < 0.06 * picture.width
    line = level and box.width > 2 * box.height
    if line and crisp and box.width > (0.25 if _depths(box, picture)[1] < 0.25 else 0.5) * picture.width:
        return True  # a ticker or a title, which may move
    if _moves(box, edges, shown, same):
        return False
    if line and centred and (crisp or held > 0.5):
        return True  # captions that change with every word do not hold still
    if held < 0.6:
        return False
    # A sign before a fixed camera looks like an overlay. Where a crop is cheap it is treated as one.
    if min(_depths(box, picture)) < 0.22:
        return level or crisp
    return level and (crisp or box.width > 0.25 * picture.width) and box.width > 1.5 * box.height


def _moves(box: Box, edges: Edges, shown: int, same: NDArray[np.float64]) -> bool:
    """Whether other frames have the same text beside its place."""
    text = box.of(edges[shown]).astype(np.float32)
    moved = stayed = 0
    for other in {min(max(shown + step, 0), len(edges) - 1) for step in (-8, -3, -1, 1, 3, 8)} - {shown}:
        best = same[other]
        if best < 0.9:
            around = box.grown(16, 16).of(edges[other]).astype(np.float32)
            best = cv2.matchTemplate(around, text, cv2.TM_CCORR_NORMED).max()
        if best > 0.55:
            moved += best > same[other] + 0.03
            stayed += best <= same[other] + 0.03
    return 2 * moved > stayed


def _with_banner(box: Box, frame: Luma, picture: Box) -> Box:
    """The text with the plate behind it: up to the farthest edges nearby that run along all of it."""
    reach = box.grown(0, min(2 * box.height, picture.height // 12)).within(picture)
    rows = reach.of(frame).astype(np.int16)
    steps = rows[2:] - rows[:-2]
    seams = reach.top + 1 + np.flatnonzero(np.maximum((steps > 6).mean(axis=1), (steps < -6).mean(axis=1)) > 0.85)
    top, bottom = int(seams.min(initial=box.top)), int(seams.max(initial=box.bottom))
    # A longer line may take its place, so a crop beside it keeps its distance.
    return Box(box.left, top, box.right, bottom).grown(min(box.width, box.height), 0)


def _with_emblem(box: Box, edges: Edges, same: NDArray[np.float64], picture: Box) -> Box:
    """The text with the strong edges beside it that come and go with it, unless they run on into the scene."""
    if (same > 0.6).sum() < 2:
        return box
    limit = box.grown(64, 40)
    near = limit.within(picture.grown(-2, -2))
    own = np.abs(_lasting(evenly(near.of(edges)[same > 0.6], 6)))
    if (same < 0.3).any():
        own -= np.abs(_lasting(evenly(near.of(edges)[same < 0.3], 6)))
    mask = cv2.dilate((own > 12).view(np.uint8), np.ones((7, 9), np.uint8))
    text = box.within(near).moved(-near.left, -near.top)
    text.of(mask)[:] = 1
    parts = cv2.connectedComponents(mask)[1]
    joined = _bounds((parts == text.of(parts).max()).view(np.uint8)).moved(near.left, near.top)
    return joined.grown(-3, -3) if joined.within(limit.grown(-1, -1)) == joined else box


def _edges(frames: Luma) -> Edges:
    """Signed fine detail. It keeps its sign under a translucent mark, whatever is behind."""
    return np.stack([cv2.subtract(frame, cv2.blur(frame, (5, 5)), dtype=cv2.CV_16S) for frame in frames])


def _lasting(edges: Edges, exceptions: int = 0) -> Edges:
    """(H, W) the detail that all frames but `exceptions` have with the same sign."""
    lowest = [np.full_like(edges[0], 255)] * (exceptions + 1)
    highest = [-lowest[0]] * (exceptions + 1)
    for frame in edges:  # a partial insertion sort; np.partition along this axis is many times slower
        low = high = frame
        for rank in range(exceptions + 1):
            lowest[rank], low = np.minimum(lowest[rank], low), np.maximum(lowest[rank], low)
            highest[rank], high = np.maximum(highest[rank], high), np.minimum(highest[rank], high)
    zero = np.zeros_like(edges[0])
    lasting: Edges = np.maximum(lowest[-1], zero) + np.minimum(highest[-1], zero)
    return lasting


def _mosaic(frames: Luma, edges: Edges) -> tuple[Luma, NDArray[np.intp]]:
    """One image with the text of all frames, and the number of the frame that each pixel comes from."""
    _, height, width = frames.shape
    cells = max(1, width // _CELL_PX), max(1, height // _CELL_PX)
    energies = []
    for before, after in itertools.pairwise(edges):
        held = cv2.subtract(cv2.convertScaleAbs(before), cv2.convertScaleAbs(before - after, alpha=1.5))
        held = cv2.subtract(held, 4)
        energy = cv2.resize(held.astype(np.float32), cells, interpolation=cv2.INTER_AREA)
        energies.append(cv2.GaussianBlur(energy, (0, 0), sigmaX=8, sigmaY=1.5))
    stack = np.stack(energies)
    best = int(stack.sum(axis=(1, 2)).argmax())
    chosen = np.full(stack.shape[1:], best, np.uint16)
    have = stack[best].copy()
    for _ in range(4):
        gain = np.maximum(stack - 1.3 * have - 0.05, 0)
        best = int(gain.sum(axis=(1, 2)).argmax())
        better = gain[best] > 0
        chosen[better], have[better] = best, stack[best][better]
    origin = cv2.resize(chosen, (width, height), interpolation=cv2.INTER_NEAREST).astype(np.intp)
    return np.take_along_axis(frames, origin[None], axis=0)[0], origin

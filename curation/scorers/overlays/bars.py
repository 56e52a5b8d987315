"""Bars around the image (black, coloured, blurred or decorated), and the dividing line of a split screen.

Both show as a seam: an edge that is straight to the pixel, crosses the frame and stays in place. A dark scene has no
seam, so darkness alone is never a bar. Frames are (N, H, W) full-range luma.

Some clips are too dark or too still to show their bars. They take the bars of their video.
"""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

Luma = NDArray[np.uint8]

# Chosen on the tuning part of tests/benchmarks/clean_clips/clean.py.
_FRAMES = 8
_BLACK = 30  # the brightest level of a black bar; twice-converted black is 16
_NOISE = 4  # levels by which a bar of one colour varies after compression
_WIDEST, _THINNEST = 0.42, 0.008  # of the side; 2.39:1 in a vertical frame leaves bars of 0.38
_BLACK_SEAM, _PLAIN_SEAM = 0.3, 0.6  # fraction of its length over which the seam must show
_EMPTY = 0.7  # fraction of a bar that is black or plain; the rest may be titles and logos
_STILL, _MOVING = 0.9, 0.5  # fractions of a decorated bar that never changes, and of the image beside it that does
_WHOLE_SEAM = 0.85  # fraction of its length over which the seam of a bar that moves must show
_REPLACED_LEVELS, _REPLACED = 16, 0.8  # beside such a bar, this fraction of the image changes by so much
_BESIDE_PX = 8  # the rows of the image that count as beside a bar
_SAME_HEIGHT = 0.012  # of the side, by which opposite bars may differ
_NARROWEST, _FLATTEST = 0.42, 3.6  # width over height: a phone's screen has 0.45, and the widest monitor 32:9
_SMALLEST = 0.25  # of the frame, between bars that are not black; a phone's screen in a wide frame has 0.26
_OBJECT = 0.8  # of the side; a narrower image may be an object before a wall
_OPEN = 0.05  # fraction of an image's rows that may be as plain as its bars
_SEAM_PX = 3
_SAME_BAR_PX = 2  # by which the seam of one bar varies from shot to shot
_EDGE_PX = 4  # black edges up to so wide are too close to the frame's border for `_seams`
_WIDEST_STRIPE = 0.05  # of the side; a wider plain band on one side is usually the sky or a wall
_LIT = 0.5  # fraction of a line beside a black edge that must be clearly brighter
_VISIBLE, _SHARP = 8, 0.15  # a sharp seam's step in levels, and the fraction of it that those behind it may have


class Rect(NamedTuple):
    """A rectangle in pixels; `right` and `bottom` are exclusive."""

    left: int
    top: int
    right: int
    bottom: int

    @property
    def width(self) -> int:
        """0 for an empty box."""
        return max(0, self.right - self.left)

    @property
    def height(self) -> int:
        """0 for an empty box."""
        return max(0, self.bottom - self.top)

    @property
    def area(self) -> int:
        """In pixels."""
        return self.width * self.height

    def of(self, images: np.ndarray) -> np.ndarray:
        """This part of (..., H, W) images, as a view."""
        return images[..., max(0, self.top) : self.bottom, max(0, self.left) : self.right]

    def grown(self, x: int, y: int) -> Rect:
        """With a margin on every side."""
        return Rect(self.left - x, self.top - y, self.right + x, self.bottom + y)

    def moved(self, x: int, y: int) -> Rect:
        """Shifted right and down."""
        return Rect(self.left + x, self.top + y, self.right + x, self.bottom + y)

    def within(self, other: Rect) -> Rect:
        """The intersection, which may be empty."""
        return Rect(*map(max, self[:2], other[:2]), *map(min, self[2:], other[2:]))


def evenly(frames: np.ndarray, count: int) -> np.ndarray:
    """At most `count` frames, evenly spaced from the first to the last."""
    return frames if len(frames) <= count else frames[np.linspace(0, len(frames) - 1, count).round().astype(int)]


def inside_bars(frames: Luma, of_source: Rect | None = None) -> Rect:
    """The image inside its bars. `of_source`, the result for the whole source, decides where a clip is too dark."""
    frames = evenly(frames, _FRAMES)
    inside = _inside_wide_bars(frames, of_source).within(_inside_black_edges(frames.max(axis=0)))
    return inside.within(_inside_stripes(frames))


def snapped(found: Rect, of_video: Rect, shape: Sequence[int]) -> Rect:
    """Return a clip's image with its video's edges where the two nearly agree, so that all its shots get one size."""
    edges = []
    for own, its, border in zip(found, of_video, (0, 0, shape[1], shape[0]), strict=True):
        is_same_bar = border not in (own, its) and abs(own - its) <= _SAME_BAR_PX
        edges.append(its if is_same_bar else own)
    return Rect(*edges)


def exact_edges(picture: Rect, size: tuple[int, int], rows: Luma, columns: Luma) -> dict[str, float]:
    """The image's edges at sharp bars, as fractions, from lines of frames. `picture` is in a frame of `size`."""
    edges, views = {}, (rows, columns.mT, rows[..., ::-1], columns.mT[..., ::-1])
    for name, at, side, lines in zip(Rect._fields, picture, size * 2, views, strict=True):
        is_end, length = name in ("right", "bottom"), lines.shape[-1]
        bar = side - at if is_end else at
        first, last = max(0, (bar - 1) * length // side - 1), (bar + 1) * length // side + 1
        steps = np.abs(np.diff(lines[..., first : last + 1].mean(axis=(0, 1))))
        seam = int(steps.argmax())
        if bar and steps[seam] >= _VISIBLE and steps[seam + 1 :].max(initial=0) <= _SHARP * steps[seam]:
            width = min((first + seam + 1) / length, (bar + 1) / side)
            edges[name] = 1 - width if is_end else width
    return edges


def _inside_black_edges(brightest: Luma) -> Rect:
    """Captures of analogue video and padding encoders leave a few black lines, often on one side only."""
    height, width = brightest.shape
    left, top, right, bottom = map(_black_edge, (brightest.T, brightest, brightest.T[::-1], brightest[::-1]))
    return Rect(left, top, width - right, height - bottom)


def _black_edge(brightest: Luma) -> int:
    """The number of black rows at the top, if they are few and end in a step. A vignette darkens gradually."""
    rows = brightest[: _EDGE_PX + 2].astype(np.int16)
    black = int(np.argmin((rows <= _BLACK).mean(axis=1) >= 0.97))
    if not 0 < black <= _EDGE_PX:
        return 0
    return black if (rows[black + 1] > 2 * rows[black - 1] + _BLACK).mean() >= _LIT else 0


def _inside_stripes(frames: Luma) -> Rect:
    """An encoder's padding or a faulty filter leaves a stripe of one colour, often green, along a single edge."""
    _, height, width = frames.shape
    left, top, right, bottom = map(_stripe, (frames.mT, frames, frames.mT[:, ::-1], frames[:, ::-1]))
    return Rect(left, top, width - right, height - bottom)


def _stripe(frames: Luma) -> int:
    """The number of rows at the top that have one level in all frames, if they are few and end in a step."""
    most = int(_WIDEST_STRIPE * frames.shape[1])
    rows = frames[:, : most + 2].astype(np.int16)
    level = np.median(rows[:, 0])
    is_level = (np.abs(rows - level) <= 2 * _NOISE).mean(axis=(0, 2))
    plain = int(np.argmin(is_level >= 0.97))
    if level <= _BLACK or not 0 < plain <= most:
        return 0
    return plain if (np.abs(rows[:, plain + 1] - level) > 2 * _VISIBLE).mean() >= _PLAIN_SEAM else 0


def _inside_wide_bars(frames: Luma, of_source: Rect | None) -> Rect:
    whole = Rect(0, 0, frames.shape[2], frames.shape[1])
    # An object before a plain wall has seams too. What fails the check may still lie between black bars.
    box = _inside(frames, of_source or whole, only_black=False)
    if box == whole or (box.area >= _SMALLEST * whole.area and _is_image(frames, box)):
        return box
    box = _inside(frames, of_source or whole, only_black=True)
    return box if _is_image(frames, box) else whole


def _inside(frames: Luma, known: Rect, *, only_black: bool) -> Rect:
    _, height, width = frames.shape
    top, bottom = _bar_pair(frames, known.top, height - known.bottom, only_black)
    sideways = _transposed(frames[:, top : height - bottom])
    left, right = _bar_pair(sideways, known.left, width - known.right, only_black)
    if left or right:  # the side bars hid a part of the horizontal seams
        top, bottom = _bar_pair(frames[:, :, left : width - right], top, bottom, only_black)
    elif not (top or bottom or only_black):
        return _inside_four_bars(frames)
    return Rect(left, top, width - right, height - bottom)


def _inside_four_bars(frames: Luma) -> Rect:
    """Return the image inside a frame on all sides. Its seams cross only the middle of the frames."""
    _, height, width = frames.shape
    left, right = _bar_pair(_transposed(frames[:, height // 4 : -height // 4]), 0, 0, only_black=False)
    if left and right:
        top, bottom = _bar_pair(frames[:, :, left : width - right], 0, 0, only_black=False)
        if top and bottom:
            return Rect(left, top, width - right, height - bottom)
    return Rect(0, 0, width, height)


def _is_image(frames: Luma, box: Rect) -> bool:
    """Whether a box has the shape of a video, and what lies beside it does not go on behind it."""
    _, height, width = frames.shape
    if not min(_NARROWEST, width / height) <= box.width / box.height <= max(_FLATTEST, width / height):
        return False
    around = box.grown(_SEAM_PX, _SEAM_PX)
    if box.width < _OBJECT * width and _open_lines(around._replace(top=box.top, bottom=box.bottom).of(frames)) > _OPEN:
        return False
    across = around._replace(left=box.left, right=box.right).of(frames)
    return not (box.height < _OBJECT * height and _open_lines(_transposed(across)) > _OPEN)


def _open_lines(frames: Luma) -> float:
    """The fraction of the rows that never cross an edge. Black ones do not count: a dark scene has them."""
    has_edge = _mean_response(np.ascontiguousarray(frames), [[-1, 0, 1]]).max(axis=1) > _NOISE
    return float(np.mean(~has_edge & (frames.max(axis=(0, 2)) > _BLACK + 3 * _NOISE)))


def split_screen(frames: Luma) -> float:
    """Length of the longest seam through the middle of the frames, as a fraction of their width or height.

    Steps are compared with those two rows away. A door frame or a pole is softer than that, or slightly tilted.
    """
    frames = evenly(frames, _FRAMES)
    longest = 0.0
    for view in (frames, _transposed(frames)):
        steps = _mean_response(view, [[0], [-1], [1]])
        around = np.maximum(np.roll(steps, 2, axis=0), np.roll(steps, -2, axis=0))
        seams = (steps > 2 * around + 1).mean(axis=1)
        longest = max(longest, float(seams[len(seams) // 5 : -len(seams) // 5].max()))
    return longest


def _transposed(frames: Luma) -> Luma:
    return np.stack([cv2.transpose(frame) for frame in frames])


def _mean_response(frames: Luma, kernel: list[list[int]]) -> NDArray[np.float32]:
    total = np.zeros(frames.shape[1:], np.float32)
    for frame in frames:
        cv2.accumulate(cv2.convertScaleAbs(cv2.filter2D(frame, cv2.CV_16S, np.array(kernel, np.float32))), total)
    return total / np.float32(len(frames))


def _steps(frames: Luma) -> NDArray[np.float32]:
    """(H, W) mean difference between the rows above and below each pixel."""
    return _mean_response(frames, [[-1], [0], [1]])


def _bar_pair(frames: Luma, known_top: int, known_bottom: int, only_black: bool) -> tuple[int, int]:
    """Heights of the top and the bottom bar."""
    steps, brightest = _steps(frames), frames.max(axis=0)
    seams = _seams(steps), _seams(steps[::-1])
    top, bottom = _black_bar(brightest, seams[0], known_top), _black_bar(brightest[::-1], seams[1], known_bottom)
    # Bars are centred, so a black bar vouches for its opposite.
    top, bottom = top or _black_bar(brightest, seams[0], bottom), bottom or _black_bar(brightest[::-1], seams[1], top)
    if only_black:
        return top, bottom
    # A single plain band is usually the sky or a wall.
    plain = (_mean_response(frames, [[-1, 0, 2, 0, -1]]) < 2).mean(axis=1)
    upper, lower = _plain_bars(plain, seams[0]), _plain_bars(plain[::-1], seams[1])
    pairs = [(a, b) for a in upper for b in lower if abs(a - b) <= 3 or min(seams[0][a], seams[1][b]) > 0.9]
    # A frame may lie inside other bars, but then on both sides. A pole beside one bar is no frame.
    outer = max([*pairs, (top, bottom)], key=sum)
    inner = _frame_pairs(frames, *seams)
    pairs += [pair for pair in inner if not all(outer) or min(np.subtract(pair, outer)) > _SEAM_PX]
    # In one shot little may move beside a frame that the whole source has shown.
    known_seams = (each[max(0, row - 1) : row + 2] for each, row in zip(seams, (known_top, known_bottom), strict=True))
    if known_top and known_bottom and np.concatenate(list(known_seams)).max(initial=0) >= _PLAIN_SEAM:
        pairs.append((known_top, known_bottom))
    a, b = max(pairs, key=sum, default=(0, 0))
    return (a if a > top + 3 else top), (b if b > bottom + 3 else bottom)


def _seams(steps: NDArray[np.float32]) -> NDArray[np.float64]:
    """Per row near the top, the fraction of its length with an edge far stronger than the one just above."""
    rows = np.arange(int(_WIDEST * len(steps)))
    seams: NDArray[np.float64] = (steps[rows] > 3 * steps[np.maximum(rows - 3, 0)] + 3).mean(axis=1)
    strength = steps[: len(rows) + 1].mean(axis=1)
    peak = (strength[rows] >= 0.9 * strength[rows - 1]) & (0.9 * strength[rows] > strength[rows + 1])
    return seams * peak * (rows >= max(2, _THINNEST * len(steps)))


def _black_bar(brightest: Luma, seams: NDArray[np.float64], known: int) -> int:
    level = float(np.median(brightest[:2]))
    if level > _BLACK:
        return 0
    black = (brightest <= level + _NOISE).mean(axis=1)
    dark = (brightest <= level + 3 * _NOISE).mean(axis=1)  # compression rings beside the seam
    for row in np.flatnonzero(seams >= _BLACK_SEAM).tolist():
        # The shorter the seam, the emptier the bar: the top of a line of text is a short seam, too.
        least = _EMPTY if seams[row] >= _PLAIN_SEAM else 0.97
        lit_below = np.median(black[row : row + len(black) // 6]) < 1 - _BLACK_SEAM
        if min(dark[: row - 1].mean(), dark[row - 2]) >= least and lit_below:
            return int(row)
    return known if known and dark[: max(1, known - 1)].mean() >= 0.9 else 0


def _plain_bars(plain: NDArray[np.float64], seams: NDArray[np.float64]) -> list[int]:
    return [row for row in np.flatnonzero(seams >= _PLAIN_SEAM).tolist() if plain[: row - 1].mean() >= _EMPTY]


def _frame_pairs(frames: Luma, upper: NDArray[np.float64], lower: NDArray[np.float64]) -> list[tuple[int, int]]:
    """Return the heights of a top and a bottom bar that stay in place around a moving image, whatever they show.

    Args:
        upper, lower: the `_seams` from the top and from the bottom.
    """
    if min(upper.max(initial=0), lower.max(initial=0)) < _BLACK_SEAM:
        return []
    spans = np.ptp(frames, axis=0)
    tops, bottoms = (np.flatnonzero(seams >= _BLACK_SEAM).tolist() for seams in (upper, lower))
    clear_tops = {row for row in tops if _ends_motion(spans, row, upper[row])}
    clear_bottoms = {row for row in bottoms if _ends_motion(spans[::-1], row, lower[row])}
    pairs = []
    for top, bottom in itertools.product(tops, bottoms):
        is_clear = top in clear_tops, bottom in clear_bottoms
        # A sticker may hide much of one seam. Then the opposite bar vouches for one of its own height.
        if all(is_clear) or (any(is_clear) and abs(top - bottom) <= _SAME_HEIGHT * len(spans)):
            pairs.append((top, bottom))
    return pairs


def _ends_motion(spans: Luma, row: int, seam: float) -> bool:
    """Return whether the image moves along a seam, as it does not along a shelf before a fixed camera.

    Args:
        spans: by how many levels each pixel changes.
        seam: the fraction of the row in which the seam shows.
    """
    beside = spans[row + 2 :][:_BESIDE_PX]
    if seam >= _WHOLE_SEAM and (beside > _REPLACED_LEVELS).mean() >= _REPLACED:
        return True
    is_still = (spans[: row - 1] <= 2 * _NOISE).mean() >= _STILL
    return bool(is_still and seam >= _PLAIN_SEAM and (beside > 2 * _NOISE).mean() >= _MOVING)

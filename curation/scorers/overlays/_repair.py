"""The repair that keeps most of a clip: a rectangle, a range of frames, or both.

An overlay that looks the same at both ends of a clip counts for the whole clip. A zoom or a shake may only have moved
it in between.
"""

import functools
import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from curation.clips.mask import MASKED_FROM
from curation.scorers.flaws.ranges import Flaw, runs_of
from curation.scorers.overlays.bars import Rect
from curation.scorers.overlays.crop import Cropper

# A repair aims at what the preset `clean` keeps; a test holds the two together.
LIKELY = MASKED_FROM
"""The probability from which an overlay must go."""
POSSIBLE_CUT = 0.3
"""The confidence from which a possible cut must go."""

POSSIBLE = 0.4
"""The probability from which an overlay is stored."""
CERTAIN = 0.8
"""The probability from which an overlay counts in `overlay_area`, and is cropped even if too little is left."""
_HARM = 0.5  # the fraction of a clip's worth that an overlay takes: one of 0.5 is worth a crop of 25 %


class Overlay(NamedTuple):
    """A possible overlay, and the frames of the clip in which it may show."""

    box: Rect
    probability: float
    during: tuple[range, ...]

    def shows_in(self, frames: range) -> bool:
        return any(each.start < frames.stop and frames.start < each.stop for each in self.during)

    def is_inside(self, rectangle: Rect) -> bool:
        return 2 * self.box.within(rectangle).area > self.box.area


class Timeline(NamedTuple):
    """The frames of a clip in time.

    Attributes:
        numbers: of the frames that the search gets, among all of the clip.
        edges_s: when each frame of the clip starts, and the last one ends.
        flawed: what only a trim removes.
        min_s: the shortest clip that is worth delivering.
        after_s: how long the video goes on after the clip.
    """

    numbers: NDArray[np.int64]
    edges_s: NDArray[np.float64]
    flawed: tuple[Flaw, ...] = ()
    min_s: float = np.inf
    after_s: float = np.inf

    @property
    def whole(self) -> range:
        return range(len(self.edges_s) - 1)

    def duration_s(self, frames: range) -> float:
        return float(self.edges_s[frames.stop] - self.edges_s[frames.start])

    def around(self, is_shown: NDArray[np.bool_]) -> tuple[range, ...]:
        """Return where something may show that was seen in these of `numbers`: up to the next ones without it."""
        beside = np.concatenate([[-1], self.numbers, [len(self.whole)]])
        runs = runs_of(is_shown)
        return tuple(range(int(beside[run.start]) + 1, int(beside[run.stop + 1])) for run in runs)

    @property
    def has_unflawed_range(self) -> bool:
        """Whether a trim can remove all flaws and leave enough."""
        return any(_unflawed_ranges((), self))

    def end_of_video(self, last_s: float) -> tuple[range, ...]:
        """Return the clip's frames that begin in the video's last seconds, if it has any."""
        first = int(np.searchsorted(self.edges_s, self.edges_s[-1] + self.after_s - last_s))
        return (self.whole[first:],) if first in self.whole else ()

    def with_flaws(self, ranges: Iterable[range], reason: str) -> Timeline:
        """Return this timeline with more flawed frames."""
        return self._replace(flawed=(*self.flawed, *(Flaw(frames, reason) for frames in ranges)))


class Repair(NamedTuple):
    """What is kept of a clip. The rectangle is empty if no crop removes the overlays."""

    rectangle: Rect
    frames: range

    def left_of(self, overlays: Iterable[Overlay]) -> float:
        """Return the probability of the likeliest of these overlays that it keeps."""
        left = (each for each in overlays if each.shows_in(self.frames) and each.is_inside(self.rectangle))
        return max((each.probability for each in left), default=0.0)


def best_repair(
    picture: Rect, overlays: Sequence[Overlay], timeline: Timeline, cropper: Cropper, optional_from: float = LIKELY
) -> Repair:
    """Return the clean repair that is worth most, or if none is clean, the crop of the whole clip.

    A repair is worth its pixels times seconds. Overlays between `optional_from` and `LIKELY` may stay, but then take
    their expected harm from that.
    """
    counted = [each for each in overlays if each.probability >= optional_from]
    likely = [each for each in counted if each.probability >= LIKELY]
    crop = functools.cache(cropper.best_rectangle)

    def repair_of(frames: range, least: float) -> Repair:
        boxes = tuple(each.box for each in counted if each.probability >= least and each.shows_in(frames))
        return Repair(crop(boxes) if boxes else picture, frames)

    def is_clean(repair: Repair) -> bool:
        return cropper.leaves_enough(repair.rectangle) and not repair.left_of(likely)

    def worth(repair: Repair) -> float:
        return repair.rectangle.area * timeline.duration_s(repair.frames) * (1 - _HARM * repair.left_of(counted))

    choices = itertools.product(_unflawed_ranges(likely, timeline), (CERTAIN, LIKELY, optional_from))
    repairs = itertools.starmap(repair_of, choices)
    return max(filter(is_clean, repairs), key=worth, default=None) or repair_of(timeline.whole, CERTAIN)


def trim_reason(kept: range, flaws: Sequence[Flaw], overlays: Sequence[Overlay]) -> str:
    """Name the longest flaw that a clip loses when `best_repair` trims it to these frames."""
    shown = (frames for each in overlays if each.probability >= LIKELY for frames in each.during)
    # An overlay that does not border on the kept frames has not decided the range: a crop might have removed it.
    bordering = (frames for frames in shown if frames.stop == kept.start or frames.start == kept.stop)
    lost = (*flaws, *(Flaw(frames, "an overlay") for frames in bordering))
    return max(lost, key=lambda flaw: len(flaw.frames)).reason


def _unflawed_ranges(overlays: Sequence[Overlay], timeline: Timeline) -> Iterator[range]:
    """Yield the ranges without a flaw that start and end with the clip, at a flaw or at an overlay."""
    flawed = [flaw.frames for flaw in timeline.flawed]
    bounds = [*flawed, *(each for overlay in overlays for each in overlay.during)]
    starts = sorted({0, *(each.stop for each in bounds)})
    stops = sorted({timeline.whole.stop, *(each.start for each in bounds)})
    for frames in itertools.starmap(range, itertools.product(starts, stops)):
        is_long = frames == timeline.whole or timeline.duration_s(frames) >= timeline.min_s
        is_flawed = any(frames.start < flaw.stop and flaw.start < frames.stop for flaw in flawed)
        if frames and is_long and not is_flawed:
            yield frames

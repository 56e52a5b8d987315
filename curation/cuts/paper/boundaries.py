"""Shot boundaries in a run of decoded frames: abrupt ones as steps, gradual ones as mixtures.

Works on the thumbs of the frames that were decoded, which need not be all; positions below count in those.
"""

import functools
from dataclasses import dataclass, field

import numpy as np

from curation.cuts.cut import Kind
from curation.cuts.pairs import (
    coarse,
    colour_bins,
    halved,
    histogram,
    is_grey,
    luma,
    plain_steps,
    spreads,
    unexplained,
    unexplained_share,
)

# ----------------------------------------------------------------------------------------------------------------------
# Gradual transitions: spans of frames that are mixtures of the frame before and the frame after.
#
# During a dissolve from a to b, m_t = (1 - alpha_t) a + alpha_t b with alpha rising from 0 to 1; a fade is the same
# with a plain colour at one end. Projecting every frame of a window on the line from a to b gives alpha_t and how far
# the frame lies off that line. A pan or a zoom also turns a into b, but by other pictures: its frames lie far off.
# Everything follows from the matrix of squared distances between the frames of the window, at 16x9 so that small motion
# inside either shot does not matter.


def squared_distances(rows: np.ndarray) -> np.ndarray:
    """(N, N) mean squared distances between rows."""
    norms = (rows**2).sum(1)
    return np.maximum(norms[:, None] + norms[None] - 2 * rows @ rows.T, 0) / rows.shape[1]


@functools.lru_cache(maxsize=128)
def _pairs(n: int, apart: int) -> tuple[np.ndarray, np.ndarray]:
    """(starts, ends) of all pairs among n positions that lie at least so far apart. Not to be written to."""
    starts, ends = np.triu_indices(n, apart)
    return starts, ends


def mixtures(distances: np.ndarray, times_s: np.ndarray, contrast: np.ndarray, limits: MixtureLimits) -> np.ndarray:
    """(k, 2) spans of a window that a mixture of their ends explains: positions of the last and the first pure frame.

    Those with most change come first. Of spans that share much of what they cover, only the first is given.

    Args:
        distances: squared distances of the window's frames (n, n).
        times_s: their display times (n,).
        contrast: (n,) share of `limits.change` that counts as one in pictures of such contrast.
    """
    n = len(times_s)
    starts, ends = _pairs(n, 2)
    length = times_s[ends] - times_s[starts]
    total = distances[starts, ends]
    fits = (
        (length >= limits.shortest_s)
        & (length <= limits.longest_s)
        & (total > (limits.change * np.maximum(contrast[starts], contrast[ends])) ** 2)
    )
    starts, ends, length, total = starts[fits], ends[fits], length[fits, None].astype(np.float32), total[fits, None]
    from_start = distances[starts]
    alpha = (from_start + total - distances[ends]) / (2 * total)  # (pairs, n), by the law of cosines
    at = np.arange(n)
    between = ((at > starts[:, None]) & (at < ends[:, None])).astype(np.float32)
    count = ends - starts - 1
    off2 = np.einsum("ij,ij->i", np.maximum(from_start / total - alpha**2, 0), between) / count
    since = (times_s - times_s[0]).astype(np.float32)
    line = (since - since[starts][:, None]) / length
    bend = np.einsum("ij,ij->i", np.abs(alpha - line), between) / count
    good = np.flatnonzero((off2 <= limits.off_line**2) & (bend <= limits.bend))
    change = np.sqrt(total[good, 0]) * (1 - 2 * bend[good] - 0.5 * np.sqrt(off2[good]))
    order = good[np.argsort(-change, kind="stable")]
    starts, ends = starts[order], ends[order]
    chosen: list[tuple[int, int]] = []
    while len(starts):
        start, end = int(starts[0]), int(ends[0])
        chosen.append((start, end))
        shared = np.minimum(end, ends) - np.maximum(start, starts)
        other = shared <= limits.same * (np.maximum(end, ends) - np.minimum(start, starts))
        starts, ends = starts[other], ends[other]
    return np.array(chosen, np.int64).reshape(-1, 2)


@dataclass(frozen=True)
class MixtureLimits:
    """What still counts as a mixture. The values are chosen on films that a program put together."""

    shortest_s: float = 0.12
    longest_s: float = 3.0
    change: float = 14.0  # grey levels
    off_line: float = 0.45
    bend: float = 0.12
    search_fps: float = 12.5  # spans are searched at this rate and refined at the decoded one
    ramp_error: float = 0.12  # of alpha against its ramp, still margins included
    same: float = 0.6  # of two spans that share more of what they cover, the one with more change is tried
    sloppiness: float = 30.0  # of overlapping spans the one with most change * exp(-sloppiness * ramp error) stands
    # A span is believed if difference(ends) * exp(slack - doubt * off_line) >= 1: the further its frames lie off the
    # line, the more different the ends must be.
    slack: float = 0.6
    doubt: float = 4.2
    unexplained: float = 0.38  # least share of the change that block matching leaves; true mixtures have 0.40 and more


def _projected(distances: np.ndarray, start: int, end: int, inner: slice) -> tuple[np.ndarray, np.ndarray]:
    """(alpha, squared distance from the line / squared change) of the frames `inner`, by the law of cosines."""
    total = max(distances[start, end], np.float32(1e-3))
    alpha = (distances[start, inner] + total - distances[end, inner]) / (2 * total)
    return alpha, np.maximum(distances[start, inner] / total - alpha**2, 0)


def off_line_share(distances: np.ndarray, start: int, end: int) -> float:
    """Root mean square distance of the frames between `start` and `end` from their line, as a share of the change."""
    _, off2 = _projected(distances, start, end, slice(start + 1, end))
    return float(np.sqrt(off2.mean()))


def ramp(distances: np.ndarray, times_s: np.ndarray, low: int, high: int) -> tuple[int, int, float]:
    """Where alpha leaves 0 and where it reaches 1 between the pure frames `low` and `high` of a window.

    Least squares over "0 until start, straight to 1 at end, 1 after"; returns (start, end, root mean square error).
    """
    inner = slice(low, high + 1)
    alpha = _projected(distances, low, high, inner)[0].astype(np.float64)
    t = times_s[inner] - times_s[low]
    starts, ends = _pairs(len(t), 1)
    inside = starts + 1
    sums = np.zeros((4, len(t) + 1))
    np.cumsum([alpha, alpha * t, t, t * t], axis=1, out=sums[:, 1:])
    # Over start < k < end, for all pairs:
    of_alpha, of_alpha_t, of_t, of_t2 = (row[ends] - row[inside] for row in sums)
    begin, length = t[starts], t[ends] - t[starts]
    slope = (of_alpha_t - begin * of_alpha) / length
    square = (of_t2 - 2 * begin * of_t + begin**2 * (ends - inside)) / length**2
    # Squares of alpha before each end, and of what it lacks of 1 from there on:
    squares = np.cumsum(np.append(0.0, alpha[:-1] ** 2)) + np.cumsum((1 - alpha[::-1]) ** 2)[::-1]
    errors = (squares[ends] - 2 * slope + square) / len(t)
    best = int(np.argmin(errors))
    return low + int(starts[best]), low + int(ends[best]), float(np.sqrt(max(0.0, errors[best])))


# ----------------------------------------------------------------------------------------------------------------------

_STEPS = 8  # in which the motion through a gradual transition is followed
_MOST = 0.4  # of a window: at 0.2 two transitions of the labelled set change, at 0.3 none


@dataclass(frozen=True)
class Limits:
    """Thresholds of the analysis at native rate, chosen on films that a program put together."""

    step: float = 12.0  # least change of an abrupt cut, grey levels (luma + chroma)
    outlier: float = 2.0  # ... and at least this many times the median step around it
    unsure: float = 1.2  # ... where frames were left out, from here on these are looked at
    unexplained: float = 8.0  # what block matching leaves between two different shots, grey levels
    histogram: float = 0.12  # colour histogram distance between two different shots
    around_s: float = 0.5  # neighbourhood of a step
    flash_s: float = 0.35  # a picture that comes back within this time was interrupted, not cut
    lone: float = 1.9  # a step so many times the largest around it is a cut, whatever the colours on either side
    lone_unexplained: float = 0.75  # ... if block matching leaves this share of `unexplained`
    grey: float = 0.5  # of `histogram` is enough where there are no colours to tell shots by
    plain: float = 5.0  # contrast (standard deviation of luma) of a frame of one flat colour: black, white
    # Of pictures of less contrast than this, `unexplained`, the passes' thresholds and a mixture's change are reduced
    # in proportion, but no further than to the least share: then noise and a change of exposure begin to count.
    contrast: float = 40.0
    least_contrast: float = 0.35
    one_step: float = 0.75  # a step that makes this share of the change is a hard cut, whatever moves beside it
    insert_s: float = 0.1  # ... unless what interrupts it is a shot: lasts so long, between two steps,
    insert_like: float = 0.5  # ... and looks less like it than this (correlation), as a lit or dimmed picture does not
    mixture: MixtureLimits = field(default_factory=MixtureLimits)


@dataclass(frozen=True)
class Boundary:
    """Positions: the last frame before, and the first after. Hard if they are neighbours and the step was one."""

    before: int
    after: int
    kind: Kind
    score: float
    lone: bool = False  # a hard cut that is one step between two pictures: surely no part of a longer transition


class Run:
    """Consecutive decoded frames of a film: thumbs (N, THUMB_BYTES) and display times (N,) in seconds."""

    def __init__(self, thumbs: np.ndarray, times_s: np.ndarray, limits: Limits) -> None:
        self.thumbs = thumbs
        self.times_s = times_s
        self.limits = limits
        self.steps = plain_steps(thumbs)
        self._gaps = np.maximum(np.diff(times_s), 1e-6)
        begun, around = times_s[:-1], limits.around_s + 1e-6  # as far as the clocks of films are exact
        self._near = np.searchsorted(begun, begun - around), np.searchsorted(begun, begun + around)
        self.coarse = coarse(thumbs)
        spread = spreads(thumbs)
        self.contrast = np.clip(spread / limits.contrast, limits.least_contrast, 1.0)
        self.plain = spread < limits.plain * self.contrast.max()
        self.grey = is_grey(thumbs)
        self._halved = halved(thumbs)
        self._bins = colour_bins(thumbs)
        self._histograms: dict[int, np.ndarray] = {}
        self._different: dict[tuple[int, int], float] = {}
        self._gradual: dict[tuple[int, int], list[Boundary]] = {}

    def difference(self, a: int, b: int) -> float:
        """How surely frames a and b show different shots, motion aside; from 1 on they do."""
        if (a, b) not in self._different:
            limit = self.limits.histogram * (self.limits.grey if self.grey else 1.0)
            colours = (1.0 - float(self._histogram(a) @ self._histogram(b))) / limit
            blocks = 0.0
            if colours >= 1:  # the cheap test first
                blocks = self._unexplained(a, b)
            self._different[a, b] = min(colours, blocks)
        return self._different[a, b]

    def looks_moved(self, a: int, b: int) -> bool:
        """Whether b shows other things than a, or the same ones far moved; their colours may agree."""
        return self._unexplained(a, b) >= self.limits.lone_unexplained

    def _unexplained(self, a: int, b: int) -> float:
        """What block matching leaves between frames a and b, as a share of what it leaves between two shots."""
        limit = self.limits.unexplained * max(self.contrast[a], self.contrast[b])
        return float(unexplained(self._halved[a], self._halved[b]) / limit)

    def _histogram(self, k: int) -> np.ndarray:
        if k not in self._histograms:
            self._histograms[k] = histogram(self._bins[k])
        return self._histograms[k]

    def abrupt(self, low: int, high: int) -> list[Boundary]:
        """Hard cuts (and transitions of a few frames) among the steps low..high-1."""
        found = []
        for first, last in self._runs_of_large_steps(low, high):
            kind: Kind
            peak = first + int(np.argmax(self.steps[first : last + 1]))
            if first < last and self._blends(first, last + 1):
                before, after, kind = first, last + 1, "gradual"
            else:
                before, after, kind = peak, peak + 1, "hard"
            lone = kind == "hard" and not (self.plain[before] or self.plain[after])
            score = self.difference(before, after)
            if score >= 1 and not self._interrupted(before, after):
                found.append(Boundary(before, after, kind, score, lone))
            elif lone and self._stands_alone(before):
                found.append(Boundary(before, after, kind, max(score, 1.0), lone))
        return found

    def lone_steps(self, low: int, high: int) -> list[int]:
        """Steps among low..high-1 that are far larger than any around them: k is between frames k and k + 1.

        Such is a cut, even between two pictures of the same colours; motion, shaking and flashes come as several
        steps.
        """
        found = []
        for k in (low + np.flatnonzero(self.steps[low:high] >= self.limits.step)).tolist():
            near = self._around(k, 0)
            near = near[~(self.plain[near] | self.plain[near + 1])]  # steps from or to black are no motion
            if not len(near):
                continue
            largest = int(near[np.argmax(self.steps[near])])
            if self._stands_out(k, near) or (
                abs(largest - k) > 1
                and self._stands_out(k, near[near != largest])  # the cheap test first
                and self._is_insert(min(k, largest), max(k, largest) + 1)
            ):
                found.append(k)
        return found

    def _stands_out(self, k: int, others: np.ndarray) -> bool:
        """Whether step k is far larger than the steps `others`; not where there are none."""
        if not len(others) or self.steps[others].max() > self.limits.one_step * self.steps[k]:
            return False  # the other side of a flash
        return bool(self.steps[k] >= self.limits.lone * max(1.0, float(self._as_over(k, others).max())))

    def _around(self, k: int, beside: int) -> np.ndarray:
        """The steps near step k, without itself and so many beside it."""
        low, high = self._near[0][k], self._near[1][k]
        return np.concatenate([np.arange(low, k - beside), np.arange(k + beside + 1, high)])

    def _as_over(self, k: int, others: np.ndarray) -> np.ndarray:
        """The steps `others`, as they would be over as much time as step k takes.

        Frames may have been left out: the further apart frames are, the more motion is between them.
        """
        return self.steps[others] * np.sqrt(self._gaps[k] / self._gaps[others])

    def unsure_steps(self, among: np.ndarray) -> list[tuple[int, int]]:
        """(before, after) of the steps `among` (a mask) that may hide a cut, though they do not prove it."""
        return [
            (k, k + 1)
            for k in np.flatnonzero(among & (self.steps >= self.limits.step)).tolist()
            if self.steps[k] >= self.limits.unsure * self._usual(k) and self.difference(k, k + 1) >= 1
        ]

    def _usual(self, k: int) -> float:
        """The median step around step k, its neighbours left out."""
        steps = np.sort(self._as_over(k, self._around(k, 1)))
        return float(steps[(len(steps) - 1) // 2] + steps[len(steps) // 2]) / 2 if len(steps) else 0.0

    def _stands_alone(self, k: int) -> bool:
        return self.looks_moved(k, k + 1) and self.lone_steps(k, k + 1) == [k]

    def _blends(self, before: int, after: int) -> bool:
        """Whether the few frames between are mixtures of the two, none of the steps being most of the way."""
        distances = squared_distances(self.coarse[before : after + 1])
        end = after - before
        if off_line_share(distances, 0, end) > self.limits.mixture.off_line:
            return False
        share = np.sqrt(distances[np.arange(end), np.arange(1, end + 1)] / distances[0, end])
        return bool(share.max() < self.limits.one_step)

    def _runs_of_large_steps(self, low: int, high: int) -> list[tuple[int, int]]:
        runs: list[tuple[int, int]] = []
        for k in (low + np.flatnonzero(self.steps[low:high] >= self.limits.step)).tolist():
            if self.steps[k] < self.limits.outlier * self._usual(k):
                continue
            if runs and k == runs[-1][1] + 1 and self._gaps[k] <= self.limits.around_s:  # else a shot of one frame
                runs[-1] = (runs[-1][0], k)
            else:
                runs.append((k, k))
        return runs

    def _interrupted(self, before: int, after: int) -> bool:
        """Whether the picture before comes back soon after, or that after was there shortly before (a flash)."""
        reach = self.limits.flash_s
        later = np.flatnonzero((self.times_s > self.times_s[after]) & (self.times_s <= self.times_s[after] + reach))
        earlier = np.flatnonzero((self.times_s < self.times_s[before]) & (self.times_s >= self.times_s[before] - reach))
        # Four looks either way are enough: what interrupts a picture for so short is gone in the last of them.
        later, earlier = later[:: -max(1, len(later) // 4)], earlier[:: max(1, len(earlier) // 4)]
        # What is nearer to the other picture is not this one: the cheap test first.
        for k in self._nearer(later, before, after):
            if self.difference(before, k) < 1 and not self._is_insert(before, k):
                return True
        for k in self._nearer(earlier, after, before):
            if self.difference(k, after) < 1 and not self._is_insert(k, after):
                return True
        return False

    def _is_insert(self, one: int, other: int) -> bool:
        """Whether a shot of a few frames lies between frames `one` and `other`, which show the same picture."""
        if other - one < 3:
            return False
        steps = self.steps[one:other]
        first, last = sorted(one + int(k) for k in np.argsort(steps)[-2:])  # the steps into it and out of it
        inside, edges = steps[first + 1 - one : last - one], min(self.steps[first], self.steps[last])
        if not len(inside) or self.times_s[last + 1] - self.times_s[first + 1] < self.limits.insert_s - 1e-6:
            return False  # seen once, or too short to tell it from a flash
        if np.delete(steps, [first - one, last - one]).max() > self.limits.one_step * edges / 2:
            return False
        if self.plain[first : last + 1].any():
            return False
        light = luma(self.thumbs[[first, (first + 1 + last) // 2]]).reshape(2, -1)
        return bool(np.corrcoef(light)[0, 1] < self.limits.insert_like)

    def _nearer(self, frames: np.ndarray, one: int, other: int) -> list[int]:
        """Those of the frames that look more like `one` than like `other`."""
        away = [((self.coarse[frames] - self.coarse[k]) ** 2).sum(1) for k in (one, other)]
        return frames[away[0] < away[1]].tolist()

    def gradual(self, low: int, high: int) -> list[Boundary]:
        """Gradual transitions among the frames low..high, a window of a few seconds inside one segment.

        Later passes ask for windows inside those of earlier ones; what is most of one shows nothing new.
        """
        for (first, last), found in self._gradual.items():
            if first <= low and high <= last and high - low >= _MOST * (last - first):
                return [b for b in found if low <= b.before and b.after <= high]
        self._gradual[low, high] = self._mixtures(low, high) if high - low >= 3 else []
        return self._gradual[low, high]

    def _mixtures(self, low: int, high: int) -> list[Boundary]:
        limits = self.limits.mixture
        distances, times = squared_distances(self.coarse[low : high + 1]), self.times_s[low : high + 1]
        every = max(1, round(len(times) / max(1e-6, float(times[-1] - times[0]) * limits.search_fps)))
        thin = np.unique(np.append(np.arange(0, len(times), every), len(times) - 1))
        spans: dict[tuple[int, int], float] = {}  # refined ones, and how well they explain what changes
        contrast = self.contrast[low : high + 1]
        for start, end in thin[mixtures(distances[np.ix_(thin, thin)], times[thin], contrast[thin], limits)].tolist():
            if self.difference(low + start, low + end) < 0.7:
                continue
            start, end, error = self._refined(distances, times, start, end, low)
            if (start, end) not in spans and end - start >= 2 and error <= limits.ramp_error:
                change = float(np.sqrt(distances[start, end]))
                spans[start, end] = change * float(np.exp(-limits.sloppiness * error))
        found: list[Boundary] = []
        for start, end in sorted(spans, key=lambda span: -spans[span]):
            before, after = low + start, low + end
            if any(before < b.after and b.before < after for b in found):
                continue
            belief = self._belief(distances, times, start, end, low)
            if belief >= 1 and not self._interrupted(before, after) and not self._moved(before, after):
                found.append(Boundary(before, after, "gradual", belief))
        return sorted(found, key=lambda b: b.before)

    def _belief(self, distances: np.ndarray, times: np.ndarray, start: int, end: int, offset: int) -> float:
        """What speaks for a refined span being a transition; from 1 on it is one."""
        limits = self.limits.mixture
        steps = np.sqrt(distances[np.arange(start, end), np.arange(start + 1, end + 1)] / distances[start, end])
        if times[end] - times[start] > limits.longest_s or steps.max() > self.limits.one_step:
            return 0.0
        before, after = offset + start, offset + end
        difference = self.difference(before, after)
        off_line = off_line_share(distances, start, end)
        belief = difference * float(np.exp(limits.slack - limits.doubt * off_line))
        return belief if min(difference, belief) >= 1 else 0.0

    def _moved(self, before: int, after: int) -> bool:
        """Whether motion explains most of the change between two frames, step by step: a crane shot looks like a wipe
        at 16x9, and the picture it ends on may be another one altogether.
        """
        steps = min(_STEPS, after - before)
        through = self.thumbs[np.linspace(before, after, steps + 1).astype(int)]
        return unexplained_share(through) < self.limits.mixture.unexplained

    def _refined(
        self, distances: np.ndarray, times: np.ndarray, start: int, end: int, offset: int
    ) -> tuple[int, int, float]:
        """Where the ramp begins and ends exactly, and how well it fits with the still frames on either side.

        Beside a plain end (of a fade) there is another ramp, so the margin there goes no further than it stays plain.
        """
        margin = max(0.25, 0.3 * float(times[end] - times[start]))
        low, high = start, end
        start_plain, end_plain = self.plain[offset + start], self.plain[offset + end]
        while low > 0 and times[start] - times[low - 1] <= margin:
            if start_plain and not self.plain[offset + low - 1]:
                break
            low -= 1
        while high < len(times) - 1 and times[high + 1] - times[end] <= margin:
            if end_plain and not self.plain[offset + high + 1]:
                break
            high += 1
        return ramp(distances, times, low, high)

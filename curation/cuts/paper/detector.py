"""The paper's shot detection: passes at 1, 2 and 4 fps, each with its own threshold, between the cuts found so far.

After section 2 of the paper (cuts at several frame rates, so that slow transitions show too). A pass compares
neighbouring frames of its grid as PySceneDetect's ContentDetector does; where the score passes the threshold, the
frames around are examined at native rate: a step is a hard cut, a mixture is a gradual transition, and anything else
(camera motion, passers-by, flashes) is thrown out. What is confirmed splits the film for the next pass.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from curation.cuts.cut import Cut, Seen, cut_time_s, unseen
from curation.cuts.pairs import THUMB_BYTES, content_scores, plain_steps, thumb
from curation.cuts.paper.boundaries import Boundary, Limits, Run
from curation.errors import CannotDecode
from curation.video.decode import SKIPS
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo

# ----------------------------------------------------------------------------------------------------------------------
# The frames that the paper's detector examines: those that others refer to, and all of them where a cut is likely.

CHUNK_FRAMES = 1500  # decoded frames examined together
CONTEXT_S = 5.0  # of one chunk repeated in the next: more than the longest transition and its surroundings
LEAST_FPS = 16  # below it, no frame is skipped

Chunk = tuple[np.ndarray, np.ndarray, bool]
"""Frame numbers (N,), thumbs (N, THUMB_BYTES), and whether the stretch of consecutive frames ends here."""


def chunks(info: VideoInfo, film: FilmFrames) -> Iterator[Chunk]:
    """The whole video in overlapping chunks, from one pass."""
    skipped = "nothing" if info.frames < LEAST_FPS * info.duration_s else "nonref"
    skip = np.full(info.frames, SKIPS.index(skipped), np.int8)
    skip[spared_frames(info)] = SKIPS.index("nothing")
    most = max(CHUNK_FRAMES, round(2 * CONTEXT_S * info.frames / info.duration_s))
    numbers: list[int] = []
    thumbs: list[np.ndarray] = []
    for number, frame in film.draft(skip):
        if len(numbers) >= most:
            yield np.array(numbers), np.stack(thumbs), False
            shared = int(np.searchsorted(info.times_s[numbers], info.times_s[numbers[-1]] - CONTEXT_S))
            numbers, thumbs = numbers[shared:], thumbs[shared:]
        numbers.append(number)
        thumbs.append(thumb(frame))
    if numbers:
        yield np.array(numbers), np.stack(thumbs), True


def spared_frames(info: VideoInfo, jump: float = 3.0) -> np.ndarray:
    """Bool per frame: frames that no other refers to, and yet worth decoding, since a hard cut may fall among them.

    Those between the two neighbouring frames in whose decoding order a packet several times larger than its
    surroundings, or a key frame, comes.
    """
    sizes = info.packet_size.astype(float)
    rate = info.frames / max(info.duration_s, 1e-6)
    reach = max(4, round(0.5 * rate))
    padded = np.pad(np.where(info.keyframe, 0, sizes), reach, mode="reflect" if info.frames > reach else "edge")
    # B-packets are small; reference frames are compared with the larger quarter.
    usual = np.quantile(np.lib.stride_tricks.sliding_window_view(padded, 2 * reach + 1), 0.75, axis=1) + 1.0
    spared = np.zeros(info.frames, bool)
    anchors = info.anchors
    for at in np.flatnonzero((sizes > jump * usual) | info.keyframe):
        k = int(np.searchsorted(anchors, at))
        spared[anchors[k - 1] + 1 if k else 0 : anchors[k] if k < len(anchors) else None] = True
    return spared


# ----------------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Pass:
    """One pass: frames `rate_fps` apart count as changed from `threshold` on (ContentDetector's units)."""

    rate_fps: float
    threshold: float


# Films put together by program lose no transition up to 24 in any pass; these stay below, for
# darker film. The faster the pass, the less motion there is between its frames, and the lower its threshold may be.
PASSES = (Pass(1.0, 20.0), Pass(2.0, 18.0), Pass(4.0, 16.0))

_WINDOW_S, _HOP_S, _MARGIN_S = 5.0, 2.5, 1.0  # windows in which gradual transitions are searched
TOUCHING_S = 0.1  # pieces of one transition lie no further apart
_INSIDE = 5  # more steps than these tell a transition well enough, however far apart they are
_FEW = 4  # steps that are too few to tell a mixture from a cut in motion, where frames between were left out
_SPARSE_S = 0.13  # between frames seen: what is found there is looked at again, with all frames
_NEAR_S = 1.5  # known on either side of a close look
_AROUND_S = 0.4  # seen on either side of one of which fewer were: a flash is no longer
_PLAIN_S = 1.0  # two boundaries around black or white are one transition if no further apart


class PaperDetector:
    """Cuts by a cascade of sampling rates. `thresholds` are those of the passes at 1, 2 and 4 fps."""

    name = "paper"

    def __init__(self, thresholds: Sequence[float] | None = None) -> None:
        thresholds = thresholds or [each.threshold for each in PASSES]
        self.passes = tuple(Pass(each.rate_fps, threshold) for each, threshold in zip(PASSES, thresholds, strict=True))
        self.limits = Limits()

    def detect(self, info: VideoInfo, frames: FilmFrames | None = None, seen: Seen = unseen) -> list[Cut]:
        """See `CutDetector`."""
        film = frames or FilmFrames(info)
        decoded = film.decoded_frames
        found = self._examine(info, film, chunks(info, film), seen)
        if film.decoded_frames == decoded:
            raise CannotDecode("no_frames", f"{info.path}: not one frame could be decoded")
        return sorted(found, key=lambda cut: cut.frame)

    def _examine(self, info: VideoInfo, film: FilmFrames, stretches: Iterator[Chunk], seen: Seen) -> list[Cut]:
        """Cuts in stretches of consecutive frames that come in chunks."""
        cuts: list[Cut] = []
        for numbers, thumbs, is_last in stretches:
            seen(int(numbers[-1]) / info.frames)
            until = info.times_s[numbers[-1]] - (0 if is_last else CONTEXT_S / 2)
            begin = -1 if not cuts else cuts[-1].frame
            for cut in self._cuts(info, film, numbers, thumbs):
                if cut.start_frame > begin and (is_last or cut.time_s <= until):
                    cuts.append(cut)
        return cuts

    def _cuts(self, info: VideoInfo, film: FilmFrames, numbers: np.ndarray, thumbs: np.ndarray) -> list[Cut]:
        """Find cuts among the decoded frames, then decode the skipped frames around each uncertain one."""
        cuts, doubts = self._located(info, numbers, thumbs)
        steps = {  # hard cuts between frames that others lie between: the frame before
            cut: before
            for cut in cuts
            for before in [int(numbers[np.searchsorted(numbers, cut.frame) - 1])]
            if cut.kind == "hard" and cut.frame - before > 1 and not any(within(cut, *doubt) for doubt in doubts)
        }
        missing = np.setdiff1d(_all_of([*doubts, *((before, cut.frame) for cut, before in steps.items())]), numbers)
        if not len(missing):
            return cuts
        seen = dict(zip(numbers.tolist(), thumbs, strict=True))
        seen |= {n: thumb(frame) for n, frame in film.exact(missing)}
        cuts = [_at_largest_step(info, cut, steps[cut], seen) if cut in steps else cut for cut in cuts]
        times = info.times_s
        for first, last in doubts:
            near = np.array([n for n in sorted(seen) if times[first] - _NEAR_S <= times[n] <= times[last] + _NEAR_S])
            closely, _ = self._located(info, near, np.stack([seen[n] for n in near.tolist()]))
            cuts = [c for c in cuts if not within(c, first, last)] + [c for c in closely if within(c, first, last)]
        return sorted(cuts, key=lambda cut: cut.frame)

    def _located(
        self, info: VideoInfo, numbers: np.ndarray, thumbs: np.ndarray
    ) -> tuple[list[Cut], list[tuple[int, int]]]:
        """Return the cuts among the frames `numbers`, and the ranges that must be decoded whole to confirm them."""
        numbers, times, thumbs = _with_black_ends(info, numbers, thumbs)
        run = Run(thumbs, times, self.limits)
        first, last = int(numbers[0] < 0), len(numbers) - 1 - int(numbers[-1] >= info.frames)
        found = _merged(self._passes(run, first, last), run)
        cuts = []
        for boundary, rate in found:
            before, after = int(numbers[boundary.before]), int(numbers[boundary.after])
            start = after if boundary.kind == "hard" else before + 1
            cuts.append(Cut(after, cut_time_s(info, after), boundary.kind, start, after, boundary.score, rate))
        apart = (np.diff(times) > _SPARSE_S) & (np.diff(numbers) > 2)
        few = [b for b, _ in found if numbers[b.after] - numbers[b.before] > b.after - b.before <= _INSIDE]
        wide = [(b.before, b.after) for b in few if apart[b.before : b.after].any()] + run.unsure_steps(apart)
        short = [(b.before, b.after) for b in few if b.kind == "gradual" and b.after - b.before <= _FEW]
        ends = [
            np.searchsorted(info.times_s, (times[a] - around_s, times[b] + around_s))
            for ranges, around_s in ((wide, _AROUND_S), (short, 0.0))
            for a, b in ranges
        ]
        return cuts, joined_ranges([(int(low), min(int(high), info.frames - 1)) for low, high in ends])

    def _passes(self, run: Run, first: int, last: int) -> list[tuple[Boundary, float]]:
        found: list[tuple[Boundary, float]] = []
        segments = [(0, len(run.times_s) - 1)]
        for step in self.passes:
            left = []
            for low, high in segments:
                new = self._boundaries(run, low, high, step, first, last)
                found += [(boundary, step.rate_fps) for boundary in new]
                edges = [low, *(edge for b in new for edge in (b.before, b.after)), high]
                left += [(a, b) for a, b in zip(edges[::2], edges[1::2], strict=True) if b > a]
            segments = left
        return sorted(found, key=lambda item: item[0].before)

    def _boundaries(self, run: Run, low: int, high: int, step: Pass, first: int, last: int) -> list[Boundary]:
        """Boundaries in one segment that a pass nominates and the native frames confirm."""
        nominated = self._nominated(run, low, high, step)
        abrupt = [
            b
            for a, z in self._searched_for_steps(run, low, high, nominated)
            for b in run.abrupt(max(a, first), min(z, last))
            if low <= b.before and b.after <= high
        ]
        sure = [b for b in abrupt if b.lone]
        edges = [low, *(edge for b in sure for edge in (b.before, b.after)), high]
        found: list[Boundary] = []
        for a, z in zip(edges[::2], edges[1::2], strict=True):
            for begin, end in _windows(run.times_s, nominated, a, z):
                found += [b for b in run.gradual(begin, end) if not any(_overlap(b, other) for other in found)]
        found += [b for b in abrupt if not any(_overlap(b, other) for other in found)]
        return sorted(found, key=lambda b: b.before)

    def _searched_for_steps(
        self, run: Run, low: int, high: int, nominated: list[tuple[int, int]]
    ) -> list[tuple[int, int]]:
        """The ranges of a segment in which hard cuts are searched."""
        return nominated

    def _nominated(self, run: Run, low: int, high: int, step: Pass) -> list[tuple[int, int]]:
        """Ranges of positions between neighbouring grid frames that differ, adjacent ones joined."""
        times = run.times_s
        ticks = (
            np.arange(np.ceil(times[low] * step.rate_fps), np.floor(times[high] * step.rate_fps) + 1) / step.rate_fps
        )
        inner = np.searchsorted(times[low : high + 1], ticks) + low
        grid = np.unique(np.concatenate([[low], np.minimum(inner, high), [high]]))
        if len(grid) < 2:
            return []
        scores = content_scores(run.thumbs[grid], grey=run.grey)
        thresholds = step.threshold * np.maximum(run.contrast[grid[:-1]], run.contrast[grid[1:]])
        return joined_ranges([(int(grid[k]), int(grid[k + 1])) for k in np.flatnonzero(scores >= thresholds)])


def cuts_per_pass(cuts: Sequence[Cut]) -> dict[str, int]:
    """The number of cuts that each pass found, by column of `schema.SOURCES`."""
    return {f"cuts_{each.rate_fps:g}fps": sum(cut.pass_fps == each.rate_fps for cut in cuts) for each in PASSES}


def joined_ranges(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Ranges of positions in order, those that touch made one."""
    joined: list[tuple[int, int]] = []
    for a, b in sorted(ranges):
        if joined and a <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(b, joined[-1][1]))
        else:
            joined.append((a, b))
    return joined


def _overlap(one: Boundary, other: Boundary) -> bool:
    return one.before < other.after and other.before < one.after


def _windows(times: np.ndarray, nominated: list[tuple[int, int]], low: int, high: int) -> Iterator[tuple[int, int]]:
    """Windows of a few seconds inside low..high that cover the nominated ranges and their surroundings."""
    covered = -1.0
    for a, b in nominated:
        if b <= low or a >= high:
            continue
        begin = max(times[low], times[a] - _MARGIN_S, covered - _HOP_S)
        until = min(times[high], times[b] + _MARGIN_S)
        while begin < until and covered < until:
            end = min(until, begin + _WINDOW_S)
            yield (
                max(low, int(np.searchsorted(times, begin))),
                min(high, int(np.searchsorted(times, end, side="right")) - 1),
            )
            covered = end
            begin += _HOP_S


def _with_black_ends(
    info: VideoInfo, numbers: np.ndarray, thumbs: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """(numbers, times, thumbs) with a black frame before the film's first and after its last: what it fades from."""
    black = np.full((1, THUMB_BYTES), 128, np.uint8)
    black[:, : THUMB_BYTES * 2 // 3] = 0 if info.color_range == "pc" else 16
    tick = info.duration_s / info.frames
    times = info.times_s[numbers]
    if numbers[0] == 0:
        numbers, times = np.concatenate([[-1], numbers]), np.concatenate([[times[0] - tick], times])
        thumbs = np.concatenate([black, thumbs])
    if numbers[-1] == info.frames - 1:
        numbers, times = np.concatenate([numbers, [info.frames]]), np.concatenate([times, [times[-1] + tick]])
        thumbs = np.concatenate([thumbs, black])
    return numbers, times, thumbs


def _merged(found: list[tuple[Boundary, float]], run: Run) -> list[tuple[Boundary, float]]:
    """A fade out and the fade in after it become one transition; so do pieces of a gradual one that touch."""
    merged: list[tuple[Boundary, float]] = []
    for boundary, rate in found:
        if merged:
            earlier, earlier_rate = merged[-1]
            gap_s = run.times_s[boundary.before] - run.times_s[earlier.after]
            lasts_s = run.times_s[boundary.after] - run.times_s[earlier.after]
            is_shot = boundary.kind == earlier.kind == "hard" and lasts_s > run.limits.around_s  # of a single frame
            if (gap_s <= TOUCHING_S and not is_shot and not _outdoes(run, earlier, boundary)) or (
                gap_s <= _PLAIN_S and run.plain[earlier.after : boundary.before + 1].any()
            ):
                score = max(earlier.score, boundary.score)
                after = max(earlier.after, boundary.after)
                merged[-1] = (Boundary(earlier.before, after, "gradual", score), min(rate, earlier_rate))
                continue
        merged.append((boundary, rate))
    return merged


def _outdoes(run: Run, *two: Boundary) -> bool:
    """Whether one of two is a hard cut that changes more than the gradual transition beside it ever does, and so is no
    piece of it: as where a title comes up before a cut.
    """
    hard, gradual = sorted(two, key=lambda boundary: boundary.kind == "gradual")
    if gradual.kind == hard.kind or not hard.lone:
        return False
    pure, *mixed = run.thumbs[gradual.before : gradual.after + 1]
    changed = max(plain_steps(np.stack([pure, one]))[0] for one in mixed)  # not at its end: a fade comes back
    return bool(run.steps[hard.before] > changed)


def _at_largest_step(info: VideoInfo, cut: Cut, before: int, seen: dict[int, np.ndarray]) -> Cut:
    """The hard cut between `before` and its frame, moved to the largest step between them."""
    known = [n for n in range(before, cut.frame + 1) if n in seen]
    at = known[1 + int(np.argmax(plain_steps(np.stack([seen[n] for n in known]))))]
    return replace(cut, frame=at, time_s=cut_time_s(info, at), start_frame=at, end_frame=at)


def _all_of(ranges: list[tuple[int, int]]) -> np.ndarray:
    return np.concatenate([np.zeros(0, np.int64), *(np.arange(a, b + 1) for a, b in ranges)])


def within(cut: Cut, first: int, last: int) -> bool:
    return cut.start_frame <= last and first <= cut.end_frame

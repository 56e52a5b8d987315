"""From cuts to clip spans: shots without their transitions, split to length, with every second accounted for.

Modes differ in where a span may begin and end:

- `smart`, `exact`: at any frame.
- `keyframe` (arXiv 2311.15127, appendix C): each boundary snaps to the nearest key frame that does not cross the cut,
  so a shot begins at its first key frame and ends at its last. Two things follow from copying packets: an end at an
  open GOP's key frame moves before the leading frames that are stored after it, and a piece of a shot whose GOPs are
  longer than the maximum length ends where the copied packets form a whole (an end needs no key frame to be decodable).

Gaps in the timestamps, restarts of the clock and changes of format are cuts too. A gap is no footage, kept or lost.

All arithmetic is in pts units, so that kept and lost seconds add up exactly. Where to split follows from the
frames' exact times, so the container does not matter.
"""

from __future__ import annotations

import functools
import itertools
import math
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import TYPE_CHECKING, NamedTuple

import av
import numpy as np
from numpy.typing import NDArray

from curation.clips.clip import MODES, ClipSpan, Mode
from curation.clips.layout import copied_end
from curation.video.bitstream import nal_units
from curation.video.fields import cadence
from curation.video.info import VideoInfo
from curation.video.probe import open_again, packets_of

if TYPE_CHECKING:
    from curation.cuts.cut import Cut

SpeechAt = Callable[[NDArray[np.int64]], NDArray[np.float64]]
"""The probability that somebody speaks at the start of each of these frames."""

_PAUSE = 0.2  # below this probability, one place is as good as another
# What a split costs, where one in the middle of speech costs 1:
_UNEVEN_COST = 0.3  # for each maximum length that it lies from the even split
_EXTRA_PIECE_COST = 0.15
_STEADY_FRAMES, _REORDERED_FRAMES = 30, 4  # at a video's end
_SKIPPED_STEP = 1.75  # times the usual one; telecine has 1.5


@dataclass(frozen=True)
class Plan:
    """Spans and yield of a film. seconds_in = seconds in spans + the three losses."""

    spans: list[ClipSpan]
    seconds_in: float
    lost_transition_s: float  # inside gradual transitions
    lost_short_s: float  # in shots, or remainders of shots, below the minimum length
    lost_keyframe_s: float  # between a cut and the key frame it was snapped to; before the film's first key frame
    lost_transition_pts: int
    lost_short_pts: int
    lost_keyframe_pts: int

    @property
    def kept_pts(self) -> int:
        return sum(span.end_pts - span.start_pts for span in self.spans)


def plan(
    info: VideoInfo,
    cuts: Sequence[Cut],
    *,
    mode: Mode = "smart",
    min_s: float = 2.0,
    max_s: float = 20.0,
    speech: SpeechAt | None = None,
) -> Plan:
    """Divide a film into clip spans.

    Args:
        cuts: shot boundaries in any order; gradual ones may overlap others.
        min_s, max_s: allowed lengths. Long shots are split evenly; when even pieces would fall below `min_s`, as many
            pieces of `max_s` as fit are taken and the rest is lost as short. A single frame that lasts longer than
            `max_s` is a span of its own.
        speech: where an even split falls into speech, split in a pause instead. `keyframe` has no such choice.

    Raises:
        ValueError: lengths that cannot be met, or an unknown mode.
        CannotDecode: `keyframe` reads the packets of an H.264 film, and the file is gone.
    """
    if mode not in MODES:
        raise ValueError(f"no clipping mode is called {mode!r}; known: {', '.join(MODES)}")
    if not 0 <= min_s <= max_s or max_s <= 0:
        raise ValueError(f"clip lengths must satisfy 0 <= min_s <= max_s, got min_s={min_s}, max_s={max_s}")
    film = _Film(info, min_s, max_s)
    spans: list[ClipSpan] = []
    lost_transition = lost_short = lost_keyframe = 0
    stored = _as_stored(info, cuts) if mode == "keyframe" else cuts
    edges = [(cut.start_frame, cut.end_frame) for cut in stored] + [(frame, frame) for frame in info.breaks]
    edges += [(frame, frame) for frame in _ragged_end(info)]
    shots, transitions = _shots(info.frames, edges)
    for start, end in transitions:
        lost_transition += film.stated_length(start, end)
    for shot, (start, end) in enumerate(shots):
        whole = film.stated_length(start, end)
        if not film.long_enough(start, end):
            lost_short += whole
            continue
        begin = min(_first_decodable(info, start), end)  # frames before the first key frame cannot be decoded
        if mode == "keyframe":
            pieces = film.split_at_keys(begin, end)
            kept = sum(film.stated_length(a, b) for a, b in pieces)
            lost_keyframe += whole - kept
        else:
            lost_keyframe += film.stated_length(start, begin)
            pieces = film.split(begin, end) if film.long_enough(begin, end) else []
            if speech is not None and len(pieces) > 1:
                pieces = film.split_in_pauses(pieces, speech)
            kept = sum(film.stated_length(a, b) for a, b in pieces)
            lost_short += film.stated_length(begin, end) - kept
        spans += [
            ClipSpan(int(info.pts[a]), int(info.pts[a]) + film.stated_length(a, b), a, b, shot) for a, b in pieces
        ]
    seconds = lambda pts: float(pts * info.time_base)  # noqa: E731
    return Plan(
        spans=spans,
        seconds_in=info.footage_s,
        lost_transition_s=seconds(lost_transition),
        lost_short_s=seconds(lost_short),
        lost_keyframe_s=seconds(lost_keyframe),
        lost_transition_pts=lost_transition,
        lost_short_pts=lost_short,
        lost_keyframe_pts=lost_keyframe,
    )


def _ragged_end(info: VideoInfo) -> list[int]:
    """Return the frame, if any, after which a video of a steady rate skips some, as one that was cut by copying does.

    Its last B-frames were stored after the cut.
    """
    steps = np.diff(info.pts[-_STEADY_FRAMES:])
    if len(steps) <= 2 * _REORDERED_FRAMES or len(info.anchors) == info.frames:
        return []
    is_long = steps > _SKIPPED_STEP * steps.min()
    from_end = len(steps) - int(is_long.argmax())
    return [info.frames - 1 - from_end] if is_long.any() and from_end <= _REORDERED_FRAMES else []


def _as_stored(info: VideoInfo, cuts: Sequence[Cut]) -> Sequence[Cut]:
    """The cuts between packets: of telecined film, the last frame of a shot may hold a field of the next one."""
    found = cadence(info)
    if found is None:
        return cuts
    mixed = [bool(cut.start_frame) and bool(found.mixed[cut.start_frame - 1]) for cut in cuts]
    return [replace(cut, start_frame=cut.start_frame - each) for cut, each in zip(cuts, mixed, strict=True)]


def _first_decodable(info: VideoInfo, start: int) -> int:
    """The first frame from `start` on that can be decoded: none before the first key frame of its recording, but in an
    mp4 whose key frame is hidden by an edit list (it is still there to decode from). The first whole frame of intra
    refresh counts as a key frame."""
    recording = max((each for each in (*info.clock_restarts, *info.dropouts) if each <= start), default=0)
    refreshes = [(first, whole) for first, whole in info.recovery_points if first >= recording]
    starts_refreshing = bool(refreshes) and refreshes[0][0] == 0
    key_is_hidden = info.container.startswith("mov") and not info.keyframe[int(np.argmin(info.decode_rank))]
    if not recording and key_is_hidden and not starts_refreshing:
        return start
    key = recording + int(np.argmax(info.keyframe[recording:]))
    first_whole = min([key if info.keyframe[key] else info.frames, *(whole for _, whole in refreshes[:1])])
    return max(start, first_whole)


def _shots(frames: int, cuts: Sequence[tuple[int, int]]) -> tuple[list[tuple[int, int]], list[tuple[int, int]]]:
    """(shots, transitions) as frame ranges that together cover the film, none empty."""
    shots: list[tuple[int, int]] = []
    transitions: list[tuple[int, int]] = []
    at = 0  # everything before is accounted for
    for first, stop in sorted(cuts):
        start, end = min(max(first, at), frames), min(max(stop, at), frames)
        if start > at:
            shots.append((at, start))
        if end > start:
            transitions.append((start, end))
        at = max(at, start, end)
    if at < frames:
        shots.append((at, frames))
    return shots, transitions


def _without_gaps(info: VideoInfo) -> NDArray[np.int64]:
    return np.append(info.pts, info.end_pts) - np.append(0, np.cumsum(info.gaps))


class _Film:
    """Split points of a film, chosen in the pts units of `info.exact`."""

    def __init__(self, info: VideoInfo, min_s: float, max_s: float) -> None:
        self.info = info
        self.edges, self._stated_edges = _without_gaps(info.exact), _without_gaps(info)
        tick = float(info.exact.time_base)
        self.minimum = math.ceil(min_s / tick - 1e-6)
        self.maximum = max(1, math.floor(max_s / tick + 1e-6))

    def at(self, frame: int) -> int:
        return int(self.edges[frame])

    def length(self, start: int, end: int) -> int:
        return self.at(end) - self.at(start)

    def stated_length(self, start: int, end: int) -> int:
        """Return it in the container's pts units, in which spans and losses are given."""
        return int(self._stated_edges[end] - self._stated_edges[start])

    def long_enough(self, start: int, end: int) -> bool:
        return end > start and self.length(start, end) >= self.minimum

    def _fits(self, start: int, end: int) -> bool:
        return self.length(start, end) <= self.maximum or end - start == 1

    def split(self, start: int, end: int) -> list[tuple[int, int]]:
        """Even pieces of [start, end) within the allowed lengths."""
        whole = self.length(start, end)
        parts = max(1, -(-whole // self.maximum))
        while parts <= end - start and parts * self.minimum <= whole:
            edges = self._even(start, end, parts)
            frames, lengths = np.diff(edges), np.diff(self.edges[edges])
            if frames.min() < 1:
                break
            if np.all((lengths <= self.maximum) | (frames == 1)):
                if lengths.min() >= self.minimum:
                    return list(itertools.pairwise(edges.tolist()))
                break
            parts += 1
        return self._greedy(start, end)

    def split_in_pauses(self, even: list[tuple[int, int]], speech: SpeechAt) -> list[tuple[int, int]]:
        """The frames of these pieces, split where nobody speaks. They stay as they are if that holds already."""
        if (speech(np.array([start for start, _ in even[1:]])) <= _PAUSE).all():
            return even
        edges, end = [even[0][0]], even[-1][1]
        while not self._fits(edges[-1], end):
            frames = np.arange(edges[-1] + 1, min(self._longest(edges[-1], end) + 1, end))
            before, after = self.edges[frames] - self.at(edges[-1]), self.at(end) - self.edges[frames]
            allowed = (before >= self.minimum) & (after >= self.minimum)
            if not allowed.any():
                return even
            whole = self.length(edges[-1], end)
            parts = -(-whole // self.maximum)
            needed = 1 + -(-after // self.maximum)
            cost = np.maximum(speech(frames), _PAUSE) + _EXTRA_PIECE_COST * (needed - parts)
            cost += _UNEVEN_COST * np.abs(before - whole / needed) / self.maximum
            edges.append(int(frames[allowed][np.argmin(cost[allowed])]))
        return list(itertools.pairwise([*edges, end]))

    def _even(self, start: int, end: int, parts: int) -> NDArray[np.int64]:
        """The parts + 1 frame edges nearest to where the stretch would be divided evenly."""
        edges = self.edges[start : end + 1]
        aims = edges[0] + (edges[-1] - edges[0]) * np.arange(parts + 1) / parts
        after = np.minimum(np.searchsorted(edges, aims), end - start)
        before = np.maximum(after - 1, 0)
        return start + np.where(aims - edges[before] < edges[after] - aims, before, after)

    def _longest(self, start: int, end: int) -> int:
        """The last edge not further than the maximum from `start`, at least one frame on."""
        reach = int(np.searchsorted(self.edges, self.at(start) + self.maximum, side="right")) - 1
        return int(np.clip(reach, start + 1, end))

    def _greedy(self, start: int, end: int) -> list[tuple[int, int]]:
        """Pieces as long as allowed, one after another; what is then too short is left out."""
        pieces = []
        while start < end:
            stop = self._longest(start, end)
            if self.long_enough(start, stop):
                pieces.append((start, stop))
            start = stop
        return pieces

    def split_at_keys(self, start: int, end: int) -> list[tuple[int, int]]:
        """Pieces of [start, end) that packets can be copied for: each begins at a key frame."""
        info = self.info
        entries = entry_frames(info)
        keys = entries[(entries >= start) & (entries < end)]
        if len(keys) == 0:
            return []
        first = int(keys[0])
        if (
            end == info.frames or info.keyframe[end] or end in info.breaks
        ):  # the end of the film is no cut: nothing of another shot lies behind it
            last = end
        else:
            last = int(keys[-1])
        if last <= first:
            return []
        marks = np.append(keys[keys < last], last)
        parts = max(1, -(-self.length(first, last) // self.maximum))
        aims = self.at(first) + self.length(first, last) * np.arange(1, parts + 1) / parts
        edges = sorted({first, *(int(marks[np.argmin(np.abs(self.edges[marks] - aim))]) for aim in aims), last})
        pieces = []
        if not all(self._fits(a, b) for a, b in itertools.pairwise(edges)):
            edges = [first]
            while edges[-1] < last:  # the furthest key frame within the maximum, or else the next one
                reach = marks[(marks > edges[-1]) & (self.edges[marks] <= self.at(edges[-1]) + self.maximum)]
                edges.append(int(reach[-1] if len(reach) else marks[marks > edges[-1]][0]))
        for a, b in itertools.pairwise(edges):
            stop = b if self._fits(a, b) else self._longest(a, b)
            stop = copied_end(info, a, stop)
            if self.long_enough(a, stop):
                pieces.append((a, stop))
        return pieces


# ----------------------------------------------------------------------------------------------------------------------
# Which key frames copied packets may begin at. A key flag alone does not say so in H.264.
#
# There it also stands on the intra pictures of open GOPs. Frames after these may name frames before them (only to be
# forgotten, in the best case), which a decoder reports as an error; and nothing in H.264 tells it that a splice lies
# before them. So only IDR pictures count. In HEVC every key frame does, because its BLA picture type is made for
# splices (H.265, 3.11); in VP9, AV1 and MPEG-4 a key frame stands alone.

# Codecs whose packets mp4 takes, and of these the ones whose packets may follow re-encoded ones.
COPIED_CODECS = ("h264", "hevc", "vp9", "av1", "mpeg4")
SPLICED_CODECS = ("h264", "hevc", "vp9")


@functools.lru_cache(maxsize=4)
def entry_frames(info: VideoInfo) -> np.ndarray:
    """Frame numbers, ascending, that copied packets may begin at; none in a codec that is not copied.

    Reads the packets of an H.264 film once.

    Raises:
        CannotDecode: the file cannot be opened any more.
    """
    if info.decoder_options:  # only the first packet tells a decoder how to read the others
        return np.flatnonzero(info.keyframe[:1])
    if info.codec not in COPIED_CODECS:
        return np.empty(0, dtype=np.int64)
    return _idr_frames(info) if info.codec == "h264" else np.flatnonzero(info.keyframe)


def _idr_frames(info: VideoInfo) -> np.ndarray:
    number_of = {int(info.pts[key]): int(key) for key in np.flatnonzero(info.keyframe)}
    found: list[int] = []
    container, stream = open_again(info)
    with container:
        try:
            size = nal_units.length_size("h264", stream.codec_context.extradata)
            for packet in packets_of(container, stream, times=info.corrected_times):
                if packet.is_keyframe and packet.size:
                    at = packet.pts if packet.pts is not None else packet.dts
                    number = number_of.get(at) if at is not None else None
                    if number is not None and nal_units.is_idr(nal_units.split(bytes(packet), size)):
                        found.append(number)
        except av.error.FFmpegError, ValueError:
            pass  # a broken header or tail; the clips that need it fail later, by name
    return np.array(sorted(found), dtype=np.int64)


# ----------------------------------------------------------------------------------------------------------------------
# The clips of a plan that a video does not have yet, after `clips.min` was lowered.


class StoredClip(NamedTuple):
    """Where a clip of the dataset lies in its video."""

    start_pts: int
    end_pts: int
    shot: int


def remaining(planned: Plan, stored: Sequence[StoredClip]) -> Plan:
    """Return the plan without the clips that share a frame with a stored one.

    A lower minimum can split a shot at a doubtful cut, which shifts the numbers of all later shots. So each clip's
    number continues from the stored clip before it.
    """
    stored = sorted(stored)
    furthest = list(accumulate(stored, _ending_later))  # spans may overlap
    clips, shift = [], 0
    for clip in planned.spans:
        started = bisect_left(stored, clip.end_pts, key=lambda each: each.start_pts)
        if started and furthest[started - 1].end_pts > clip.start_pts:
            shift = furthest[started - 1].shot - clip.shot
        else:
            clips.append(replace(clip, shot=clip.shot + shift))
    return replace(planned, spans=clips)


def _ending_later(first: StoredClip, second: StoredClip) -> StoredClip:
    return second if second.end_pts > first.end_pts else first

"""Which frames and which rectangle of its source an exported clip shows, found from the pixels alone."""

import itertools
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO

import av
import cv2
import numpy as np
from av.video.reformatter import VideoReformatter

from tests.benchmarks.clean_clips.clean_labels import Delivered

_SEARCH_PX = 128  # long side of the frames in which the rectangle is first sought
_COMPARE_PX = 64  # side of the frames that are compared; coding noise averages out
_CANDIDATES = 3  # source frames that are searched at full size
_SKIP_COST = 0.02  # in squared gray levels; keeps the match of a motionless clip together
_REPEAT_COST = 10.0  # coding can hold back a small change for a frame; that is no repeat
_TONE_DEGREE = 3
_MISMATCH = 20.0  # gray levels (RMS); a copy differs by about 1, and tone-mapped vivid colors by 15
_NOISE = 1.0  # gray levels (RMS) by which a repeated frame can differ
_NEW_FRACTION = 0.3  # of the change across a gap, which a missing frame must bring to be a real one
_NEAR_S = 0.5


@dataclass(frozen=True)
class Video:
    """Upright gray frames with square pixels. `times_s` counts from the file's first, up to the last one's end."""

    frames: list[np.ndarray]
    times_s: np.ndarray


def decode(file: Path | BinaryIO, from_s: float = -np.inf, until_s: float = np.inf) -> Video:
    """All frames between these times, at full size and in memory."""
    frames, times, reformatter = [], [], VideoReformatter()
    with av.open(str(file) if isinstance(file, Path) else file, "r") as container:
        stream = container.streams.best("video")
        assert isinstance(stream, av.VideoStream)
        for frame in container.decode(stream):
            times.append(frame.time)
            if not frames and frame.time - times[0] < from_s:
                continue
            gray = reformatter.reformat(frame, format="gray").to_ndarray()
            if (aspect := stream.sample_aspect_ratio or 1) != 1:
                gray = cv2.resize(gray, (2 * round(frame.width * aspect / 2), frame.height))
            frames.append(np.ascontiguousarray(np.rot90(gray, round(frame.rotation / 90))))
            if frame.time - times[0] > until_s:
                break
    times.sort()  # AVI stores them in decoding order
    return Video(frames, np.array([*times[-len(frames) :], times[-1] + np.median(np.diff(times))]) - times[0])


def locate(clip: Video, source: Video) -> Delivered:
    """Raises ValueError if the clip is not a part of the source at the source's scale, upright or on its side."""
    for turns in (1, 3) if _fits(np.rot90(clip.frames[0]), source) and not _fits(clip.frames[0], source) else ():
        turned_back = Video([np.ascontiguousarray(np.rot90(frame, -turns)) for frame in clip.frames], clip.times_s)
        with suppress(ValueError):
            return replace(locate(turned_back, source), turns=turns)
    (height, width), (full_height, full_width) = clip.frames[0].shape, source.frames[0].shape
    if not _fits(clip.frames[0], source):
        raise ValueError(f"the clip is {width}x{height}, and its source only {full_width}x{full_height}")
    x, y = _corner(clip, source)
    theirs = _vectors([frame[y : y + height, x : x + width] for frame in source.frames])
    ours = _in_tones_of(_vectors(clip.frames), theirs)
    costs = ((ours**2).sum(1)[:, None] + (theirs**2).sum(1) - 2 * ours @ theirs.T) / ours.shape[1]
    path = _align(costs)
    if costs[np.arange(len(path)), path].mean() > _MISMATCH**2:
        raise ValueError("the clip's frames are not in its source")
    box = 100 * np.array([x, y, x + width, y + height]) / (full_width, full_height, full_width, full_height)
    return Delivered(
        start_s=float(source.times_s[path[0]]),
        end_s=float(source.times_s[path[-1] + 1]),
        rate_fps=len(path) / float(clip.times_s[-1]),
        box=tuple(box.round(2).tolist()),
        deleted=_deleted(theirs, path),
        drift_s=_drift_s(costs, path, clip.times_s[:-1], source.times_s[:-1]),
    )


def _fits(frame: np.ndarray, source: Video) -> bool:
    return bool(np.less_equal(frame.shape, source.frames[0].shape).all())


def _corner(clip: Video, source: Video) -> tuple[int, int]:
    """The left and top of the clip in the source's frames."""
    if clip.frames[0].shape == source.frames[0].shape:
        return 0, 0
    scale = _SEARCH_PX / max(source.frames[0].shape)

    def reduced(frame: np.ndarray) -> np.ndarray:
        return cv2.resize(frame, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)

    def best(frame: np.ndarray, template: np.ndarray) -> tuple[float, tuple[int, int]]:
        _, correlation, _, (x, y) = cv2.minMaxLoc(cv2.matchTemplate(frame, template, cv2.TM_CCOEFF_NORMED))
        return -correlation, (x, y)

    probe = max(clip.frames[::5], key=lambda frame: float(frame[::8, ::8].std()))
    small = reduced(probe)
    ranked = np.argsort([best(reduced(frame), small)[0] for frame in source.frames])
    # In a pan, the neighbours of the right frame match as well at another place, so they are tried too.
    near = {int(k) + step for k in ranked[:_CANDIDATES] for step in range(-2, 3)}
    return min(best(source.frames[k], probe) for k in near if 0 <= k < len(source.frames))[1]


def _vectors(frames: list[np.ndarray]) -> np.ndarray:
    size = (_COMPARE_PX, _COMPARE_PX)
    # Averaging is fast only for a whole factor.
    samples = (cv2.resize(frame, (4 * _COMPARE_PX, 4 * _COMPARE_PX)) for frame in frames)
    small = [cv2.resize(frame, size, interpolation=cv2.INTER_AREA) for frame in samples]
    return np.array(small, np.float64).reshape(len(frames), -1)


def _in_tones_of(clip: np.ndarray, source: np.ndarray) -> np.ndarray:
    """Undoes the tone mapping of HDR, by a curve from some frames of the clip to their most similar source frames."""
    some = clip[::5]
    centered = source - source.mean(1, keepdims=True)
    similar = source[(some @ centered.T / (np.linalg.norm(centered, axis=1) + 1)).argmax(1)]
    curve = np.linalg.lstsq(np.vander(some.ravel() / 255, _TONE_DEGREE + 1), similar.ravel())[0]
    mapped: np.ndarray = np.polyval(curve, clip / 255)
    return mapped if np.mean((mapped[::5] - some) ** 2) > _NOISE**2 else clip


def _align(costs: np.ndarray) -> np.ndarray:
    """For each frame of the clip its source frame, in order and at the least total cost (dynamic time warping)."""
    skipped = _SKIP_COST * np.arange(costs.shape[1])
    totals = [costs[0]]
    for row in costs[1:]:
        advance = np.minimum.accumulate(totals[-1] - skipped) + skipped
        totals.append(row + np.minimum(np.r_[np.inf, advance[:-1]], totals[-1] + _REPEAT_COST))
    path = [int(totals[-1].argmin())]
    for total in totals[-2::-1]:
        at = path[-1]
        path.append(int(np.r_[total[:at] + skipped[:at][::-1], total[at] + _REPEAT_COST].argmin()))
    return np.array(path[::-1])


def _deleted(source: np.ndarray, path: np.ndarray) -> int:
    """The number of skipped source frames that repeat neither the delivered frame before nor the one after."""

    def distance(a: int, b: int) -> float:
        return float(np.sqrt(np.mean((source[a] - source[b]) ** 2)))

    return sum(
        min(distance(before, k), distance(k, after)) > max(_NOISE, _NEW_FRACTION * distance(before, after))
        for before, after in itertools.pairwise(path)
        for k in range(before + 1, after)
    )


def _drift_s(costs: np.ndarray, path: np.ndarray, clip_s: np.ndarray, source_s: np.ndarray) -> float:
    """The least spread of the frames' delays. A frame may stand for any source frame nearby that looks the same."""
    matched = costs[np.arange(len(path)), path, None]
    same = (costs <= 1.5 * matched + _NOISE**2) & (abs(source_s - source_s[path, None]) <= _NEAR_S)
    delays = source_s - clip_s[:, None]
    earliest, latest = np.where(same, delays, np.inf).min(1), np.where(same, delays, -np.inf).max(1)
    return max(0.0, float(earliest.max() - latest.min()))

"""Find what only a whole video shows, in a few frames that are spread over it: its bars, and what its shots share."""

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

import cv2
import numpy as np
from av.video.frame import VideoFrame

from curation.clips.evidence import PNG_ZERO, Evidence
from curation.cuts.continuity import possible_cuts
from curation.errors import CannotDecode
from curation.scorers.overlays._phone import floating_button
from curation.scorers.overlays._planes import most_different, shared_edges
from curation.scorers.overlays.bars import exact_edges, inside_bars
from curation.video.clip_file import probed
from curation.video.frames import FilmFrames, Observer
from curation.video.info import VideoInfo
from curation.video.views import detail_size, lines, luma

Samples = dict[str, np.ndarray]
"""Views of frames, by their names and the stretches of the video that they are from."""

_FRAMES = 48


def sampling(info: VideoInfo, into: Samples, of_all: int, start: int = 0) -> Observer:
    """Return an observer that keeps the first frame that it sees of each stretch of a video.

    Args:
        of_all, start: how many frames the video has, and the number in it of the first one of `info`.
    """
    stride = max(round(info.nominal_rate / 2), math.ceil(of_all / _FRAMES))

    def see(number: int, frame: VideoFrame) -> None:
        stretch = f"{(start + number) // stride:04}"
        if f"luma-{stretch}" not in into:
            into[f"luma-{stretch}"] = luma(frame, info, detail_size(info))
            into[f"rows-{stretch}"], into[f"columns-{stretch}"] = lines(frame, info)

    return see


def evidence_in(samples: Samples) -> Evidence:
    """Return what the frames of `sampling` show."""
    if not samples:
        return Evidence()
    frames, rows, columns = (_stacked(samples, kind) for kind in ("luma", "rows", "columns"))
    different = most_different(frames)
    picture, shared, (_, height, width) = inside_bars(different), shared_edges(different), frames.shape
    png = (
        b"" if shared is None else cv2.imencode(".png", (shared + PNG_ZERO).clip(0, 255).astype(np.uint8))[1].tobytes()
    )
    return Evidence(picture, exact_edges(picture, (width, height), rows, columns), floating_button(different), png)


def _stacked(samples: Samples, kind: str) -> np.ndarray:
    return np.stack([samples[name] for name in sorted(samples) if name.startswith(kind)])


def evidence_of_clips(files: Iterable[bytes | memoryview], frames: Sequence[int]) -> list[Evidence]:
    """For stored clips of one video and size that have none, return what they show together. Each is decoded.

    Args:
        frames: how many each has.
    """
    samples: Samples = {}
    candidates = []
    for place, data in enumerate(files):
        found = None
        with suppress(CannotDecode), probed(data) as info:  # its scorers record why
            found = possible_cuts(
                FilmFrames(info, observers=[sampling(info, samples, sum(frames), sum(frames[:place]))])
            )
        candidates.append(found)
    together = evidence_in(samples)
    return [replace(together, candidates=each) for each in candidates]

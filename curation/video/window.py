"""A stretch of a video that looks like a whole one, so that any shot detector can work on it alone."""

from collections.abc import Callable, Iterator
from dataclasses import replace

import numpy as np
from av.video.frame import VideoFrame

from curation.video.decode import LoopFilter, Skip
from curation.video.frames import FilmFrames, complete, least


class Window(FilmFrames):
    """The frames [first, stop) of `whole`, numbered from 0. `whole` decodes them, from the key frame before."""

    def __init__(self, whole: FilmFrames, first: int, stop: int) -> None:
        info, inside = whole.info, slice(first, stop)
        part = replace(
            info,
            pts=info.pts[inside],
            packet_size=info.packet_size[inside],
            keyframe=info.keyframe[inside],
            decode_rank=np.argsort(np.argsort(info.decode_rank[inside])),
            end_pts=int(info.pts[stop]) if stop < info.frames else info.end_pts,
            packets=None,
            field_order=1,  # progressive: `whole` has undone telecine
            clock_restarts=(),
            dropouts=(),
            format_runs=(),
            recovery_points=(),
            combed=(),
        )
        super().__init__(part, small_short_side_px=min(whole.small_size), threads=whole.threads)
        self._whole, self._first = whole, first

    def draft(
        self,
        numbers: np.ndarray,
        skip: np.ndarray,
        resume_at: Callable[[], int] | None = None,
        *,
        keep_small: bool = True,
        loop_filter: LoopFilter = False,
    ) -> Iterator[tuple[int, VideoFrame]]:
        """Nothing is kept: the scores ask `whole` for their frames."""
        return super().draft(numbers, skip, resume_at, keep_small=False, loop_filter=loop_filter)

    def _decode(
        self,
        numbers: np.ndarray,
        skip: Skip | np.ndarray,
        *,
        loop_filter: LoopFilter,
        resume_at: Callable[[], int] | None = None,
    ) -> Iterator[tuple[int, VideoFrame]]:
        whole, first = self._whole, self._first
        if isinstance(skip, np.ndarray):
            outer = least(whole.info)
            outer[first : first + len(skip)] = skip
            skip = complete(whole.info, outer)
        later = None if resume_at is None else lambda: (at := resume_at()) and at + first
        for number, frame in whole._decode(np.asarray(numbers) + first, skip, loop_filter=loop_filter, resume_at=later):
            self.decoded_frames += 1
            if first <= number < first + self.info.frames:
                if number in whole.damaged:
                    self.damaged.add(number - first)
                yield number - first, frame

    def _is_needless(self, number: int) -> bool:
        return self._whole._is_needless(number + self._first)

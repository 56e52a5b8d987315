"""A stretch of a video that looks like a whole one, so that any shot detector can work on it alone."""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np
from av.video.frame import VideoFrame

from curation.video.decode import Skip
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
        super().__init__(part, threads=whole.threads)
        self._whole, self._first = whole, first

    def _decode(
        self, numbers: np.ndarray, skip: Skip | np.ndarray, *, loop_filter: bool
    ) -> Iterator[tuple[int, VideoFrame]]:
        whole, first = self._whole, self._first
        if isinstance(skip, np.ndarray):
            outer = least(whole.info)
            outer[first : first + len(skip)] = skip
            skip = complete(whole.info, outer)
        for number, frame in whole._decode(np.asarray(numbers) + first, skip, loop_filter=loop_filter):
            self.decoded_frames += 1
            if first <= number < first + self.info.frames:
                if number in whole.damaged:
                    self.damaged.add(number - first)
                yield number - first, frame

    def _is_needless(self, number: int) -> bool:
        return self._whole._is_needless(number + self._first)

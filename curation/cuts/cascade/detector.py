"""The learned cascade, the default detector: two networks say where there is a cut.

The first (judge.py) sees a row of measures for every frame and proposes; the second (verify.py) looks at the pictures
of what was proposed. Both learned from many films; see curation/cuts/learning.

1. Decode. Every frame is reduced to 64x36 pixels. Held frames, as in animation on twos, are skipped, because the step
   after one looks like a cut.
2. Follow detail. Bars are removed, and optical flow follows each block back through the 32 frames before it.
3. Propose and verify. Both networks run again at 6 fps, to find dissolves of several seconds.
4. Compare the content (`_passes`). No rule erases a candidate to which the networks give 0.75 or more.
5. Test parts of the frame, for jump cuts and for dissolves in one panel of a collage.
6. Extend each transition until the shots beside it have settled, and a fade until the brightness has.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

import numpy as np
from av.video.frame import VideoFrame

from curation.cuts.cascade._transitions import transitions
from curation.cuts.cascade.judge import CONTEXT, Transition
from curation.cuts.cut import MIN_CONFIDENCE, Cut, Seen, cut_time_s, unseen
from curation.cuts.pairs import thumb
from curation.errors import CannotDecode
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo

_CHUNK_FRAMES = 3000  # judged together
_SHARED_FRAMES = 4 * CONTEXT  # of one chunk and the next: a slow dissolve and some of both its shots
_EDGE_FRAMES = 3
_MENDING_FRAMES = 12  # after a damaged one
_SLIDE_FRAMES = 12  # as which a picture counts that stands for a second and more


@dataclass(frozen=True)
class _Chunk:
    """Consecutive frames. Transitions that reach into positions [first, stop) are its own."""

    numbers: np.ndarray
    thumbs: np.ndarray
    first: int
    stop: int

    def owns(self, found: Transition) -> bool:
        return self.first <= found.end and found.start < self.stop


class LearnedDetector:
    """Cuts with at least this confidence. Every frame is decoded."""

    name = "cascade"

    def __init__(self, min_confidence: float = MIN_CONFIDENCE) -> None:
        self.min_confidence = min_confidence

    def detect(self, info: VideoInfo, frames: FilmFrames | None = None, seen: Seen = unseen) -> list[Cut]:
        """See `CutDetector`."""
        return self.cuts_and_candidates(info, frames, seen)[0]

    def cuts_and_candidates(
        self, info: VideoInfo, frames: FilmFrames | None = None, seen: Seen = unseen
    ) -> tuple[list[Cut], list[Cut]]:
        """The cuts, and the candidates that were rejected."""
        film = frames or FilmFrames(info)
        decoded = film.decoded_frames
        cuts, rejected = self._examine(info, film.every(), seen)
        if film.decoded_frames == decoded:
            raise CannotDecode("no_frames", f"{info.path}: not one frame could be decoded")
        return _joined([cut for cut in cuts if not _mends(info, film, cut)]), rejected

    def _examine(
        self, info: VideoInfo, frames: Iterable[tuple[int, VideoFrame]], seen: Seen
    ) -> tuple[list[Cut], list[Cut]]:
        """Cuts and rejected candidates among consecutive frames."""
        cuts, rejected = [], []
        for chunk in _chunks(info, frames):
            sure, unsure = transitions(chunk.thumbs, float(info.nominal_rate), self.min_confidence)
            cuts += [_cut(info, chunk, each) for each in sure if chunk.owns(each)]
            rejected += [_cut(info, chunk, each) for each in unsure if chunk.owns(each)]
            seen(int(chunk.numbers[-1]) / info.frames)
        return cuts, rejected


def _joined(cuts: list[Cut]) -> list[Cut]:
    """In order, those that overlap as one: two chunks may each have a part of a long transition."""
    joined: list[Cut] = []
    for cut in sorted(cuts, key=lambda cut: cut.frame):
        while joined and cut.start_frame < joined[-1].end_frame:
            cut = replace(cut, start_frame=min(cut.start_frame, joined.pop().start_frame))
        joined.append(cut)
    return joined


def _mends(info: VideoInfo, film: FilmFrames, cut: Cut) -> bool:
    """Whether it may be no more than the decoder getting over a damaged frame before it: it does until a key frame."""
    return any(
        damaged < cut.start_frame <= damaged + _MENDING_FRAMES
        and not info.keyframe[damaged + 1 : cut.end_frame + 1].any()
        for damaged in film.damaged
    )


def _cut(info: VideoInfo, chunk: _Chunk, found: Transition) -> Cut:
    """In frames of the film. One that begins with it, or ends with it, is a fade, and takes in the black frames too."""
    start, end = (int(chunk.numbers[min(at, len(chunk.numbers) - 1)]) for at in (found.start, found.end))
    if found.kind == "gradual" and start <= _EDGE_FRAMES:
        start = 0
    if found.kind == "gradual" and end >= info.frames - _EDGE_FRAMES:
        end = info.frames
    sure = found.probability
    cut = Cut(end, cut_time_s(info, end), found.kind, start, end, sure, float(info.nominal_rate), sure)
    return replace(cut, exact_start=found.exact_start, exact_end=found.exact_end)


def _chunks(info: VideoInfo, frames: Iterable[tuple[int, VideoFrame]]) -> Iterator[_Chunk]:
    """Consecutive frames in overlapping chunks."""
    numbers: list[int] = []
    thumbs: list[np.ndarray] = []
    first = 0
    held = _SLIDE_FRAMES if info.footage_s >= info.frames else 1  # pictures that stand for seconds are shots
    for number, frame in frames:
        if len(numbers) >= _CHUNK_FRAMES:
            yield _Chunk(np.array(numbers), np.stack(thumbs), first, len(numbers) - _SHARED_FRAMES // 2)
            numbers, thumbs, first = numbers[-_SHARED_FRAMES:], thumbs[-_SHARED_FRAMES:], _SHARED_FRAMES // 2
        numbers += [number] * held
        thumbs += [thumb(frame)] * held
    if numbers:
        yield _Chunk(np.array(numbers), np.stack(thumbs), first, len(numbers))

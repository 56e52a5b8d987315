"""The learned cascade, the default detector: two networks say where there is a cut.

The first (judge.py) sees a row of measures for every frame and proposes; the second (verify.py) looks at the pictures
of what was proposed. Both learned from many films; see learning/. _transitions.py adds what they miss.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

import numpy as np

from curation.cuts import sparse
from curation.cuts._transitions import transitions
from curation.cuts.cut import MIN_CONFIDENCE, Cut, Seen, cut_time_s, unseen
from curation.cuts.judge import CONTEXT, Transition
from curation.cuts.pairs import thumb
from curation.cuts.shots import Limits
from curation.errors import CannotDecode
from curation.video.decode import SKIPS
from curation.video.frames import FilmFrames, least
from curation.video.probe import VideoInfo

_CHUNK_FRAMES = 3000  # judged together
_SHARED_FRAMES = 4 * CONTEXT  # of one chunk and the next: a slow dissolve and some of both its shots
_SURE_FRAMES = 12  # on either side, that the networks must have seen
_BEYOND_FRAMES = 16  # judged after a look, so that it is clear what it came to: with 12, more is false
_NEAR_FRAMES, _MOVING = 8, 0.05  # around a key frame: a share of its size from which on something moves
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


class JudgedDetector:
    """Cuts that are at least so probable."""

    name = "cascade"

    def __init__(
        self,
        min_confidence: float = MIN_CONFIDENCE,
        steadiness: sparse.Steadiness | None = sparse.Steadiness(),  # noqa: B008 (frozen)
    ) -> None:
        """`steadiness` says when a GOP need not be decoded; None decodes the whole film."""
        self.min_confidence = min_confidence
        self.steadiness = steadiness

    def detect(self, info: VideoInfo, frames: FilmFrames | None = None, seen: Seen = unseen) -> list[Cut]:
        """See `CutDetector`."""
        return self._detect(info, frames, seen)[0]

    def _detect(self, info: VideoInfo, frames: FilmFrames | None, seen: Seen) -> tuple[list[Cut], list[Cut]]:
        """The cuts, and the candidates that were rejected."""
        film = frames or FilmFrames(info)
        decoded = film.decoded_frames
        plan = sparse.scouted(info, film, Limits(), self.steadiness, seen) if self.steadiness else sparse.whole(info)
        wanted = _wanted(info, plan)
        cuts, rejected = [], []
        # A pass over every frame is the one that a job's scores share, so it is deblocked.
        for chunk in _chunks(info, film, wanted, keep_small=frames is not None, loop_filter=self.steadiness is None):
            sure, unsure = transitions(chunk.thumbs, float(info.nominal_rate), self.min_confidence)
            cuts += [_cut(info, chunk, each) for each in sure if chunk.owns(each)]
            rejected += [_cut(info, chunk, each) for each in unsure if chunk.owns(each)]
            seen(sparse.KEYS_SHARE + (1 - sparse.KEYS_SHARE) * int(chunk.numbers[-1]) / info.frames)
        cuts += [
            Cut(at, cut_time_s(info, at), "hard", at, at, 1.0, float(info.nominal_rate))
            for at in (*(at for at, _ in plan.key_cuts), *(look.stop for look in plan.looks if look.clear))
            if not wanted[max(0, at - _SURE_FRAMES) : at + _SURE_FRAMES].all()  # else the networks have judged it
            and not any(cut.start_frame - 1 <= at <= cut.end_frame + 1 for cut in cuts)
        ]
        if film.decoded_frames == decoded:
            raise CannotDecode("no_frames", f"{info.path}: not one frame could be decoded")
        return _joined([cut for cut in cuts if not _mends(info, film, cut)]), rejected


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
    return Cut(end, cut_time_s(info, end), found.kind, start, end, sure, float(info.nominal_rate), sure)


def _wanted(info: VideoInfo, plan: sparse.Plan) -> np.ndarray:
    """(frames,) bool: all that the plan's looks cover, and a little more."""
    wanted = np.zeros(info.frames, bool)
    for look in plan.looks:
        until = look.until if look.scout and look.until is not None else look.stop
        wanted[look.first : until + _BEYOND_FRAMES] = True  # from before a key frame on a whole GOP more is decoded
    for at in (*(at for at, _ in plan.key_cuts), *(look.stop for look in plan.looks if look.clear)):
        if _moves_around(info, at):
            wanted[max(0, at - _BEYOND_FRAMES) : at + _BEYOND_FRAMES] = True
    return wanted


def _moves_around(info: VideoInfo, key: int) -> bool:
    """Whether much changes before and after a key frame. Encoders put some into fast motion, where there is no cut.

    Packets tell: a picture that is like the one before it takes little of what a key frame takes.
    """

    def moves(side: slice) -> bool:
        sizes = info.packet_size[side][~info.keyframe[side]]
        return bool(len(sizes)) and bool(sizes.mean() > _MOVING * info.packet_size[key])

    return moves(slice(max(0, key - _NEAR_FRAMES), key)) and moves(slice(key + 1, key + 1 + _NEAR_FRAMES))


def _chunks(
    info: VideoInfo, film: FilmFrames, wanted: np.ndarray, *, keep_small: bool, loop_filter: bool
) -> Iterator[_Chunk]:
    """The wanted frames, decoded in one pass."""
    numbers: list[int] = []
    thumbs: list[np.ndarray] = []
    first = 0
    held = _SLIDE_FRAMES if info.footage_s >= info.frames else 1  # pictures that stand for seconds are shots
    skip = least(info)
    skip[wanted] = SKIPS.index("nothing")
    for number, frame in film.draft(np.flatnonzero(wanted), skip, keep_small=keep_small, loop_filter=loop_filter):
        if not wanted[number]:
            continue
        if numbers and not wanted[numbers[-1] : number].all():  # the end of a stretch
            yield _Chunk(np.array(numbers), np.stack(thumbs), first, len(numbers))
            numbers, thumbs, first = [], [], 0
        elif len(numbers) >= _CHUNK_FRAMES:
            yield _Chunk(np.array(numbers), np.stack(thumbs), first, len(numbers) - _SHARED_FRAMES // 2)
            numbers, thumbs, first = numbers[-_SHARED_FRAMES:], thumbs[-_SHARED_FRAMES:], _SHARED_FRAMES // 2
        numbers += [number] * held
        thumbs += [thumb(frame)] * held
    if numbers:
        yield _Chunk(np.array(numbers), np.stack(thumbs), first, len(numbers))

"""`curation.cuts.judged`: the default detector, on the GOPs that sparse.py does not rule out."""

import itertools

import numpy as np

from curation._released import sparse
from curation.cuts.cascade.detector import LearnedDetector
from curation.cuts.cut import MIN_CONFIDENCE, Cut, Seen, cut_time_s
from curation.cuts.paper.boundaries import Limits
from curation.video.decode import SKIPS
from curation.video.frames import FilmFrames, least
from curation.video.probe import VideoInfo

_SURE_FRAMES = 12  # on either side, that the networks must have seen
_BEYOND_FRAMES = 16  # judged after a look, so that it is clear what it came to: with 12, more is false
_NEAR_FRAMES, _MOVING = 8, 0.05  # around a key frame: a share of its size from which on something moves


class JudgedDetector(LearnedDetector):
    """Faster on long, steady shots, but misses some cuts."""

    def __init__(
        self,
        min_confidence: float = MIN_CONFIDENCE,
        steadiness: sparse.Steadiness | None = sparse.Steadiness(),  # noqa: B008 (frozen)
    ) -> None:
        """`steadiness` says when a GOP need not be decoded; None decodes the whole video."""
        super().__init__(min_confidence)
        self.steadiness = steadiness

    def _search(
        self, info: VideoInfo, film: FilmFrames, seen: Seen, *, keep_small: bool
    ) -> tuple[list[Cut], list[Cut]]:
        if self.steadiness is None:
            return super()._search(info, film, seen, keep_small=keep_small)
        plan = sparse.scouted(info, film, Limits(), self.steadiness, seen)
        wanted = _wanted(info, plan)
        skip = least(info)
        skip[wanted] = SKIPS.index("nothing")
        frames = (each for each in film.draft(np.flatnonzero(wanted), skip, keep_small=keep_small) if wanted[each[0]])
        left_out = np.cumsum(~wanted)  # the same for all frames of a stretch
        cuts, rejected = [], []
        for _, stretch in itertools.groupby(frames, lambda each: left_out[each[0]]):
            sure, unsure = self._examine(info, stretch, sparse.after_keys(seen))
            cuts += sure
            rejected += unsure
        cuts += [
            Cut(at, cut_time_s(info, at), "hard", at, at, 1.0, float(info.nominal_rate))
            for at in (*(at for at, _ in plan.key_cuts), *(look.stop for look in plan.looks if look.clear))
            if not wanted[max(0, at - _SURE_FRAMES) : at + _SURE_FRAMES].all()  # else the networks have judged it
            and not any(cut.start_frame - 1 <= at <= cut.end_frame + 1 for cut in cuts)
        ]
        return cuts, rejected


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

"""`curation.cuts.cascade` of the first release: the paper's passes, on the GOPs that sparse.py does not rule out."""

from collections.abc import Sequence

import numpy as np

from curation._released import sparse
from curation._released.follow import Follower
from curation.cuts.cut import Cut, Seen, cut_time_s, unseen
from curation.cuts.paper.boundaries import Limits, Run
from curation.cuts.paper.detector import PASSES, TOUCHING_S, PaperDetector, Pass, joined_ranges, within
from curation.errors import CannotDecode
from curation.video.frames import FilmFrames
from curation.video.probe import VideoInfo

KEY_PASS_FPS = 0.0  # pass_fps of a cut that key frames and packet sizes alone made certain


class CascadeDetector(PaperDetector):
    """Cuts by a cascade of sampling rates over frames of which as few as can be are decoded."""

    name = "cascade"

    def __init__(
        self,
        limits: Limits | None = None,
        passes: Sequence[Pass] = PASSES,
        steadiness: sparse.Steadiness | None = sparse.Steadiness(),  # noqa: B008 (frozen)
    ) -> None:
        """`steadiness` says when a GOP need not be decoded; None decodes the whole film."""
        self.steadiness = steadiness
        self.limits = limits or Limits()
        self.passes = tuple(passes)

    def detect(self, info: VideoInfo, frames: FilmFrames | None = None, seen: Seen = unseen) -> list[Cut]:
        """See `CutDetector`. Of a film lent to others more is decoded, as they need it, and so more is seen: a
        transition on the edge may be found in one of the two cases alone.
        """
        film = frames or FilmFrames(info)
        decoded = film.decoded_frames
        todo = sparse.scouted(info, film, self.limits, self.steadiness, seen) if self.steadiness else sparse.whole(info)
        spared = sparse.spared_frames(info)
        follower = Follower(info, film, todo, self.limits, self.steadiness or sparse.Steadiness(), leave=frames is None)
        found = self._examine(info, film, follower.chunks(spared), sparse.after_keys(seen))
        for first, stop in list(follower.seen):
            if first > 0 and any(c.kind == "gradual" and first <= c.start_frame <= first + 3 for c in found):
                # a transition that was under way where a stretch began has begun before
                keys = np.flatnonzero(info.keyframe[:first])
                plan = sparse.Plan([sparse.Look(int(keys[-1]) if len(keys) else 0, stop)], [], {})
                again = Follower(info, film, plan, self.limits, sparse.Steadiness(beyond_s=0.0), leave=True)
                wider = self._examine(info, film, again.chunks(spared), unseen)
                follower.seen += again.seen
                wider = [c for c in wider if c.end_frame >= first]
                found = [c for c in found if not first <= c.start_frame < stop and not _clash(c, wider)] + wider
        touching = round(TOUCHING_S * float(info.nominal_rate))
        certain = [(at, score) for at, score in (*todo.key_cuts, *follower.key_cuts)]
        found += [
            Cut(at, cut_time_s(info, at), "hard", at, at, score, KEY_PASS_FPS)
            for at, score in certain
            if not any(first < at < stop for first, stop in follower.seen)  # examined
            and not any(c.start_frame <= at <= c.end_frame + touching for c in found)  # its end
        ]
        if film.decoded_frames == decoded:
            raise CannotDecode("no_frames", f"{info.path}: not one frame could be decoded")
        return sorted(found, key=lambda cut: cut.frame)

    def _searched_for_steps(
        self, run: Run, low: int, high: int, nominated: list[tuple[int, int]]
    ) -> list[tuple[int, int]]:
        """Also steps that stand out, whatever a pass's threshold says."""
        return joined_ranges([*nominated, *((k, k + 1) for k in run.lone_steps(low, high))])


def _clash(cut: Cut, others: list[Cut]) -> bool:
    return any(within(cut, c.start_frame, c.end_frame) for c in others)

"""Whether a clip is one shot."""

from collections.abc import Sequence

from curation.errors import CannotDecode, CannotScore
from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words
from curation.scoring.scorer import INSPECT, ClipInput


class Continuity(BuiltIn):
    stage = INSPECT
    version = 6
    columns = (
        Column(
            "continuity",
            "number",
            "0 to 1",
            "confidence that no cut or transition is inside",
            "high",
            words=Words("continuity", low="more than one shot"),
        ),
    )

    def score(self, clips: Sequence[ClipInput]) -> list[float]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> float:
        from curation.cuts.continuity import continuity, possible_cuts
        from curation.video.clip_file import probed
        from curation.video.frames import FilmFrames

        if clip.source.candidates is not None:
            return continuity(clip.source.candidates)
        try:
            with probed(clip.data) as info:
                return continuity(possible_cuts(FilmFrames(info)))
        except CannotDecode as error:
            raise CannotScore(error.reason, str(error)) from error

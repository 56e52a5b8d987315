"""Whether a clip is one shot."""

from collections.abc import Sequence

from curation.errors import CannotDecode, CannotScore
from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words
from curation.scoring.scorer import SOURCE, ClipInput


class Continuity(BuiltIn):
    stage = SOURCE
    batch = 1
    version = 6
    columns = (
        Column(
            "continuity",
            "number",
            "0 to 1",
            "confidence that no cut or transition is inside",
            "high",
            words=Words("continuity", low="cut or transition inside"),
        ),
    )

    def score(self, clips: Sequence[ClipInput]) -> list[float]:
        from curation.cuts.continuity import continuity_of_file

        known = [clip.source.get("continuity") for clip in clips]
        try:
            return [
                continuity_of_file(clip.data) if value is None else value
                for clip, value in zip(clips, known, strict=True)
            ]
        except CannotDecode as error:
            raise CannotScore(error.reason, str(error)) from error

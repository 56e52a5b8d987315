"""How much of a clip is speech, and where."""

from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from curation.scorers.base import BuiltIn
from curation.scorers.speech.silero import RATE
from curation.scoring.column import Column, Words, field
from curation.scoring.scorer import Audio, ClipInput, Context

SPAN = (("start_s", pa.float64()), ("end_s", pa.float64()))
_TIMES = field("speech_times", pa.list_(pa.struct(SPAN)), "start and end of each stretch of speech", "s")


class Speech(BuiltIn):
    stage = "speech"
    audio = Audio(RATE, mono=True)
    batch = 8
    loads_model = False  # 1 MB, so every process may have its own
    columns = (
        Column(
            "speech",
            "number",
            "fraction of the time",
            "somebody speaks",
            role="speech",
            beside=(_TIMES,),
            words=Words("speech", "too little speech", "too much speech"),
        ),
    )

    def setup(self, context: Context) -> None:
        self._model = context.models["speech"]

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> dict[str, Any]:
        times = self._model.speech_times(clip.audio[0])
        return {
            "speech": min(1.0, sum(end - start for start, end in times) / clip.row["duration_s"]),
            "speech_times": [{"start_s": start, "end_s": end} for start, end in times],
        }

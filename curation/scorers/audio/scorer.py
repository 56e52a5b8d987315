"""Loudness, silence and clipping."""

from collections.abc import Sequence
from typing import Any

from curation.scorers.base import BuiltIn
from curation.scoring.column import Column, Words
from curation.scoring.scorer import INSPECT, Audio, ClipInput

MODEL = "audio_levels"


class Levels(BuiltIn):
    stage = INSPECT
    audio = Audio()
    columns = (
        Column(
            "loudness",
            "number",
            "LUFS",
            "integrated loudness by EBU R128; -70 for a silent track",
            words=Words("loudness", "too quiet", "too loud"),
        ),
        Column(
            "silence",
            "number",
            "fraction of the time",
            "audio below -60 dBFS; 1 for a silent track",
            "low",
            words=Words("silence", high="too much silence"),
        ),
        Column(
            "clipping",
            "number",
            "fraction of the samples",
            "audio within 1 dB of full scale, worst channel",
            "low",
            words=Words("audio clipping", high="distorted audio"),
        ),
    )

    def model(self, column: Column) -> str:
        return f"{MODEL}@1"

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.audio._measures import clipped_fraction, loudness_lufs, silent_fraction

        return [
            {
                "loudness": loudness_lufs(clip.audio, clip.sample_rate, clip.channel_layout),
                "silence": silent_fraction(clip.audio, clip.sample_rate, clip.row["duration_s"]),
                "clipping": clipped_fraction(clip.audio),
            }
            for clip in clips
        ]

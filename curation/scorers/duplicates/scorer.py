"""The fingerprint and the signature of the frames, by which deduplication finds copies."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from curation.scorers.base import Inspection
from curation.scoring.column import Column
from curation.scoring.scorer import SMALL_FRAMES, ClipInput


class Fingerprint(Inspection):
    columns = (Column("fingerprint", "vector", doc="perceptual hash of the image inside the bars, for finding copies"),)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.duplicates.fingerprint import fingerprint
        from curation.scorers.frames import picture_of

        return [fingerprint(picture_of(clip).of(clip.decoded.sampled)) for clip in clips]


class Signature(Inspection):
    version = 2
    frames = replace(SMALL_FRAMES, whole=True)
    columns = (Column("copy_signature", "vector", doc="finds mirrored, cropped and trimmed copies too"),)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.duplicates.signature import signature
        from curation.scorers.frames import without_bars

        frames = clip.decoded
        edges_s = frames.edges_s[frames.in_run.start : frames.in_run.stop + 1]
        return signature(without_bars(clip, frames.run), edges_s, clip.frames)

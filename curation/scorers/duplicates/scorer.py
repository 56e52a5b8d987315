"""The fingerprint and the signature of the frames, by which deduplication finds copies."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from curation.scorers.base import BuiltIn
from curation.scoring.column import Column
from curation.scoring.scorer import SMALL_FRAMES, SOURCE, ClipInput


class Fingerprint(BuiltIn):
    stage = SOURCE
    needs_luma = True
    columns = (Column("fingerprint", "vector", doc="perceptual hash of the image inside the bars, for finding copies"),)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.duplicates.fingerprint import fingerprint
        from curation.scorers.frames import frames_of

        return [fingerprint(frames.picture.of(frames.sampled)) for frames in map(frames_of, clips)]


class Signature(BuiltIn):
    version = 2
    stage = SOURCE
    frames = replace(SMALL_FRAMES, whole=True)
    needs_luma = True
    columns = (Column("copy_signature", "vector", doc="finds mirrored, cropped and trimmed copies too"),)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        from curation.scorers.duplicates.signature import signature
        from curation.scorers.frames import frames_of

        frames = frames_of(clip)
        return signature(frames.inside_bars(frames.run), frames.run_edges_s, clip.frames)

"""A fingerprint of the frames, by which deduplication finds re-encoded, rescaled and letterboxed copies."""

from collections.abc import Sequence
from typing import Any

from curation.scorers.base import BuiltIn
from curation.scoring.column import Column
from curation.scoring.scorer import SOURCE, ClipInput


class Fingerprint(BuiltIn):
    stage = SOURCE
    needs_luma = True
    columns = (Column("fingerprint", "vector", doc="perceptual hash of the image inside the bars, for finding copies"),)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        from curation.scorers.duplicates.fingerprint import fingerprint
        from curation.scorers.evidence import evidence_of

        return [fingerprint(seen.picture.of(seen.frames)) for seen in map(evidence_of, clips)]

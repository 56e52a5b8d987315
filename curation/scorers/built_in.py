"""The list of the built-in scorers."""

import copy

from curation.scorers.aesthetic import Aesthetic
from curation.scorers.audio.scorer import Levels
from curation.scorers.captions.scorer import Captions
from curation.scorers.checks import Checks
from curation.scorers.continuity import Continuity
from curation.scorers.damage.scorer import Damage
from curation.scorers.duplicates.scorer import Fingerprint, Signature
from curation.scorers.embedding.scorer import Drift, Embedding
from curation.scorers.faces import Faces
from curation.scorers.flaws.playback import Playback
from curation.scorers.flaws.scorer import Flaws
from curation.scorers.learned_flow.scorer import LearnedFlow
from curation.scorers.motion.scorer import Motion
from curation.scorers.niqe.scorer import Niqe
from curation.scorers.nsfw import Nsfw
from curation.scorers.overlays.scorer import Bars, Overlays
from curation.scorers.quality.scorer import Quality
from curation.scorers.similarity import Similarity
from curation.scorers.speech.scorer import Speech
from curation.scorers.text.scorer import Text
from curation.scorers.transcript.scorer import Transcript
from curation.scoring.plan import recording_crops
from curation.scoring.scorer import INSPECT, Frames, Scorer

SCORERS = recording_crops(
    Motion(),
    Continuity(),
    Flaws(),
    Bars(),
    Fingerprint(),
    Signature(),
    Overlays(),
    Quality(),
    Damage(),
    Playback(),
    Levels(),
    Text(),
    Speech(),
    Transcript(),
    LearnedFlow(),
    Captions(),
    Embedding(),
    Drift(),
    Checks(),
    Niqe(),
    Nsfw(),
    Faces(),
    Aesthetic(),
    Similarity(),
)
"""By stage, and each after those whose columns it reads. Pages and tables list their scores in this order.

It is also the order in which they run, except that in `inspect` those that see the crop wait until it is found.
"""


def built_in_scorers(
    *,
    paper_motion: bool,
    ocr: bool = True,
    header_crop_limit: float | None = None,
    text_stage: str = "text",
    inspects_images: bool = False,
) -> list[Scorer]:
    """Return `SCORERS`, set up for a job.

    Args:
        paper_motion: measure `motion.coarse` by the paper's method.
        ocr, header_crop_limit: see `Overlays`.
        text_stage: `inspect` lets text detection share that stage's decode.
        inspects_images: so do the embeddings and the checks.
    """
    scorers = list(map(copy.copy, SCORERS))
    for place, scorer in enumerate(scorers):
        if isinstance(scorer, Motion) and paper_motion:
            scorers[place] = scorer.as_paper()
        elif isinstance(scorer, Overlays):
            scorers[place] = Overlays(ocr=ocr, header_crop_limit=header_crop_limit)
        elif isinstance(scorer, Text):
            scorer.stage = text_stage
        elif isinstance(scorer, Embedding | Drift | Checks) and inspects_images:
            scorer.stage = INSPECT
            scorer.frames = scorer.frames and Frames(exact=False, color=True)
    return sorted(scorers, key=lambda scorer: scorer.stage != INSPECT)

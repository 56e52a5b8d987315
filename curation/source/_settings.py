"""How a source is cut."""

from collections.abc import Sequence
from dataclasses import dataclass

from curation.clips.clip import Mode
from curation.cuts.ranges import RANGE_FRAMES
from curation.weights.registry import Choice


@dataclass(frozen=True)
class SourceSettings:
    """Everything in here decides the content of the dataset.

    Attributes:
        min_confidence: of a cut, from 0 to 1.
        thresholds: of the `paper` detector's passes; None for its defaults.
        speech: the voice activity detector with which long shots are split in pauses.
        audio_track: `auto`, a track's number from 1, or a language code.
        encodes_crops: the job's export crops clips by encoding them again, and not in their headers.
        segment_bytes, segment_clips: a segment is closed when it holds this much.
        range_frames: the usual length of the ranges into which a long video is split.
        job: changes with whatever decides the clips' rows, here or in a later stage. Saved steps of another are stale.
    """

    detector: str = "cascade"
    mode: Mode = "smart"
    min_s: float = 2.0
    max_s: float = 20.0
    min_confidence: float = 0.5
    thresholds: Sequence[float] | None = None
    speech: Choice | None = None
    audio_track: int | str = "auto"
    encodes_crops: bool = False
    segment_bytes: int = 64 << 20
    segment_clips: int = 64
    range_frames: int = RANGE_FRAMES
    job: str = ""

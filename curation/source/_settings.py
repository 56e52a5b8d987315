"""What is done with a source, and at which sizes its frames are kept."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import cast

from curation.clips.clip import Mode
from curation.cuts.ranges import RANGE_FRAMES
from curation.rules.rules import Rule
from curation.scorers.built_in import SCORERS
from curation.scoring.scorer import KEY_FRAMES, SMALL_FRAMES
from curation.weights.registry import Choice

MOTION_FPS = cast(float, SMALL_FRAMES.fps)
THUMBNAIL_SHORT_SIDE_PX = 180
KEY_SHORT_SIDE_PX = KEY_FRAMES.short_side  # text detectors look at 640x384 at most, image encoders at 224 or 336
SMALL_SHORT_SIDE_PX = SMALL_FRAMES.short_side  # twice what Farneback looks at, and what DIS looks at


@dataclass(frozen=True)
class SourceSettings:
    """What is done with a source. Everything in here decides the content of the dataset.

    Attributes:
        gates: rules with absolute bounds on the scores of this stage; a clip that breaks one skips the later stages.
        key_frames: keep first, middle and last frame of each clip for the stages that look at frames.
        min_confidence: of a cut, from 0 to 1.
        thresholds: of the `paper` detector's passes; None for its defaults.
        small_frames: keep the 2 fps frames of each clip for the learned flow.
        overlays: with `motion`, also find logos and subtitles.
        ocr: with the help of a text detector.
        crop_limit: of the decision whose crops the scorers see, as for `plan_delivery`; None for whole frames.
        cropped_key_frames: a later stage looks at the first, middle and last frame inside the crop.
        columns: with `motion`, score only these; None for all.
        speech: the voice activity detector with which long shots are split in pauses.
        segment_bytes, segment_clips: a segment is closed when it holds this much.
        range_frames: the usual length of the ranges into which a long video is split.
        job: changes with whatever decides the clips' rows, here or in a later stage. Saved steps of another are stale.
        audio_track: `auto`, a track's number from 1, or a language code.
        rough_key_frames: keep the grey 2 fps frames that are nearest to the key frames, for `Frames(exact=False)`.
        paper_motion: measure `motion.coarse` by the paper's method.
        aligns_crops: move the left edge of a crop to where a header crop can put it.
    """

    detector: str = "cascade"
    mode: Mode = "smart"
    min_s: float = 2.0
    max_s: float = 20.0
    motion: bool = True
    gates: Sequence[Rule] = ()
    key_frames: bool = False
    small_frames: bool = False
    segment_bytes: int = 64 << 20
    segment_clips: int = 64
    min_confidence: float = 0.5
    thresholds: Sequence[float] | None = None
    overlays: bool = False
    exact_key_frames: bool = True  # else the rough ones stand in for them
    crop_limit: float | None = None
    cropped_key_frames: bool = False
    columns: Collection[str] | None = None
    speech: Choice | None = None
    range_frames: int = RANGE_FRAMES
    job: str = ""
    audio_track: int | str = "auto"
    rough_key_frames: bool = False
    paper_motion: bool = False
    aligns_crops: bool = False
    ocr: bool = True

    @property
    def decodes_key_frames(self) -> bool:
        return self.key_frames and (self.exact_key_frames or not self._scores_luma)

    @property
    def encodes_crops(self) -> bool:
        """Whether the job's export crops clips by encoding them again, and not in their headers."""
        return self.crop_limit is not None and not self.aligns_crops

    @property
    def collects_luma(self) -> bool:
        return self._scores_luma or self.rough_key_frames

    @property
    def _scores_luma(self) -> bool:
        needing = (column.column for scorer in SCORERS if scorer.needs_luma for column in scorer.columns)
        return self.motion and (self.columns is None or not set(self.columns).isdisjoint(needing))

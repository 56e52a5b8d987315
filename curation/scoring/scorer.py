"""What a scorer is. Built-in scorers (`curation/scorers/`) and users' own implement the same class."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from curation.clips.evidence import Evidence
from curation.scoring.column import Column

if TYPE_CHECKING:
    from curation.clips.clean_range import CleanRange
    from curation.clips.delivery import Box
    from curation.clips.frames import ClipFrames
    from curation.weights.registry import Choice

INSPECT = "inspect"
"""The stage that decodes all of a clip, and finds its crop and its trim. It is on unless `scores.motion` is off."""
STAGES = (INSPECT, "text", "speech", "flow", "captions", "images")
"""The built-in stages, in order. `images` follows `captions` so that CLIP is loaded once, for frames and captions."""


@dataclass(frozen=True)
class Frames:
    """The frames that a scorer looks at. Where the job's decision crops or trims a clip, they show what is left.

    Attributes:
        fps: frames per second; None for the first, middle and last frame.
        short_side: in pixels, at most. Frames are never enlarged.
        exact: False for the first, middle and last of the gray frames in `ClipInput.luma`.
        whole: the whole stored clip, also of one that is cropped or trimmed.
        color: with `exact=False`, those frames get their color back.
    """

    fps: float | None = None
    short_side: int = 480
    exact: bool = True
    whole: bool = False
    color: bool = False

    def __post_init__(self) -> None:
        if self.short_side < 2 or (self.fps is not None and not self.fps > 0):
            raise ValueError(f"{self}: fps must be above 0, and short_side at least 2")


KEY_FRAMES, SMALL_FRAMES = Frames(), Frames(fps=2.0, short_side=128)


@dataclass(frozen=True)
class Audio:
    """The audio that a scorer listens to. It is not called for a clip without audio, which gets the reason `no_audio`.

    Attributes:
        sample_rate: in Hz; None for the clip's own.
        mono: mix all channels into one.
    """

    sample_rate: int | None = None
    mono: bool = False

    def __post_init__(self) -> None:
        if self.sample_rate is not None and not (isinstance(self.sample_rate, int) and self.sample_rate > 0):
            raise ValueError(f"{self}: sample_rate must be a whole number above 0")


def follows_crop(wanted: Frames | None) -> bool:
    """Whether these frames depend on the clip's crop."""
    return wanted is not None and not wanted.whole


@dataclass(frozen=True)
class ClipInput:
    """What a scorer gets of one clip.

    Attributes:
        frames: (N, H, W, 3) RGB, upright; N is 0 if the scorer asks for none.
        times: (N,) seconds from the clip's start.
        data: the stored clip as an MP4 file, with its audio.
        row: the clip's columns so far, by their names in Parquet. A missing value is None or absent.
        luma: for a scorer with `needs_luma`, uncropped grey frames: `luma.frames` at 2 fps with about 512x288 pixels,
            and the consecutive `luma.run` at a quarter of that size.
        source: what only the whole video shows, such as its bars and the possible cuts inside the clip.
        crop: the part of the stored frame that `frames` show, as (left, top, width, height); None for all of it.
        audio: (channels, samples) from the clip's start, with full scale at 1; empty if the scorer asks for none.
        sample_rate: of `audio`, in Hz.
        channel_layout: FFmpeg's name for the channels of `audio`, such as `stereo` or `5.1`.
        trim: the part of the clip that `frames` are from; None for all of it.
        sampled: answers of `sample` that were decoded ahead.
        decoded: gives all these frames from `data`. The scorers of a stage share it, and so share one decode.
    """

    frames: NDArray[np.uint8]
    times: NDArray[np.float64]
    data: bytes | memoryview
    row: Mapping[str, Any]
    luma: ClipFrames | None = field(default=None, repr=False)
    source: Evidence = field(default_factory=Evidence, repr=False)
    crop: Box | None = None
    audio: NDArray[np.float32] = field(default_factory=lambda: np.zeros((0, 0), np.float32), repr=False)
    sample_rate: int = 0
    channel_layout: str = ""
    trim: CleanRange | None = None
    sampled: Mapping[Frames, tuple[NDArray[np.uint8], NDArray[np.float64]]] = field(default_factory=dict, repr=False)
    decoded: ClipFrames = field(default=None, repr=False, kw_only=True)  # type: ignore[assignment]

    def __post_init__(self) -> None:
        if self.decoded is None:
            from curation.clips.frames import ClipFrames  # decoders, which a declaration does not need

            object.__setattr__(self, "decoded", ClipFrames(self.data, self.row.get("start_s") or 0.0))

    def sample(self, wanted: Frames, threads: int = 1) -> tuple[NDArray[np.uint8], NDArray[np.float64]]:
        """Decode other frames than the declared ones; returns them and their times. Raises CannotDecode."""
        if wanted in self.sampled:
            return self.sampled[wanted]
        box, trim = (None, None) if wanted.whole else (self.crop, self.trim)
        if not wanted.exact and wanted.fps is None:
            if wanted.color:
                return self.decoded.colored_key_frames(wanted.short_side, box, trim)
            if box is None:
                return self.decoded.rough_key_frames(wanted.short_side)
        return self.decoded.rgb(wanted.fps, wanted.short_side, box, trim, threads)

    def cropped_data(self) -> bytes:
        """The MP4 of what `frames` show. A crop costs an encode. Raises CannotDecode."""
        from curation.clips.delivery import plan_delivery
        from curation.clips.render import render

        if self.crop is None:
            return bytes(self.data)
        span = self.trim.span if self.trim else None
        return render(bytes(self.data), replace(plan_delivery(self.row, None), box=self.crop, span=span))


@dataclass(frozen=True)
class Context:
    """What `Scorer.setup` is told.

    Attributes:
        device: `cuda` or `cpu`.
        threads: CPU threads that the scorer may use.
        columns: those of its columns that are wanted, by their names in Parquet.
        weights: the local paths of `Scorer.weights`.
        models: the loaded model of each `Column.role`.
    """

    device: str = "cpu"
    threads: int = 1
    columns: Sequence[str] = ()
    weights: Sequence[Path] = ()
    models: Mapping[str, Any] = field(default_factory=dict)


class Scorer:
    """Measures clips. A subclass sets `columns`, overrides the other attributes as needed and implements `score`."""

    columns: Sequence[Column] = ()
    """With several, each result of `score` is a dict by column name."""
    frames: Frames | None = None
    """What `ClipInput.frames` holds. The clips of a batch can differ in size."""
    audio: Audio | None = None
    """What `ClipInput.audio` holds."""
    needs_luma: bool = False
    """It reads `ClipInput.luma`, for which every frame of the clip is decoded."""
    needs: Sequence[str] = ()
    """Columns that it reads from `ClipInput.row`. It runs after their scorers, and again when they do."""
    version: str | int = 1
    """Change it when the values change: stored values of another version are scored again."""
    weights: Sequence[str | Path] = ()
    """Files or folders. They are checked before work starts, and their hash is part of the version."""
    cpus: float = 1.0
    """CPUs for each worker."""
    gpu_memory_gb: float = 0.0
    """Above 0, it runs on a GPU where there is one. The weights of a `Column.role` are counted on top."""
    batch: int = 8
    """Clips per call of `score`, at most, from any videos; halved when the GPU runs out of memory."""
    timeout_s: float | None = 300.0
    """Of one call of `score`. With a limit the scorer has a process of its own, which can hang or crash alone."""
    expensive: bool = False
    """It runs after the cheap scorers; with `scores.expensive: kept`, only on clips that their rules keep."""
    stage: str | None = None
    """Scorers of one stage share their actors. By default each has a stage of its own, called by its name."""
    only_with_role: str | None = None
    """A role of the spec's `models`: where the job has it off, so is this scorer."""

    @property
    def name(self) -> str:
        """By default that of its first column."""
        return self.columns[0].column

    def model(self, column: Column) -> str:
        """What is recorded in `<column>_model`, for a column without a role."""
        return f"{self.name}@{self.version}"

    def setup(self, context: Context) -> None:
        """Load the model. Called once in each worker, before `score`."""

    def score(self, clips: Sequence[ClipInput]) -> Sequence[Any]:
        """One result per clip: the value, or a dict by column name if there are several columns.

        `CannotScore(reason, message)` in place of a result or a value records that the clip has none, and why.
        """
        raise TypeError(f"{type(self).__name__} has no method score(self, clips)")

    def frames_with_models(self, choices: Mapping[str, Choice]) -> Frames | None:
        """`frames` in a job with these models, by role."""
        return self.frames

    def load_role(self, choice: Choice, context: Context) -> Any:
        """Load the model of a `Column.role`. `setup` finds the result in `context.models`."""
        from curation.weights.registry import load

        return load(choice, device=context.device)

    def take_usage(self) -> Mapping[str, float]:
        """Costs other than CPU time since the last call, by column of the table of sources."""
        return {}

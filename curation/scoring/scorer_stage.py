"""A scorer at work on clips: it gets the frames that it declared, and a failure costs one clip's score."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from curation.dataset.segment import FinishedClip
from curation.errors import CannotDecode
from curation.scoring.batching import Batches
from curation.scoring.built_in import SOURCE, built_in
from curation.scoring.loaded import load
from curation.scoring.plan import Task
from curation.scoring.scorer import KEY_FRAMES, SMALL_FRAMES, ClipInput, Context, Frames, covers
from curation.scoring.stages import run
from curation.video.clip_frames import sample_clip


@dataclass
class ScorerStage:
    """A `curation.scoring.stages.Stage` for any scorer.

    Attributes:
        score: gives the columns of each clip, as `curation.scoring.loaded.Loaded` does.
        models: the columns, and what measures each.
    """

    score: Callable[[Sequence[ClipInput]], Sequence[Mapping[str, Any]]]
    models: Mapping[str, str]
    frames: Frames | None
    batch: int = 64
    threads: int = 1
    spent: Callable[[], Mapping[str, float]] = dict

    def run(self, clips: Sequence[FinishedClip]) -> None:
        """Score the clips that no gate has stopped, a batch at a time. Never raises."""
        waiting = [clip for clip in clips if clip.row.get("gate") is None]
        for start in range(0, len(waiting), self.batch):
            run(self, waiting[start : start + self.batch])

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Fill in the columns. Raises what the scorer raises."""
        shown = []
        for clip in clips:
            try:
                shown.append((clip, ClipInput(*self._frames(clip), clip.data, dict(clip.row), clip._evidence)))
            except CannotDecode as error:
                self.fail(clip, error.reason)
        results = self.score([given for _, given in shown]) if shown else []
        for (clip, _), columns in zip(shown, results, strict=True):
            self._write(clip, columns)

    def fail(self, clip: FinishedClip, reason: str) -> None:
        """Record why the clip has none of the columns."""
        self._write(clip, {f"{column}_error": reason for column in self.models})

    def _write(self, clip: FinishedClip, columns: Mapping[str, Any]) -> None:
        clip.row |= {f"{column}_model": model for column, model in self.models.items()} | dict(columns)

    def _frames(self, clip: FinishedClip) -> tuple[NDArray[np.uint8], NDArray[np.float64]]:
        wanted, row = self.frames, clip.row
        if wanted is None:
            return np.zeros((0, 0, 0, 3), np.uint8), np.zeros(0)
        if covers(KEY_FRAMES, wanted):
            if not clip.frames:
                raise CannotDecode("no_frames", "no frame was decoded")
            last_s = row.get("duration_s", 0.0) * (1 - 1 / (row.get("frames") or 1))
            return _reduced(np.stack(clip.frames), wanted.short_side), np.linspace(0, last_s, len(clip.frames))
        if covers(SMALL_FRAMES, wanted) and clip.small is not None:
            frames, times = clip.small
            largest = min(row.get(side) or wanted.short_side for side in ("width", "height"))
            if not len(frames) or min(frames.shape[1:3]) >= min(wanted.short_side, largest) - 1:  # sizes are even
                return _reduced(frames, wanted.short_side), times
        return sample_clip(clip.data, wanted.fps, wanted.short_side, threads=self.threads)


def in_this_process(task: Task, context: Context, models: dict[str, Any]) -> ScorerStage:
    """Load a task. `models`: see `curation.scoring.loaded.load`."""
    loaded = load(task, context, models)
    scorer = loaded.scorer
    batches = Batches(scorer.batch, scorer.name)
    return ScorerStage(
        lambda clips: batches.map(loaded, clips),
        task.models(),
        scorer.frames,
        scorer.batch,
        context.threads,
        scorer._spent,
    )


def source_stages(*, overlays: bool = False) -> list[ScorerStage]:
    """The scorers that run where the video is decoded."""
    scorers = [each for each in built_in() if each.stage == SOURCE and (overlays or not each._only_with)]
    return [in_this_process(Task(each, tuple(each.columns), {}), Context(), {}) for each in scorers]


def _reduced(frames: NDArray[np.uint8], short_side: int) -> NDArray[np.uint8]:
    if not len(frames) or min(frames.shape[1:3]) <= short_side:
        return frames
    scale = short_side / min(frames.shape[1:3])
    size = round(frames.shape[2] * scale), round(frames.shape[1] * scale)
    return np.stack([cv2.resize(frame, size, interpolation=cv2.INTER_AREA) for frame in frames])

"""The one way in which a scorer is run: it gets the inputs that it declared, and a failure costs one clip's score."""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

import numpy as np
from numpy.typing import NDArray

from curation.clips.clean_range import CleanRange
from curation.errors import NO_AUDIO, CannotDecode, CannotScore
from curation.scoring.column import SCORED_ON
from curation.scoring.finished_clip import Cropped, FinishedClip
from curation.scoring.loaded import load
from curation.scoring.plan import Task
from curation.scoring.prefetch import Prefetch, PreparesInput
from curation.scoring.scorer import (
    KEY_FRAMES,
    SMALL_FRAMES,
    Audio,
    ClipInput,
    Context,
    Frames,
    LumaFrames,
    Scorer,
    covers,
    follows_crop,
)
from curation.video.audio import clip_audio
from curation.video.clip_frames import reduced, sample_luma


@dataclass
class Runner:
    """Fills in the columns of one scorer.

    Attributes:
        scorer: its declaration.
        score: gives a result for each clip, here or in another process.
        row_of: turns a result into columns.
        models: the columns, and what measures each.
        take_usage: see `Scorer.take_usage`.
        frames: those that it gets with the job's models; None for the ones that it declares.
        prepare: work on a clip's input that `prefetch` takes off `score`.
        prefetch: prepares the next batch while one is scored.
    """

    scorer: Scorer
    score: Callable[[Sequence[ClipInput]], Sequence[Any]]
    row_of: Callable[[Any], dict[str, Any]]
    models: Mapping[str, str]
    threads: int = 1
    take_usage: Callable[[], Mapping[str, float]] = dict
    frames: Frames | None = None
    prepare: Callable[[ClipInput], ClipInput] | None = None
    prefetch: Prefetch | None = None

    @property
    def sees_crop(self) -> bool:
        """Whether its values depend on the clip's crop, through frames or through the columns that it reads."""
        return any(column.scored_on for column in self.scorer.columns)

    def expect(self, clips: Sequence[FinishedClip]) -> None:
        """Begin to prepare the first batch of the clips that `run` gets next. Another thread may call this."""
        self._start(self._batches(clips)[:1])

    def await_answers(self, clips: Sequence[FinishedClip]) -> None:
        """Wait for the servers' answers to what `expect` has begun. Another thread may call this."""
        if self.prefetch is not None:
            self.prefetch.await_answers(self, (clip for batch in self._batches(clips)[:1] for clip in batch))

    def run(self, clips: Sequence[FinishedClip], before_batch: Callable[[], None] = lambda: None) -> None:
        """Score the clips that no gate has stopped. The clips of a failed batch are tried alone. Never raises."""
        waiting = deque(self._batches(clips))
        while waiting:
            self._start(islice(waiting, 2))
            shown, inputs = self._inputs(waiting.popleft())
            before_batch()
            try:
                rows = list(map(self.row_of, self.score(inputs))) if shown else []
            except Exception as error:  # the boundary of one item, whatever it does to a model
                if len(shown) == 1:
                    self.fail(shown[0], _reason(error))
                else:
                    waiting.extendleft([clip] for clip in reversed(shown))
            else:
                for clip, row in zip(shown, rows, strict=True):
                    self._write(clip, row)

    def fail(self, clip: FinishedClip, reason: str) -> None:
        """Record why the clip has none of the columns."""
        self._write(clip, {f"{column}_error": reason for column in self.models})

    def _batches(self, clips: Sequence[FinishedClip]) -> list[Sequence[FinishedClip]]:
        waiting, size = [clip for clip in clips if clip.row.get("gate") is None], self.scorer.batch
        return [waiting[start : start + size] for start in range(0, len(waiting), size)]

    def _start(self, batches: Iterable[Sequence[FinishedClip]]) -> None:
        if self.prefetch is not None:
            self.prefetch.start(self, self._input, (clip for batch in batches for clip in batch))

    def _input(self, clip: FinishedClip) -> ClipInput:
        """Raises CannotDecode."""
        wanted = self.frames or self.scorer.frames
        given = clip_input(clip, wanted, needs_luma=self.scorer.needs_luma, threads=self.threads)
        given = with_audio(given, self.scorer.audio)
        return self.prepare(given) if self.prepare and self.prefetch else given

    def _current_input(self, clip: FinishedClip) -> ClipInput:
        if self.prefetch is None:
            return self._input(clip)
        # Earlier scorers of the stage have added columns since it was prepared.
        return replace(self.prefetch.take(self, self._input, clip), row=dict(clip.row))

    def _inputs(self, clips: Sequence[FinishedClip]) -> tuple[list[FinishedClip], list[ClipInput]]:
        """Return the clips that have an input, and their inputs. The others fail."""
        shown, inputs = [], []
        for clip in clips:
            try:
                inputs.append(self._current_input(clip))
                shown.append(clip)
            except CannotDecode as error:
                self.fail(clip, error.reason)
            except Exception as error:  # the boundary of one item, whatever it does to a decoder
                self.fail(clip, _reason(error))
        return shown, inputs

    def _write(self, clip: FinishedClip, columns: Mapping[str, Any]) -> None:
        clip.row |= {f"{column}_model": model for column, model in self.models.items()} | dict(columns)
        for column in self.scorer.columns:
            if column.scored_on and column.column in self.models:
                clip.row[column.scored_on] = self._crop_seen(clip)

    def _crop_seen(self, clip: FinishedClip) -> str | None:
        """A scorer without frames has seen what the columns that it reads have."""
        if follows_crop(self.scorer.frames):
            return clip.cropped.scored_on if clip.cropped else None
        return next(filter(None, (clip.row.get(name + SCORED_ON) for name in self.scorer.needs)), None)


def in_this_process(task: Task, context: Context, models: dict[str, Any]) -> Runner:
    """Load a task. `models`: see `curation.scoring.loaded.load`."""
    loaded = load(task, context, models)
    scorer = loaded.scorer
    prepare = scorer.prepare_input if isinstance(scorer, PreparesInput) else None
    names = task.models()
    return Runner(scorer, loaded.score, loaded.row_of, names, context.threads, scorer.take_usage, task.frames, prepare)


def _reason(error: Exception) -> str:
    return error.reason if isinstance(error, CannotScore) else f"internal_error: {type(error).__name__}: {error}"


# ----------------------------------------------------------------------------------------------------------------------
# What a scorer gets of a clip: frames from the shared decode where they do, all else decoded from the clip's file.

TimedFrames = tuple[NDArray[np.uint8], NDArray[np.float64]]


def clip_input(clip: FinishedClip, wanted: Frames | None, *, needs_luma: bool = False, threads: int = 1) -> ClipInput:
    """Raises CannotDecode."""
    luma = (clip.luma or LumaFrames(*sample_luma(clip.data))) if needs_luma else None
    given = ClipInput(np.zeros((0, 0, 0, 3), np.uint8), np.zeros(0), clip.data, dict(clip.row), luma, clip.source)
    if wanted is None:
        return given
    cropped = None if wanted.whole else clip.cropped
    if cropped:
        given = replace(given, crop=cropped.box, trim=cropped.trim)
    frames, times = _shared_frames(cropped or clip, clip.row, wanted) or given.sample(wanted, threads)
    return replace(given, frames=frames, times=times)


def with_audio(given: ClipInput, wanted: Audio | None) -> ClipInput:
    """Raises CannotDecode."""
    if wanted is None:
        return given
    if given.row.get("has_audio") is False:
        raise CannotDecode(NO_AUDIO, "the clip has no audio track")
    samples = clip_audio(given.data, wanted.sample_rate, wanted.mono)
    return replace(given, audio=samples.values, sample_rate=samples.rate, channel_layout=samples.layout)


def _shared_frames(view: FinishedClip | Cropped, row: Mapping[str, Any], wanted: Frames) -> TimedFrames | None:
    """None if the frames that travel with the clip are not the wanted ones."""
    if covers(KEY_FRAMES, wanted):
        # Rough frames come first also where exact ones are at hand, or a score would depend on the other scorers.
        rough = view.rough if isinstance(view, FinishedClip) and not wanted.exact else []
        if key_frames := rough or view.frames:
            whole = CleanRange(0, row.get("frames") or 1, 0.0, row.get("duration_s", 0.0))
            shown = (view.trim if isinstance(view, Cropped) else None) or whole
            last_s = shown.end_s - shown.duration_s / shown.span.frames
            return _reduced(key_frames, wanted.short_side), np.linspace(shown.start_s, last_s, len(key_frames))
        if isinstance(view, FinishedClip):
            raise CannotDecode("no_frames", "no frame was decoded")
    if covers(SMALL_FRAMES, wanted) and view.small is not None:
        frames, times = view.small
        if not len(frames):
            return frames, times
        sides = view.box.size if isinstance(view, Cropped) else (row.get("width"), row.get("height"))
        expected = min(wanted.short_side, *(side or wanted.short_side for side in sides))
        if min(frames.shape[1:3]) >= expected - 1:  # sizes are even
            return _reduced(frames, wanted.short_side), times
    return None


def _reduced(frames: Iterable[NDArray[np.uint8]], short_side: int) -> NDArray[np.uint8]:
    return np.stack([reduced(frame, short_side) for frame in frames])

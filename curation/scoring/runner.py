"""The one way in which a scorer is run: it gets the inputs that it declared, and a failure costs one clip's score."""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import batched, islice
from typing import Any

import numpy as np

from curation.clips.clean_range import CleanRange
from curation.clips.delivery import Box, plan_delivery
from curation.clips.evidence import read_evidence
from curation.errors import NO_AUDIO, CannotDecode, CannotScore
from curation.scoring.column import SCORED_ON
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.loaded import load
from curation.scoring.plan import Task
from curation.scoring.prefetch import Prefetch, PreparesInput
from curation.scoring.scorer import Audio, ClipInput, Context, Frames, Scorer, follows_crop
from curation.video.audio import clip_audio

_INSPECTED_AT_ONCE = 8  # the frames of a clip of 20 s take up to 20 MB
_NO_FRAMES = np.zeros((0, 0, 0, 3), np.uint8)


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
        crop_limit: of the decision whose crops and trims the scorer sees, as for `plan_delivery`.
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
    crop_limit: float | None = None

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
        luma = clip.frames.decode() if self.scorer.needs_luma else None
        given = ClipInput(
            _NO_FRAMES, np.zeros(0), clip.data, dict(clip.row), luma, read_evidence(clip.evidence), decoded=clip.frames
        )
        if wanted := self.frames or self.scorer.frames:
            if not wanted.whole:
                box, trim = self._delivered_part(clip)
                given = replace(given, crop=box, trim=trim)
            frames, times = given.sample(wanted, self.threads)
            given = replace(given, frames=frames, times=times)
        given = with_audio(given, self.scorer.audio)
        return self.prepare(given) if self.prepare and self.prefetch else given

    def _delivered_part(self, clip: FinishedClip) -> tuple[Box | None, CleanRange | None]:
        """Return a clip's rectangle and range; neither if all of it is delivered."""
        if self.crop_limit is None:
            return None, None
        delivery = plan_delivery(clip.row, self.crop_limit)
        return (delivery.box, delivery.trim) if delivery.is_cropped or delivery.trim else (None, None)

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
        fields = [each.scored_on for each in self.scorer.columns if each.scored_on and each.column in self.models]
        if fields:
            clip.row |= dict.fromkeys(fields, self._crop_seen(clip))

    def _crop_seen(self, clip: FinishedClip) -> str | None:
        """A scorer without frames has seen what the columns that it reads have."""
        if follows_crop(self.scorer.frames):
            box, trim = self._delivered_part(clip)
            edges = (trim.start, trim.end) if trim else ()
            return ",".join(map(str, (*box, *edges))) if box else None
        return next(filter(None, (clip.row.get(name + SCORED_ON) for name in self.scorer.needs)), None)


def in_this_process(task: Task, context: Context, models: dict[str, Any]) -> Runner:
    """Load a task. `models`: see `curation.scoring.loaded.load`."""
    loaded = load(task, context, models)
    scorer = loaded.scorer
    prepare = scorer.prepare_input if isinstance(scorer, PreparesInput) else None
    names, frames = task.models(), scorer.frames_with_models(task.choices)
    return Runner(scorer, loaded.score, loaded.row_of, names, context.threads, scorer.take_usage, frames, prepare)


def inspect(clips: Sequence[FinishedClip], runners: Sequence[Runner], before_batch: Callable[[], None]) -> None:
    """Run the scorers of the stage `inspect` on a few clips at a time, each of which is decoded once for all."""
    for some in batched(clips, _INSPECTED_AT_ONCE, strict=False):
        for runner in sorted(runners, key=lambda runner: runner.sees_crop):  # the others find it
            runner.run(some, before_batch)
        for clip in some:
            clip.add_thumbnail()
            clip.free_frames()


def _reason(error: Exception) -> str:
    return error.reason if isinstance(error, CannotScore) else f"internal_error: {type(error).__name__}: {error}"


def with_audio(given: ClipInput, wanted: Audio | None) -> ClipInput:
    """Raises CannotDecode."""
    if wanted is None:
        return given
    if given.row.get("has_audio") is False:
        raise CannotDecode(NO_AUDIO, "the clip has no audio track")
    samples = clip_audio(given.data, wanted.sample_rate, wanted.mono)
    return replace(given, audio=samples.values, sample_rate=samples.rate, channel_layout=samples.layout)

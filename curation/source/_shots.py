"""A source's shot detection, range by range, and the frames that this pass keeps for the scores.

The reduced frames wait in memory until they are scored. For a video of more than about ten minutes, they wait in the
dataset instead. Such a video is decoded a second time if it is smaller than 640x360, if its format changes, or if less
than 10 GB of disk is free.
"""

from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from functools import cached_property

import numpy as np
from av.video.frame import VideoFrame

from curation.clips.spans import Spans
from curation.cuts.cascade.detector import every_frame
from curation.cuts.cut import Cut, CutDetector
from curation.cuts.ranges import Range, joined
from curation.dataset.steps import Arrays, Steps
from curation.errors import CannotDecode
from curation.scorers.overlays.overlays import SourceLayout, source_layout
from curation.source._rows import _Clock
from curation.source.position import note_position
from curation.video.fields import CombWatch, cadence, fields, remember_cadence
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo
from curation.video.luma import SourceLuma, frames_kept
from curation.video.telecine import Cadence, Field
from curation.video.window import Window

_Observer = Callable[[int, VideoFrame], None]
_SAVED_FROM_PX = 640 * 360  # what is kept has one size for all videos, and a smaller one is quickly decoded again


@dataclass
class _Found:
    """What shot detection has found in a range, or in all of them.

    Attributes:
        candidates: the rejected ones; None where the detector does not tell them.
        damaged, sizes: as in `FilmFrames`.
        combed: as `CombWatch.found` gives them.
        seconds: CPU time by column.
    """

    cuts: list[Cut] = field(default_factory=list)
    candidates: list[Cut] | None = None
    damaged: list[int] = field(default_factory=list)
    sizes: dict[int, tuple[int, int]] = field(default_factory=dict)
    combed: dict[int, Field] = field(default_factory=dict)
    seconds: dict[str, float] = field(default_factory=dict)


@dataclass(frozen=True)
class _Detection:
    """How shots are detected.

    Attributes:
        frames_of: makes the `FilmFrames` of a video.
        luma_fps: of the luma frames that the scores need; None if they need none.
    """

    detector: CutDetector
    frames_of: Callable[[VideoInfo], FilmFrames]
    luma_fps: float | None

    @property
    def sees_all(self) -> bool:
        """Whether the detector's pass is `every_frame`, which the scores can share."""
        return self.detector.name in ("cascade", "off")


class _Shots:
    """One pass of shot detection over a source. Its steps are named `<name>-<range>`."""

    def __init__(
        self, name: str, how: _Detection, info: VideoInfo, spans: Spans, ranges: Sequence[Range], steps: Steps
    ) -> None:
        self.info, self.spans, self._how, self._steps = info, spans, how, steps
        self._name, self._ranges = name, {f"{name}-{number}": each for number, each in enumerate(ranges)}
        self._is_split = len(ranges) > 1
        self._spread: dict[str, dict[int, np.ndarray]] = {}  # by step: its part of `SourceLuma.spread`

    def detect(self, clock: _Clock) -> Generator[list[str]]:
        """Run the missing steps, and yield the names of the finished ones before and after each. Raises Handover."""
        self._share_cadence(clock)
        yield (finished := [name for name in self._ranges if self._is_finished(name)])
        for name in self._steps.to_run([name for name in self._ranges if name not in finished]):
            with clock("cuts_s"):
                found = self._search(name)
            found.seconds = clock.lap()
            self._steps.save(name, found)
            yield [name]
        if not self.found.sizes and self._is_split:
            raise CannotDecode("no_frames", f"{self.info.path}: not one frame could be decoded")

    @cached_property
    def by_range(self) -> list[_Found]:
        return [found for name in self._ranges if (found := self._steps.load(name, _Found))]

    @cached_property
    def found(self) -> _Found:
        """In the whole source."""
        whole = _Found(joined(each.cuts for each in self.by_range) if self._is_split else self.by_range[0].cuts)
        for each in self.by_range:
            if each.candidates is not None:
                whole.candidates = (whole.candidates or []) + each.candidates
            whole.damaged += each.damaged
            whole.sizes |= each.sizes
            whole.combed |= each.combed
        return whole

    @cached_property
    def layout(self) -> SourceLayout | None:
        overview = SourceLuma(self.info)
        for name in reversed(self._ranges):  # of a stretch in two ranges, the earlier frame counts
            overview.spread |= self._spread[name]
        return source_layout(overview.frames())

    def frames(self, wanted: Range) -> tuple[FilmFrames, SourceLuma]:
        """For the scores of these frames: all that shot detection has kept of them, on whichever worker it ran."""
        frames, overview = self._how.frames_of(self.info), SourceLuma(self.info)
        frames.damaged, frames.decoded_sizes = set(self.found.damaged), dict(self.found.sizes)
        holders = frames.kept | overview.kept
        for name, part in self._ranges.items():
            if part.first < wanted.stop and wanted.first < part.stop and self._keeps(part):
                kept = self._steps.load_arrays(name)
                for kind, some in (self._decoded_again(part, wanted.stop) if kept is None else kept).items():
                    holders[kind].update((number, each) for number, each in some.items() if number in wanted)
        return frames, overview

    def release(self, stop: int) -> None:
        """The kept frames of the ranges that end by this frame are no longer needed."""
        for name, part in self._ranges.items():
            if part.stop <= stop:
                self._steps.release(name)

    def _is_finished(self, name: str) -> bool:
        if self._steps.load(name, _Found) and name not in self._spread:
            arrays = self._steps.load_arrays(f"{name}-spread")
            if arrays is not None:
                self._spread[name] = arrays.get("spread", {})
        return name in self._spread

    def _search(self, name: str) -> _Found:
        part, found, watch = self._ranges[name], _Found(), CombWatch(self.info)
        frames, overview, keep = self._new_pass(part)
        try:
            with frames.observed([keep] if self.info.combed else [watch.see, keep]):
                found.cuts, found.candidates = self.spans.cuts(self._how.detector, frames, part)
        except CannotDecode as error:
            if error.reason != "no_frames" or not self._is_split:
                raise
            frames.damaged.update(range(part.first, part.stop))  # the other ranges may be whole
        found.damaged = sorted(frames.damaged)
        found.sizes = {number: size for number, size in frames.decoded_sizes.items() if number in part}
        found.combed = {number: first for number, first in watch.found().items() if number in part}
        if self._fits_memory(part):
            self._steps.hold(name, frames.kept | overview.kept)
        elif self._keeps(part):
            self._steps.spill(name, frames.kept | overview.kept)
        self._steps.save_arrays(f"{name}-spread", {"spread": overview.spread})
        self._spread[name] = overview.spread
        return found

    def _decoded_again(self, part: Range, stop: int) -> Arrays:
        """What a range kept, up to this frame, if that was lost. Only the same pass gives the same pixels."""
        frames, overview, keep = self._new_pass(part)
        with frames.observed([keep]), suppress(CannotDecode):
            for first, end in part.windows(self.spans.windows()):
                for number, _ in every_frame(Window(frames, first, end)) if first < stop else ():
                    if first + number >= stop:
                        break
        return frames.kept | overview.kept

    def _new_pass(self, part: Range) -> tuple[FilmFrames, SourceLuma, _Observer]:
        """Where a range's frames are kept, and the observer that puts them there."""
        info, fps, frames = self.info, self._how.luma_fps, self._how.frames_of(self.info)
        overview = SourceLuma(info, frames.grid(fps) if fps and self._how.sees_all and self._keeps(part) else None)
        keeps_luma = fps and not info.format_runs  # bars and logos are not the same in all formats of a video
        keeps_small = self._is_split and self._keeps(part)  # of a whole video, the detector's pass does that

        def keep(number: int, frame: VideoFrame) -> None:
            if not self._is_split:
                note_position("cuts", info, number)
            if keeps_luma and number in part:
                overview.see(number, frame)
            if keeps_small and number in part:
                frames.keep_small(number, frame)

        return frames, overview, keep

    def _keeps(self, part: Range) -> bool:
        """Whether the scores use frames of this pass; else they decode the range again."""
        if not self._is_split:
            return True
        is_worth_saving = self.info.width * self.info.height >= _SAVED_FROM_PX
        sees_all = self._how.sees_all and not self.info.format_runs
        return sees_all and (is_worth_saving or part.stop <= self._kept_frames)

    def _fits_memory(self, part: Range) -> bool:
        """Whether the frames of this range stay in memory until its clips are made."""
        return self._keeps(part) and (not self._is_split or part.stop <= self._kept_frames)

    @cached_property
    def _kept_frames(self) -> int:
        return frames_kept(self.info, self._how.luma_fps or 0.0)

    def _share_cadence(self, clock: _Clock) -> None:
        """It takes a decode of the whole video, which only the first worker does."""
        name = f"{self._name}-cadence"
        with clock("cuts_s"):
            if not self._is_split or self._spread or fields(self.info).telecined is None:
                return
            if saved := self._steps.load_arrays(name):
                remember_cadence(self.info, Cadence(**{kind: some[0] for kind, some in saved.items()}))
            elif found := cadence(self.info):
                self._steps.save_arrays(name, {kind: {0: values} for kind, values in asdict(found).items()})

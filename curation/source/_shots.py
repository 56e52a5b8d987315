"""A source's shot detection, range by range.

Its pass also samples the few frames from which `evidence` is made. And where this process will inspect the clips, it
keeps the views of the first minutes: a clip then need not decode again what was copied into it. That saves up to a
third of a job's CPU time, and changes no score.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property

import numpy as np
from av.video.frame import VideoFrame

from curation.clips.clip import EncodedClip
from curation.clips.evidence import Evidence
from curation.clips.spans import Spans
from curation.cuts.cut import Cut, CutDetector
from curation.cuts.ranges import Range, joined
from curation.dataset.steps import Arrays, Steps
from curation.errors import CannotDecode
from curation.scorers.overlays.overview import evidence_in, sampling
from curation.source.position import note_position
from curation.video.fields import CombWatch, Fields, cadence, fields, remember_cadence
from curation.video.frames import FilmFrames, Observer
from curation.video.info import VideoInfo
from curation.video.telecine import Cadence, Field
from curation.video.views import Views, keeping, usual_views

_KEPT_S, _KEPT_FRAMES = 480, 14_400  # their views take about 450 MB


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


class _Shots:
    """One pass of shot detection over a source. Its steps are named `<name>-<range>`."""

    def __init__(self, name: str, info: VideoInfo, spans: Spans, ranges: Sequence[Range], steps: Steps) -> None:
        self.info, self.spans, self._steps = info, spans, steps
        self._name, self.ranges = name, {f"{name}-{number}": each for number, each in enumerate(ranges)}
        self._is_split = len(ranges) > 1
        self._views: Views = {}

    def is_finished(self, step: str) -> bool:
        return bool(self._steps.load(step, _Found)) and self._steps.load_arrays(step) is not None

    def search(self, step: str, detector: CutDetector, *, keeps_views: bool) -> _Found:
        """Run a step. It is finished once the result is saved."""
        info, part, found, samples = self.info, self.ranges[step], _Found(), Arrays()
        watch, sample = CombWatch(info), sampling(info, samples, info.frames)

        def see(number: int, frame: VideoFrame) -> None:
            if not info.combed:
                watch.see(number, frame)
            if not self._is_split:
                note_position("cuts", info, number)
            if number in part and not info.format_runs:  # bars and logos are not the same in all formats of a video
                sample(number, frame)

        frames = FilmFrames(info, observers=[see, *self._keepers(part)] if keeps_views else [see])
        try:
            found.cuts, found.candidates = self.spans.cuts(detector, frames, part)
        except CannotDecode as error:
            if error.reason != "no_frames" or not self._is_split:
                raise
            frames.damaged.update(range(part.first, part.stop))  # the other ranges may be whole
        found.damaged = sorted(frames.damaged)
        found.sizes = {number: size for number, size in frames.decoded_sizes.items() if number in part}
        found.combed = {number: first for number, first in watch.found().items() if number in part}
        self._steps.save_arrays(step, samples)
        return found

    def _keepers(self, part: Range) -> list[Observer]:
        """Return the observer that keeps a range's views, unless the video's clips are all encoded again."""
        info = self.info
        if info.combed or info.format_runs or fields(info) != Fields():
            return []
        edges_s = np.append(info.times_s, info.duration_s)
        stop = min(part.stop, _KEPT_FRAMES, int(np.searchsorted(edges_s, _KEPT_S)))
        usual = usual_views(edges_s[: stop + 1])
        wanted = {name: {number for number in numbers if number in part} for name, numbers in usual.items()}
        return [keeping(FilmFrames(info), wanted, self._views)]

    def take_views(self, clip: EncodedClip) -> Views:
        """Give up what was kept of a clip's copied frames, by their numbers in the clip."""
        return {
            name: {number - clip.span.start_frame: kept.pop(number) for number in clip.copied if number in kept}
            for name, kept in self._views.items()
        }

    @cached_property
    def by_range(self) -> list[_Found]:
        return [found for step in self.ranges if (found := self._steps.load(step, _Found))]

    @cached_property
    def found(self) -> _Found:
        """In the whole source. Raises CannotDecode."""
        whole = _Found(joined(each.cuts for each in self.by_range) if self._is_split else self.by_range[0].cuts)
        for each in self.by_range:
            if each.candidates is not None:
                whole.candidates = (whole.candidates or []) + each.candidates
            whole.damaged += each.damaged
            whole.sizes |= each.sizes
            whole.combed |= each.combed
        if not whole.sizes and self._is_split:
            raise CannotDecode("no_frames", f"{self.info.path}: not one frame could be decoded")
        return whole

    @cached_property
    def evidence(self) -> Evidence:
        """What is the same for all clips of the source."""
        samples = Arrays()
        for step in reversed(self.ranges):  # of a stretch in two ranges, the earlier frame counts
            samples |= self._steps.load_arrays(step) or {}
        return evidence_in(samples)

    def share_cadence(self) -> None:
        """Find the cadence of a telecined video. It takes a decode of all of it, which only the first worker does."""
        name = f"{self._name}-cadence"
        if not self._is_split or fields(self.info).telecined is None:
            return
        if saved := self._steps.load_arrays(name):
            remember_cadence(self.info, Cadence(**saved))
        elif found := cadence(self.info):
            self._steps.save_arrays(name, asdict(found))

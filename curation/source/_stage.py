"""One source, from its file to its clips: identity, probe, cuts, plan, clips. `inspect` follows.

Shot detection decodes the video, and cutting the clips reads it again. The whole video is never in memory: clips come
out in groups (segments) bounded in bytes and in number. Whatever is wrong with a source ends in its row of `sources/`;
nothing but a mistake in this program raises.

A long video is split into ranges of frames; a short one has one range. The stage finds the cuts of each range, plans
all clips, and then makes the clips of each range.
"""

import traceback
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from curation.clips.plan import Plan, StoredClip, remaining
from curation.clips.spans import Spans, damage_as_cuts, id_with_spans
from curation.cuts import detector, detector_version
from curation.cuts.cut import CutDetector
from curation.cuts.margins import cuts_for_job
from curation.cuts.paper.detector import cuts_per_pass
from curation.cuts.ranges import Frames, Range, split, tapered
from curation.dataset.schema import CONTENT_ID, MIN_CLIP, add_timings
from curation.dataset.segment import ADDED_INDEX, Segment, segment_name
from curation.dataset.steps import CannotSave, Handover, Steps
from curation.errors import CannotDecode
from curation.fetch.content_credentials import read_declarations
from curation.fetch.member import Entry
from curation.plural import plural
from curation.scorers.speech.source import SourceSpeech
from curation.source._clips import _segments, _Source
from curation.source._rows import _identify, _Made, _outcome, _properties
from curation.source._settings import SourceSettings
from curation.source._shots import _Shots
from curation.url_secrets import without_passwords
from curation.version import __version__
from curation.video.fields import with_combed
from curation.video.probe import probe
from curation.video.remarks import remark
from curation.weights.registry import load

_FIRST_INDEX = 1_000_000  # of a split video's segments, plus the clips before their range: the names sort by time
_CLIPS_COST = 2.0  # of a range's clips and scores, in passes of shot detection; by tests/benchmarks/jobs/speed.py


@dataclass(frozen=True)
class SourceReport:
    """The end of a source: its row of `schema.SOURCES`, and how many segments came before."""

    row: dict[str, Any]
    segments: int


def failed_row(uri: str, reason: str, message: str, **columns: Any) -> dict[str, Any]:
    """The row of a source that gave nothing. With a known `duration_s`, all of it counts as lost to the error."""
    message = without_passwords(message)
    row = {"source_uri": uri, "status": "failed", "reason": reason, "message": message, "clips": 0, "kept_s": 0.0}
    row |= {"lost_transition_s": 0.0, "lost_short_s": 0.0, "lost_keyframe_s": 0.0, "lost_error_s": 0.0}
    row |= {"duration_s": 0.0, "clipmill_version": __version__} | columns
    row["lost_error_s"] = row["duration_s"]
    return row


@dataclass(frozen=True)
class StepsFinished:
    """Progress in a long video: some finished steps by name, each with its fraction of the work."""

    fractions: dict[str, float]
    duration_s: float


@dataclass(frozen=True)
class StoredSegment:
    """A segment of a step that was finished before, with the receipt that its writer gave."""

    receipt: dict[str, Any]


_Part = Segment | StoredSegment | StepsFinished | SourceReport | Handover


@dataclass
class _Planned:
    """A source's clips, each with the span that it came from."""

    plan: Plan
    origins: list[Frames]


class SourceStage:
    """Curates one source after another with the same settings and models."""

    def __init__(self, settings: SourceSettings, *, is_inspected: bool = False) -> None:
        """`is_inspected`: this process decodes the clips next, so what shot detection has decoded is of use."""
        self.settings = settings
        self._keeps_views = is_inspected and settings.detector in ("cascade", "off") and settings.mode != "exact"
        self._detector: CutDetector = detector(settings.detector, settings.min_confidence, settings.thresholds)
        self._speech = load(settings.speech) if settings.speech else None
        self._unfinished: _Source | None = None

    def run(self, path: str | Path, uri: str | None = None) -> Iterator[Segment | SourceReport]:
        """Yield the source's segments in order, then one report.

        Args:
            path: a local file.
            uri: the name under which the source goes into the rows; the path itself by default.
        """
        parts = self.run_entries(str(path), uri or str(path), (), Steps())
        return (part for part in parts if isinstance(part, Segment | SourceReport))

    def run_entries(
        self, path: str, uri: str, entries: Sequence[Entry], steps: Steps, stored: Sequence[StoredClip] = ()
    ) -> Iterator[_Part]:
        """`run`, for the spans that the inputs name and with their captions and columns.

        It ends with a `Handover` in place of the report if other workers are to run steps of this long video. Call it
        again when they have.

        Args:
            stored: clips that the dataset has of this source. Only the others are made and reported.

        Raises:
            CannotSave: `steps` cannot reach the dataset.
        """
        source, self._unfinished = self._unfinished, None
        if source is None or source.steps is not steps or source.path != path:
            source = _Source(path, uri, entries, steps, stored)
        try:
            end = yield from self._run(source)
            self._unfinished = source if isinstance(end, Handover) else None
            yield end
        except CannotSave:
            raise
        except CannotDecode as error:
            yield SourceReport(failed_row(uri, error.reason, str(error), **source.known, **source.clock.seconds), 0)
        except Exception as error:  # the boundary of one item: whatever a source does to a library, the job goes on
            where = traceback.extract_tb(error.__traceback__)[-1]
            message = f"{type(error).__name__} in {Path(where.filename).name}:{where.lineno}: {error}"
            yield SourceReport(failed_row(uri, "internal_error", message, **source.known, **source.clock.seconds), 0)

    def _run(self, source: _Source) -> Generator[_Part, None, SourceReport | Handover]:
        """`run_entries`, raising. What is finished is looked up, so it resumes wherever the source stands."""
        if not source.passes:
            self._open(source)
        for shots in _passes(source):
            if handover := (yield from self._detect(source, shots)):
                return handover
        planned = self._plan(source, shots)
        made: dict[str, _Made] = {}
        if handover := (yield from self._clips(source, planned, made)):
            return handover
        return self._report(source, shots, planned, [made[name] for name in _clip_ranges(source)])

    def _report(self, source: _Source, shots: _Shots, planned: Plan, made: Sequence[_Made]) -> SourceReport:
        seconds = f"{planned.seconds_in:.2f} s, {plural(len(shots.found.cuts), 'cut')}"
        why_none = f"no shot of at least {self.settings.min_s:g} s remains (video: {seconds})"
        outcome = _outcome(shots.info, planned, made, source.note, why_none)
        row = {"source_uri": source.uri, **source.known, **_with_damage(outcome, shots)}
        row |= {MIN_CLIP: self.settings.min_s, "clipmill_version": __version__}
        searched = [found.seconds for each in source.passes for found in each.by_range]
        for spent in (*searched, *(each.seconds for each in made), source.clock.lap()):
            add_timings(row, spent)
        return SourceReport(row, sum(len(each.segments) for each in made))

    def _open(self, source: _Source) -> None:
        known = source.known
        with source.clock("probe_s"):
            known |= _identify(source.path)
            known[CONTENT_ID] = known.get("source_id")
            info = probe(source.path, audio_track=self.settings.audio_track)
            known |= _properties(info)
            source.source_type = read_declarations(source.path).source_type
            note, spans = remark(info), Spans(info, source.entries)
            known |= {"source_id": id_with_spans(known["source_id"], source.entries), "duration_s": spans.seconds}
            source.note, source.ranges = spans.note() or note, split(info, spans.windows(), self.settings.range_frames)
        if len(source.ranges) > 1:
            source.steps.open(known["source_id"], source.entries, source.ranges, self.settings.job, source.stored)
        else:
            source.steps = Steps()  # it is over too soon to be worth saving
        source.passes.append(_Shots("cuts", info, spans, source.ranges, source.steps))

    def _detect(self, source: _Source, shots: _Shots) -> Generator[_Part, None, Handover | None]:
        """Run the missing steps of a pass."""

        def search(name: str) -> Iterable[_Part]:
            with source.clock("cuts_s"):
                found = shots.search(name, self._detector, keeps_views=self._keeps_views)
            source.steps.save(name, replace(found, seconds=source.clock.lap()))
            return ()

        with source.clock("cuts_s"):
            shots.share_cadence()
        finished = list(filter(shots.is_finished, shots.ranges))
        return (yield from _run_steps(source, list(shots.ranges), finished, search, cost=1.0))

    def _plan(self, source: _Source, shots: _Shots) -> Plan:
        """Of the whole source at once, so that a shot may be longer than a range."""
        chosen, info, spans, found = self.settings, shots.info, shots.spans, shots.found
        source.known["detector"] = detector_version(self._detector.name)
        source.known["hard_cuts"] = sum(cut.kind == "hard" for cut in found.cuts)
        source.known["gradual_cuts"] = sum(cut.kind == "gradual" for cut in found.cuts)
        if self._detector.name == "paper":
            source.known |= cuts_per_pass(found.cuts)
        if (planned := source.steps.load("plan", _Planned)) is None:
            cuts = found.cuts
            if found.candidates is not None:
                cuts = cuts_for_job(info, cuts, found.candidates, chosen.min_s, chosen.min_confidence)
            cuts = [*cuts, *damage_as_cuts(info, found.damaged)]
            speech = SourceSpeech(self._speech, info) if self._speech and info.audio else None
            with source.clock("cuts_s"):
                plan = spans.plan(cuts, mode=chosen.mode, min_s=chosen.min_s, max_s=chosen.max_s, speech=speech)
            plan = remaining(plan, source.stored)
            planned = _Planned(plan, [spans.origins[clip.start_frame, clip.end_frame] for clip in plan.spans])
            source.steps.save("plan", planned)
        clips = ((clip.start_frame, clip.end_frame) for clip in planned.plan.spans)
        spans.origins = dict(zip(clips, planned.origins, strict=True))
        return planned.plan

    def _clips(self, source: _Source, planned: Plan, made: dict[str, _Made]) -> Generator[_Part, None, Handover | None]:
        """Yield the segments of all ranges, new ones or those that are stored, and note them in `made` by step."""
        steps, ranges, starts = source.steps, _clip_ranges(source), [clip.start_frame for clip in planned.spans]

        def cut(name: str) -> Iterator[_Part]:
            first, stop = bisect_left(starts, ranges[name].first), bisect_left(starts, ranges[name].stop)
            index = _FIRST_INDEX + first if len(ranges) > 1 else 0
            index += ADDED_INDEX * len(source.stored)
            made[name] = yield from _segments(source, planned.spans[first:stop], index, self.settings)
            made[name].seconds = source.clock.lap()
            steps.save(name, made[name])

        for name in ranges if steps.only is None else ():
            if (earlier := steps.load(name, _Made)) is not None:
                segments = [segment_name(source.known["source_id"], index) for index in earlier.segments]
                if (receipts := steps.restore_segments(segments)) is not None:
                    made[name] = earlier
                    yield from map(StoredSegment, receipts)
        cost = _CLIPS_COST * len(source.ranges) / len(ranges)
        return (yield from _run_steps(source, list(ranges), list(made), cut, cost))


def _passes(source: _Source) -> Iterator[_Shots]:
    """Yield the first pass, and once that has found combing, another: telecine has its cuts between fields."""
    first = source.passes[0]
    yield first
    if len(source.passes) == 1 and (combed := with_combed(first.info, first.found.combed)) is not None:
        source.passes.append(_Shots("fields", combed, Spans(combed, source.entries), source.ranges, source.steps))
    yield from source.passes[1:]


def _clip_ranges(source: _Source) -> dict[str, Range]:
    return {f"clips-{number}": each for number, each in enumerate(tapered(source.ranges))}


def _run_steps(
    source: _Source, names: list[str], finished: list[str], run: Callable[[str], Iterable[_Part]], cost: float
) -> Generator[_Part, None, Handover | None]:
    """Run those steps that are missing and this worker's. Returns None if it is to go on to the next ones."""
    steps, missing = source.steps, [name for name in names if name not in finished]
    yield from _progress(source, finished, cost)
    for done, name in enumerate(missing):
        if steps.hands_over(missing[done:]):
            return Handover(missing[done:])
        if steps.only in (None, name):
            yield from run(name)
            yield from _progress(source, [name], cost)
    return Handover() if missing and steps.only is not None else None


def _with_damage(outcome: dict[str, Any], shots: _Shots) -> dict[str, Any]:
    """Return a source's outcome with the damage that was cut out as a loss to an error."""
    if not shots.found.damaged:
        return outcome
    cuts = damage_as_cuts(shots.info, shots.found.damaged)
    lost_s = min(shots.spans.seconds_of(cuts), outcome["lost_transition_s"])
    if not lost_s:
        return outcome
    message = f"{lost_s:.1f} s cut out, damaged at {shots.info.times_s[cuts[0].start_frame]:.1f} s"
    has_reason = outcome["reason"] not in (None, "no_clips")
    names_a_loss = outcome["lost_error_s"] > 0 or outcome["reason"] == "truncated"  # `interlaced` is only a note
    return outcome | {
        "status": outcome["status"] if outcome["clips"] or has_reason else "failed",
        "reason": outcome["reason"] if names_a_loss else "damaged_frames",
        "message": "; ".join(filter(None, (outcome["message"], message))),
        "lost_transition_s": outcome["lost_transition_s"] - lost_s,
        "lost_error_s": outcome["lost_error_s"] + lost_s,
    }


def _progress(source: _Source, names: list[str], cost: float) -> Iterator[StepsFinished]:
    if names and len(source.ranges) > 1:
        whole = len(source.ranges) * (len(source.passes) + _CLIPS_COST)
        yield StepsFinished(dict.fromkeys(names, cost / whole), source.known["duration_s"])

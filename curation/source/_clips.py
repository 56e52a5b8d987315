"""The second half of a source's way: planned clips are cut, get their rows and their evidence, and make segments."""

from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from curation.clips.check import failure_of
from curation.clips.clip import ClipFailure, ClipSpan, EncodedClip
from curation.clips.cut import cut_clips
from curation.clips.frames import ClipFrames
from curation.clips.plan import StoredClip
from curation.clips.spans import disjoint
from curation.cuts.ranges import Range
from curation.dataset.schema import CONTENT_ID
from curation.dataset.segment import Segment
from curation.dataset.steps import Steps
from curation.errors import CannotDecode
from curation.fetch.content_credentials import SOURCE_TYPE, combined_types
from curation.fetch.member import Entry
from curation.scoring.finished_clip import FinishedClip
from curation.source._rows import _clip_row, _Clock, _Made
from curation.source._settings import SourceSettings
from curation.source._shots import _Shots
from curation.source.position import note_position
from curation.video.fields import cadence
from curation.video.views import detail_size


@dataclass
class _Source:
    """A source at work. Its worker keeps it from one step to the next.

    Attributes:
        stored: the clips that the dataset has of it already, which are not made again.
        known: the columns of its row so far.
        passes: of shot detection; a second one follows if the first finds combing.
        source_type: what its C2PA manifest declares.
    """

    path: str
    uri: str
    entries: Sequence[Entry]
    steps: Steps
    stored: Sequence[StoredClip] = ()
    clock: _Clock = field(default_factory=_Clock)
    known: dict[str, Any] = field(default_factory=dict)
    note: tuple[str | None, str | None] = (None, None)
    ranges: Sequence[Range] = ()
    passes: list[_Shots] = field(default_factory=list)
    source_type: str | None = None


def _segments(
    source: _Source, spans: Sequence[ClipSpan], index: int, settings: SourceSettings
) -> Generator[Segment, None, _Made]:
    """Yield these clips, in segments from this index on."""
    made, held = _Made(), list[FinishedClip]()

    def closed() -> Segment:
        made.segments.append(index + len(made.segments))
        return Segment(source.known["source_id"], made.segments[-1], held)

    for cut in _cut(source, spans, settings):
        if isinstance(cut, ClipFailure):
            # The path may be that of a temporary copy, which neither the user nor the next worker knows.
            made.failures.append(replace(cut, message=cut.message.replace(source.path, source.uri)))
            continue
        held.append(_finished(source, cut, settings))
        made.add(held[-1].row)
        if sum(len(each.data) for each in held) >= settings.segment_bytes or len(held) >= settings.segment_clips:
            yield closed()
            held = []
    if held:
        yield closed()
    return made


def _cut(source: _Source, spans: Sequence[ClipSpan], settings: SourceSettings) -> Iterator[EncodedClip | ClipFailure]:
    """Cut and check the clips."""
    shots, info = source.passes[-1], source.passes[-1].info
    with source.clock("cuts_s"):
        has_bars = shots.evidence.picture not in (None, (0, 0, *detail_size(info)))
    for some in disjoint(spans):
        clips = cut_clips(info, some, mode=settings.mode, is_encoded_again=has_bars and settings.encodes_crops)
        for _ in some:
            try:
                with source.clock("clips_s"):
                    clip = next(clips)
            except CannotDecode as error:  # nothing more can be had from this video; what came before stands
                yield ClipFailure(spans[-1], error.reason, str(error))
                return
            if len(source.ranges) == 1:
                note_position("clips", info, clip.span.end_frame)
            if isinstance(clip, EncodedClip):
                here = info.at_frame(clip.span.start_frame)
                clip = failure_of(clip, here, shots.found.sizes, settings.min_s, settings.max_s) or clip
            yield clip


def _finished(source: _Source, clip: EncodedClip, settings: SourceSettings) -> FinishedClip:
    shots = source.passes[-1]
    info = shots.info.at_frame(clip.span.start_frame)
    row = _clip_row(source.uri, info, source.known["source_id"], settings.mode, clip) | shots.spans.row(clip.span)
    row[CONTENT_ID] = source.known[CONTENT_ID]
    row[SOURCE_TYPE] = combined_types(source.source_type, row.get(SOURCE_TYPE))
    evidence = replace(
        shots.evidence,
        candidates=_candidates_in(clip, shots),
        after_s=info.duration_s - row["start_s"] - row["duration_s"],
        min_s=settings.min_s,
        is_cut_already=settings.detector == "off",
    )
    finished = FinishedClip(row, clip.data, None, evidence.as_bytes())
    finished.frames = ClipFrames(clip.data, row["start_s"], shots.take_views(clip))
    return finished


def _candidates_in(clip: EncodedClip, shots: _Shots) -> list[tuple[int, int, float]] | None:
    """Return the possible cuts inside a clip, in its own frame numbers."""
    if shots.found.candidates is None:
        return None
    span, shown = clip.span, np.arange(clip.span.start_frame, clip.span.end_frame)
    if clip.scan == "detelecined" and (found := cadence(shots.info)):
        shown = shown[found.new[shown]]
    inside = []
    for each in shots.found.candidates:
        if span.start_frame < each.end_frame and each.start_frame < span.end_frame:
            start, end = np.searchsorted(shown, [each.start_frame, each.end_frame]).tolist()
            inside.append((start, end, each.confidence))
    return inside

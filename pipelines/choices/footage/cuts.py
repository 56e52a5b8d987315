"""A video's trims, splits and joins as places in the video, and the clips that these make of any stored clips.

The journal has them by clip id, in the field `footage`. Here a trim is the frames that it leaves out, and a split or a
join is the span of one tick at which the later piece starts.
"""

import json
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import count, groupby, pairwise
from operator import itemgetter
from typing import NamedTuple

from curation.clips.correction import Footage
from curation.fetch.identity import clip_id as id_of
from pipelines.catalog.rows.corrected_rows import JOINED, read_footage
from pipelines.choices.footage.rule import OWN_CLIP_ONLY, Choice, PlacedClip, Row, Span, VideoChoices, united, without

_TRIM, _SPLIT, _JOIN = "trim", "split", "join"

FrameTimes = Callable[[Sequence[Row]], Sequence[float]]
"""Gives the time at which each frame of some consecutive stored clips begins, and the last one ends."""
_Cuts = dict[str, list[Span]]


class Layout(NamedTuple):
    """The clips of one video.

    Attributes:
        stored: its rows of `clips/`, by source and time.
        footages: the journal's values for its clips, by clip id.
    """

    stored: Sequence[Row]
    footages: Mapping[str, str]

    def clips(self) -> list[PlacedClip]:
        """Return the clips as readers see them, in the order of time."""
        by_id = {row["clip_id"]: row for row in self.stored}
        found = [PlacedClip(key, _span_of(row), [row]) for key, row in by_id.items() if key not in self.footages]
        for clip_id, value in self.footages.items():
            if (footage := read_footage(value)) and by_id.keys() >= footage.clips.keys():
                found.append(_corrected(clip_id, footage, by_id))
        return sorted(found, key=lambda clip: (clip.span, clip.clip_id))

    def changed(self, footages: Mapping[str, str | None]) -> Layout:
        both = {**self.footages, **footages}
        return Layout(self.stored, {key: value for key, value in both.items() if value is not None})


def nearest_edge(times: Sequence[float], seconds: float) -> int:
    """Return the number of the frame whose start is nearest to this time, or the number of frames for the end."""
    after = min(max(1, bisect_left(times, seconds)), len(times) - 1)
    return after if times[after] - seconds < seconds - times[after - 1] else after - 1


def footage_between(clips: dict[str, int], times: Sequence[float], start: int, end: int) -> Footage:
    return Footage(clips, start, end, round(times[start], 9), round(times[end], 9))


def journal_value(clip_id: str, footage: Footage) -> str | None:
    """Return the value of the field `footage`, which is None for a stored clip with all its frames."""
    is_stored = list(footage.clips) == [clip_id] and footage.frames == footage.stored_frames
    return None if is_stored else json.dumps(footage._asdict())


def split_ids(stored_id: str, frame: int) -> Iterator[str]:
    """Yield the ids for a clip that starts at this frame. It takes the first one that no other clip has."""
    return (id_of(stored_id, frame, attempt, "split") for attempt in count())


def take_in_cuts(chosen: VideoChoices, layout: Layout) -> None:
    """Record the trims, splits and joins in which the layout differs from what was chosen so far."""
    actual, places = _cuts_of(layout), _places(layout.stored)
    if not layout.footages and not chosen.cuts and not chosen.parts:
        return

    def add(kind: str, clip_id: str, value: str | None, spans: Iterable[Span]) -> None:
        for span in spans:
            chosen.cuts.setdefault(kind, []).append(Choice(span, value, span, clip_id))

    for kind in (_TRIM, _SPLIT, _JOIN):
        for clip_id, cuts in actual.items():
            add(kind, clip_id, "", without(cuts[kind], chosen.cuts_in(kind, clip_id, places[clip_id][kind])))
        anywhere = [span for cuts in actual.values() for span in cuts[kind]]
        for clip_id, cuts in actual.items():
            surplus = without(chosen.cuts_in(kind, clip_id, places[clip_id][kind]), cuts[kind])
            taken_back = without(surplus, anywhere)
            add(kind, clip_id, None, taken_back)
            add(kind, clip_id, OWN_CLIP_ONLY, without(surplus, taken_back))


def with_chosen_cuts(layout: Layout, chosen: VideoChoices, others: Sequence[Layout], times_of: FrameTimes) -> Layout:
    """Return the stored clips of a layout, trimmed, split and joined as was chosen.

    A clip that this layout or one of the `others` has already keeps its id, and with that its scores.
    """
    wanted = {
        clip_id: {kind: chosen.cuts_in(kind, clip_id, within) for kind, within in places.items()}
        for clip_id, places in _places(layout.stored).items()
    }
    known: dict[tuple[Span, str], list[tuple[str, str | None]]] = defaultdict(list)
    for each in (layout, *others):
        for clip in each.clips():
            known[clip.span, clip.stored[0]["clip_id"]].append((clip.clip_id, each.footages.get(clip.clip_id)))
    footages: dict[str, str | None] = {}
    unnamed = []
    for piece in _pieces(layout.stored, wanted):
        free = [pair for pair in known[piece.span, piece.stored[0]["clip_id"]] if pair[0] not in footages]
        if free:
            footages.update(free[:1])
        else:
            unnamed.append(piece)
    for piece in unnamed:
        footages |= _named(piece, times_of(piece.stored), taken=footages)
    hidden = {row["clip_id"]: JOINED for row in layout.stored if row["clip_id"] not in footages}
    return Layout(layout.stored, {}).changed(footages | hidden)


def _span_of(row: Row) -> Span:
    return Span(row["start_pts"], row["end_pts"])


def _corrected(clip_id: str, footage: Footage, by_id: Mapping[str, Row]) -> PlacedClip:
    origin, ranges = by_id[next(iter(footage.clips))], list(footage.ranges())
    stored = [by_id[stored_id] for stored_id, _, _ in ranges]
    start, end = (origin["start_pts"] + round(time / origin["time_base"]) for time in (footage.start_s, footage.end_s))
    # A rounded time must not leave a sliver at the edge of a stored clip.
    (_, first_frame, _), (_, _, end_frame) = ranges[0], ranges[-1]
    if first_frame == 0:
        start = stored[0]["start_pts"]
    if end_frame == stored[-1]["frames"]:
        end = stored[-1]["end_pts"]
    return PlacedClip(clip_id, Span(start, end), stored)


def _tick(pts: int) -> Span:
    return Span(pts, pts + 1)


def _edge(row: Row, column: str) -> tuple[object, ...]:
    """Two stored clips can be joined if the start of one has the value of the other's end."""
    return row["source_id"], row["width"], row["height"], row[column]


def _places(stored: Sequence[Row]) -> dict[str, dict[str, Span]]:
    """By stored clip and kind, where it can have such a cut. What was chosen elsewhere waits for other clips."""
    ends = {_edge(row, "end_pts") for row in stored}
    places = {}
    for row in stored:
        start, end = span = _span_of(row)
        seam = _tick(start) if _edge(row, "start_pts") in ends else Span(start, start)
        places[row["clip_id"]] = {_TRIM: span, _SPLIT: Span(start + 1, end), _JOIN: seam}
    return places


def _cuts_of(layout: Layout) -> dict[str, _Cuts]:
    users: dict[str, list[Span]] = defaultdict(list)
    for clip in layout.clips():
        for row in clip.stored:
            users[row["clip_id"]].append(clip.span)
    found = {}
    for row in layout.stored:
        whole, spans = _span_of(row), users[row["clip_id"]]
        splits = [_tick(late.start) for early, late in pairwise(spans) if early.end == late.start]
        joins = [_tick(whole.start) for span in spans if span.start < whole.start]
        found[row["clip_id"]] = {_TRIM: without([whole], spans), _SPLIT: united(splits), _JOIN: joins}
    return found


def _pieces(stored: Sequence[Row], cuts: Mapping[str, _Cuts]) -> Iterator[PlacedClip]:
    """Yield the clips that these cuts make, without ids."""
    for _, rows in groupby(stored, itemgetter("source_id")):
        pieces: list[PlacedClip] = []
        for row in rows:
            own = cuts[row["clip_id"]]
            splits = [pts for span in own[_SPLIT] for pts in range(*span)]
            for span in without([_span_of(row)], own[_TRIM]):
                edges = [span.start, *(pts for pts in splits if span.start < pts < span.end), span.end]
                for start, end in pairwise(edges):
                    is_joined = own[_JOIN] and start == row["start_pts"]
                    before = _ending_at(pieces, row) if is_joined else None
                    if before is None:
                        pieces.append(PlacedClip("", Span(start, end), [row]))
                    else:
                        early = pieces[before]
                        pieces[before] = PlacedClip("", Span(early.span.start, end), [*early.stored, row])
        yield from pieces


def _ending_at(pieces: Sequence[PlacedClip], row: Row) -> int | None:
    """Return the place of the piece that this stored clip continues."""
    for place, piece in enumerate(pieces):
        if piece.span.end == row["start_pts"] and _edge(piece.stored[-1], "end_pts") == _edge(row, "start_pts"):
            return place
    return None


def _named(piece: PlacedClip, times: Sequence[float], taken: Collection[str]) -> dict[str, str | None]:
    """Return a new clip's id with its value in the journal, or nothing if it has no whole frame."""
    first = piece.stored[0]
    start, end = (nearest_edge(times, (pts - first["start_pts"]) * first["time_base"]) for pts in piece.span)
    if start == end:
        return {}
    footage = footage_between({row["clip_id"]: row["frames"] for row in piece.stored}, times, start, end)
    clip_id = first["clip_id"]
    if clip_id in taken:
        clip_id = next(each for each in split_ids(clip_id, start) if each not in taken)
    return {clip_id: journal_value(clip_id, footage)}

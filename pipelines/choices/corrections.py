"""Manual corrections: trim, split, join and crop. The dashboard, commands and Python share these.

Each is one change of the journal, which the other choices and the saved decisions follow. Times are seconds in the
stored clip, or in the stored clips of a joined one end to end, and go to the nearest edge between two frames.
All functions raise DatasetError for what cannot be done, and then change nothing.
"""

import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import pairwise
from numbers import Real
from typing import Any, NamedTuple

from curation.clips.clean_range import clean_range
from curation.clips.correction import MANUAL_CROP, PART, WHOLE_FRAME, Footage, correction_of, stored_parts
from curation.clips.delivery import COLUMNS, SMALLEST_PX, Delivery, even_span, plan_delivery
from curation.dataset.segment import PRUNED
from curation.errors import CannotDecode
from curation.plural import plural
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.queries.cache import Catalog
from pipelines.catalog.queries.clip_list import places_of
from pipelines.catalog.rows.corrected_rows import JOINED, Row, corrected_rows_of, leaves_clean_range, read_footage
from pipelines.catalog.rows.journal import CROP, FOOTAGE, JUDGED_CROP, NOTES, VIDEO, Change, Values
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.videos import clips_of_sources
from pipelines.catalog.tables.media import frame_times
from pipelines.catalog.transaction import transaction
from pipelines.choices import clip_changes
from pipelines.choices.footage.cuts import footage_between, journal_value, nearest_edge, split_ids
from pipelines.choices.footage.layouts import clips_of_videos
from pipelines.choices.footage.record import Note
from pipelines.choices.writes import judge_corrected

_END_SLACK_S = 0.05  # a duration that was read with one decimal may lie this far beyond the end
_SHORTEST_PART_S = 0.2  # a split that leaves less, or a single frame, was meant as a trim

Rectangle = Sequence[float] | str
"""Left, top, right and bottom as fractions of the stored frame; `none` for all of it, `auto` for no manual crop."""


class Corrected(NamedTuple):
    """The journal's entry, None if nothing changed, and the clips that the correction leaves."""

    change: Change | None
    clip_ids: tuple[str, ...]


def trim(
    catalog: Catalog,
    clip_id: str,
    start: float | None = None,
    end: float | None = None,
    crop_limit: float | None = None,
) -> Corrected:
    """Set where a clip starts and ends; None leaves that side as it is.

    Args:
        crop_limit: that with which the person sees the clip. A trim that reaches beyond the automatic one makes the
            automatic crop a manual one, as only that ends the automatic repair.
    """
    if start is None and end is None:
        raise DatasetError("give a start, an end or both, in seconds of the stored clip")
    with _locked(catalog) as snapshot:
        row = _row(snapshot, clip_id)
        footage, times = _footage(snapshot, row)
        delivery = plan_delivery(row, crop_limit)
        shown = _shown(footage, times, delivery)
        first = shown.start if start is None else _edge(times, start, "start")
        last = shown.end if end is None else _edge(times, end, "end")
        if first >= last:
            raise DatasetError(
                f"no frame is left from {times[first]:.3f} s to {times[last]:.3f} s; start before the end"
            )
        wanted = footage_between(footage.clips, times, first, last)
        values = {(FOOTAGE, clip_id): journal_value(clip_id, wanted)}
        action = f"trim to {times[first]:.3f}-{times[last]:.3f} s"
        is_automatic = crop_limit is not None and row[MANUAL_CROP[0]] is None
        if is_automatic and leaves_clean_range(snapshot.dataset, clip_id, wanted, snapshot.edits):
            values |= {(name, clip_id): value for name, value in _crop_fields(_as_fractions(delivery)).items()}
            action += ", with the automatic crop as a manual one"
        return _scored(catalog, _commit(catalog, action, values, parents={clip_id: clip_id}), clip_id)


def split(catalog: Catalog, clip_id: str, at: float, *, score: bool = True) -> Corrected:
    """Make two clips of one. Both have its choices, unless the split parts two stored clips that were joined.

    Args:
        score: False leaves both with its scores, and so with its verdicts.
    """
    with _locked(catalog) as snapshot:
        row, edits = _row(snapshot, clip_id), snapshot.edits
        footage, times = _footage(snapshot, row)
        middle = _edge(times, at, "at")
        if not footage.start < middle < footage.end:
            raise DatasetError(
                f"cannot split at {at:g} s: choose a time between {footage.start_s:.3f} s and {footage.end_s:.3f} s, "
                "where the clip starts and ends in the stored one"
            )
        _check_parts(row, footage, times, middle)
        first, second = (
            _without_unused(footage_between(footage.clips, times, *edges), times)
            for edges in ((footage.start, middle), (middle, footage.end))
        )
        stored_id = next(iter(second.clips))
        is_former_clip = second.start == 0 and edits.value(FOOTAGE, stored_id) == JOINED
        unused = (each for each in split_ids(stored_id, second.start) if edits.value(FOOTAGE, each) in (None, JOINED))
        new_id = stored_id if is_former_clip else next(unused)
        values = {(FOOTAGE, clip_id): journal_value(clip_id, first), (FOOTAGE, new_id): journal_value(new_id, second)}
        parents = {} if second.start == 0 else dict.fromkeys((clip_id, new_id), clip_id)
        change = _commit(catalog, f"split at {times[middle]:.3f} s", values, parents)
        return _scored(catalog, change, clip_id, new_id) if score else Corrected(change, (clip_id, new_id))


def join(catalog: Catalog, clip_id: str, other_id: str) -> Corrected:
    """Make one clip of two neighbours, with all frames between them. It has the earlier one's id and caption."""
    with _locked(catalog) as snapshot:
        early, late = sorted((_row(snapshot, each) for each in (clip_id, other_id)), key=lambda row: row["start_pts"])
        if why_not := _why_not_neighbours(snapshot, early, late):
            raise DatasetError(f"cannot join {clip_id} and {other_id}: {why_not}")
        first, second = (_without_unused(*_footage(snapshot, row)) for row in (early, late))
        clips = first.clips | second.clips
        parts = {part["clip_id"]: part for row in (early, late) for part in stored_parts(row)}
        times = _times(snapshot, [parts[each] for each in clips])
        end = sum(clips.values()) - (second.stored_frames - second.end)
        kept, gone = early["clip_id"], late["clip_id"]
        values = {
            (FOOTAGE, kept): journal_value(kept, footage_between(clips, times, first.start, end)),
            (FOOTAGE, gone): JOINED,
        }
        return _scored(catalog, _commit(catalog, "join", values), kept)


def crop(catalog: Catalog, clip_id: str, rectangle: Rectangle, crop_limit: float | None = None) -> Corrected:
    """Set the rectangle that every export shows of a clip, whatever the decision's `crop` and `crop_loss` are.

    Args:
        crop_limit: that with which the person sees the clip. A manual crop ends the automatic repair, so an automatic
            trim becomes a manual one.
    """
    with _locked(catalog) as snapshot:
        row = _row(snapshot, clip_id)
        sides = _sides(row, rectangle)
        words = _rectangle_words(rectangle)
        values = {(name, clip_id): value for name, value in _crop_fields(sides).items()}
        delivery, parents = plan_delivery(row, crop_limit), {}
        if sides and delivery.trim:
            values[FOOTAGE, clip_id] = journal_value(clip_id, _shown(*_footage(snapshot, row), delivery))
            words += ", with the automatic trim as a manual one"
            parents[clip_id] = clip_id
        return _scored(catalog, _commit(catalog, f"crop {words}", values, parents), clip_id)


def crop_videos(
    catalog: Catalog, clip_ids: Sequence[str], rectangle: Rectangle, crop_limit: float | None = None
) -> Corrected:
    """Do what `crop` does to every clip that these clips' videos have, or will have."""
    with _locked(catalog) as snapshot:
        places_of(snapshot, clip_ids)  # refuses an unknown id
        ids, sides, trims = clips_of_videos(snapshot.edits, clip_ids), None, {}
        for row in corrected_rows_of(snapshot.edits, ids, [*COLUMNS, *PART]):
            sides, delivery = _sides(row, rectangle), plan_delivery(row, crop_limit)
            if sides and delivery.trim and row["media_file"] != PRUNED:
                shown = _shown(*_footage(snapshot, row), delivery)
                trims[FOOTAGE, row["clip_id"]] = journal_value(row["clip_id"], shown)
        action = f"crop {_rectangle_words(rectangle)}"
        change = clip_changes.choose_for_videos(catalog.dataset, action, ids, _crop_fields(sides), trims)
        return Corrected(_scored(catalog, change, *ids).change, tuple(clip_ids))


def undo(catalog: Catalog, number: int) -> Change | None:
    """Take back a change that is a correction. Its footage goes back as a whole or not at all."""
    with catalog.lock, transaction(catalog.dataset):
        edits = catalog.edits.refresh()
        written = edits.history("change", number)
        rows = [row for row in written if row["field"] == FOOTAGE]
        is_undone = all(edits.value(FOOTAGE, row["clip_id"]) == row["before"] for row in rows)
        changed = [row["clip_id"] for row in rows if edits.value(FOOTAGE, row["clip_id"]) != row["value"]]
        if changed and not is_undone:
            raise DatasetError(
                f"cannot undo change {number}: clip {changed[0]} was trimmed, split or joined since; undo that first"
            )
        notes = [Note.parsed(row["value"]) for row in written if row["field"].startswith(VIDEO) and row["value"]]
        trimmed = {row["clip_id"]: row["clip_id"] for row in rows} if len(rows) == 1 or notes else {}
        noted = {name for note in notes for name in note.before}
        inverse = edits.inverse(number)
        values = {key: inverse[key] for key in inverse if key[0] not in noted and not key[0].startswith(NOTES)}
        return _commit(catalog, f"undo {number}", values, trimmed, number, {note.video: note.undone for note in notes})


def neighbours(snapshot: Snapshot, clip_id: str) -> tuple[str | None, str | None]:
    """The clips before and after this one that it can be joined with."""
    row = _row(snapshot, clip_id)
    ids = _of_source(snapshot, row)
    place = ids.index(clip_id)
    before = ids[place - 1] if place else None
    after = ids[place + 1] if place + 1 < len(ids) else None
    return (
        before if before and not _why_not_neighbours(snapshot, _row(snapshot, before), row) else None,
        after if after and not _why_not_neighbours(snapshot, row, _row(snapshot, after)) else None,
    )


def update_decisions(catalog: Catalog) -> None:
    """Judge the clips that were ever corrected again, in every saved decision."""
    if catalog.edits.refresh().corrected:
        with clip_changes.changing(catalog.dataset) as whole:
            judge_corrected(whole)


@contextmanager
def _locked(catalog: Catalog) -> Iterator[Snapshot]:
    with catalog.lock, transaction(catalog.dataset):
        yield catalog.now()


def _commit(
    catalog: Catalog,
    action: str,
    values: Values,
    parents: Mapping[str, str] | None = None,
    undoes: int | None = None,
    for_videos: clip_changes.ForVideos | None = None,
) -> Change | None:
    (footages,) = catalog.edits.values(FOOTAGE)
    _check_no_overlap(footages | {clip_id: value for (field, clip_id), value in values.items() if field == FOOTAGE})
    change = clip_changes.correct(catalog.dataset, action, values, parents or {}, undoes, for_videos)
    catalog.edits.refresh()
    return change


def _scored(catalog: Catalog, change: Change | None, *clip_ids: str) -> Corrected:
    from pipelines.choices.rescoring import score_corrected  # a job's modules, which other edits need not wait for

    if change:
        score_corrected(catalog, clip_ids)
    return Corrected(change, clip_ids)


def _crop_fields(sides: Sequence[float] | None) -> dict[str, str | None]:
    return {CROP: json.dumps(sides), JUDGED_CROP: ""} if sides else {CROP: None, JUDGED_CROP: None}


def _rectangle_words(rectangle: Rectangle) -> str:
    return rectangle if isinstance(rectangle, str) else ",".join(f"{side:.3g}" for side in rectangle)


def _check_parts(row: Row, footage: Footage, times: Sequence[float], middle: int) -> None:
    """Refuse a split that leaves next to nothing on one side, also after the automatic trim."""
    parts = [(footage.start, middle), (middle, footage.end)]
    if trim := clean_range(row):
        parts += [(footage.start + trim.start, middle), (middle, footage.start + trim.end)]
    for start, end in parts:
        if start < end and (end - start == 1 or round(times[end] - times[start], 3) < _SHORTEST_PART_S):
            raise DatasetError(
                f"cannot split at {times[middle]:.3f} s: each part needs {_SHORTEST_PART_S} s and two frames, and one "
                f"would have {end - start}; trim the clip instead"
            )


def _check_no_overlap(footages: Mapping[str, str | None]) -> None:
    """No frame may be exported twice."""
    used: dict[str, list[tuple[int, int, str]]] = {}
    for clip_id, value in footages.items():
        if footage := read_footage(value):
            for stored_id, first, end in footage.ranges():
                used.setdefault(stored_id, []).append((first, end, clip_id))
    for stored_id, ranges in used.items():
        if footages.get(stored_id) is None:
            ranges.append((0, sys.maxsize, stored_id))
        for (_, end, one), (start, _, other) in pairwise(sorted(ranges)):
            if start < end:
                raise DatasetError(f"clips {one} and {other} would overlap; trim the other one first, or join them")


def _row(snapshot: Snapshot, clip_id: str) -> Row:
    if snapshot.edits.value(FOOTAGE, clip_id) == JOINED:
        raise DatasetError(f"clip {clip_id} was joined to the one before it, whose id it has now, or trimmed away")
    return snapshot.rows(places_of(snapshot, [clip_id]).tolist(), embeddings=False)[0]


def _footage(snapshot: Snapshot, row: Row) -> tuple[Footage, list[float]]:
    """A clip's footage, and the edges of all frames of its stored clips."""
    times, correction = _times(snapshot, stored_parts(row)), correction_of(row)
    footage = correction and correction.footage
    footage = footage or Footage({row["clip_id"]: row["frames"]}, 0, row["frames"], 0.0, times[-1])
    if len(times) - 1 != footage.stored_frames:
        raise DatasetError(
            f"clip {row['clip_id']} is damaged: it has {len(times) - 1} of {plural(footage.stored_frames, 'frame')}"
        )
    return footage, times


def _shown(footage: Footage, times: Sequence[float], delivery: Delivery) -> Footage:
    """The part of a clip's footage that is delivered."""
    span = delivery.span
    return footage_between(footage.clips, times, span.start, span.start + span.frames) if span else footage


def _as_fractions(delivery: Delivery) -> list[float]:
    """The delivered rectangle as the columns `MANUAL_CROP`."""
    (left, top, width, height), stored = delivery.box, delivery.stored
    return [left / stored.width, top / stored.height, (left + width) / stored.width, (top + height) / stored.height]


def _times(snapshot: Snapshot, parts: Sequence[Mapping[str, Any]]) -> list[float]:
    try:
        return frame_times(snapshot.dataset, *parts)
    except CannotDecode as error:
        raise DatasetError(f"clip {parts[0]['clip_id']} cannot be read: {error}") from None


def _edge(times: Sequence[float], seconds: float, name: str) -> int:
    """The number of the frame whose start is nearest to this time; the number of frames for the end."""
    if not isinstance(seconds, Real) or not 0 <= seconds <= times[-1] + _END_SLACK_S:
        raise DatasetError(f"{name} must be from 0 to {times[-1]:.3f}, in seconds of the stored clip; got {seconds!r}")
    return nearest_edge(times, seconds)


def _without_unused(footage: Footage, times: Sequence[float]) -> Footage:
    """The same frames, counted in only those stored clips that have any of them."""
    ranges = list(footage.ranges())
    skipped = footage.start - ranges[0][1]
    later = [time - times[skipped] for time in times[skipped:]]
    clips = {clip_id: footage.clips[clip_id] for clip_id, _, _ in ranges}
    return footage_between(clips, later, footage.start - skipped, footage.end - skipped)


def _of_source(snapshot: Snapshot, row: Row) -> list[str]:
    clips = snapshot.take_rows(clips_of_sources(snapshot, [row["source_id"]]).places(), ["start_pts", "clip_id"])
    return list(clips.sort_by([("start_pts", "ascending"), ("clip_id", "ascending")])["clip_id"].to_pylist())


def _why_not_neighbours(snapshot: Snapshot, early: Row, late: Row) -> str:
    """Empty if they can be joined."""
    if early["clip_id"] == late["clip_id"]:
        return "name two different clips"
    if early["source_id"] != late["source_id"]:
        return "they are from different videos"
    ids = _of_source(snapshot, early)
    if between := ids[ids.index(early["clip_id"]) + 1 : ids.index(late["clip_id"])]:
        return f"they are not neighbours; clip {between[0]} lies between them"
    if (early["width"], early["height"]) != (late["width"], late["height"]):
        return "their frames differ in size"
    last, first = _stored_clips(early)[-1], _stored_clips(late)[0]
    if last["clip_id"] == first["clip_id"] or last["end_pts"] == first["start_pts"]:
        return ""
    gap_s = (first["start_pts"] - last["end_pts"]) * early["time_base"]
    if gap_s < 0:
        return "their stored clips overlap"
    return f"the {gap_s:.3f} s between them, such as a transition, are in neither clip, so the video would jump"


def _stored_clips(row: Row) -> list[Mapping[str, Any]]:
    """The stored clips that a clip has frames of."""
    correction = correction_of(row)
    if correction is None or correction.footage is None:
        return [row]
    used = {clip_id for clip_id, _, _ in correction.footage.ranges()}
    return [part for part in correction.parts if part["clip_id"] in used]


def checked_sides(rectangle: Rectangle, what: str, example: str) -> list[float]:
    """Return a rectangle's four sides. `what` and `example` are for the error."""
    given = [] if isinstance(rectangle, str) or not hasattr(rectangle, "__iter__") else list(rectangle)
    sides = [float(side) for side in given if isinstance(side, Real) and 0 <= float(side) <= 1]
    if not len(sides) == len(given) == len(MANUAL_CROP) or sides[0] >= sides[2] or sides[1] >= sides[3]:
        raise DatasetError(
            f"{what} is left, top, right, bottom as fractions from 0 to 1, with left < right and top < bottom, such as "
            f"{example}. Got {rectangle!r}"
        )
    return sides


def _sides(row: Row, rectangle: Rectangle) -> list[float] | None:
    """The columns `MANUAL_CROP`."""
    if isinstance(rectangle, str) and rectangle in ("none", "auto"):
        return WHOLE_FRAME if rectangle == "none" else None
    sides = checked_sides(rectangle, "a crop", "0,0,0.5,1; or none, or auto")
    width, height = even_span(row["width"], *sides[::2])[1], even_span(row["height"], *sides[1::2])[1]
    if min(width, height) < SMALLEST_PX:
        raise DatasetError(f"this crop leaves {width:.0f}×{height:.0f} pixels; each side needs {SMALLEST_PX} or more")
    return sides

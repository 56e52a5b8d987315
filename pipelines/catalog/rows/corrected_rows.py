"""The rows of `clips/` with the manual corrections applied: what every reader of a dataset sees.

In the journal (`pipelines.catalog.rows.journal`), a clip's field `footage` is a `Footage` as JSON, or `JOINED` for a
stored clip that has become part of another one. Its field `crop` is a JSON list of left, top, right and bottom.

For example, the stored clips A and B, of 75 and 100 frames at 25 fps, are joined, and the first second is trimmed off:

    {"clips": {"A": 75, "B": 100}, "start": 25, "end": 175, "start_s": 1.0, "end_s": 7.0}
"""

import hashlib
import json
import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Self

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.clean_range import clean_range, range_columns
from curation.clips.correction import CORRECTION, MANUAL_CROP, PART, WHOLE_FRAME, Correction, Footage
from curation.clips.delivery import CROP_SUBJECT, plan_delivery
from curation.clips.mask import OVERLAY_BOXES
from curation.dataset.schema import conformed
from curation.dataset.segment import PRUNED
from curation.scorers.built_in import SCORERS
from curation.scoring.column import SCORED_ON
from curation.scoring.plan import columns_of
from curation.stored_records import parse_record
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.corrected_columns import fitting, read_column_values
from pipelines.catalog.rows.corrected_scores import read_scores
from pipelines.catalog.rows.corrected_values import (
    in_stored_frame,
    marked_columns,
    overlay_left_in_crop,
    retimed_repairs,
    retimed_speech,
    source_frames,
)
from pipelines.catalog.rows.journal import CROP, FOOTAGE, JUDGED_CROP, OVERLAY, SUBJECT, Edits
from pipelines.catalog.tables.read import rows_of_clips

JOINED = "joined"
_OF_STORED_CLIP = {"fingerprint", "copy_signature", "near_duplicate", "scan", "caption_source"}
"""Scores that no correction makes stale: a trimmed copy is still a copy."""
_RECTANGLES = {"picture_area": "crop", "crop_area": "clean"}
_IN_STORED_FRAME = {*_RECTANGLES, *(each.name for area in _RECTANGLES for each in columns_of(SCORERS)[area].beside)}
_OF_REPAIR = {"text_area_cropped", "text_area_masked"}
_OF_AUDIO = set(columns_of([each for each in SCORERS if each.audio and not each.frames]))

Row = dict[str, Any]


def read_footage(value: str | None) -> Footage | None:
    """From the journal's field `footage`; None for a clip that has its stored frames, or is `JOINED`."""
    return None if value in (None, JOINED) else parse_record(Footage, value or "", "a corrected cut in edits/")


def split_origins(edits: Edits) -> dict[str, str]:
    """For each clip that ever had a footage, a stored clip of the same video."""
    found = {}
    for row in edits.history("field", FOOTAGE):
        if footage := read_footage(row["value"]):
            found[row["clip_id"]] = next(iter(footage.clips))
    return found


class CorrectedRows:
    """The corrections of a dataset, as of now. False if there are none.

    Attributes:
        stored_ids: by the id of each corrected clip, those of the stored clips that it is made of.
        joined_parts: as `Snapshot.joined_parts`.
        job_findings: by the id of each clip with other footage and no manual crop, what scoring it starts from.
    """

    def __init__(self, dataset: Dataset, edits: Edits | None = None) -> None:
        edits = (edits or Edits(dataset)).refresh()
        footages, crops = edits.values(FOOTAGE, CROP)
        marks = edits.with_prefix(OVERLAY)
        columns = read_column_values(dataset)
        self._replaced = pa.array([*footages.keys() | crops.keys() | marks.keys() | columns.keys()], pa.string())
        self.stored_ids: dict[str, list[str]] = {}
        self.joined_parts: list[tuple[str, Row]] = []
        self.job_findings: dict[str, Row] = {}
        if not self:
            return
        shown = (key for key in (*footages, *crops, *marks, *columns) if footages.get(key) != JOINED)
        clips = {key: read_footage(footages.get(key)) for key in shown}
        made_of = {key: list(footage.clips) if footage else [key] for key, footage in clips.items()}
        schema, measured = dataset.clip_schema(), read_scores(dataset)
        stored_ids = {each for ids in made_of.values() for each in ids}
        stored = {row["clip_id"]: row for row in rows_of_clips(dataset, schema, stored_ids)}
        self.stored_ids = {key: ids for key, ids in made_of.items() if stored.keys() >= set(ids)}
        self.joined_parts = [
            (key, stored[part])
            for key in self.stored_ids
            if (footage := clips[key])
            for part, _, _ in footage.ranges()
            if footages.get(part) == JOINED
        ]
        rows = []
        for key, ids in self.stored_ids.items():
            parts = [stored[each] for each in ids]
            row = parts[0]
            if key in footages or key in crops or key in marks:
                overlays = _Overlays.of(edits, key, ids, marks)
                row = _corrected(key, parts, clips[key], crops.get(key), measured.get(key, {}), overlays)
            if (footage := clips[key]) and not crops.get(key):
                self.job_findings[key] = _job_findings(_used(parts, footage), row)
            joined = columns.get(key, {})
            rows.append(row | {name: fitting(joined[name], schema.field(name).type) for name in joined.keys() & row})
        self._rows = pa.Table.from_pylist(rows, schema)

    def __bool__(self) -> bool:
        return bool(len(self._replaced))

    def made_of(self, clip_ids: pa.ChunkedArray) -> pa.ChunkedArray:
        """Ids of the stored clips that these clips need."""
        is_corrected = pc.is_in(clip_ids, self._replaced)
        parts = [each for key in clip_ids.filter(is_corrected).to_pylist() for each in self.stored_ids.get(key, ())]
        return pa.chunked_array([*clip_ids.filter(pc.invert(is_corrected)).chunks, pa.array(parts, pa.string())])

    def changes(self, clip_ids: pa.ChunkedArray) -> bool:
        """Whether `applied` changes a table with these clips."""
        firsts = pa.array([ids[0] for ids in self.stored_ids.values()], pa.string())
        return bool(pc.any(pc.is_in(clip_ids, pa.concat_arrays([self._replaced, firsts]))).as_py())

    def applied(self, stored: pa.Table) -> pa.Table:
        """Any columns of some stored clips, `clip_id` among them, as they are after the corrections.

        A corrected clip stands where its first stored clip does.
        """
        if not self:
            return stored
        firsts = pa.array([ids[0] for ids in self.stored_ids.values()], pa.string())
        places = pc.index_in(firsts, stored["clip_id"].combine_chunks())
        rows, places = self._rows.filter(places.is_valid()), np.asarray(places.drop_null())
        stays = np.flatnonzero(~np.asarray(pc.is_in(stored["clip_id"], self._replaced)))
        starts = np.concatenate([np.zeros(len(stays), np.int64), np.asarray(rows["start_pts"])])
        both = pa.concat_tables([stored.take(stays), conformed(rows, stored.schema)])
        return both.take(np.lexsort((starts, np.concatenate([stays, places]))))


def corrected_clips(dataset: Dataset, columns: Sequence[str]) -> pa.Table:
    """`Dataset.clips` after the corrections."""
    return CorrectedRows(dataset).applied(dataset.clips(["clip_id", *columns]))


def corrected_rows_of(edits: Edits, clip_ids: Sequence[str], columns: Sequence[str]) -> list[Row]:
    """Return `clip_id` and these columns of a few clips, in no order, from a dataset of any size."""
    corrections, schema = CorrectedRows(edits.dataset, edits), edits.dataset.clip_schema()
    wanted, names = pa.chunked_array([clip_ids], pa.string()), list(dict.fromkeys(["clip_id", *columns]))
    stored = rows_of_clips(edits.dataset, schema, corrections.made_of(wanted).to_pylist(), names)
    rows = corrections.applied(pa.Table.from_pylist(stored, pa.schema(map(schema.field, names))))
    return list(rows.filter(pc.is_in(rows["clip_id"], wanted)).to_pylist())


def leaves_clean_range(dataset: Dataset, clip_id: str, footage: Footage, edits: Edits | None = None) -> bool:
    """Whether `crop: auto` would leave out some or all frames of a clip, if it had this footage."""
    stored = {row["clip_id"]: row for row in rows_of_clips(dataset, dataset.clip_schema(), set(footage.clips))}
    parts = [stored[each] for each in footage.clips]
    edits = edits or Edits(dataset).refresh()
    overlays = _Overlays.of(edits, clip_id, list(footage.clips), edits.with_prefix(OVERLAY))
    row = _corrected(clip_id, parts, footage, None, read_scores(dataset).get(clip_id, {}), overlays)
    is_outside = row["crop_area"] == 0 and any(map(clean_range, parts))
    return is_outside or clean_range(row) is not None


class _Overlays(NamedTuple):
    """What the journal says about a clip's overlays: its marks, its stored clips' subjects, and `JUDGED_CROP`."""

    marks: Mapping[str, str]
    subjects: list[str]
    is_crop_judged: bool

    @classmethod
    def of(cls, edits: Edits, clip_id: str, stored_ids: list[str], marks: Mapping[str, Mapping[str, str]]) -> Self:
        subjects = [subject for each in stored_ids if (subject := edits.value(SUBJECT, each))]
        return cls(marks.get(clip_id, {}), subjects, edits.value(JUDGED_CROP, clip_id) is not None)


def _corrected(
    clip_id: str,
    parts: list[Row],
    footage: Footage | None,
    crop: str | None,
    measured: Mapping[str, Row],
    overlays: _Overlays,
) -> Row:
    """`measured`: the clip's scores by the key of the correction that they saw, the latest last."""
    rectangle = json.loads(crop) if crop else None
    key = _State.of(parts[0], footage, crop).key
    row: dict[str, Any] = dict(next((each for each in parts if each["clip_id"] == clip_id), parts[0]), clip_id=clip_id)
    states = {name: _State.parsed(name).usable(scores) for name, scores in measured.items()}
    if not (footage or rectangle):  # with only marks, the stored scores are nearer than those of another state
        states = {key: states.get(key, {})}
    stored_boxes = row[OVERLAY_BOXES]
    is_judged = overlays.is_crop_judged or bool(overlays.marks)
    for scores in states.values():  # until it is scored again, the latest values are the nearest
        row |= scores
    earlier = [[states[name] | {"start_s": _State.parsed(name).start_s, "duration_s": math.inf}] for name in states]
    row |= _retimed(parts, footage) if footage else {}
    row |= retimed_speech([parts, *reversed(earlier)], row["start_s"], row["duration_s"])
    if footage:
        row |= retimed_repairs(_used(parts, footage), row)
    elif is_judged:  # those of another state are in its frame and time
        row[OVERLAY_BOXES] = stored_boxes
    current = states.get(key, {})
    if rectangle and is_judged:
        row |= _in_clean_range(parts, row)
        if current.get(OVERLAY_BOXES) is not None:  # the job has seen more of the video, so its boxes stay
            current[OVERLAY_BOXES] = [*(row[OVERLAY_BOXES] or ()), *in_stored_frame(current[OVERLAY_BOXES], rectangle)]
    row |= current
    if overlays.marks:
        row |= marked_columns(row, overlays.marks, overlays.subjects)
    if rectangle:  # it replaces the automatic repair, in time as well
        row |= dict(zip(MANUAL_CROP, rectangle, strict=True)) | range_columns(None)
        row |= dict.fromkeys((name for name in current if name.endswith(SCORED_ON)), _crop_seen(row))
        if is_judged:
            row["overlay_left"] = overlay_left_in_crop(row)
    if footage and footage.is_joined and row["continuity"] is not None:
        row["continuity"] = 1.0  # a person has said that there is no cut
    stale = _made_stale(_scores_in(row) - _scores_in(current), footage, rectangle)
    pointers = [{name: each[name] for name in PART} for each in parts]
    stored_s = sum(each["duration_s"] for each in parts)
    return row | {CORRECTION: Correction(footage, pointers, stored_s, key, sorted(stale)).as_json()}


def _job_findings(parts: list[Row], row: Row) -> Row:
    """Return the rectangles, overlays and clean end of these stored clips, in the time of the corrected one."""
    findings = _common_rectangles(parts) | {OVERLAY_BOXES: retimed_repairs(parts, row).get(OVERLAY_BOXES, [])}
    last = parts[-1]
    if trim := clean_range(last):
        findings |= {"clean_reason": last["clean_reason"], "clean_end_s": last["start_s"] + trim.end_s - row["start_s"]}
    return findings


def _in_clean_range(parts: list[Row], row: Row) -> Row:
    """Return the scores of the automatic trim, for a clip whose manual trim lies inside that."""
    if len(parts) > 1 or not clean_range(parts[0]) or clean_range(row) or row["crop_area"] == 0:
        return {}
    return {name: value for name in ("continuity", "black") if (value := parts[0][f"clean_{name}"]) is not None}


class _State(NamedTuple):
    """What the key of a correction says. `start_s`: in the source."""

    start_s: float
    is_cropped: bool
    digest: str

    @classmethod
    def of(cls, first: Row, footage: Footage | None, crop: str | None) -> Self:
        digest = hashlib.blake2b(json.dumps([footage, crop]).encode(), digest_size=8).hexdigest()
        return cls(first["start_s"] + (footage.start_s if footage else 0.0), crop is not None, digest)

    @classmethod
    def parsed(cls, key: str) -> Self:
        start_s, is_cropped, digest = key.split("_")
        return cls(float(start_s), is_cropped == "1", digest)

    @property
    def key(self) -> str:
        return f"{self.start_s:.6f}_{self.is_cropped:d}_{self.digest}"

    def usable(self, scores: Row) -> Row:
        """Scorers are shown a manual crop as a whole frame, so rectangles that they find in it do not count."""
        return {name: value for name, value in scores.items() if not (self.is_cropped and name in _IN_STORED_FRAME)}


def _made_stale(scores: set[str], footage: Footage | None, rectangle: list[float] | None) -> set[str]:
    if footage is None and rectangle == WHOLE_FRAME:  # `scored_on` tells which of them saw a crop
        return set()
    if footage is None and rectangle is None:  # it has only marks, and `scored_on` tells the rest
        return scores & _OF_REPAIR
    unchanged = _OF_STORED_CLIP | (_RECTANGLES.keys() if rectangle else set()) | (set() if footage else _OF_AUDIO)
    return scores - unchanged


def _scores_in(row: Row) -> set[str]:
    """The scores that were measured, with or without success."""
    named = (name.removesuffix("_model") for name, model in row.items() if name.endswith("_model") and model)
    return {name for name in named if f"{name}_error" in row}


def _retimed(parts: list[Row], footage: Footage) -> Row:
    """The columns that follow from a clip's footage."""
    first, duration_s = parts[0], footage.end_s - footage.start_s
    is_pruned = any(each["media_file"] == PRUNED for each in parts)
    row = {
        "start_pts": first["start_pts"] + round(footage.start_s / first["time_base"]),
        "end_pts": first["start_pts"] + round(footage.end_s / first["time_base"]),
        "start_s": first["start_s"] + footage.start_s,
        "duration_s": duration_s,
        "start_frame": first["start_frame"] + source_frames(first, footage.start),
        "frames": footage.frames,
        "rate_fps": footage.frames / duration_s,
        "has_audio": any(each["has_audio"] for each in parts),
        "copied_s": 0.0,
        "media_file": PRUNED if is_pruned else first["media_file"],
        # Its fraction of the bytes, which keeps `bits_per_pixel`. No offset: only `stored_parts` finds them.
        "media_size": sum(each["media_size"] for each in parts) * footage.frames // footage.stored_frames,
    } | dict.fromkeys(("media_offset", "thumbnail_offset", "thumbnail_size", "evidence_offset", "evidence_size"))
    if footage.is_joined:
        used = _used(parts, footage)
        subjects = [each[CROP_SUBJECT] for each in used]
        row |= _common_rectangles(used) | {CROP_SUBJECT: None if None in subjects else min(subjects)}
    return row


def _used(parts: list[Row], footage: Footage) -> list[Row]:
    """The stored clips that a clip has frames of."""
    used = {clip_id for clip_id, _, _ in footage.ranges()}
    return [each for each in parts if each["clip_id"] in used]


def _common_rectangles(parts: list[Row]) -> Row:
    """What lies inside the bars, and inside the clean rectangle, in all of these clips."""
    row: Row = {}
    for area, prefix in _RECTANGLES.items():
        names = [f"{prefix}_{side}" for side in ("left", "top", "right", "bottom")]
        sides = np.array([[each[name] for name in names] for each in parts], np.float64)
        if np.isfinite(sides).all():
            left, top, right, bottom = np.append(sides[:, :2].max(axis=0), sides[:, 2:].min(axis=0)).tolist()
            row |= dict(zip(names, (left, top, right, bottom), strict=True))
            row[area] = max(0.0, right - left) * max(0.0, bottom - top)
    return row


def _crop_seen(row: Row) -> str | None:
    """`scored_on` for a manual crop."""
    delivery = plan_delivery(row, None)
    return ",".join(map(str, delivery.box)) if delivery.is_cropped else None

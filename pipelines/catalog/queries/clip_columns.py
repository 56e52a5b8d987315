"""The columns of a selection's clips: those that are stored, derived from those, edited manually, or delivered."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips import clean_range, delivery
from curation.clips.correction import CORRECTION, MANUAL_CROP
from curation.clips.delivery import FOR_SHARDS, Box, Delivery, plan_delivery
from curation.dataset.column_reader import without_halves
from curation.rules.columns import DERIVED
from curation.rules.repairs import floats
from curation.scorers.captions.kinds import CAPTION, CAPTION_ORDER, EDITED
from curation.scorers.transcript import writing
from pipelines.catalog.rows.corrected_values import delivered_columns
from pipelines.catalog.rows.journal import TAGS
from pipelines.catalog.scores.score_columns import nullable
from pipelines.catalog.scores.snapshot import Snapshot

_MANUAL = pa.schema([(EDITED, pa.string()), (writing.EDITED, pa.string()), (TAGS, pa.list_(pa.string()))])
_LARGE = ("embedding", "fingerprint", "copy_signature")
_DELIVERED = (
    *("width", "height", "aspect_ratio", "short_side", "frames", "rate_fps", "duration_s", "codec", "copied_s"),
    *("start_s", "start_pts", "end_pts", "start_frame", "speech", "speech_times"),
    *("transcript", "transcript_words", "transcript_language", writing.EDITED),
)
"""The columns that `delivered_values` can change."""
_ROWS_IN_PYTHON = 4096


def names(snapshot: Snapshot) -> list[str]:
    """All columns."""
    stored = snapshot.clip_schema.names
    return list(dict.fromkeys([*stored, *(each.column for each in DERIVED), *_MANUAL.names, CAPTION]))


def checked(snapshot: Snapshot, asked: Sequence[str] | None) -> list[str]:
    """The names of the columns that are asked for, by default of all but the large ones. Raises KeyError."""
    known = names(snapshot)
    if asked is None:
        return [name for name in known if name not in _LARGE]
    wanted = [name.replace(".", "_") for name in ([asked] if isinstance(asked, str) else asked)]
    if unknown := [name for name in wanted if name not in known]:
        raise KeyError(f"{snapshot.dataset} has no column {unknown[0]!r}; `.columns` lists them")
    return wanted


def table(snapshot: Snapshot, places: np.ndarray, wanted: Sequence[str]) -> pa.Table:
    """These columns of these clips, in their order. No other column is read, but `clip_id` and a formula's inputs."""
    stored = [name for name in wanted if name in snapshot.clip_schema.names]
    derived = [each for each in DERIVED if each.column in wanted and each.column not in stored]
    inputs = [name for each in derived for name in each.reads]
    has_caption = CAPTION in wanted and CAPTION not in stored  # a user's own column can have this name
    if has_caption:
        inputs += [name for name in CAPTION_ORDER if name != EDITED]
    found = snapshot.take_rows(places, list(dict.fromkeys(["clip_id", *stored, *inputs])))
    for each in derived:
        found = found.append_column(each.column, nullable(each.numbers(found)))
    if has_caption or set(_MANUAL.names).intersection(wanted):
        edited = snapshot.edits.refresh().overlay(found.select(["clip_id"]).to_pylist())
        for field, values in zip(_MANUAL, pa.Table.from_pylist(edited, _MANUAL).columns, strict=True):
            found = found.append_column(field, values)
    if has_caption:
        texts = (pc.if_else(pc.equal(found[name], ""), None, found[name]) for name in CAPTION_ORDER)
        found = found.append_column(CAPTION, pc.coalesce(*texts))
    return found.select(list(wanted))


def delivered_table(snapshot: Snapshot, places: np.ndarray, wanted: Sequence[str], limit: float | None) -> pa.Table:
    """`table` of the clips as they are delivered under a crop limit."""
    changing = [name for name in dict.fromkeys(wanted) if name in _DELIVERED]
    if not changing or not len(places):
        return table(snapshot, places, wanted)
    planning = list(dict.fromkeys([*delivery.COLUMNS, *_DELIVERED, "time_base", "scan"]))
    stored = table(snapshot, places, list(dict.fromkeys([*wanted, *planning])))
    found, planned_from = stored.select(list(wanted)), stored.select(planning)
    boxes = delivery.boxes({name: floats(planned_from[name]) for name in (*delivery.BOX_COLUMNS, *MANUAL_CROP)}, limit)
    differs = _may_differ(planned_from, boxes, limit)
    schema = planned_from.select(changing).schema
    changed, its_boxes = [schema.empty_table()], iter(boxes[differs].tolist())
    for batch in planned_from.filter(differs).to_batches(_ROWS_IN_PYTHON):
        some = batch.to_pylist()
        for row in some:
            row |= delivered_values(row, plan_delivery(row, limit, FOR_SHARDS, box=Box(*next(its_boxes))))
        changed.append(pa.Table.from_pylist(some, schema))
    order = np.argsort(np.argsort(differs, kind="stable"))
    both = pa.concat_tables([planned_from.select(changing).filter(~differs), *changed]).take(order)
    return pa.table(
        [both[name] if name in changing else found.column(at) for at, name in enumerate(wanted)], found.schema
    )


def delivered_values(row: Mapping[str, Any], planned: Delivery) -> dict[str, Any]:
    """Return `delivered_columns`, and the derived ones that follow from the size."""
    changed = delivered_columns(row, planned)
    if changed:
        width, height = planned.size
        changed |= {"aspect_ratio": float(np.float32(width / height)), "short_side": float(min(width, height))}
    return changed


def _may_differ(clips: pa.Table, boxes: np.ndarray, limit: float | None) -> np.ndarray:
    """Return which clips may not be delivered as they are stored."""
    differs = (boxes[:, 2] != floats(clips["width"])) | (boxes[:, 3] != floats(clips["height"]))
    differs |= np.asarray(clips[CORRECTION].is_valid())
    differs |= np.asarray(clips[delivery.DISPLAY_TRANSFORM].fill_null(False))
    differs |= np.asarray(pc.is_in(clips["tone_mapping"], pa.array(delivery.TONE_MAPPED)))
    differs |= np.asarray(pc.is_in(clips["codec"], pa.array([delivery.CONVERTED_CODEC])))
    if limit is not None:
        rate_fps = floats(clips["rate_fps"])
        differs |= delivery.delivered_rate(rate_fps, floats(clips["true_fps"])) != rate_fps
        differs |= np.asarray(clips[clean_range.COLUMNS[0]].is_valid())
    return np.asarray(differs)


def rows(snapshot: Snapshot, places: np.ndarray) -> list[dict[str, Any]]:
    """All columns of a few clips."""
    return list(without_halves(table(snapshot, places, names(snapshot))).to_pylist())

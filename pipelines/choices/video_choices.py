"""Choices that can be about whole videos: overlays, drops and tags. `corrections.crop_videos` is one more.

Each is one change of the journal. A video is named by any of its clips. All functions raise DatasetError for what
cannot be done, and then change nothing.
"""

from collections import Counter
from collections.abc import Sequence

import pyarrow as pa

from curation.clips.delivery import COLUMNS, plan_delivery
from curation.clips.mask import OVERLAY_BOXES
from curation.rules.repairs import limit_of, masks_overlays
from curation.rules.rules import parse_rules
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision, saved_name
from pipelines.catalog.decisions.row_updates import saved_rows
from pipelines.catalog.decisions.tiers import later_stages
from pipelines.catalog.rows.corrected_rows import corrected_rows_of
from pipelines.catalog.rows.corrected_values import is_centred_in, mark_field, mark_sides, sides_of
from pipelines.catalog.rows.journal import OVERLAY, YES, Change, Edits
from pipelines.catalog.words.reasons import reasons_words
from pipelines.choices import clip_changes, manual_edits
from pipelines.choices.corrections import Rectangle, checked_sides
from pipelines.choices.footage.layouts import clips_of_videos
from pipelines.choices.footage.rule import DECISION


def mark_overlay(
    dataset: Dataset, clip_ids: Sequence[str], box: Rectangle, *, present: bool, whole_videos: bool
) -> Change | None:
    """Say that a box is an overlay or, unless `present`, that the overlays centred in it are none."""
    sides = checked_sides(box, "a box", "0.8,0,1,0.15")
    with clip_changes.changing(dataset) as catalog:
        edits = catalog.edits.refresh()
        ids = clips_of_videos(edits, clip_ids) if whole_videos else clip_ids
        found = [row[OVERLAY_BOXES] for row in corrected_rows_of(edits, ids, [OVERLAY_BOXES])]
        if all(boxes is None for boxes in found):
            raise DatasetError(
                "these clips were not searched for overlays, so they have no repair to change; crop them, or run "
                "`clipmill score DATASET` with `scores.text` on"
            )
        if not present and not any(is_centred_in(sides_of(each), sides) for boxes in found for each in boxes or ()):
            raise DatasetError("no detected overlay is centred in this box; give a larger one, or 0,0,1,1 for all")
        return choose_overlay(dataset, clip_ids, sides, present, whole_videos=whole_videos)


def choose_overlay(
    dataset: Dataset, clip_ids: Sequence[str], sides: Sequence[float], present: bool, *, whole_videos: bool = True
) -> Change | None:
    """Do what `mark_overlay` does, also where that changes no repair yet."""
    with clip_changes.changing(dataset) as catalog:
        edits = catalog.edits.refresh()
        ids = clips_of_videos(edits, clip_ids) if whole_videos else clip_ids
        fields: dict[str, str | None] = {} if present else dict.fromkeys(_marks_in(edits, ids, sides))
        fields[mark_field(sides)] = YES if present else "no"
        action = f"{'mark' if present else 'remove'} the overlay at {','.join(f'{side:.2f}' for side in sides)}"
        if whole_videos:
            return clip_changes.choose_for_videos(dataset, action, ids, fields)
        values = {(name, clip_id): value for name, value in fields.items() for clip_id in ids}
        return clip_changes.correct(dataset, action, values, {})


def tag_videos(dataset: Dataset, clip_ids: Sequence[str], tag: str, on: bool = True) -> Change | None:
    """Add a tag to these clips' videos, or remove it."""
    fields = {manual_edits.tag_field(tag): "" if on else None}
    return clip_changes.choose_for_videos(dataset, f"{'tag' if on else 'untag'} {tag}", clip_ids, fields)


def choose_videos(dataset: Dataset, clip_ids: Sequence[str], decision: str, choice: str) -> Change | None:
    """Save `keep`, `drop` or "" for these clips' videos in a decision. A dataset's first decision is created."""
    with clip_changes.changing(dataset) as catalog:
        scores, name = catalog.now(), saved_name(dataset, decision) or decision
        if not names(dataset):
            manual_edits.choose(dataset, scores, name, {})
        rules = parse_rules(read_decision(dataset, name), scores=scores.filterable)
        ids = clips_of_videos(catalog.edits.refresh(), clip_ids)
        _, before = manual_edits.with_manual(rules, dict.fromkeys(ids, choice))  # refuses too many
        fields = {DECISION + name: choice or None}
        for later in later_stages(dataset, name) if "drop" in (choice, *before.values()) else ():
            fields[DECISION + later] = choice if choice == "drop" else None
        action = f"{choice or 'reset'} in decision {name}"
        return clip_changes.choose_for_videos(dataset, action, ids, fields)


def repairs_words(edits: Edits, change: Change, decision: str) -> str:
    """Say what a decision now does with the clips of a change, such as "27 cropped, 3 dropped (too much text)"."""
    if warning := no_repair_warning(edits.dataset, decision):
        return warning
    record = read_decision(edits.dataset, decision)
    ids = list({row["clip_id"] for row in edits.refresh().history("change", change.number)})
    rows = {row["clip_id"]: row for row in corrected_rows_of(edits, ids, COLUMNS)}
    counts = Counter[str]()
    for verdict in saved_rows(edits.dataset, decision, pa.array(rows, pa.string())).to_pylist():
        delivery = plan_delivery(rows[verdict["clip_id"]], limit_of(record), masks=True)
        if not verdict["keep"]:
            counts[f"dropped ({reasons_words(verdict['reasons'])})"] += 1
        elif delivery.mask:
            counts["masked" if masks_overlays(record) else "kept with an overlay"] += 1
        else:
            counts["cropped" if delivery.is_cropped else "kept uncropped"] += 1
    return ", ".join(f"{clips} {words}" for words, clips in counts.most_common())


def no_repair_warning(dataset: Dataset, decision: str) -> str:
    """Return a warning if marks change nothing in this decision's exports, and else an empty text."""
    if saved_name(dataset, decision) and limit_of(read_decision(dataset, decision)) is not None:
        return ""
    return f"decision {decision} does not repair overlays; decide with `crop: auto`, or with `--preset clean`"


def _marks_in(edits: Edits, clip_ids: Sequence[str], sides: Sequence[float]) -> list[str]:
    marks = edits.with_prefix(OVERLAY)
    made = {field for clip_id in clip_ids for field, value in marks.get(clip_id, {}).items() if value == YES}
    return [field for field in sorted(made) if is_centred_in(mark_sides(field), sides)]

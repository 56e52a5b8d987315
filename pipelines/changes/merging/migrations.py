"""Up to 0.4, `.carried.parquet` also had digests of the parts' edits, manual choices and sets, by clip id.

They tell which of a merged dataset's values came from its parts. Only a merge reads the parts, so this is no step of
`pipelines.catalog.migrations`. It ends when that merge writes the file anew.
"""

import json
from collections.abc import Mapping

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import FOOTAGE
from pipelines.catalog.rows.sets import stored_sets
from pipelines.changes.merging._carried import Carried, digest
from pipelines.choices.clip_changes import Following
from pipelines.choices.footage.cuts import Layout, take_in_cuts
from pipelines.choices.footage.rule import COLUMN, DECISION, SET, PlacedClip, VideoChoices

_UNKNOWN = "?"  # a value that neither side has any more


def migrate_choices(merged: Dataset, following: Following, theirs: Mapping[str, VideoChoices]) -> None:
    """Give the records what was carried over. `theirs` is what the parts say now, by video."""
    before, unchanged_sets = Carried(merged), {}
    for name, table in stored_sets(merged):
        if (was := before.digest_of("set", name)) is not None:
            unchanged_sets[SET + name] = was == digest(" ".join(table["clip_id"].sort().to_pylist()))
    for video, record in following.records.items():
        if record.chosen.parts or not before.digests:
            continue
        layout, ours, now = following.layouts[video], following.values(video), theirs.get(video, VideoChoices())
        carried = VideoChoices()
        for name in now.fields().union(*ours.values()):
            values = {}
            for clip in layout.clips():
                own, other = ours[clip.clip_id].get(name), now.value(name, clip)
                if name in unchanged_sets:
                    values[clip] = own if unchanged_sets[name] else other
                else:
                    values[clip] = _value(before, name, clip, (own, other))
            carried.take_in(name, values)
            inherited = [clip.span for clip, value in values.items() if value and value == ours[clip.clip_id].get(name)]
            record.chosen.withdraw(name, inherited)
        take_in_cuts(carried, _carried_cuts(before, layout))
        record.chosen.parts = [carried] if carried else []


def _value(before: Carried, name: str, clip: PlacedClip, likely: tuple[str | None, ...]) -> str | None:
    if name.startswith((SET, COLUMN)):
        return None
    kind = "choice" if name.startswith(DECISION) else "edit"
    if (was := before.digest_of(kind, name.removeprefix(DECISION), clip.clip_id)) is None:
        return None
    return next((value for value in (*likely, "keep", "drop") if digest(value) == was), _UNKNOWN)


def _carried_cuts(before: Carried, layout: Layout) -> Layout:
    """Return the layout if all its corrections are the parts', and else its stored clips."""
    was = {before.digest_of("edit", FOOTAGE, row["source_id"]) for row in layout.stored}
    is_unchanged = digest(json.dumps(layout.footages, sort_keys=True)) in was
    return layout if is_unchanged else Layout(layout.stored, {})

"""`.carried.parquet`: digests of the rules that the parts had at the last merge.

Up to release 0.4 it also had digests of their edits, manual choices and sets, by clip id. The first merge after an
upgrade reads from these which of the merged dataset's values came from its parts.
"""

import hashlib
import json
from collections.abc import Mapping

import pyarrow as pa

from curation.dataset.segment import parquet_bytes
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.sets import stored_sets
from pipelines.catalog.rows.journal import FOOTAGE
from pipelines.choices.footage.cuts import Layout, take_in_cuts
from pipelines.choices.footage.rule import COLUMN, DECISION, SET, PlacedClip, VideoChoices
from pipelines.choices.pending_changes import Following

_FILE = ".carried.parquet"
_UNKNOWN = "?"  # a value that neither side has any more


def digest(value: object) -> bytes:
    return hashlib.blake2b(json.dumps(value).encode(), digest_size=16).digest()


def write_carried(merged: Dataset, values: Mapping[tuple[str, str], str]) -> None:
    """Replace the file by the digests of these values, which are given by kind and name."""
    keys = sorted(values)
    digests = {"key": [digest((*key, "")) for key in keys], "value": [digest(values[key]) for key in keys]}
    merged.storage.write(_FILE, parquet_bytes(pa.table(digests, pa.schema(dict.fromkeys(digests, pa.binary())))))


class Carried:
    """The file as it is now."""

    def __init__(self, merged: Dataset) -> None:
        self._merged = merged
        try:
            table = merged.read_table(_FILE)
            self._digests = dict(zip(table["key"].to_pylist(), table["value"].to_pylist(), strict=True))
        except FileNotFoundError:
            self._digests = {}

    def digest_of(self, kind: str, name: str, of: str = "") -> bytes | None:
        return self._digests.get(digest((kind, name, of)))

    def migrate(self, following: Following, theirs: Mapping[str, VideoChoices]) -> None:
        """Give the records what an earlier release has carried over. `theirs` is what the parts say now, by video."""
        unchanged_sets = {}
        for name, table in stored_sets(self._merged):
            if (was := self.digest_of("set", name)) is not None:
                unchanged_sets[SET + name] = was == digest(" ".join(table["clip_id"].sort().to_pylist()))
        for video, record in following.records.items():
            if record.chosen.parts or not self._digests:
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
                        values[clip] = self._value(name, clip, (own, other))
                carried.take_in(name, values)
                inherited = [
                    clip.span for clip, value in values.items() if value and value == ours[clip.clip_id].get(name)
                ]
                record.chosen.withdraw(name, inherited)
            take_in_cuts(carried, self._carried_cuts(layout))
            record.chosen.parts = [carried] if carried else []

    def _value(self, name: str, clip: PlacedClip, likely: tuple[str | None, ...]) -> str | None:
        if name.startswith((SET, COLUMN)):
            return None
        kind = "choice" if name.startswith(DECISION) else "edit"
        if (was := self.digest_of(kind, name.removeprefix(DECISION), clip.clip_id)) is None:
            return None
        return next((value for value in (*likely, "keep", "drop") if digest(value) == was), _UNKNOWN)

    def _carried_cuts(self, layout: Layout) -> Layout:
        """Return the layout if all its corrections are the parts', and else its stored clips."""
        was = {self.digest_of("edit", FOOTAGE, row["source_id"]) for row in layout.stored}
        is_unchanged = digest(json.dumps(layout.footages, sort_keys=True)) in was
        return layout if is_unchanged else Layout(layout.stored, {})

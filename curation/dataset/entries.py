"""What the inputs say about a source video: its time spans, captions and other columns.

The driver reads them from lists and sidecars, and sends them to the worker with the video's name.
"""

import json
import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pyarrow as pa

from curation.fetch.content_credentials import SOURCE_TYPE, UNKNOWN, combined_types
from curation.fetch.member import Entry, Span
from curation.fetch.opt_out import COLUMN as OPT_OUT
from curation.lists.numbers import Mark, number_of
from curation.lists.text import without_controls
from curation.url_secrets import map_texts, without_passwords

CAPTION = "caption_source"
TYPES = {"boolean": pa.bool_(), "integer": pa.int64(), "number": pa.float64(), "text": pa.string()}
MARK = b"from_input"
"""In the metadata of the fields of `clips/` that the inputs gave."""
MISSING = frozenset(("nan", "n/a", "na", "null", "none", "#n/a", "#nv", "#div/0!", "#value!", "#num!", "#ref!"))
"""In lower case: what stands for no value in a column of numbers or booleans."""
INHERITED_TYPE = f"source_{SOURCE_TYPE}"
"""The input's column with the source type of a clip that is curated again. A second one has a suffix."""
_OF_OWN_SHARDS = ("source_clip_id", "source_source_id")
_EXACT_CHARACTERS = 13  # a fraction that is no longer was written so, as 0.4501953125 is


@dataclass(frozen=True)
class Given:
    """Everything that the inputs say about one source."""

    entries: list[Entry] = field(default_factory=list)
    types: Mapping[str, str] = field(default_factory=dict)
    """Of the job's columns, by name: keys of `TYPES`."""
    place: Mapping[str, Any] = field(default_factory=dict)
    """What is needed to read it: `offset` and `size` in a tar, `fps` of a folder of frames, `opt_out.SKIP`."""

    @classmethod
    def loads(cls, text: str | None) -> Given:
        """From JSON with the keys `types`, `parts`, the job's `place`, and for columns with a decimal comma `commas`.

        Each part has some of `place` and the keys that `values_by_span` reads.
        """
        data = json.loads(text or '{"types": {}, "parts": []}')
        types, parts = data["types"], data["parts"]
        listed = values_by_span(parts)
        if listed == [(None, {})]:
            listed = []
        entries = [Entry(span, _row(values, types, data.get("commas", ()))) for span, values in listed]
        return cls(
            entries, types, {key: value for each in (data, *parts) for key, value in each.get("place", {}).items()}
        )

    def with_defaults(self, cells: Mapping[str, Any]) -> Given:
        """With a web page's metadata as text, in the columns that the list leaves empty, and without passwords."""
        cells = {name.replace("description", "source_description"): cells[name] for name in cells}  # a reserved name
        texts = {
            name: ", ".join(map(str, cell)) if isinstance(cell, list) else str(cell)
            for name, cell in cells.items()
            if isinstance(cell, str | list) and self.types.get(name, "text") == "text"
        }
        entries = [
            Entry(span, map_texts(without_passwords, texts | row)) for span, row in self.entries or [Entry(None, {})]
        ]
        columns = [name for name in texts if name != SOURCE_TYPE]  # that one is built in
        return Given(entries, {**self.types, **dict.fromkeys(columns, "text")}, self.place)

    def opt_outs(self) -> set[str]:
        """Return the directives by which the inputs say that the video has opted out, as our own shards do."""
        cells = (row.get(OPT_OUT) for _, row in self.entries)
        return {directive for cell in cells if isinstance(cell, str) for directive in cell.split(", ")}


def values_by_span(parts: list[dict[str, Any]]) -> list[tuple[Span | None, dict[str, Any]]]:
    """A list's `entries` override the `sidecar`, and that what is `borrowed` from copies of the video."""
    defaults: dict[str, Any] = {}
    for key in ("borrowed", "sidecar"):
        defaults |= next((part[key] for part in parts if key in part), {})
    listed = [each for part in parts for each in part.get("entries", ())] or [[None, {}]]
    return [(span and (span[0], span[1]), defaults | values) for span, values in listed]


def schema_of(types: Mapping[str, str]) -> pa.Schema:
    """The fields that these columns add to `clips/`."""
    about = {b"doc": b"from the input list or a sidecar", MARK: b"true"}
    return pa.schema([pa.field(name, TYPES[kind], metadata=about) for name, kind in types.items() if name != CAPTION])


def types_of(clips: pa.Schema) -> dict[str, str]:
    """The reverse of `schema_of`."""
    names = {kind: name for name, kind in TYPES.items()}
    return {each.name: names[each.type] for each in clips if MARK in (each.metadata or {})}


def _row(values: Mapping[str, Any], types: Mapping[str, str], commas: Collection[str]) -> dict[str, Any]:
    row = {
        name: _converted(value, types[name], "," if name in commas else ".")
        for name, value in values.items()
        if name in types
    }
    inherited = [str(value) for name, value in values.items() if name.startswith(INHERITED_TYPE)]
    if inherited:
        row[SOURCE_TYPE] = combined_types(*inherited)
    elif all(name in values for name in _OF_OWN_SHARDS):  # a release that read no manifests has cut this clip
        row[SOURCE_TYPE] = UNKNOWN
    if row.get(CAPTION) == "":  # it had only control characters
        del row[CAPTION]
    return row | {f"{CAPTION}_model": "input"} if CAPTION in row else row


def _converted(value: str | float | bool, kind: str, mark: Mark) -> str | float | bool | None:
    if kind == "text":
        return without_controls(value) if isinstance(value, str) else json.dumps(value)
    if str(value).lower() in MISSING:
        return None
    if kind == "boolean":
        return str(value).lower() == "true"
    number = number_of(value, mark) if isinstance(value, str) else value
    if number is None or not math.isfinite(number):
        return None
    return int(number) if kind == "integer" else _as_meant(float(number))


def _as_meant(number: float) -> float:
    """Return 0.45 for 0.44999998807907104, which is what a float32 holds of it, so that it passes `min: 0.45`."""
    if number.is_integer() or len(repr(number)) <= _EXACT_CHARACTERS:
        return number
    single = np.float32(number)
    return float(str(single)) if float(single) == number else number

"""A column that a scorer gives: its description, its Parquet fields, and which values fit it."""

import dataclasses
import json
from dataclasses import dataclass, replace
from typing import Any, Literal

import numpy as np
import pyarrow as pa

from curation.errors import CannotScore

Kind = Literal["number", "per_frame", "label", "text", "vector"]
NON_FINITE = "non_finite"
SCORED_ON = "_scored_on"
"""Ends the name of the field that records which crop a score saw."""
TYPES = {
    "number": pa.float32(),
    "per_frame": pa.list_(pa.float32()),
    "label": pa.string(),
    "text": pa.string(),
    "vector": pa.list_(pa.float16()),
}


def field(name: str, kind: pa.DataType, doc: str, unit: str = "") -> pa.Field:
    """A Parquet field that describes itself."""
    return pa.field(name, kind, metadata={"doc": doc, "unit": unit})


@dataclass(frozen=True)
class Words:
    """What pages and summaries say of a score. Whatever is left empty is made from the score's name.

    Attributes:
        title: what it measures, such as "sharpness".
        low: why a clip below a threshold is dropped, such as "blurry".
        high: the same for a clip above one.
        excluded: the same for a clip whose label a rule excludes.
        about: explains the values to a newcomer, in place of the column's `doc` and `unit`.
    """

    title: str = ""
    low: str = ""
    high: str = ""
    excluded: str = ""
    about: str = ""


@dataclass(frozen=True)
class Column:
    """One measured property of a clip. It is stored with `<name>_error` and `<name>_model` beside it.

    Attributes:
        name: as rules and pages write it. A dot becomes `_` in Parquet.
        kind: `number`, `per_frame` (a number for each frame), `label` (one of a few strings), `text` or `vector`.
        doc: one sentence.
        better: which direction is better, if either is.
        frames: what ranks a clip by a `per_frame` column: its worst frame (`any`) or the `mean`.
        labels: all that a label can be; empty where that is open.
        role: the role in the spec's `models` whose model measures it. The column is off where that role is.
        made_of: columns that it is computed from. It is off where all are, and scored again when one is.
        beside: plain fields that are written with it.
        words: its plain words.
    """

    name: str
    kind: Kind = "number"
    unit: str = ""
    doc: str = ""
    better: Literal["high", "low"] | None = None
    frames: Literal["any", "mean"] = "mean"
    labels: tuple[str, ...] = ()
    role: str | None = None
    made_of: tuple[str, ...] = ()
    beside: tuple[pa.Field, ...] = ()
    _needs: tuple[str, ...] = ()  # of a user's scorer: stored, since an input can change while its code is absent
    _records_crop: bool = dataclasses.field(default=False, kw_only=True)
    words: Words = dataclasses.field(default=Words(), kw_only=True)
    _stores_words: bool = dataclasses.field(default=False, kw_only=True, compare=False)

    @property
    def column(self) -> str:
        """Its name in Parquet."""
        return self.name.replace(".", "_")

    @property
    def scored_on(self) -> str | None:
        """The field that records its crop; None for a column that does not depend on one."""
        return self.column + SCORED_ON if self._records_crop else None

    def recording_crop(self) -> Column:
        """The same column with the field `scored_on`."""
        return replace(self, _records_crop=True)

    def needing(self, inputs: tuple[str, ...]) -> Column:
        """The same column, whose stored field names the columns that it is computed from."""
        return replace(self, _needs=inputs)

    def storing_words(self) -> Column:
        """The same column, whose stored field has its words: a user's scorer is not imported to show its scores."""
        return replace(self, _stores_words=True)

    def fields(self) -> list[pa.Field]:
        """Value, error and model. The metadata let a dataset be read without the scorer's code."""
        about = {"unit": self.unit, "doc": self.doc}
        if self._needs:
            about["needs"] = json.dumps(self._needs)
        if self.scored_on:
            about["scored_on"] = self.scored_on
        if self._stores_words and self.words != Words():
            about["words"] = json.dumps(dataclasses.asdict(self.words))
        if is_score(self):
            about |= {"score": self.name, "better": self.better or ""}
            about |= {"frames": self.frames, "labels": json.dumps(self.labels)}
        return [
            pa.field(self.column, TYPES[self.kind], metadata=about),
            pa.field(f"{self.column}_error", pa.string(), metadata={"doc": f"why {self.name} could not be scored"}),
            pa.field(f"{self.column}_model", pa.string(), metadata={"doc": f"what measured {self.name}"}),
        ]


def stored_words(text: str) -> Words:
    """The words in a field's metadata, without any that only a later version knows."""
    given = json.loads(text)
    return Words(**{each.name: str(given.get(each.name, "")) for each in dataclasses.fields(Words)})


def is_score(column: Column) -> bool:
    """Whether it has a distribution that a threshold can be set on."""
    return column.kind not in ("text", "vector")


def all_fields(column: Column) -> list[pa.Field]:
    """Everything that is written when the column is."""
    fields = [*column.fields(), *column.beside]
    if column.scored_on:
        doc = f"left,top,width,height that {column.name} saw, then start,end frame if trimmed; null for the whole clip"
        fields.append(field(column.scored_on, pa.string(), doc, "px"))
    return fields


def failure(reason: str, detail: str) -> CannotScore:
    """A failure of the scorer, not a property of the clip: the detail is stored with the reason."""
    said = f"{reason}: {detail}"
    return CannotScore(said, said)


def stored_value(column: Column, value: Any) -> Any:
    """The value as Parquet will hold it, so that gates and later scorers see what a decision sees.

    Raises:
        CannotScore: `wrong_type` or `non_finite`; or the value itself, if it is one.
    """
    if isinstance(value, CannotScore):
        raise value
    got = type(value).__name__
    if column.kind in ("label", "text"):
        if not isinstance(value, str):
            raise failure("wrong_type", f"expected a string, got {got}")
        if column.labels and value not in column.labels:
            raise failure("wrong_type", f"expected one of {', '.join(column.labels)}, got {value[:40]!r}")
        return value.encode("utf-8", "replace").decode()
    dimensions, expected = (0, "a number") if column.kind == "number" else (1, "a list of numbers")
    try:
        array = np.asarray(value.tolist() if hasattr(value, "tolist") else value)  # a tensor may be on a GPU
    except ValueError, TypeError:
        raise failure("wrong_type", f"expected {expected}, got {got}") from None
    if array.dtype.kind not in "biuf" or array.ndim != dimensions or not array.size:
        raise failure("wrong_type", f"expected {expected}, got {got}{f' of shape {array.shape}' if array.ndim else ''}")
    with np.errstate(over="ignore"):
        array = array.astype(np.float16 if column.kind == "vector" else np.float32)
    if not np.isfinite(array).all():
        raise CannotScore(NON_FINITE, "the value is NaN or infinite")
    return array.tolist()

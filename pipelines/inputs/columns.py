"""The names and types that the columns of lists and sidecars get in `clips/`."""

import json
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from curation.dataset.entries import CAPTION, INHERITED_TYPE, MISSING
from curation.dataset.schema import CLIPS
from curation.fetch.content_credentials import NO_MANIFEST, SOURCE_TYPE
from curation.fetch.opt_out import COLUMN as OPT_OUT
from curation.lists.layout import plain_name
from curation.lists.numbers import INFINITE, Mark, is_large_integer, read_number, with_ascii_digits
from curation.rules.columns import BUILT_IN, RESERVED

MOST_COLUMNS = 256
MOST_CHARACTERS = 1 << 16
"""Of a caption or a cell."""

_TEXTS = re.compile(r"(.*_)?(id|key)|videoid|youtubeid|license|title")  # 7.1 and 7.10 are two of MiraData's clips
_DECLARATIONS = {SOURCE_TYPE: INHERITED_TYPE, INHERITED_TYPE: f"{INHERITED_TYPE}_2", OPT_OUT: OPT_OUT}
"""The columns that a clip carries whichever ones are chosen, with their names in `clips/`."""


def widest(first: str | None, second: str | None) -> str | None:
    """The type that holds the values of both."""
    if first is None or second is None or first == second:
        return first or second
    return "number" if {first, second} == {"integer", "number"} else "text"


@dataclass
class _Marks:
    """What the cells of one column say about its decimal mark."""

    certain: set[Mark] = field(default_factory=set)  # of cells such as 4,5 and 1,234.5
    open: dict[str, str] = field(default_factory=dict)  # a cell such as 1,234 or 1.234, by the sign that it has
    has_semicolons: bool = False  # spreadsheets separate by them where the comma is the decimal mark


class Columns:
    """Collects the columns of all inputs of a job, so that each has one type."""

    def __init__(self, keep: Iterable[str] | None, taken: Collection[str], say: Callable[[str], None]) -> None:
        """`keep`: the only columns to carry. `taken`: names that the job uses besides the built-in ones."""
        self._keep = None if keep is None else set(map(plain_name, keep))
        built_in = (*CLIPS.names, *BUILT_IN, *RESERVED, "balance", "validation_split", *taken)
        self._taken = {name.lower() for name in built_in}
        self._names: dict[str, str | None] = {}
        self._types: dict[str, str | None] = {}
        self._marks: dict[str, _Marks] = defaultdict(_Marks)
        self._with_large_integers: set[str] = set()
        self._listed: set[str] = set()
        self._say = say
        self.commas: list[str] = []
        """After `types`: the columns in which 1,234 is a fraction and 1.234 is not."""

    def values(self, record: Mapping[str, Any], caption: Any = None, has_semicolons: bool = False) -> dict[str, Any]:
        """What a clip carries of a flat record: scalars by their names in `clips/`, without the empty ones."""
        found: dict[str, Any] = {}
        if (text := self._scalar(CAPTION, caption)) is not None:
            found[CAPTION], self._types[CAPTION] = text, "text"
        for key, cell in record.items():
            name = self._names[key] if key in self._names else self._name(key)
            if name is None and key in _DECLARATIONS and cell and (key == OPT_OUT or cell != NO_MANIFEST):
                name = _DECLARATIONS[key]
            if name is not None and (value := self._scalar(key, cell)) is not None:
                while name in found:  # `Title` beside `title`
                    name += "_2"
                if name not in _DECLARATIONS.values() and not self._has_room_for(name):
                    continue
                found[name], kind = value, self._types.get(name)
                if kind != "text":
                    self._types[name] = widest(kind, self._type(name, value, has_semicolons))
                    if kind in ("integer", "number") and self._types[name] == "text":
                        self._say(f"the column {name} is text, because {str(value)[:40]!r} is not a number")
        return found

    def listed_values(self, record: Mapping[str, Any], caption: Any, has_semicolons: bool) -> dict[str, Any]:
        """`values` of a row in a list that the user has given."""
        found = self.values(record, caption, has_semicolons)
        self._listed.update(found)
        return found

    def named(self) -> list[str]:
        """The columns that the user knows of: those of their lists, or all if they have chosen which to keep."""
        return sorted(self._listed if self._keep is None else self._types)

    def types(self) -> dict[str, str]:
        """Type by name, of the columns that have a value."""
        types = dict(self._types)
        numbers = {name: marks for name, marks in self._marks.items() if types[name] in ("integer", "number")}
        elsewhere = {mark for marks in numbers.values() for mark in marks.certain}
        self.commas = []
        for name, marks in numbers.items():
            if marks.open and (mark := self._mark(name, marks, elsewhere)) is None:
                types[name] = "text"
            elif marks.open:
                types[name] = "number" if mark in marks.open else types[name]
                if mark == ",":
                    self.commas.append(name)
        for name in sorted(self._with_large_integers):
            if types[name] == "number":
                self._say(f"the column {name} is text, because it has fractions and integers that a float would round")
                types[name] = "text"
        return {name: kind for name, kind in sorted(types.items()) if kind}

    def _mark(self, name: str, marks: _Marks, elsewhere: set[Mark]) -> Mark | None:
        """For a column with cells that are a number with either mark. `elsewhere`: the marks of all columns."""
        if len(marks.certain) == 1:
            return next(iter(marks.certain))
        if not marks.certain and "," not in marks.open and not (marks.has_semicolons and elsewhere == {","}):
            return "."
        example = marks.open.get(",") or marks.open["."]
        if marks.certain or not (len(elsewhere) == 1 or marks.has_semicolons):
            self._say(f"the column {name} is text: {example} could be two numbers; leave thousands separators out")
            return None
        mark = next(iter(elsewhere)) if len(elsewhere) == 1 else ","
        self._say(f"in the column {name}, {example} is read as {read_number(example, mark)}")
        return mark

    def _type(self, name: str, value: str | float | bool, has_semicolons: bool) -> str | None:
        """The narrowest that a value may have. `types` widens it once the column's decimal mark is known."""
        if isinstance(value, float):
            return "number"
        if name == OPT_OUT and value == "none":  # the directive of X-Robots-Tag, and no missing value
            return "text"
        text = with_ascii_digits(str(value).lower())
        point = read_number(text, ".")
        comma = point if text.isdecimal() else read_number(text, ",")
        if text in INFINITE:
            return "number"
        if point is None and comma is None:
            return None if text in MISSING else "boolean" if text in ("true", "false") else "text"
        if is_large_integer(point):
            self._with_large_integers.add(name)
        if point != comma:
            marks = self._marks[name]
            marks.has_semicolons |= has_semicolons
            if point is None or comma is None:
                marks.certain.add("," if point is None else ".")
            else:
                marks.open.setdefault("," if "," in text else ".", text)
        return "integer" if isinstance(point, int) or isinstance(comma, int) else "number"

    def unseen(self) -> set[str]:
        """The columns of `keep` that no input has."""
        return (self._keep or set()) - {*map(plain_name, self._names), *self._types, "caption"}

    def _name(self, key: str) -> str | None:
        plain = plain_name(key.removeprefix("json."))
        name = f"{plain}_value" if plain.endswith(("_error", "_model")) else plain
        while name in self._taken or name.startswith("caption_") or name[:1].isdigit():
            name = f"source_{name}"
        wanted = bool(plain) and (self._keep is None or not self._keep.isdisjoint((name, plain, plain_name(key))))
        wanted = wanted and self._has_room_for(name)
        if wanted:
            self._types.setdefault(name, "text" if _TEXTS.fullmatch(name) else None)
        self._names[key] = name if wanted else None
        return self._names[key]

    def _has_room_for(self, name: str) -> bool:
        if name in self._types or len(self._types) < MOST_COLUMNS:
            return True
        self._say(f"the inputs have more than the limit of {MOST_COLUMNS} columns; choose some with input.columns")
        return False

    def _scalar(self, key: str, cell: Any) -> str | float | bool | None:
        if cell is None or isinstance(cell, bytes) or cell != cell:
            return None
        if isinstance(cell, int | float):
            return cell
        if isinstance(cell, list | tuple) and all(isinstance(each, str) for each in cell):
            cell = ", ".join(cell)
        text = json.dumps(cell, ensure_ascii=False, default=str) if isinstance(cell, list | tuple | dict) else str(cell)
        if len(text) > MOST_CHARACTERS:
            self._say(f"values of {key} that are longer than the limit of {MOST_CHARACTERS} characters are left out")
            return None
        return (text if text.isascii() else text.encode(errors="replace").decode()).strip() or None

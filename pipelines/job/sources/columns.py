"""The names and types that the columns of lists and sidecars get in `clips/`."""

import json
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from curation.dataset.entries import CAPTION, MISSING
from curation.dataset.list_layout import plain_name
from curation.dataset.schema import CLIPS
from curation.decisions.columns import BUILT_IN, RESERVED

MOST_COLUMNS = 256
MOST_CHARACTERS = 1 << 16
"""Of a caption or a cell."""

_TEXTS = re.compile(r"(.*_)?(id|key)|videoid|youtubeid|license|title")  # 7.1 and 7.10 are two of MiraData's clips
_INTEGER = re.compile(r"-?(0|[1-9][0-9]{0,17})")
_NUMBER = re.compile(r"[-+]?((0|[1-9][0-9]{0,17})(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]{1,3})?")


def widest(first: str | None, second: str | None) -> str | None:
    """The type that holds the values of both."""
    if first is None or second is None or first == second:
        return first or second
    return "number" if {first, second} == {"integer", "number"} else "text"


class Columns:
    """Collects the columns of all inputs of a job, so that each has one type."""

    def __init__(self, keep: Iterable[str] | None, taken: Collection[str], say: Callable[[str], None]) -> None:
        """`keep`: the only columns to carry. `taken`: names that the job uses besides the built-in ones."""
        self._keep = None if keep is None else set(map(plain_name, keep))
        built_in = (*CLIPS.names, *BUILT_IN, *RESERVED, "balance", "validation_split", *taken)
        self._taken = {name.lower() for name in built_in}
        self._names: dict[str, str | None] = {}
        self._types: dict[str, str | None] = {}
        self._say = say

    def values(self, record: Mapping[str, Any], caption: Any = None) -> dict[str, Any]:
        """What a clip carries of a flat record: scalars by their names in `clips/`, without the empty ones."""
        found: dict[str, Any] = {}
        if (text := self._scalar(CAPTION, caption)) is not None:
            found[CAPTION], self._types[CAPTION] = text, "text"
        for key, cell in record.items():
            name = self._names[key] if key in self._names else self._name(key)
            if name is not None and (value := self._scalar(key, cell)) is not None:
                while name in found:  # `Title` beside `title`
                    name += "_2"
                found[name], kind = value, self._types.get(name)
                if kind != "text":
                    self._types[name] = widest(kind, _type(value))
        return found

    def types(self) -> dict[str, str]:
        """Type by name, of the columns that have a value."""
        return {name: kind for name, kind in sorted(self._types.items()) if kind}

    def unseen(self) -> set[str]:
        """The columns of `keep` that no input has."""
        return (self._keep or set()) - {*map(plain_name, self._names), *self._types, "caption"}

    def _name(self, key: str) -> str | None:
        plain = plain_name(key.removeprefix("json."))
        name = f"{plain}_value" if plain.endswith(("_error", "_model")) else plain
        while name in self._taken or name.startswith("caption_") or name[:1].isdigit():
            name = f"source_{name}"
        wanted = bool(plain) and (self._keep is None or not self._keep.isdisjoint((name, plain, plain_name(key))))
        if wanted and name not in self._types and len(self._types) >= MOST_COLUMNS:
            self._say(f"the inputs have more than the limit of {MOST_COLUMNS} columns; choose some with input.columns")
            return None
        if wanted:
            self._types.setdefault(name, "text" if _TEXTS.fullmatch(name) else None)
        self._names[key] = name if wanted else None
        return self._names[key]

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


def _type(value: str | float | bool) -> str | None:
    text = str(value).lower()
    if _INTEGER.fullmatch(text):
        return "integer"
    if isinstance(value, float) or _NUMBER.fullmatch(text):
        return "number"
    return None if text in MISSING else "boolean" if text in ("true", "false") else "text"

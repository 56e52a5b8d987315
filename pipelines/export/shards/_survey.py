"""What an export must know of its clips before it makes their samples. Surveys of parts of the clips add up."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import chain

import duckdb

from curation.clips.delivery import TONE_MAPPED
from curation.decisions.score_table import quote


@dataclass(frozen=True)
class Survey:
    """Of some clips.

    Attributes:
        texts: the text columns in which some clip has a value.
        is_any_cropped: some clip has a manual crop.
        is_any_rendered: some clip is re-encoded, whatever the decision and the format.
    """

    texts: list[str]
    is_any_cropped: bool
    is_any_rendered: bool

    @classmethod
    def of(cls, con: duckdb.DuckDBPyConnection) -> Survey:
        """Of the relation `clips`."""
        clips = con.table("clips")
        names = [name for name, kind in zip(clips.columns, clips.types, strict=True) if str(kind) == "VARCHAR"]
        rendered = f"count_if(tone_mapping IN {TONE_MAPPED} OR correction IS NOT NULL)"
        counts = ", ".join(["count(manual_left)", rendered, *(f"count(c.{quote(name)})" for name in names)])
        ((cropped, changed, *found),) = con.execute(f"SELECT {counts} FROM clips c").fetchall()
        return cls([name for name, number in zip(names, found, strict=True) if number], bool(cropped), bool(changed))

    @classmethod
    def sum(cls, parts: Iterable[Survey]) -> Survey:
        found = list(parts)
        texts = sorted(set(chain.from_iterable(each.texts for each in found)))
        return cls(texts, any(each.is_any_cropped for each in found), any(each.is_any_rendered for each in found))

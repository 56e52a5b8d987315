"""What changed between two decisions of a dataset, and why: which clips moved, and by which reasons."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from tempfile import TemporaryDirectory
from typing import Any

import duckdb
import pyarrow as pa

from curation.dataset.schema import BY_HAND
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import DecisionPart, parts_in_sql, record_and_parts
from pipelines.catalog.scores.score_columns import most_first
from pipelines.catalog.tables.sql import connect, text
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.verdicts.reasons import KEPT_BY_HAND

UNSAVED = "unsaved rules"
"""Stands for a decision that nobody has saved; no decision can have this name."""
_NO_ROWS = "(SELECT '' AS clip_id, false AS keep, []::VARCHAR[] AS reasons WHERE false)"


def diff(
    dataset: str | Dataset,
    first: str,
    second: str,
    *,
    most: int | None = None,
    unsaved: str | Sequence[DecisionPart] = "",
    unsaved_by_hand: Sequence[str] = (),
) -> dict[str, Any]:
    """Compare two decisions.

    Returns counts of clips kept by `both`, by `neither`, `only_first` and `only_second`; `reasons`: per direction, how
    many of the moved clips each reason accounts for; and `clips`: the moved clips in order of clip_id, at most `most`
    of each direction, each with `kept_by` (the one name that keeps it) and `reasons` (why the other drops it). A clip
    that only one of the two decisions knows, because the dataset grew in between, counts as dropped there with the
    reason `not there yet`. Where the one that keeps a clip does so by hand, `kept by hand` stands among the reasons.

    `unsaved`: the Parquet file, or the parts, that UNSAVED stands for; `unsaved_by_hand`: ids of the clips that it
    keeps by hand.

    Raises:
        DatasetError: there is no such dataset or decision.
    """
    where = dataset if isinstance(dataset, Dataset) else Dataset(dataset)
    if isinstance(unsaved, str):
        folder, file = os.path.split(os.path.abspath(unsaved))
        unsaved = [DecisionPart(folder, file, None, 0, 0)]
    sides, by_hand = [], []
    for name in (first, second):
        record, parts = (None, unsaved) if name == UNSAVED else record_and_parts(where, name)
        sides.append(parts)
        by_hand.append(unsaved_by_hand if record is None else _kept_by_hand(record))
    found = _compare_all(sides[0], sides[1], by_hand, most)
    moved = [(clip_id, way, why) for way, clips in found.clips.items() for clip_id, why in clips]
    return {
        "first": first,
        "second": second,
        "both": found.counts[True, True],
        "neither": found.counts[False, False],
        "only_first": found.counts[True, False],
        "only_second": found.counts[False, True],
        "reasons": {"only_first": most_first(found.reasons[True]), "only_second": most_first(found.reasons[False])},
        "clips": [{"clip_id": i, "kept_by": first if a else second, "reasons": why} for i, a, why in sorted(moved)],
    }


def _kept_by_hand(record: dict[str, Any]) -> Sequence[str]:
    return list(record["rules"].get(BY_HAND.name, {"rule": {}})["rule"].get("keep", []))


@dataclass
class _Difference:
    """`counts` is by both verdicts. `reasons` and `clips` are of the moved clips, by whether the first keeps them."""

    counts: Counter[tuple[bool, bool]] = field(default_factory=Counter)
    reasons: dict[bool, Counter[str]] = field(default_factory=lambda: {True: Counter(), False: Counter()})
    clips: dict[bool, list[tuple[str, list[str]]]] = field(default_factory=lambda: {True: [], False: []})

    def add(self, other: _Difference, most: int | None) -> None:
        self.counts.update(other.counts)
        for way in (True, False):
            self.reasons[way].update(other.reasons[way])
            self.clips[way] += other.clips[way]
            if most is not None:
                self.clips[way] = sorted(self.clips[way])[:most]


def _compare_all(
    first: Sequence[DecisionPart], second: Sequence[DecisionPart], by_hand: Sequence[Sequence[str]], most: int | None
) -> _Difference:
    """Compare the files that were made from the same file of clips one by one, and all others together."""
    partners = {part.clips_file: part for part in second if part.clips_file}
    pairs = [(part, partners[part.clips_file]) for part in first if part.clips_file in partners]
    total, done = _Difference(), set[tuple[DecisionPart, DecisionPart]]()
    for pair, found in zip(pairs, over_parts(_compare_pair, pairs, by_hand, most, step="comparing"), strict=True):
        if found is not None:
            total.add(found, most)
            done.add(pair)
    rests = [set(side).difference(pair[number] for pair in done) for number, side in enumerate((first, second))]
    if any(rests):
        with TemporaryDirectory(prefix="clipmill-") as folder, connect() as con:
            one, other = (parts_in_sql(list(rest), folder) if rest else _NO_ROWS for rest in rests)
            total.add(_compare(con, f"{one} a FULL JOIN {other} b ON a.clip_id = b.clip_id", by_hand, most), most)
    return total


def _compare_pair(
    pair: tuple[DecisionPart, DecisionPart], by_hand: Sequence[Sequence[str]], most: int | None
) -> _Difference | None:
    """Return None unless both have the same clips in the same order, and so need no join."""
    first, second = (part.read(["clip_id", "keep", "reasons"]) for part in pair)
    if not first["clip_id"].equals(second["clip_id"]):
        return None
    with connect(threads=1) as con:
        con.register("a", first)
        con.register("b", second)
        return _compare(con, "a POSITIONAL JOIN b", by_hand, most)


def _compare(
    con: duckdb.DuckDBPyConnection, joined: str, by_hand: Sequence[Sequence[str]], most: int | None
) -> _Difference:
    """`joined`: SQL for the rows of both decisions side by side, as `a` and `b`."""
    for number, clip_ids in enumerate(by_hand):
        con.register(f"by_hand_{number}", pa.table({"clip_id": pa.array(clip_ids, pa.string())}))
    con.execute(
        "CREATE VIEW pairs AS SELECT coalesce(a.clip_id, b.clip_id) AS clip_id, coalesce(a.keep, false) AS first, "
        "coalesce(b.keep, false) AS second, CASE WHEN a.keep THEN coalesce(b.reasons, ['not there yet']) "
        f"ELSE coalesce(a.reasons, ['not there yet']) END AS reasons FROM {joined}"
    )
    con.execute(
        f"CREATE TABLE moved AS SELECT clip_id, first, CASE WHEN clip_id IN (FROM by_hand_0) AND first "
        f"OR clip_id IN (FROM by_hand_1) AND second THEN list_append(reasons, {text(KEPT_BY_HAND)}) ELSE reasons END "
        "AS reasons FROM pairs WHERE first != second"
    )
    found, limit = _Difference(), "" if most is None else f" LIMIT {int(most)}"
    for a, b, clips in con.execute("SELECT first, second, count(*) FROM pairs GROUP BY 1, 2").fetchall():
        found.counts[a, b] = clips
    for way in (True, False):
        moved = f"FROM moved WHERE first = {way}"
        counted = con.execute(f"SELECT reason, count(*) FROM (SELECT unnest(reasons) AS reason {moved}) GROUP BY 1")
        found.reasons[way].update(dict(counted.fetchall()))
        found.clips[way] = con.execute(f"SELECT clip_id, reasons {moved} ORDER BY clip_id{limit}").fetchall()
    return found

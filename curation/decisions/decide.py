"""Decisions: rules over scores become absolute thresholds, and thresholds become keep or drop, with reasons.

Scoring is paid for once; deciding is arithmetic on columns and can be repeated at will (paper, section 3.1 and
appendix E.2.2: every filter axis is calibrated by dropping its worst 12.5, 25 or 50 %).

Shares. `drop_lowest: q` looks at the n clips that have the score (whatever the other rules do), sorted. With
k = floor(q n) computed exactly, the threshold is the value at position k, counted from 0, and a clip is dropped when
its value lies strictly below it. Clips equal to the threshold are all kept: never more than the share is dropped, and
with ties fewer. `drop_highest` mirrors it. So every rule resolves to inclusive absolute bounds, which are recorded.

Scores are stored as float32, so bounds are compared as float32 too: a stored 0.07 satisfies `max: 0.07`.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset import schema
from curation.decisions import balance as _balance
from curation.decisions import split as _split
from curation.decisions.columns import Column, precision
from curation.decisions.copies import was_compared
from curation.decisions.reasons import Bound, Reason, judged_score, masks, reasons
from curation.decisions.rules import Rules, RulesError
from curation.decisions.sampling_rules import COPIES
from curation.decisions.score_columns import Ranked, over_blocks
from curation.decisions.score_table import ScoreTable, high_column, low_column

TABLE: pa.Schema = pa.schema(
    [
        pa.field("clip_id", pa.string(), metadata={"doc": "as in clips/"}),
        pa.field("keep", pa.bool_(), metadata={"doc": "the clip goes into the shards"}),
        pa.field("reasons", pa.list_(pa.string()), metadata={"doc": "every rule that drops it; empty when kept"}),
    ],
    metadata={"clipmill_schema": str(schema.VERSION)},
)


def resolve(scores: ScoreTable, rules: Rules, *, within: np.ndarray | None = None) -> list[Bound]:
    """Absolute bounds for every rule. Raises RulesError for a score that this dataset does not have.

    `within`: places of the clips that percentages and `balance` refer to; by default all.
    """

    def ranked(column: str) -> Ranked:
        return scores.ranked(column) if within is None else Ranked(scores.column(column)[within], ())

    bounds = []
    for rule in rules.rules:
        score = judged_score(scores, rule.score, rules.crop)
        measured = scores.measured[score.name]
        if rule.score == COPIES and scores.ungated and not was_compared(scores):
            raise RulesError(f"rules.{COPIES}: no clip of this dataset was compared; `clipmill score DATASET` does it")
        if scores.ungated and not measured.scored and not _was_asked(scores, score):
            if rule.score == "crop_loss":
                raise RulesError(
                    "crop: no clip of this dataset has a clean rectangle; `clipmill score DATASET` adds it"
                )
            if isinstance(score, Column):
                raise RulesError(f"rules.{rule.score}: no clip of this dataset has a value in this column")
            have = [s.name for s in scores.filterable if not isinstance(s, Column)]
            have = [name for name in have if scores.measured[scores.score(name).name].scored]
            raise RulesError(
                f"rules.{rule.score}: no clip of this dataset was measured for it (its stage was off); "
                f"measured: {', '.join(have) or 'nothing'}"
            )
        low, high = rule.min, rule.max
        if rule.drop_lowest is not None and (values := ranked(low_column(score, rule.frames))).count:
            cut = values.at(int(rule.drop_lowest * values.count))
            low = cut if low is None else max(low, cut)
        if rule.drop_highest is not None and (values := ranked(high_column(score, rule.frames))).count:
            cut = values.at(values.count - 1 - int(rule.drop_highest * values.count))
            high = cut if high is None else min(high, cut)
        if precision(score) is np.float32:
            low, high = as_compared(low), as_compared(high)
        if rule.balance:
            _balance.resolved(scores, rule.balance)  # raises for what the dataset lacks
        bounds.append(Bound(rule, low, high, measured.scored, measured.unscored, rules.crop, within))
    return [_with_fraction(scores, bound, bounds) for bound in bounds]


def _with_fraction(scores: ScoreTable, bound: Bound, bounds: Sequence[Bound]) -> Bound:
    """A number of validation videos becomes the fraction that holds out as many of those that the other rules keep."""
    if bound.rule.videos is None:
        return bound
    with marked(scores, bounds) as marks:
        keeps = marks.keeps if bound.within is None else marks.keeps & np.isin(scores.column("place"), bound.within)
    fraction = _split.fraction_for(scores, bound.rule.videos, keeps)
    return replace(bound, rule=replace(bound.rule, videos=None, fraction=fraction))


def _was_asked(scores: ScoreTable, score: schema.Score) -> bool:
    """Whether a clip has an error for this score, or for the one that the column is derived from."""
    origin = score.reads[0] if isinstance(score, Column) else score.name
    if origin not in (each.name for each in scores.filterable):
        return False
    name = scores.score(origin).name
    told = scores.columns.provenance.get(name)
    return bool(scores.measured[name].failed or (told and told.without_audio))


def as_compared(bound: float | None) -> float | None:
    """The bound rounded to float32, written with the digits that give this float32 back."""
    return None if bound is None else float(str(np.float32(bound)))


@dataclass(frozen=True)
class Outcome:
    """What a set of bounds does, in clips and in microseconds, for every combination of reasons that occurs.

    masks (n,) uint64, clips (n,) int64, us (n,) int64, in ascending order of mask.
    """

    reasons: tuple[Reason, ...]
    masks: np.ndarray
    clips: np.ndarray
    us: np.ndarray

    def total(self, where: np.ndarray) -> tuple[int, float]:
        """(clips, seconds) of the combinations selected by `where`, bool (n,)."""
        return int(self.clips[where].sum()), int(self.us[where].sum()) / 1e6

    def has(self, of: Sequence[Reason]) -> np.ndarray:
        """Which combinations contain at least one of these reasons: bool (n,)."""
        return (self.masks & self.masks.dtype.type(sum({1 << reason.bit for reason in of}))) != 0

    @property
    def dropped(self) -> np.ndarray:
        return self.has([reason for reason in self.reasons if reason.drops])

    @property
    def kept(self) -> tuple[int, float]:
        """(clips, seconds) that no reason drops."""
        return self.total(~self.dropped)

    @property
    def all(self) -> tuple[int, float]:
        return self.total(np.ones(len(self.masks), bool))

    @property
    def steps(self) -> list[tuple[str, bool]]:
        """The steps of the funnel: (filter, unscored), in order. A filter's unscored clips are a step of their own."""
        return list(dict.fromkeys((reason.filter, reason.unscored) for reason in self.reasons if reason.drops))

    def of(self, step: tuple[str, bool]) -> list[Reason]:
        return [reason for reason in self.reasons if (reason.filter, reason.unscored) == step and reason.drops]


@dataclass(frozen=True)
class Marked:
    """`scores` with a decision's mask beside every row."""

    reasons: tuple[Reason, ...]
    masks: np.ndarray  # unsigned (clips,)
    keeps: np.ndarray  # bool (clips,): nothing drops the clip
    relation: str  # `scores` with the columns `keep` and, up to 64 reasons, `mask`

    def has(self, reason: Reason) -> np.ndarray:
        """Which clips have this reason: bool (clips,)."""
        return (self.masks & self.masks.dtype.type(1 << reason.bit)) != 0


@contextmanager
def marked(scores: ScoreTable, bounds: Sequence[Bound]) -> Iterator[Marked]:
    """Compute the mask of every clip once, for as long as several questions are asked about the same bounds."""
    found = reasons(scores, bounds)
    made = masks(scores, found)
    dropping = made.dtype.type(sum({1 << reason.bit for reason in found if reason.drops}))
    keeps = np.empty(scores.clips, bool)

    def keep(block: slice) -> None:
        np.equal(made[block] & dropping, 0, out=keeps[block])

    over_blocks(scores.clips, keep)
    scores.with_columns("marked_scores", **({} if made.dtype.hasobject else {"mask": made}), keep=keeps.view(np.uint8))
    try:
        yield Marked(tuple(found), made, keeps, "marked_scores")
    finally:
        scores.con.unregister("marked_scores")


_DENSE_BITS = 16  # up to here every combination of reasons has a place in a table


def outcome(scores: ScoreTable, bounds: Sequence[Bound]) -> Outcome:
    """Apply bounds to every clip at once."""
    found = reasons(scores, bounds)
    return outcome_of(scores, found, masks(scores, found))


def outcome_of(scores: ScoreTable, found: Sequence[Reason], made: np.ndarray) -> Outcome:
    """The outcome of reasons whose masks are known."""
    if len(found) <= _DENSE_BITS:
        places = 1 << len(found)

        def count(block: slice) -> tuple[np.ndarray, np.ndarray]:
            return (
                np.bincount(made[block], minlength=places),
                np.bincount(made[block], weights=scores.columns.us[block], minlength=places),
            )

        clips, us = np.zeros(places, np.int64), np.zeros(places, np.int64)
        for some, took in over_blocks(scores.clips, count):
            clips += some
            us += took.astype(np.int64)
        there = np.flatnonzero(clips)
        return Outcome(tuple(found), there.astype(np.uint64), clips[there], us[there])
    if made.dtype.hasobject:
        there, which = np.unique(made, return_inverse=True)
        return Outcome(tuple(found), there, np.bincount(which), np.bincount(which, scores.columns.us).astype(np.int64))
    scores.con.register("made", pa.table({"mask": pa.array(made), "us": pa.array(scores.columns.us)}))
    rows = scores.con.execute(
        "SELECT mask, count(*) AS clips, sum(us)::BIGINT AS us FROM made GROUP BY mask ORDER BY mask"
    ).fetchnumpy()
    scores.con.unregister("made")
    return Outcome(
        tuple(found),
        np.asarray(rows["mask"], np.uint64),
        np.asarray(rows["clips"], np.int64),
        np.asarray(rows["us"], np.int64),
    )


def decided(
    scores: ScoreTable, bounds: Sequence[Bound], *, extra: Sequence[str] = (), batch_rows: int = 65536
) -> Iterator[pa.RecordBatch]:
    """The rows of decisions/NAME.parquet (schema TABLE), in order of clip_id; `extra` columns of clips/ behind them."""
    found = reasons(scores, bounds)
    made = masks(scores, found)
    occurring = outcome_of(scores, found, made).masks
    names = [[r.text for r in found if r.drops and mask >> r.bit & 1] for mask in occurring.tolist()]
    schema_ = pa.schema([*TABLE, *[scores.clip_schema.field(name) for name in extra]], TABLE.metadata)
    narrow = pa.schema([schema.CLIPS.field("clip_id"), *list(schema_)[3:], pa.field("_mask", pa.uint64())])

    def pieces() -> Iterator[pa.RecordBatch]:
        for rows, table in scores.stream(["clip_id", *extra]):
            mask = pa.array(np.searchsorted(occurring, made[rows]))
            yield from table.append_column("_mask", mask).cast(narrow).to_batches()

    scores.con.register("decided", pa.RecordBatchReader.from_batches(narrow, pieces()))
    try:
        for batch in scores.con.sql("SELECT * FROM decided ORDER BY clip_id").to_arrow_reader(batch_rows):
            # A clip's reasons are those of its mask: each list is made once for a batch, and taken as often as needed.
            encoded = batch["_mask"].dictionary_encode()
            lists = pa.array([names[mask] for mask in encoded.dictionary.to_pylist()], pa.list_(pa.string()))
            given = lists.take(encoded.indices)
            columns = [batch["clip_id"], pc.equal(pc.list_value_length(given), 0), given]
            columns += [batch[name] for name in extra]
            cast = [column.cast(field.type) for column, field in zip(columns, schema_, strict=True)]
            yield pa.RecordBatch.from_arrays(cast, schema=schema_)
    finally:
        scores.con.unregister("decided")


def summary(scores: ScoreTable, bounds: Sequence[Bound]) -> dict[str, Any]:
    """decisions/NAME.yaml without its name: the rules as given, their resolved values, and counts."""
    found = reasons(scores, bounds)
    made = masks(scores, found)
    result = outcome_of(scores, found, made)
    kept, everything = result.kept, result.all
    rules: dict[str, Any] = {}
    for bound in bounds:
        name = bound.rule.score
        of = [r for r in result.reasons if r.filter == name and not r.unscored]
        alone = result.total(result.has([r for r in of if r.drops]))
        rules[name] = {
            "rule": bound.rule.as_data(),
            "resolved": bound.resolved(),
            "clips": {"scored": bound.scored, "unscored": bound.unscored, "dropped_alone": alone[0]},
            "seconds": {"dropped_alone": alone[1]},
        }
        if bound.rule.balance:
            rules[name]["resolved"] = _balance.resolved(scores, bound.rule.balance)
        if bound.rule.fraction is not None:
            with marked(scores, bounds) as marks:
                rules[name]["splits"] = _split.counts(scores, bound.rule.fraction, marks.keeps)
        if name == schema.BY_HAND.name:
            stays, chosen = result.total(result.has([r for r in of if not r.drops])), bound.rule.keep + bound.rule.drop
            rules[name]["clips"] |= {"kept": stays[0], "missing": len(chosen) - stays[0] - alone[0]}
            rules[name]["seconds"] |= {"kept": stays[1]}
    return {
        "schema": schema.VERSION,
        "clips": {"candidates": everything[0], "kept": kept[0], "dropped": everything[0] - kept[0]},
        "seconds": {
            "candidates": everything[1],
            "kept": kept[1],
            "dropped": round(everything[1] - kept[1], 6),
        },
        "digest": _digest(scores, made),
        "gates": {
            name: result.total(result.has([r for r in result.reasons if r.text == f"gate:{name}"]))[0]
            for name in scores.gates
        },
        "rules": rules,
    } | ({"crop": "auto", "repaired": _repaired(scores, bounds)} if any(bound.crop for bound in bounds) else {})


def repairs(scores: ScoreTable) -> dict[str, np.ndarray]:
    """Which clips `crop: auto` crops, and which lose repeated frames: bool (clips,)."""

    def shrinks(name: str) -> np.ndarray:
        after, before = (scores.column(scores.score(each).name) for each in (f"{name}.cropped", name))
        return after < before

    return {"cropped": shrinks("width") | shrinks("height"), "retimed": shrinks("rate_fps")}


def _repaired(scores: ScoreTable, bounds: Sequence[Bound]) -> dict[str, int]:
    with marked(scores, bounds) as marks:
        return {kind: int(np.count_nonzero(where & marks.keeps)) for kind, where in repairs(scores).items()}


def digest(scores: ScoreTable, bounds: Sequence[Bound]) -> str:
    """What bounds say of every clip, in 16 digits: others once clips came, went, or were scored anew with another
    outcome; the same in whatever order and files the rows are."""
    return _digest(scores, masks(scores, reasons(scores, bounds)))


def _digest(scores: ScoreTable, made: np.ndarray) -> str:
    numbers = _balance.clip_numbers(scores)
    if made.dtype.hasobject:
        made = made % (2**64 - 59)  # a prime, so that every bit counts

    def said(block: slice) -> int:
        mixed = numbers[block] + made[block].astype(np.uint64) * _balance.ODD
        mixed ^= mixed >> np.uint64(32)
        mixed *= _balance.ODD
        mixed ^= mixed >> np.uint64(29)
        return int(mixed.sum(dtype=np.uint64))

    return f"{sum(over_blocks(scores.clips, said)) % (1 << 64):016x}"

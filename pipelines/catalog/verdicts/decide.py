"""Decisions: rules over scores become absolute thresholds, and thresholds become keep or drop, with reasons.

Scoring is paid for once; deciding is arithmetic on columns and can be repeated at will (paper, section 3.1 and
appendix E.2.2: every filter axis is calibrated by dropping its worst 12.5, 25 or 50 %).

Percentages. `drop_lowest: q` looks at the n clips that have the score, sorted: of those that the extended rules keep
(`Rules.among`), or without such rules of all clips, as in the paper. With k = floor(q n) computed exactly, the
threshold is the value at position k, counted from 0, and a clip is dropped when its value lies strictly below it.
Clips equal to the threshold are all kept: never more than the percentage is dropped, and with ties fewer.
`drop_highest` mirrors it. So every rule resolves to inclusive absolute bounds, which are recorded.

Scores are stored as float32, so bounds are compared as float32 too: a stored 0.07 satisfies `max: 0.07`.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.advice import Advised
from curation.dataset import schema
from curation.dataset.large_columns import ODD
from curation.lists.numbers import EXACT_FLOATS
from curation.rules.columns import Column, has_integers, precision
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import AMONG, Rule, Rules, RulesError
from curation.rules.sampling_rules import COPIES
from pipelines.catalog.scores.by_part import as_set
from pipelines.catalog.scores.clip_ids import clip_numbers
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.large_integers import integer_at
from pipelines.catalog.scores.part_scores import PartScores, lasting, reusable
from pipelines.catalog.scores.ranks import CountedRanks, Within, ranks_within
from pipelines.catalog.scores.score_columns import high_column, low_column, over_blocks
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.trims import trims
from pipelines.catalog.verdicts import balance as _balance
from pipelines.catalog.verdicts import split as _split
from pipelines.catalog.verdicts.copies import was_compared
from pipelines.catalog.verdicts.reasons import (
    Bound,
    Masked,
    Reason,
    columns_read,
    eligible_clips,
    held,
    judged_score,
    keeps_of,
    latest_answer,
    masked_clips,
    masked_score,
    masks,
    read_for,
    reasons,
    remembered,
)

_RUN_SCORE = "; run `clipmill score DATASET`"
TABLE: pa.Schema = pa.schema(
    [
        pa.field("clip_id", pa.string(), metadata={"doc": "as in clips/"}),
        pa.field("keep", pa.bool_(), metadata={"doc": "the clip goes into the shards"}),
        pa.field("reasons", pa.list_(pa.string()), metadata={"doc": "every rule that drops it; empty when kept"}),
    ],
    metadata={"clipmill_schema": str(schema.VERSION)},
)


class Population:
    """The clips among which percentages are taken.

    Attributes:
        clips: None for all clips.
    """

    def __init__(self, scores: Snapshot, clips: ClipSet | None, masked: Masked | None = None) -> None:
        self._scores, self.clips, self._masked = scores, clips, masked
        self._ranks: dict[str, CountedRanks] = {}

    def ranked(self, rule: Rule, score: schema.Score, *, is_lowest: bool) -> CountedRanks:
        """Return the values that one side of a rule compares, in order."""
        column_of = low_column if is_lowest else high_column
        of_all = self._scores.ranked(column := column_of(score, rule.frames))
        if self.clips is None:
            return of_all
        if column not in self._ranks:
            within = Within(self.clips)
            if self._masked and (twin := masked_score(self._scores, rule.score)):
                within = Within(self.clips, self._masked.judged_by(twin), column_of(twin, rule.frames))
            self._ranks[column] = ranks_within(self._scores, column, of_all.kind, within)
        return self._ranks[column]


def population(scores: Snapshot, among: Rules | None, *, crop: bool, within: ClipSet | None = None) -> Population:
    """Return the clips that these rules keep of those `within`. With `crop`, only those that a crop can deliver."""
    if among is None:
        return Population(scores, within)
    rules = replace(among, crop=among.crop or crop)

    def find() -> Population:
        bounds = resolve(scores, rules, within=within)
        kept = judge(scores, bounds).kept
        return Population(scores, kept if within is None else kept & within, masked_clips(scores, bounds))

    if within is not None or schema.FOUND.name in rules.scores:  # a set of clips can change under its name
        return find()
    return latest_answer(scores, AMONG, rules, find)  # a slider asks for the same one at every step


def resolve(scores: Snapshot, rules: Rules, *, within: ClipSet | np.ndarray | None = None) -> list[Bound]:
    """Absolute bounds for every rule. Raises RulesError for a score that this dataset does not have.

    `within`: the clips, or their places, that percentages, `copies` and `balance` refer to; by default all.
    """
    chosen = None if within is None else as_set(scores, within)
    population_of = cache(partial(population, scores, crop=rules.crop, within=chosen))
    read_for(scores, [rule.score for rule in rules.rules], rules.crop)
    if within is None:
        scores.find_ranks(
            (ranks.column, place)
            for rule in rules.rules
            if rules.among_for(rule.score) is None
            for _, ranks, place in _percentiles(rule, judged_score(scores, rule.score, rules.crop), population_of(None))
        )
    bounds = []
    for rule in rules.rules:
        score = judged_score(scores, rule.score, rules.crop)
        measured = scores.measured[score.name]
        if rule.score == COPIES and scores.ungated and not was_compared(scores):
            raise RulesError(Advised(f"rules.{COPIES}: no clip was checked for copies yet", _RUN_SCORE, "complete"))
        if rule.score == OVERLAYS:
            _check_masks(scores)
        if scores.ungated and not measured.scored and not _was_asked(scores, score):
            if rule.score == "crop_loss":
                raise RulesError(Advised("crop: no crop was computed for any clip yet", _RUN_SCORE, "complete"))
            if isinstance(score, Column):
                raise RulesError(f"rules.{rule.score}: no clip of this dataset has a value in this column")
            have = [s.name for s in scores.filterable if not isinstance(s, Column)]
            scores.read(have)
            have = [name for name in have if scores.measured[scores.score(name).name].scored]
            raise RulesError(
                f"rules.{rule.score}: no clip of this dataset was measured for it (its stage was off); "
                f"measured: {', '.join(have) or 'nothing'}"
            )
        low, high, ranked = rule.min, rule.max, None
        among = rules.among_for(rule.score) if rule.has_percentage else None
        for is_lowest, ranks, place in _percentiles(rule, score, population_of(among)):
            cut, ranked = ranks.at(place), ranks.count if among else None
            if has_integers(score) and abs(cut) >= EXACT_FLOATS:
                cut = integer_at(scores, ranks.column, place, cut, population_of(among).clips)
            if is_lowest:
                low = cut if low is None else max(low, cut)
            else:
                high = cut if high is None else min(high, cut)
        if precision(score) is np.float32:
            low, high = as_compared(low), as_compared(high)
        if rule.balance:
            _balance.resolved(scores, rule.balance)  # raises for what the dataset lacks
        bounds.append(
            Bound(rule, low, high, measured.scored, measured.unscored, rules.crop, within, rules.among, ranked)
        )
    return [_with_fraction(scores, bound, bounds) for bound in bounds]


def _check_masks(scores: Snapshot) -> None:
    if scores.measured[scores.score("crop_area").name].scored and not can_mask(scores):
        fact = f"{OVERLAYS}: this dataset's clips have no overlay positions"
        raise RulesError(Advised(fact, "; `clipmill score DATASET` adds that", "complete"))


def can_mask(scores: Snapshot) -> bool:
    """Whether any clip has the boxes of its overlays."""
    return bool(scores.measured[scores.score("mask_area").name].scored)


def _percentiles(rule: Rule, score: schema.Score, among: Population) -> Iterator[tuple[bool, CountedRanks, int]]:
    """For each percentage of a rule: whether it is `drop_lowest`, its values, and the rank of its threshold."""
    if rule.drop_lowest is not None and (ranks := among.ranked(rule, score, is_lowest=True)).count:
        yield True, ranks, int(rule.drop_lowest * ranks.count)
    if rule.drop_highest is not None and (ranks := among.ranked(rule, score, is_lowest=False)).count:
        yield False, ranks, ranks.count - 1 - int(rule.drop_highest * ranks.count)


def _with_fraction(scores: Snapshot, bound: Bound, bounds: Sequence[Bound]) -> Bound:
    """A number of validation videos becomes the fraction that holds out as many of those that the other rules keep."""
    if bound.rule.videos is None:
        return bound
    keeps = judge(scores, bounds).kept
    if bound.within is not None:
        keeps &= as_set(scores, bound.within)
    fraction = _split.fraction_for(scores, bound.rule.videos, keeps, eligible_clips(scores, bounds))
    return replace(bound, rule=replace(bound.rule, videos=None, fraction=fraction))


def _was_asked(scores: Snapshot, score: schema.Score) -> bool:
    """Whether a clip has an error for this score, or for the one that the column is derived from."""
    origin = score.reads[0] if isinstance(score, Column) else score.name
    if origin not in (each.name for each in scores.filterable):
        return False
    read = scores.score(origin)
    return bool(scores.measured[read.name].failed or scores.provenance(read).without_audio)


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
    """A decision's mask for every clip of a part."""

    reasons: tuple[Reason, ...]
    masks: np.ndarray  # unsigned (clips,)
    keeps: np.ndarray  # bool (clips,): nothing drops the clip

    def has(self, reason: Reason) -> np.ndarray:
        """Which clips have this reason: bool (clips,)."""
        return (self.masks & self.masks.dtype.type(1 << reason.bit)) != 0


_DENSE_BITS = 16  # up to here every combination of reasons has a place in a table
_MASK_BITS = 64  # beyond, masks are Python's integers


def outcome(scores: Snapshot, bounds: Sequence[Bound]) -> Outcome:
    """Apply bounds to every clip."""
    return judge(scores, bounds).outcome


def outcome_of(scores: PartScores, found: Sequence[Reason], made: np.ndarray) -> Outcome:
    """The outcome of reasons whose masks are known."""
    return _counted(found, made, scores.durations_us)


def trims_of(scores: Snapshot, bounds: Sequence[Bound]) -> Outcome | None:
    """With `crop: auto`, return the outcome of the trimmed clips, whose seconds are those that they lose.

    A mask may occur once for each part.
    """
    if not any(bound.crop for bound in bounds):
        return None
    return remembered(scores, "trims", bounds, lambda: _trims(scores, reasons(scores, bounds)))


def _trims(scores: Snapshot, found: list[Reason]) -> Outcome:
    parts = list(scores.map(_part_trims, found, step="counting trims", columns=columns_read(found)))
    kinds = {"masks": object if len(found) > _MASK_BITS else np.uint64, "clips": np.int64, "us": np.int64}
    columns = (np.array([value for part in parts for value in part[name]], kind) for name, kind in kinds.items())
    return Outcome(tuple(found), *columns)


@reusable
def _part_trims(part: PartScores, found: Sequence[Reason]) -> dict[str, list[int]]:
    result = trims_in(part, found, masks(part, found))
    return {"masks": result.masks.tolist(), "clips": result.clips.tolist(), "us": result.us.tolist()}


def trims_in(part: PartScores, found: Sequence[Reason], made: np.ndarray) -> Outcome:
    """Return `trims_of` for one part, and for reasons whose masks are known."""
    rows, lost_ms = trims(part)
    return _counted(found, made[rows], 1000.0 * lost_ms)


def _counted(found: Sequence[Reason], made: np.ndarray, clip_us: np.ndarray) -> Outcome:
    """Add up the clips, and their microseconds, by mask."""
    if len(found) <= _DENSE_BITS:
        places = 1 << len(found)

        def count(block: slice) -> tuple[np.ndarray, np.ndarray]:
            return (
                np.bincount(made[block], minlength=places),
                np.bincount(made[block], weights=clip_us[block], minlength=places),
            )

        clips, us = np.zeros(places, np.int64), np.zeros(places, np.int64)
        for some, took in over_blocks(len(made), count):
            clips += some
            us += took.astype(np.int64)
        there = np.flatnonzero(clips)
        return Outcome(tuple(found), there.astype(np.uint64), clips[there], us[there])
    if made.dtype.hasobject:
        there, which = np.unique(made, return_inverse=True)
        return Outcome(tuple(found), there, np.bincount(which), np.bincount(which, clip_us).astype(np.int64))
    grouped = pa.table({"mask": made, "us": clip_us}).group_by("mask", use_threads=False)
    rows = grouped.aggregate([([], "count_all"), ("us", "sum")]).sort_by("mask")
    there, clips, us = (rows[name].to_numpy() for name in ("mask", "count_all", "us_sum"))
    return Outcome(tuple(found), there.astype(np.uint64), clips, us.astype(np.int64))


@dataclass(frozen=True)
class Judged:
    """What bounds say of all clips, added up over the parts.

    Attributes:
        failing: for each reason, how many clips fail its test, also where a manual choice or a gate overrides that.
    """

    outcome: Outcome
    kept: ClipSet
    digest: str
    failing: tuple[int, ...] = ()


def judge(scores: Snapshot, bounds: Sequence[Bound]) -> Judged:
    """Apply bounds part by part."""
    return remembered(scores, "judged", bounds, lambda: _judged(scores, reasons(scores, bounds)))


def _judged(scores: Snapshot, found: list[Reason]) -> Judged:
    clips, us, total, bits = Counter[int](), Counter[int](), 0, []
    failing = np.zeros(len(found), np.int64)
    for some in scores.map(judge_part, found, step="counting", columns=columns_read(found)):
        clips.update(dict(zip(some["masks"], some["clips"], strict=True)))
        us.update(dict(zip(some["masks"], some["us"], strict=True)))
        total += some["digest"]
        failing += np.array(some["failing"], np.int64)
        bits.append(some["kept"])
    there = sorted(clips)
    sums = (np.array([counts[mask] for mask in there], np.int64) for counts in (clips, us))
    result = Outcome(tuple(found), np.array(there, object if len(found) > _MASK_BITS else np.uint64), *sums)
    kept = ClipSet.joined(scores.part_starts, bits)
    return Judged(result, kept, f"{total % (1 << 64):016x}", tuple(failing.tolist()))


@reusable
def judge_part(part: PartScores, found: Sequence[Reason]) -> dict[str, Any]:
    """One part's contribution to `judge`."""
    made = masks(part, found)
    result = outcome_of(part, found, made)
    counts = {"masks": result.masks.tolist(), "clips": result.clips.tolist(), "us": result.us.tolist()}
    counts["failing"] = [len(clips) for clips in held(part, found)]
    return counts | {"digest": checksum(clip_numbers(part), made), "kept": np.packbits(keeps_of(found, made))}


def reason_columns(found: Sequence[Reason], made: np.ndarray) -> list[pa.Array]:
    """The columns `keep` and `reasons` of TABLE for these masks."""
    occurring, which = np.unique(made, return_inverse=True)  # each list is made once, and taken as often as needed
    names = [[r.text for r in found if r.drops and mask >> r.bit & 1] for mask in occurring.tolist()]
    given = pa.array(names, pa.list_(pa.string())).take(which)
    return [pc.equal(pc.list_value_length(given), 0), given]


def decided(
    scores: Snapshot, bounds: Sequence[Bound], *, extra: Sequence[str] = (), batch_rows: int = 65536
) -> Iterator[pa.RecordBatch]:
    """The rows of decisions/NAME.parquet (schema TABLE), in order of clip_id; `extra` columns of clips/ behind them."""
    found = reasons(scores, bounds)
    types = pa.schema([*TABLE, *[scores.clip_schema.field(name) for name in extra]], TABLE.metadata)
    with scores.gathered("decided", decided_part, found, extra, step="deciding", columns=columns_read(found)):
        for batch in scores.con.sql("SELECT * FROM decided ORDER BY clip_id").to_arrow_reader(batch_rows):
            cast = [column.cast(field.type) for column, field in zip(batch.columns, types, strict=True)]
            yield pa.RecordBatch.from_arrays(cast, schema=types)


def decided_part(part: PartScores, found: Sequence[Reason], extra: Sequence[str] = ()) -> pa.Table:
    """Return the rows that `decided` has for a part's clips, in their order."""
    stored = part.stored(["clip_id", *extra])
    rows = pa.table([stored["clip_id"], *reason_columns(found, masks(part, found))], TABLE)
    for name in extra:
        rows = rows.append_column(stored.field(name), stored[name])
    return rows


def summary(scores: Snapshot, bounds: Sequence[Bound]) -> dict[str, Any]:
    """decisions/NAME.yaml without its name: the rules as given, their resolved values, and counts."""
    judged = judge(scores, bounds)
    result = judged.outcome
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
        if bound.ranked is not None:
            rules[name]["clips"]["ranked"] = bound.ranked
        if bound.rule.balance:
            rules[name]["resolved"] = _balance.resolved(scores, bound.rule.balance)
        if bound.rule.balance and bound.rule.balance.by and kept[0]:
            rules[name]["drawn"] = _balance.drawn_fractions(scores, bound.rule.balance, judged.kept)
        if bound.rule.fraction is not None:
            rules[name]["splits"] = _split.counts(scores, bound.rule.fraction, judged.kept, bound.crop)
            rules[name]["duplicates"] = "all" if bound.rule.all_duplicates else "passing"
        if name == schema.BY_HAND.name:
            stays, chosen = result.total(result.has([r for r in of if not r.drops])), bound.rule.keep + bound.rule.drop
            rules[name]["clips"] |= {"kept": stays[0], "missing": len(chosen) - stays[0] - alone[0]}
            rules[name]["seconds"] |= {"kept": stays[1]}
    record = {
        "schema": schema.VERSION,
        "clips": {"candidates": everything[0], "kept": kept[0], "dropped": everything[0] - kept[0]},
        "seconds": {
            "candidates": everything[1],
            "kept": kept[1],
            "dropped": round(everything[1] - kept[1], 6),
        },
        "digest": judged.digest,
        "gates": {
            name: result.total(result.has([r for r in result.reasons if r.text == f"gate:{name}"]))[0]
            for name in scores.gates
        },
        "rules": rules,
    }
    if any(bound.crop for bound in bounds):
        kinds = repaired(scores, judged.kept, bounds)
        record |= {"crop": "auto", "repaired": {kind: len(of) for kind, of in kinds.items()}}
        if trimmed := kinds["trimmed"]:
            lost_ms = scores.map(_trimmed_ms, trimmed, step="counting repairs", only=trimmed)
            record["trimmed_s"] = sum(lost_ms) / 1000
    if bounds and bounds[0].among:
        record[AMONG] = bounds[0].among.as_short_data()
    return record


def repairs(scores: PartScores) -> dict[str, np.ndarray]:
    """Which clips `crop: auto` crops, which it trims, and which lose repeated frames: bool (clips,)."""

    def shrinks(name: str) -> np.ndarray:
        after, before = (scores.column(scores.score(each).name) for each in (f"{name}.cropped", name))
        return after < before

    cropped = shrinks("width") | shrinks("height")
    return {"cropped": cropped, "trimmed": shrinks("frames"), "retimed": shrinks("rate_fps")}


def repaired(scores: Snapshot, kept: ClipSet, bounds: Sequence[Bound] = ()) -> dict[str, ClipSet]:
    """`repairs` of the kept clips, and if the bounds say `overlays: mask`, those that are `masked` instead."""
    kinds = {kind: clips & kept for kind, clips in scores.once("repairs", lambda: _repairs(scores)).items()}
    if masked := masked_clips(scores, bounds):
        kinds |= {"cropped": kinds["cropped"] - masked.uncropped, "masked": masked.clips & kept}
    return kinds


def _repairs(scores: Snapshot) -> dict[str, ClipSet]:
    found = list(scores.map(_repair_bits, step="counting repairs"))
    return {kind: ClipSet.joined(scores.part_starts, (some[kind] for some in found)) for kind in found[0]}


@lasting
def _repair_bits(part: PartScores) -> dict[str, np.ndarray]:
    return {kind: np.packbits(where) for kind, where in repairs(part).items()}


def _trimmed_ms(part: PartScores, clips: ClipSet) -> int:
    """What these clips lose by `crop: auto`."""
    rows, lost_ms = trims(part)
    return int(lost_ms[clips.has(rows)].sum())


def digest(scores: Snapshot, bounds: Sequence[Bound]) -> str:
    """What bounds say of every clip, in 16 digits: others once clips came, went, or were scored anew with another
    outcome; the same in whatever order and files the rows are."""
    return judge(scores, bounds).digest


def checksum(numbers: np.ndarray, made: np.ndarray) -> int:
    """Of pairs of a clip's number and a mask, in any order. Checksums add up, modulo 2**64."""
    if made.dtype.hasobject:
        made = made % (2**64 - 59)  # a prime, so that every bit counts

    def said(block: slice) -> int:
        mixed = numbers[block] + made[block].astype(np.uint64) * ODD
        mixed ^= mixed >> np.uint64(32)
        mixed *= ODD
        mixed ^= mixed >> np.uint64(29)
        return int(mixed.sum(dtype=np.uint64))

    return int(sum(over_blocks(len(numbers), said)))

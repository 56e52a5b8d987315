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

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache, partial

import numpy as np

from curation.advice import Advised
from curation.dataset import schema
from curation.lists.numbers import EXACT_FLOATS
from curation.rules.columns import Column, has_integers, is_joined, precision
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import AMONG, Rule, Rules, RulesError
from curation.rules.sampling_rules import COPIES, SPLIT
from pipelines.catalog.scores.by_part import as_set
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.large_integers import integer_at
from pipelines.catalog.scores.ranks import CountedRanks, Within, ranks_within
from pipelines.catalog.scores.score_columns import high_column, low_column
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts import balance as _balance
from pipelines.catalog.verdicts import split as _split
from pipelines.catalog.verdicts.bounds import (
    Bound,
    Masked,
    judged_score,
    latest_answer,
    masked_clips,
    masked_score,
    read_for,
)
from pipelines.catalog.verdicts.copies import was_compared
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.verdicts.reasons import eligible_clips

_RUN_SCORE = "; run `clipmill score DATASET`"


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
        if rule.split_by:
            _check_split_column(scores, rule.split_by)
        if rule.balance:
            _balance.resolved(scores, rule.balance)  # raises for what the dataset lacks
        bounds.append(
            Bound(rule, low, high, measured.scored, measured.unscored, rules.crop, within, rules.among, ranked)
        )
    return [_with_fraction(scores, bound, bounds) for bound in bounds]


def _check_split_column(scores: Snapshot, name: str) -> None:
    columns = {each.name: each for each in scores.filterable if isinstance(each, Column) and not each.inputs}
    if name not in columns:
        yours = ", ".join(key for key, each in columns.items() if is_joined(each)) or "none"
        raise RulesError(
            f"rules.{SPLIT}.split_by: no column is called {name!r}; your own columns: {yours}. "
            "They come from the list of the videos, or from `clipmill join`"
        )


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
    eligible = eligible_clips(scores, bounds)
    fraction = _split.fraction_for(scores, bound.rule.videos, bound.rule.split_by, keeps, eligible)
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

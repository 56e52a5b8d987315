"""Why clips fail: each way in which a set of bounds can drop a clip, and which of them hold for every clip.

Reasons are `SCORE below`, `SCORE above`, `SCORE label`, `SCORE unscored`, `gate:NAME` and `dropped by hand`. A clip
stopped by a gate has that one reason only: the later scores were never asked for. A clip that a person has chosen has
that choice only, `kept by hand` being one that drops nothing.

Four kinds come last, and hold only for clips that nothing before them drops: `copies worse`,
`validation_split duplicate`, `balance per_source`, `balance by` or `balance budget`, and `pruned`.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial, reduce

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import BY_HAND, FOUND, Score
from curation.dataset.segment import PRUNED
from curation.rules.columns import OTHER, WITHOUT_COLUMN, Column, precision
from curation.rules.matching import refused
from curation.rules.rules import Rule
from curation.rules.sampling_rules import BALANCE, COPIES, SPLIT
from pipelines.catalog.rows.sets import read_set
from pipelines.catalog.scores.by_part import as_set, clips_where
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.large_integers import clips_beyond, needs_integers
from pipelines.catalog.scores.part_scores import PartScores, digest_of
from pipelines.catalog.scores.score_columns import high_column, is_absent, low_column
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts import balance as _balance
from pipelines.catalog.verdicts import split as _split
from pipelines.catalog.verdicts.bounds import Bound, judged_score, latest_answer, masked_clips, masked_score, remembered
from pipelines.catalog.verdicts.copies import COPY_OF_REMOVED, DEDUPLICATING, Contest, contest_of, worse_copies
from pipelines.catalog.verdicts.holders import Reason, columns_read, passing_clips

KEPT_BY_HAND, DROPPED_BY_HAND = "kept by hand", "dropped by hand"
OCCASIONAL = (
    *(KEPT_BY_HAND, DROPPED_BY_HAND, PRUNED),
    *(f"{COPIES} worse", f"{SPLIT} duplicate", f"{BALANCE} per_source", f"{BALANCE} by", f"{BALANCE} budget"),
)
"""Reasons that `reasons` lists only while a clip has them."""
LAST_FILTERS = (COPIES, SPLIT, BALANCE, PRUNED)
"""The filters that look at what all others leave."""


def reasons(scores: Snapshot, bounds: Sequence[Bound]) -> list[Reason]:
    """Every way in which a clip can fail these bounds: by hand, then gates, then the rules in their order."""
    found = first_reasons(scores, bounds)
    for text, name, where in remembered(scores, "last reasons", bounds, partial(_last, scores, bounds, found[:])):
        found.append(Reason(text, name, unscored=False, drops=True, bit=len(found), column="place", test=where))
    return found


def first_reasons(scores: Snapshot, bounds: Sequence[Bound]) -> list[Reason]:
    """Return the `reasons` without those of `LAST_FILTERS`."""
    found: list[Reason] = []

    def add(text_: str, filter_: str, column: str, test: Callable[[np.ndarray], np.ndarray]) -> None:
        found.append(Reason(text_, filter_, unscored=False, drops=True, bit=len(found), column=column, test=test))

    for rule in (bound.rule for bound in bounds if bound.rule.score == BY_HAND.name):
        for text, clip_ids, drops in ((DROPPED_BY_HAND, rule.drop, True), (KEPT_BY_HAND, rule.keep, False)):
            if clip_ids:
                test = with_ids(scores, clip_ids)
                found.append(Reason(text, BY_HAND.name, False, drops, bit=len(found), column="place", test=test))
    for number, gate in enumerate(scores.gates, start=1):
        add(f"gate:{gate}", f"gate:{gate}", "gate", partial(np.equal, number))
    masked = masked_clips(scores, bounds)
    for bound in bounds:
        name, score = bound.rule.score, judged_score(scores, bound.rule.score, bound.crop)
        if score is FOUND:
            add(f"{name} label", name, "place", _outside_sets(scores, bound.rule))
        if name in WITHOUT_COLUMN:
            continue
        for word, column, breaks in _tests(scores, score, bound.rule, bound.low, bound.high):
            add(f"{name} {word}", name, column, breaks)
            if masked and (twin := masked_score(scores, name)):
                masked_column = (low_column if word == "below" else high_column)(twin, bound.rule.frames)
                found[-1] = replace(found[-1], masked=masked.judged_by(twin), masked_column=masked_column)
        if bound.unscored:
            drops, low = bound.rule.on_error == "drop", low_column(score, bound.rule.frames)
            found.append(Reason(f"{name} unscored", name, True, drops, bit=len(found), column=low, test=is_absent))
    return found


def _outside_sets(scores: Snapshot, rule: Rule) -> ClipSet:
    """Return the clips that a rule on `found` drops."""

    def members(sets: Sequence[str]) -> ClipSet:
        ids = pa.concat_arrays(read_set(scores.dataset, name, scores.edits) for name in sets)
        return latest_answer(scores, FOUND.name, digest_of(ids), partial(with_ids, scores, ids))

    outside = ClipSet(scores.clips) if rule.labels is None else ~members(rule.labels)
    return outside if rule.not_labels is None else outside | members(rule.not_labels)


def _tests(
    scores: Snapshot, score: Score, rule: Rule, low: float | None, high: float | None
) -> Iterator[tuple[str, str, Callable[[np.ndarray], np.ndarray]]]:
    """Each way to break a rule with these bounds: its word, the column that it looks at, and which values break it."""
    for side, bound, column_of, breaks in (
        ("below", low, low_column, np.greater),
        ("above", high, high_column, np.less),
    ):
        if bound is not None and needs_integers(score, bound):
            yield side, "place", clips_beyond(scores, score.name, side, int(bound))
        elif bound is not None:
            yield side, column_of(score, rule.frames), partial(breaks, precision(score)(bound))
    if score.kind != "label":
        return
    labels = scores.labels[score.name]
    if isinstance(score, Column) and OTHER in labels:
        scan = partial(clips_where, scores, _refused, score.name, rule, step=f"matching {score.name}")
        if found := latest_answer(scores, ("matching", score.name), rule, scan):
            yield "label", "place", found
    elif listed := np.count_nonzero(table := refused(rule, pa.array([None, *labels], pa.string()))):
        test = partial(_is_among, np.flatnonzero(table).tolist()) if listed <= 8 else partial(np.take, table)
        yield "label", score.name, test


def passing_and_breaking(scores: Snapshot, score: Score, rule: Rule) -> tuple[ClipSet, ClipSet]:
    """Return which clips pass a rule without percentages, and which break it. One without a value does neither.

    These are a decision's own tests, without its gates and manual choices. `score` is what the rule reads; a label
    must have been read.
    """
    tests = [("unscored", low_column(score, rule.frames), is_absent), *_tests(scores, score, rule, rule.min, rule.max)]
    found = [Reason(word, score.name, False, True, bit, column, test) for bit, (word, column, test) in enumerate(tests)]
    parts = list(scores.map(_absent_and_broken, found, step=f"filtering by {rule.score}", columns=columns_read(found)))
    absent, broken = (ClipSet.joined(scores.part_starts, bits) for bits in zip(*parts, strict=True))
    return ~(absent | broken), broken


def _absent_and_broken(part: PartScores, found: Sequence[Reason]) -> tuple[np.ndarray, np.ndarray]:
    absent, *broken = (ClipSet.of(reason.holds(part, slice(None))) for reason in found)
    return absent.bits, ClipSet.any_of(part.clips, broken).bits


def _last(scores: Snapshot, bounds: Sequence[Bound], found: Sequence[Reason]) -> list[tuple[str, str, ClipSet]]:
    """Text, filter and clips of the reasons that look at what `found` leaves."""
    of = {bound.rule.score: bound for bound in bounds}
    pruned = pruned_clips(scores)
    tagged = scores.edits.tagged(COPY_OF_REMOVED) if of.keys() & DEDUPLICATING else ()
    if not (pruned or len(tagged) or of.keys() & {COPIES, BALANCE, SPLIT}):
        return []
    within = None if not bounds or bounds[0].within is None else as_set(scores, bounds[0].within)
    passing = passing_clips(scores, found)
    manual = _kept_by_hand(scores, bounds)
    last: list[tuple[str, str, ClipSet]] = []

    def drop(text: str, name: str, where: ClipSet) -> None:
        nonlocal passing
        if hit := where & passing:
            last.append((text, name, hit))
            passing -= hit

    gone = pruned - manual
    leaks = _leaks(scores, bounds)
    worse = ClipSet(scores.clips)
    if COPIES in of:
        competing = _competing(scores, bounds)
        worse = worse_copies(scores, competing, of[COPIES].crop)
        if leaks and not of[SPLIT].rule.all_duplicates:  # a copy that is dropped must not displace that in training
            worse = (worse & leaks) | worse_copies(scores, competing - leaks, of[COPIES].crop)
    if len(tagged):
        worse |= with_ids(scores, tagged)
    drop(f"{COPIES} worse", COPIES, worse - manual)
    drop(f"{SPLIT} duplicate", SPLIT, leaks)
    if BALANCE in of and (balance := of[BALANCE].rule.balance):
        drawn = passing if within is None else passing & within
        for limit, where in _balance.dropped(scores, balance, drawn, manual, gone).items():
            drop(f"{BALANCE} {limit}", BALANCE, where)
    drop(PRUNED, PRUNED, gone)
    return last


def _kept_by_hand(scores: Snapshot, bounds: Sequence[Bound]) -> ClipSet:
    return with_ids(scores, [clip_id for bound in bounds for clip_id in bound.rule.keep])


def _competing(scores: Snapshot, bounds: Sequence[Bound]) -> ClipSet:
    """Return the clips that pass the filters. With `copies`, to drop a clip manually must not bring its copy in."""

    def find() -> ClipSet:
        found = first_reasons(scores, bounds)
        if any(bound.rule.score == COPIES for bound in bounds):
            found = [reason for reason in found if reason.filter != BY_HAND.name]
        clips = passing_clips(scores, found) - (pruned_clips(scores) - _kept_by_hand(scores, bounds))
        return clips if bounds[0].within is None else clips & as_set(scores, bounds[0].within)

    return remembered(scores, "competing", bounds, find)


def eligible_clips(scores: Snapshot, bounds: Sequence[Bound]) -> ClipSet | None:
    """Return the clips for which a split drops their near-duplicates in validation; None with `duplicates: all`."""
    if any(bound.rule.all_duplicates for bound in bounds):
        return None
    return _competing(scores, bounds) | _kept_by_hand(scores, bounds)


def _leaks(scores: Snapshot, bounds: Sequence[Bound]) -> ClipSet:
    """Return the clips that a split drops, unless another filter does."""
    if (split := _split.split_of(bound.rule for bound in bounds)) and split.fraction:
        return _split.leaking(scores, split, eligible_clips(scores, bounds)) - _kept_by_hand(scores, bounds)
    return ClipSet(scores.clips)


def pruned_clips(scores: Snapshot) -> ClipSet:
    """Return the clips whose media `prune` has deleted."""
    found: ClipSet = scores.once(PRUNED, lambda: clips_where(scores, _is_pruned, step="finding pruned clips"))
    return found


def copy_contest(scores: Snapshot, bounds: Sequence[Bound], place: int) -> Contest | None:
    """Say why the rule `copies` prefers a clip to its copy, or the copy to it. Return None if it does neither."""
    bound = next((each for each in bounds if each.rule.score == COPIES), None)
    if bound is None:
        return None
    competing, leaks = _competing(scores, bounds), _leaks(scores, bounds)
    if any(each.rule.all_duplicates for each in bounds):
        return contest_of(scores, competing, bound.crop, place)
    if not leaks.has(np.array([place]))[0]:
        return contest_of(scores, competing - leaks, bound.crop, place)
    contest = contest_of(scores, competing, bound.crop, place)
    return contest if contest and contest.loser == place else None


def _is_pruned(part: PartScores) -> np.ndarray:
    return np.asarray(pc.equal(part.stored(["media_file"])["media_file"], PRUNED).fill_null(False), bool)


def _is_among(codes: list[int], values: np.ndarray) -> np.ndarray:
    """For a few codes, faster than a look-up table."""
    return np.asarray(reduce(np.logical_or, (values == code for code in codes)))


def _refused(part: PartScores, name: str, rule: Rule) -> np.ndarray:
    return refused(rule, part.read([name])[name])

"""Why clips fail: each way in which a set of bounds can drop a clip, and which of them hold for every clip.

Reasons are `SCORE below`, `SCORE above`, `SCORE label`, `SCORE unscored`, `gate:NAME` and `dropped by hand`. A clip
stopped by a gate has that one reason only: the later scores were never asked for. A clip that a person has chosen has
that choice only, `kept by hand` being one that drops nothing.

Four kinds come last, and hold only for clips that nothing before them drops: `copies worse`,
`validation_split duplicate`, `balance per_source`, `balance by` or `balance budget`, and `pruned`.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial, reduce
from typing import Any, NamedTuple, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import MANUAL_CROP
from curation.clips.mask import MASKED_FROM
from curation.dataset.schema import BY_HAND, FOUND, Score
from curation.dataset.segment import PRUNED
from curation.rules.columns import OTHER, UNCROPPED, WITHOUT_COLUMN, Column, precision
from curation.rules.matching import refused
from curation.rules.repairs import MAX_OF_FACE, OVERLAYS
from curation.rules.rules import Rule, Rules
from curation.rules.sampling_rules import BALANCE, COPIES, SPLIT
from pipelines.catalog.rows.sets import read_set
from pipelines.catalog.scores.by_part import as_set, clips_where
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.large_integers import clips_beyond, needs_integers
from pipelines.catalog.scores.part_scores import PartScores, digest_of, score_of
from pipelines.catalog.scores.score_columns import high_column, is_absent, low_column
from pipelines.catalog.scores.snapshot import Snapshot, at_places
from pipelines.catalog.verdicts import balance as _balance
from pipelines.catalog.verdicts import split as _split
from pipelines.catalog.verdicts.copies import COPY_OF_REMOVED, DEDUPLICATING, Contest, contest_of, worse_copies

_T = TypeVar("_T")
KEPT_BY_HAND, DROPPED_BY_HAND = "kept by hand", "dropped by hand"
OCCASIONAL = (
    *(KEPT_BY_HAND, DROPPED_BY_HAND, PRUNED),
    *(f"{COPIES} worse", f"{SPLIT} duplicate", f"{BALANCE} per_source", f"{BALANCE} by", f"{BALANCE} budget"),
)
"""Reasons that `reasons` lists only while a clip has them."""
LAST_FILTERS = (COPIES, SPLIT, BALANCE, PRUNED)
"""The filters that look at what all others leave."""
_REMEMBERED = 4  # answers to one question, as several people may be looking at different bounds


@dataclass(frozen=True)
class Bound:
    """A rule with its shares resolved: inclusive absolute bounds, exactly as they are compared (float32)."""

    rule: Rule
    low: float | None
    high: float | None
    scored: int
    unscored: int
    crop: bool = False  # of a decision with `crop: auto`
    within: ClipSet | np.ndarray | None = field(default=None, compare=False, repr=False)  # see `resolve`
    among: Rules | None = None  # the decision's `Rules.among`
    ranked: int | None = field(default=None, compare=False)  # with `among`, the clips that its percentages are of

    def resolved(self) -> dict[str, Any]:
        """The absolute rule, in the form in which it could be written by hand."""
        data: dict[str, Any] = {}
        if self.low is not None:
            data["min"] = self.low
        if self.high is not None:
            data["max"] = self.high
        return data | {key: listed for key, listed in self.rule.as_data().items() if isinstance(listed, list)}


def judged_score(scores: Snapshot, name: str, crop: bool) -> Score:
    """What a rule on `name` reads: with `crop: auto` its value inside the clean rectangle, where that is measured."""
    plain, twin = scores.score(name), f"{name}.cropped"
    if crop and any(each.name == twin for each in scores.filterable):
        score = scores.score(twin)
        if scores.measured[twin].scored:
            return score
    return plain


def read_for(scores: Snapshot, names: Sequence[str], crop: bool) -> None:
    """Announce what rules on these names will ask `scores` for."""
    scores.read([*names, *(f"{name}.cropped" for name in names if crop)])


def crop_limit(bounds: Sequence[Bound]) -> float | None:
    """The largest `crop_loss` that these bounds allow; None without `crop: auto`."""
    bound = next((each for each in bounds if each.crop and each.rule.score == "crop_loss"), None)
    return None if bound is None else 1.0 if bound.high is None else bound.high


def has_masks(bounds: Sequence[Bound]) -> bool:
    """Whether these bounds say `overlays: mask`."""
    return any(bound.rule.score == OVERLAYS for bound in bounds)


class Masked(NamedTuple):
    """The clips that rules judge by what is outside their masks, and those of them that lose only their bars."""

    clips: ClipSet
    uncropped: ClipSet

    def judged_by(self, twin: Score) -> ClipSet:
        """The clips of which a rule reads this `masked_score`."""
        return self.uncropped if twin in UNCROPPED else self.clips


def masked_score(scores: Snapshot, name: str) -> Score | None:
    """What a rule on `name` reads of a masked clip; None if that is what it reads of the others."""
    return scores.score(f"{name}.masked") if f"{name}.masked" in scores.by_name else None


def masked_clips(scores: Snapshot, bounds: Sequence[Bound]) -> Masked | None:
    """None without `overlays: mask`."""
    area, limit = next((each.rule.mask for each in bounds if each.rule.score == OVERLAYS), None), crop_limit(bounds)
    if area is None or limit is None:
        return None

    def find() -> Masked:
        columns = ["crop_loss.cropped", "overlay_left", MANUAL_CROP[0], "mask_area", "mask_on_face"]
        scores.read(columns)
        where = partial(clips_where, scores, step="finding clips to mask", columns=columns)
        clips = where(_is_masked, limit, float(area))
        return Masked(clips, clips & where(_is_over, limit))

    return latest_answer(scores, OVERLAYS, (limit, float(area)), find)


def _values(part: PartScores, name: str) -> np.ndarray:
    return part.column(part.score(name).name)


def _is_over(part: PartScores, limit: float) -> np.ndarray:
    return np.asarray(_values(part, "crop_loss.cropped") > np.float32(limit))


def _is_masked(part: PartScores, limit: float, max_area: float) -> np.ndarray:
    is_left = _is_over(part, limit) | (_values(part, "overlay_left") >= MASKED_FROM)
    is_left |= ~np.isnan(_values(part, MANUAL_CROP[0]))  # then `mask_area` is that inside the crop
    area, on_face = _values(part, "mask_area"), _values(part, "mask_on_face")
    return np.asarray(is_left & (area > 0) & (area <= max_area) & (on_face <= MAX_OF_FACE))


def choices(bounds: Sequence[Bound]) -> dict[str, str]:
    """What a person has chosen, `keep` or `drop`, by clip id."""
    found: dict[str, str] = {}
    for bound in bounds:
        found |= dict.fromkeys(bound.rule.keep, "keep") | dict.fromkeys(bound.rule.drop, "drop")
    return found


@dataclass(frozen=True)
class Reason:
    """One way in which a clip can fail, and the bit of the mask that says whether it did."""

    text: str  # as stored in decisions/NAME.parquet
    filter: str  # the score or gate that it belongs to
    unscored: bool
    drops: bool
    bit: int
    column: str  # what `test` looks at: a value column, `gate` or `place`
    test: Callable[[np.ndarray], np.ndarray]  # which values of a piece of that column fail
    masked: ClipSet | None = None  # the clips for which `test` looks at `masked_column`, if they have a value there
    masked_column: str = ""

    def holds(self, scores: PartScores, rows: slice | np.ndarray) -> np.ndarray:
        """Which of these clips have this reason."""
        if isinstance(self.test, ClipSet):
            return np.asarray(self.test.where[rows])
        values = scores.column(self.column)[rows]
        if self.masked is not None:
            outside = scores.column(self.masked_column)[rows]
            values = np.where(self.masked.where[rows] & ~np.isnan(outside), outside, values)
        return self.test(values)

    def of_part(self, rows: slice) -> "Reason":
        """The same reason for the part with these rows."""
        if self.masked is not None:
            return replace(self, masked=self.masked.of_part(rows))
        return replace(self, test=self.test.of_part(rows)) if isinstance(self.test, ClipSet) else self


def columns_read(found: Sequence[Reason]) -> list[str]:
    """The value columns that `masks` reads."""
    columns = (column for reason in found for column in (reason.column, reason.masked_column))
    return [column for column in columns if column not in ("gate", "place", "")]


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


def remembered(scores: Snapshot, question: str, bounds: Sequence[Bound], answer: Callable[[], _T]) -> _T:
    """The answer, kept for the latest bounds: a page or a report asks several questions about the same ones."""
    if any(bound.within is not None or bound.rule.score == FOUND.name for bound in bounds):
        return answer()  # a set of clips can change under its name
    return latest_answer(scores, question, (*bounds, digest_of(scores.edits.tagged(COPY_OF_REMOVED))), answer)


def latest_answer(scores: Snapshot, question: Hashable, key: Hashable, answer: Callable[[], _T]) -> _T:
    """Return the answer, which is kept for the latest few keys."""
    memo: dict[Hashable, _T] = scores.once(question, dict)
    with suppress(KeyError):
        return memo[key]
    found = memo[key] = answer()
    for oldest in list(memo)[:-_REMEMBERED]:
        memo.pop(oldest, None)
    return found


def _last(scores: Snapshot, bounds: Sequence[Bound], found: Sequence[Reason]) -> list[tuple[str, str, ClipSet]]:
    """Text, filter and clips of the reasons that look at what `found` leaves."""
    of = {bound.rule.score: bound for bound in bounds}
    pruned = pruned_clips(scores)
    tagged = scores.edits.tagged(COPY_OF_REMOVED) if of.keys() & DEDUPLICATING else ()
    if not (pruned or len(tagged) or of.keys() & {COPIES, BALANCE, SPLIT}):
        return []
    within = None if not bounds or bounds[0].within is None else as_set(scores, bounds[0].within)
    passing = _passing(scores, found)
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
        clips = _passing(scores, found) - (pruned_clips(scores) - _kept_by_hand(scores, bounds))
        return clips if bounds[0].within is None else clips & as_set(scores, bounds[0].within)

    return remembered(scores, "competing", bounds, find)


def eligible_clips(scores: Snapshot, bounds: Sequence[Bound]) -> ClipSet | None:
    """Return the clips for which a split drops their near-duplicates in validation; None with `duplicates: all`."""
    if any(bound.rule.all_duplicates for bound in bounds):
        return None
    return _competing(scores, bounds) | _kept_by_hand(scores, bounds)


def _leaks(scores: Snapshot, bounds: Sequence[Bound]) -> ClipSet:
    """Return the clips that a split drops, unless another filter does."""
    if fraction := next((bound.rule.fraction for bound in bounds if bound.rule.score == SPLIT), None):
        return _split.leaking(scores, fraction, eligible_clips(scores, bounds)) - _kept_by_hand(scores, bounds)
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


def _passing(scores: Snapshot, found: Sequence[Reason]) -> ClipSet:
    bits = scores.map(_passing_in, list(found), step="filtering", columns=columns_read(found))
    return ClipSet.joined(scores.part_starts, bits)


def _passing_in(part: PartScores, found: Sequence[Reason]) -> np.ndarray:
    return part.reused(_kept_bits, occurring(found))


def _kept_bits(part: PartScores, found: Sequence[Reason]) -> np.ndarray:
    dropping = (clips for reason, clips in zip(found, holders(part, found), strict=True) if reason.drops)
    return (~ClipSet.any_of(part.clips, dropping)).bits


def occurring(found: Sequence[Reason]) -> list[Reason]:
    """Return a part's reasons without those that list none of its clips, and with their bits numbered anew.

    A result that is kept for these stays valid when somebody drops a clip of another part.
    """
    there = [reason for reason in found if not isinstance(reason.test, ClipSet) or reason.test]
    return [replace(reason, bit=bit) for bit, reason in enumerate(there)]


def keeps_of(found: Sequence[Reason], made: np.ndarray) -> np.ndarray:
    """Which of these masks have no reason that drops a clip."""
    return np.asarray((made & made.dtype.type(sum(1 << reason.bit for reason in found if reason.drops))) == 0)


def _is_among(codes: list[int], values: np.ndarray) -> np.ndarray:
    """For a few codes, faster than a look-up table."""
    return np.asarray(reduce(np.logical_or, (values == code for code in codes)))


def _refused(part: PartScores, name: str, rule: Rule) -> np.ndarray:
    return refused(rule, part.read([name])[name])


def _rank(reason: Reason) -> int:
    """Of the reasons that hold for a clip only those of the lowest rank count: a person's choice, then gates."""
    return 0 if reason.filter == BY_HAND.name else 1 if reason.filter.startswith("gate:") else 2


def held(part: PartScores, found: Sequence[Reason]) -> list[ClipSet]:
    """Return for each reason the clips that fail its test, also where a manual choice or a gate overrides that.

    The bits of each comparison are kept. So after one threshold has moved, only that one's column is read.
    """
    compared = [reason for reason in found if not isinstance(reason.test, ClipSet)]

    def compare(missing: list[int]) -> list[np.ndarray]:
        new = [compared[number] for number in missing]
        part.read_ahead(score_of(part.by_name, column) for column in columns_read(new))
        return [np.packbits(reason.holds(part, slice(None))) for reason in new]

    keys = [_test_key(part, reason) for reason in compared]
    bits = iter(part.results.each(("comparisons",), keys, compare))
    return [reason.test if isinstance(reason.test, ClipSet) else ClipSet(part.clips, next(bits)) for reason in found]


def _test_key(part: PartScores, reason: Reason) -> str:
    codes = part.gates if reason.column == "gate" else part.labels.get(reason.column)
    return digest_of(reason.column, reason.test, reason.masked, reason.masked_column, codes)


def holders(part: PartScores, found: Sequence[Reason]) -> list[ClipSet]:
    """Return for each reason the clips that have it.

    A clip that a person has chosen has only that choice, and of the others one that a gate stopped only the gate.
    """
    failing = list(zip(found, held(part, found), strict=True))
    chosen = ClipSet.any_of(part.clips, (clips for reason, clips in failing if _rank(reason) == 0))
    stopped = ClipSet.any_of(part.clips, (clips for reason, clips in failing if _rank(reason) == 1))
    overridden_by_rank = (ClipSet(part.clips), chosen, chosen | stopped)
    return [clips - overridden_by_rank[_rank(reason)] for reason, clips in failing]


def masks(scores: PartScores, found: Sequence[Reason]) -> np.ndarray:
    """Per clip a whole number whose bits are those of the reasons that it has (see `holders`): unsigned (clips,).

    Beyond 64 reasons the numbers are Python's own, which is much slower.
    """
    planes: dict[int, np.ndarray] = {}  # eight bits at a time, in bytes: most of the work is done on those
    for reason, clips in zip(found, holders(scores, found), strict=True):
        if clips:
            byte, bit = divmod(reason.bit, 8)
            plane = planes.setdefault(byte, np.zeros(scores.clips, np.uint8))
            plane |= clips.where.view(np.uint8) * np.uint8(1 << bit)  # NumPy vectorises this, but not a shift of bytes
    kind = np.min_scalar_type((1 << max((reason.bit for reason in found), default=0) + 1) - 1)
    made = np.zeros(scores.clips, kind)
    for byte, plane in planes.items():
        if kind.hasobject:
            made |= plane.astype(object) << 8 * byte
        else:
            made.view(np.uint8).reshape(-1, kind.itemsize)[:, byte] = plane
    return made


def clips_with(scores: Snapshot, found: Sequence[Reason], any_of: Sequence[Reason]) -> ClipSet:
    """Return the clips that have one of the reasons `any_of`, which are some of `found`."""
    asked = (list(found), {reason.bit for reason in any_of})
    bits = scores.map(_with_any, *asked, step="filtering by verdict", columns=columns_read(found))
    return ClipSet.joined(scores.part_starts, bits)


def _with_any(part: PartScores, found: Sequence[Reason], bits: set[int]) -> np.ndarray:
    return holders_of_any(part, found, bits).bits


def holders_of_any(part: PartScores, found: Sequence[Reason], bits: set[int]) -> ClipSet:
    """Return the clips of a part that have a reason with one of these bits."""
    wanted = (clips for reason, clips in zip(found, holders(part, found), strict=True) if reason.bit in bits)
    return ClipSet.any_of(part.clips, wanted)


def overridden(scores: Snapshot, found: Sequence[Reason], places: Sequence[int]) -> list[list[str]]:
    """Return the filters and gates that would drop each of these clips without its manual choice."""
    return why(scores, [reason for reason in found if reason.filter != BY_HAND.name], places)


def why(scores: Snapshot, found: Sequence[Reason], places: Sequence[int]) -> list[list[str]]:
    """The reasons that drop each of these clips, by their places in `scores`; an empty list for one that is kept."""
    if not len(places):
        return []
    wanted = np.asarray(places, np.int64)
    table = at_places(scores, wanted, _why, list(found), step="reading verdicts", columns=columns_read(found))
    return list(table["reasons"].to_pylist())


def _why(part: PartScores, rows: np.ndarray, found: Sequence[Reason]) -> pa.Table:
    texts: list[list[str]] = [[] for _ in rows]
    for reason, clips in zip(found, holders(part, found), strict=True):
        if reason.drops:
            for number in np.flatnonzero(clips.has(rows)):
                texts[number].append(reason.text)
    return pa.table({"reasons": pa.array(texts, pa.list_(pa.string()))})

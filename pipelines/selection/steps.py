"""A selection as a recipe: steps of plain data, each of which narrows or orders the clips before it.

A recipe names no row, so it can be pickled, and evaluated again when the dataset has changed.
"""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, ClassVar, NamedTuple, Protocol

import numpy as np
import pyarrow as pa

from curation.dataset.schema import BY_HAND, FOUND
from curation.rules.choices import choices_of, with_changes
from curation.rules.presets import stricter
from curation.rules.repairs import limit_of
from curation.rules.rules import Rule, Rules, parse_rules
from curation.rules.sampling_rules import SPLIT
from pipelines.catalog.decisions.files import bounds_of, read_decision, record_and_parts
from pipelines.catalog.queries import clip_columns
from pipelines.catalog.queries.clip_list import ClipList, SortKey
from pipelines.catalog.queries.saved_verdicts import kept_clips
from pipelines.catalog.scores.by_part import clips_where, select_clips
from pipelines.catalog.scores.clip_ids import places_of_ids, with_ids
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.bounds import crop_limit
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.verdicts.outcome import judge
from pipelines.catalog.verdicts.split import SPLITS, VALIDATION, held_out, split_of
from pipelines.choices.writes import write_set
from pipelines.search.find import finder_of
from pipelines.selection import listing

_TABLE_ROWS = 1 << 17  # of one of `tables`: a file's


class Selected(NamedTuple):
    """What a recipe gives on one snapshot."""

    clips: ClipList
    rules: Rules  # what selects them, as far as one set of rules can say it
    record: dict[str, Any] | None = None  # of the saved decision whose clips they are
    answer: listing.Answer | None = None  # of the last step, if that is a query

    def crop_limit(self, snapshot: Snapshot) -> float | None:
        """Return the largest `crop_loss` with which its clips are cropped; None without `crop: auto`."""
        if self.record:
            return limit_of(self.record)
        if not self.rules.crop:
            return None
        rule = next(rule for rule in self.rules.rules if rule.score == "crop_loss")
        return crop_limit(resolve(snapshot, Rules((rule,), crop=True)))

    def reader(
        self, snapshot: Snapshot, columns: Sequence[str] | None, stored: bool
    ) -> Callable[[np.ndarray], pa.Table]:
        """Return what gives these columns of the clips at some places. Raises KeyError."""
        wanted = clip_columns.checked(snapshot, columns)
        if stored:
            return partial(clip_columns.table, snapshot, wanted=wanted)
        return partial(clip_columns.delivered_table, snapshot, wanted=wanted, limit=self.crop_limit(snapshot))

    def tables(self, snapshot: Snapshot, columns: Sequence[str] | None, stored: bool) -> Iterator[pa.Table]:
        """Return these columns of its clips, one table after the other. Raises KeyError."""
        return map(self.reader(snapshot, columns, stored), self.clips.batches(_TABLE_ROWS))


class Step(Protocol):
    reads: ClassVar[tuple[str, ...]]
    """The folders, besides the tables, whose changes can change its result."""

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected: ...


def everything(snapshot: Snapshot) -> Selected:
    """What the first step starts from."""
    return Selected(ClipList(snapshot), Rules())


@dataclass(frozen=True)
class Filter:
    """The clips that pass rules. Percentages and `balance` refer to the clips before it."""

    rules: Rules
    reads: ClassVar[tuple[str, ...]] = ("sets", "edits")

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        clips = before.clips
        within = clips.clips if len(clips) < snapshot.clips else None
        bounds = resolve(snapshot, self._after(before.rules), within=within)
        clips = clips.among(judge(snapshot, bounds).kept)
        fixed = [replace(b.rule, min=b.low, max=b.high, drop_lowest=None, drop_highest=None) for b in bounds]
        added = ([bound.rule for bound in bounds] if within is None else fixed)[: len(self.rules.rules)]
        merged = {rule.score: rule for rule in before.rules.rules}
        for rule in added:
            earlier = merged.get(rule.score)
            is_number = earlier and (earlier.min, earlier.max) != (None, None)
            merged[rule.score] = stricter(earlier, rule) if earlier and is_number else rule
        among = self.rules.among if within is None else before.rules.among
        return Selected(clips, Rules(tuple(merged.values()), before.rules.crop or self.rules.crop, among))

    def _after(self, before: Rules) -> Rules:
        """Rules that follow a filter with `crop: auto` judge the cropped clips too."""
        asked = self.rules
        if not before.crop or any(rule.score == "crop_loss" for rule in asked.rules):
            return replace(asked, crop=asked.crop or before.crop)
        no_limit = Rule("crop_loss", on_error="keep")  # it is applied already
        return replace(asked, rules=(*asked.rules, no_limit), crop=True)


@dataclass(frozen=True)
class Decision:
    """The clips that a saved decision keeps."""

    name: str
    reads: ClassVar[tuple[str, ...]] = ("decisions",)

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        record, saved = record_and_parts(snapshot.dataset, self.name)
        kept = kept_clips(snapshot, saved)
        clips = before.clips.among(kept)
        is_whole = len(clips) == len(kept)
        return Selected(clips, parse_rules(record, scores=snapshot.filterable), record if is_whole else None)


@dataclass(frozen=True)
class AllStored:
    """The same clips. It says that they are not to be narrowed to the job's decision when they are saved."""

    reads: ClassVar[tuple[str, ...]] = ()

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        return before


@dataclass(frozen=True)
class Split:
    """The `train` or the `validation` clips."""

    name: str
    reads: ClassVar[tuple[str, ...]] = ()

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        split = split_of(before.rules.rules)
        if self.name not in SPLITS:
            raise ValueError(f"no split is called {self.name!r}; there are: {', '.join(SPLITS)}")
        if split is None:
            raise ValueError('no splits here; add them with .filter({"validation_split": {"fraction": "5%"}})')
        validation = clips_where(snapshot, held_out, split, step="splitting")
        clips = before.clips.among(validation if self.name == VALIDATION else ~validation)
        return Selected(clips, before.rules.without(SPLIT))


@dataclass(frozen=True)
class Where:
    """The clips that answer a query. `decision` gives the verdicts, and says whether sizes are those after the crop."""

    query: listing.Query
    decision: str | None = None
    reads: ClassVar[tuple[str, ...]] = ("decisions", "sets", "edits")

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        scores, edits, clips = snapshot, snapshot.edits.refresh(), before.clips
        bounds = bounds_of(scores, read_decision(snapshot.dataset, self.decision)) if self.decision else []
        search = finder_of(snapshot).matches
        answer = listing.answer(scores, edits, bounds, self.query, search, before.rules.crop, clips.clips)
        has_order = self.query.search.strip() or self.query.sort
        return Selected(answer.clips if has_order else clips.among(answer.clips.clips), before.rules, answer=answer)


@dataclass(frozen=True)
class Sort:
    """The same clips in the order of a column, descending with `-` before it."""

    column: str
    reads: ClassVar[tuple[str, ...]] = ("edits",)

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        key = listing.sort_key(snapshot, snapshot.edits.refresh(), self.column, before.rules.crop)
        return Selected(before.clips.sorted_by(key), before.rules, before.record)


@dataclass(frozen=True)
class Only:
    """These clips, in this order, as far as they are among those before it."""

    clip_ids: pa.ChunkedArray
    reads: ClassVar[tuple[str, ...]] = ()

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        listed = ClipList.of(snapshot, _places(snapshot, self.clip_ids))
        return Selected(listed.among(before.clips.clips), before.rules)


@dataclass(frozen=True)
class First:
    """The same clips, with these first and in this order."""

    clip_ids: pa.ChunkedArray
    reads: ClassVar[tuple[str, ...]] = ()

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        key = SortKey.of_places(_places(snapshot, self.clip_ids))
        return Selected(before.clips.sorted_by(key), before.rules, before.record)


def _places(scores: Snapshot, clip_ids: pa.ChunkedArray) -> np.ndarray:
    """Return the places of those of these clips that are there, each once."""
    places = places_of_ids(scores, clip_ids)
    places = places[places >= 0]
    return places[np.sort(np.unique(places, return_index=True)[1])]


# ----------------------------------------------------------------------------------------------------------------------
# A selection as the rules of a decision.


def rules_for(snapshot: Snapshot, selected: Selected) -> Rules:
    """Rules that keep exactly these clips: their own if those do, else one on a set of ids, which is written now."""
    scores, rules, wanted = snapshot, selected.rules, selected.clips.clips
    if choices := choices_of(rules):  # a later step may have filtered out a manual keep
        places = (with_ids(scores, list(choices)) & wanted).places()
        there = set(scores.take_rows(places, ["clip_id"])["clip_id"].to_pylist())
        choices = {key: choice for key, choice in choices.items() if choice != "keep" or key in there}
        rules = with_changes(rules.without(BY_HAND.name), choices)
    passing = judge(scores, resolve(scores, rules)).kept
    gated = select_clips(scores, _is_gated, step="finding gated clips")
    if wanted and passing.is_same(wanted - (gated - passing)):
        return rules
    ids, name = _sorted_ids(snapshot, selected), name_for(snapshot, selected)
    write_set(snapshot.dataset, name, ids, [1.0] * len(ids))
    others = [rule for rule in rules.rules if rule.score in ("crop_loss", SPLIT)]
    kept = {clip_id: "keep" for clip_id in ids if choices.get(clip_id) == "keep"}
    return with_changes(Rules((Rule(FOUND.name, labels=(name,)), *others), rules.crop), kept)


def _is_gated(part: PartScores) -> np.ndarray:
    return np.asarray(part.gate_codes != 0)


def name_for(snapshot: Snapshot, selected: Selected) -> str:
    """A name that only this selection has."""
    text = repr((_sorted_ids(snapshot, selected), selected.rules.as_data()))
    return f"selection-{hashlib.sha256(text.encode()).hexdigest()[:12]}"


def _sorted_ids(snapshot: Snapshot, selected: Selected) -> list[str]:
    return sorted(snapshot.take_rows(selected.clips.clips.places(), ["clip_id"])["clip_id"].to_pylist())

"""A selection as a recipe: steps of plain data, each of which narrows or orders the clips before it.

A recipe names no row, so it can be pickled, and evaluated again when the dataset has changed.
"""

from dataclasses import dataclass, replace
from typing import Any, ClassVar, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.decide import marked, resolve
from curation.decisions.rules import Rule, Rules, parse_rules
from curation.decisions.sampling_rules import SPLIT
from curation.decisions.split import SPLITS, VALIDATION, held_out
from pipelines.catalog.decisions.files import bounds_of, open_decision, read_decision
from pipelines.catalog.queries.snapshot import Snapshot
from pipelines.catalog.search import listing
from pipelines.catalog.search.find import Found, Question, finder_of


@dataclass(frozen=True)
class Selected:
    """What a recipe gives on one snapshot."""

    places: np.ndarray  # in the selection's order
    rules: Rules  # what selects them, as far as one set of rules can say it
    record: dict[str, Any] | None = None  # of the saved decision whose clips they are
    answer: listing.Listing | None = None  # of the last step, if that is a query


class Step(Protocol):
    reads: ClassVar[tuple[str, ...]]
    """The folders, besides the tables, whose changes can change its result."""

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected: ...


def everything(snapshot: Snapshot) -> Selected:
    """What the first step starts from."""
    return Selected(np.arange(snapshot.scores.clips), Rules())


@dataclass(frozen=True)
class Filter:
    """The clips that pass rules. Percentages and `balance` refer to the clips before it."""

    rules: Rules
    reads: ClassVar[tuple[str, ...]] = ("sets", "edits")

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        scores, places = snapshot.scores, before.places
        within = places if len(places) < scores.clips else None
        bounds = resolve(scores, self._after(before.rules), within=within)
        with marked(scores, bounds) as marks:
            places = places[marks.keeps[places]]
        fixed = [replace(b.rule, min=b.low, max=b.high, drop_lowest=None, drop_highest=None) for b in bounds]
        added = ([bound.rule for bound in bounds] if within is None else fixed)[: len(self.rules.rules)]
        merged = {rule.score: rule for rule in (*before.rules.rules, *added)}
        return Selected(places, Rules(tuple(merged.values()), before.rules.crop or self.rules.crop))

    def _after(self, before: Rules) -> Rules:
        """Rules that follow a filter with `crop: auto` judge the cropped clips too."""
        asked = self.rules
        if not before.crop or any(rule.score == "crop_loss" for rule in asked.rules):
            return Rules(asked.rules, asked.crop or before.crop)
        return Rules((*asked.rules, Rule("crop_loss", on_error="keep")), crop=True)  # its limit is applied already


@dataclass(frozen=True)
class Decision:
    """The clips that a saved decision keeps."""

    name: str
    reads: ClassVar[tuple[str, ...]] = ("decisions",)

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        scores = snapshot.scores
        with open_decision(snapshot.dataset, self.name) as (record, file):
            schema = pa.schema([("clip_id", pa.string()), ("keep", pa.bool_())])
            rows = pa.RecordBatchReader.from_batches(schema, file.iter_batches(columns=schema.names))
            scores.con.register("saved_rows", rows)
            try:
                sql = "SELECT place FROM clips WHERE clip_id IN (SELECT clip_id FROM saved_rows WHERE keep)"
                kept = np.asarray(scores.con.execute(sql).fetchnumpy()["place"], np.int64)
            finally:
                scores.con.unregister("saved_rows")
        places = before.places[np.isin(before.places, kept)]
        is_whole = len(places) == len(kept)
        return Selected(places, parse_rules(record, scores=scores.filterable), record if is_whole else None)


@dataclass(frozen=True)
class Split:
    """The `train` or the `validation` clips."""

    name: str
    reads: ClassVar[tuple[str, ...]] = ()

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        places, rules = before.places, before.rules
        fraction = next((rule.fraction for rule in rules.rules if rule.fraction is not None), None)
        if self.name not in SPLITS:
            raise ValueError(f"no split is called {self.name!r}; there are: {', '.join(SPLITS)}")
        if fraction is None:
            raise ValueError('no splits here; add them with .filter({"validation_split": {"fraction": "5%"}})')
        others = replace(rules, rules=tuple(rule for rule in rules.rules if rule.score != SPLIT))
        return Selected(places[held_out(snapshot.scores, fraction)[places] == (self.name == VALIDATION)], others)


@dataclass(frozen=True)
class Where:
    """The clips that answer a query. `decision` gives the verdicts, and says whether sizes are those after the crop."""

    query: listing.Query
    decision: str | None = None
    reads: ClassVar[tuple[str, ...]] = ("decisions", "sets", "edits")

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        def find(question: Question, most: int) -> Found:
            return finder_of(snapshot).find(question, most)

        scores = snapshot.scores
        bounds = bounds_of(scores, read_decision(snapshot.dataset, self.decision)) if self.decision else []
        answer = listing.listed(scores, snapshot.edits.refresh(), bounds, self.query, find, before.rules.crop)
        if self.query.search.strip() or self.query.sort:
            places = answer.places[np.isin(answer.places, before.places)]
        else:
            places = before.places[np.isin(before.places, answer.places)]
        return Selected(places, before.rules, answer=answer)


@dataclass(frozen=True)
class Sort:
    """The same clips in the order of a column, descending with `-` before it."""

    column: str
    reads: ClassVar[tuple[str, ...]] = ("edits",)

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        edits = snapshot.edits.refresh()
        places = listing.ordered(snapshot.scores, edits, before.places, self.column, before.rules.crop)
        return Selected(places, before.rules, before.record)


@dataclass(frozen=True)
class Only:
    """These clips, in this order, as far as they are among those before it."""

    clip_ids: pa.ChunkedArray
    reads: ClassVar[tuple[str, ...]] = ()

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        positions = _positions(snapshot, before.places, self.clip_ids)
        listed = np.flatnonzero(positions < len(self.clip_ids))
        return Selected(before.places[listed[np.argsort(positions[listed])]], before.rules)


@dataclass(frozen=True)
class First:
    """The same clips, with these first and in this order."""

    clip_ids: pa.ChunkedArray
    reads: ClassVar[tuple[str, ...]] = ()

    def apply(self, snapshot: Snapshot, before: Selected) -> Selected:
        positions = _positions(snapshot, before.places, self.clip_ids)
        return Selected(before.places[np.argsort(positions, kind="stable")], before.rules, before.record)


def _positions(snapshot: Snapshot, places: np.ndarray, clip_ids: pa.ChunkedArray) -> np.ndarray:
    """Where each of these clips stands in a list of ids; the list's length for one that is not in it."""
    found = pc.index_in(snapshot.take(places, ["clip_id"])["clip_id"], clip_ids)
    return np.asarray(found.fill_null(len(clip_ids)), np.int64)

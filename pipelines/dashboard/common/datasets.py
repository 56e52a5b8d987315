"""The open datasets of a dashboard, and the queries that its pages run on them.

Pages name clips by their places, so a page or a request is `pinned` to one snapshot until `refresh`: under a running
job, every query would have another.
"""

import copy
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

from curation.dataset.job_inputs import public_rows, with_relative_sources
from curation.dataset.schema import BY_HAND
from curation.rules.choices import choices_of, with_changes
from curation.rules.rules import Rule, Rules, parse_rules
from curation.storage.store_cache import as_listed, forget_listings
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import bounds_of, names, outdated
from pipelines.catalog.inputs import read_job_inputs
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows.parts import is_large
from pipelines.catalog.scores.clip_ids import places_of_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_tasks import ClipsChanged
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.stamps import table_files
from pipelines.catalog.statistics import distributions
from pipelines.catalog.statistics import funnel as statistics
from pipelines.catalog.tables.tasks import Show, showing
from pipelines.catalog.transaction import finish_interrupted_removal, open_for_reading
from pipelines.catalog.verdicts import decide, estimates, examples, holders, outcome, reasons, records
from pipelines.catalog.verdicts.bounds import Bound
from pipelines.catalog.verdicts.estimates import percent_beyond
from pipelines.catalog.verdicts.outcome import Outcome
from pipelines.catalog.verdicts.reasons import LAST_FILTERS
from pipelines.choices.writes import save_set
from pipelines.report.cards import sides_of
from pipelines.report.page import sources_of
from pipelines.search.find import Finder, Found, finder_of, told

_MOST_ROWS = 1000  # of a dataset, about 10 kB each
_FOLLOWS_AFTER = 5  # times as long as it took to open, a large dataset is opened again for a running job's new clips
_RETRIES = 2  # a job replaces its small files, and then those that deduplication changes


def despite_compaction[T](work: Callable[[], T]) -> T:
    """Do the work again if a job has replaced a file that it read. It must first refresh, and be safe to repeat."""
    for _ in range(_RETRIES):
        try:
            return work()
        except ClipsChanged, FileNotFoundError:
            forget_listings()
    return work()


@dataclass
class WhatIf:
    """The answer to a change of thresholds."""

    bounds: list[Bound]
    outcome: Outcome
    funnel: dict[str, Any]
    filters: list[dict[str, Any]]
    joint: dict[str, Any]
    outdated: bool  # a recorded decision said something else of the clips, whose scores are others now
    shares: dict[str, tuple[float | None, float | None]]  # see `percent_beyond`
    is_estimate: bool = False


class Side(NamedTuple):
    """The clips on one side of a bound, nearest first; `look` says what the bound does to them: dropped or kept."""

    title: str
    look: str
    rows: list[dict[str, Any]]


class OpenDataset:
    """One dataset, ready for queries. Every method may be called from any thread, and only changes wait for each other.

    Attributes:
        lock: held by whoever changes the dataset.
    """

    def __init__(self, name: str, dataset: Dataset) -> None:
        self.name = name
        self.dataset = dataset
        self.catalog = open_catalog(dataset)
        self.lock = self.catalog.lock
        self._snapshot: Snapshot | None = None
        self._shared = self
        self._next_look_at = 0.0

    def pinned(self) -> Self:
        """Return this dataset for one page or request. Nobody else's `refresh` changes its snapshot."""
        return copy.copy(self)

    @property
    def is_open(self) -> bool:
        """Whether it has a snapshot."""
        return self._snapshot is not None

    def close(self) -> None:
        """Let go of the memory; the next query opens it again."""
        self._snapshot = None
        self.catalog.close()

    def decisions(self) -> list[str]:
        """Names of the decisions there are."""
        return names(self.dataset)

    def files(self) -> dict[str, tuple[Any, ...]]:
        """The Parquet files there are now, each with what is different once it is replaced; they change while a job
        runs."""
        return table_files(self.dataset)

    @property
    def snapshot(self) -> Snapshot:
        """The one that pages show, opened on first use. Raises DatasetError or SchemaError."""
        return self._snapshot or self.refresh()

    def refresh(self) -> Snapshot:
        """Go on to the dataset as it is now. Raises DatasetError or SchemaError."""
        return despite_compaction(self._open_latest)

    def refresh_if_unreadable(self) -> Snapshot:
        """Do that only if the snapshot's rows can no longer be read."""
        return self.snapshot if self.snapshot.is_readable() else self.refresh()

    def _open_latest(self) -> Snapshot:
        forget_listings()  # those that the pages share may be seconds old
        shared, began = self._shared, time.monotonic()
        with as_listed():
            finish_interrupted_removal(self.dataset)
            open_for_reading(self.dataset)
            snapshot = shared._snapshot
            if snapshot is None or began >= shared._next_look_at or not snapshot.is_readable():
                snapshot = self.catalog.now()
            if snapshot is not shared._snapshot:
                statistics.intake_of(snapshot.with_all_scores())  # now, while its files are there
                if snapshot.sample_stride:
                    shared._next_look_at = began + _FOLLOWS_AFTER * (time.monotonic() - began)
        self._snapshot = shared._snapshot = snapshot
        return snapshot

    def is_large(self) -> bool:
        """Whether its queries can take long."""
        return is_large(self.dataset)

    @property
    def tiles(self) -> dict[str, dict[str, Any]]:
        """By clip id, the few columns that the Browse page has read."""
        return self.snapshot.once("tiles", dict)

    def what_if(self, rules: Rules, recorded: dict[str, Any] | None = None) -> WhatIf:
        """What these rules would do, or a recorded decision does. Raises RulesError."""
        scores = self.refresh_if_unreadable()
        bounds = self.bounds(rules, recorded)
        judged = outcome.judge(scores, bounds)
        counted = estimates.Estimate(judged.outcome, outcome.trims_of(scores, bounds), judged.failing)
        return self._what_if(bounds, counted, is_outdated=recorded is not None and outdated(scores, bounds, recorded))

    def estimate(self, rules: Rules, exact: WhatIf) -> WhatIf | None:
        """Return `what_if` from a sample, given the last exact answer. Raises RulesError.

        There is none for a dataset that is counted as fast, or if more has changed than a sample can tell.
        """
        scores = self.snapshot
        if scores.sample_stride is None or exact.outcome.all[0] != scores.clips:
            return None
        if _unsampled(rules.rules, rules.crop) != _unsampled(*_rules_of(exact.bounds)):
            return None
        bounds, sample = self.bounds(rules), estimates.sample_of(scores)
        assert sample is not None
        return self._what_if(bounds, estimates.estimate(scores, sample, bounds, exact.outcome), is_estimate=True)

    def _what_if(
        self, bounds: list[Bound], counted: estimates.Estimate, *, is_outdated: bool = False, is_estimate: bool = False
    ) -> WhatIf:
        result = counted.outcome
        funnel = statistics.funnel(statistics.intake_of(self.snapshot), result, counted.trims)
        shares = percent_beyond(self.snapshot, bounds, counted, is_estimate=is_estimate)
        filters, joint = statistics.filters(result, bounds), statistics.joint(result)
        return WhatIf(bounds, result, funnel, filters, joint, is_outdated, shares, is_estimate)

    def bounds(self, rules: Rules, recorded: dict[str, Any] | None = None) -> list[Bound]:
        """The bounds of these rules, resolved on the clips of now; those of a recorded decision, as they were resolved.

        Raises RulesError; where clips are chosen by hand also DatasetError, see `_check_files`.
        """
        found = bounds_of(self.snapshot, recorded) if recorded else decide.resolve(self.snapshot, rules)
        if any(bound.rule.score == BY_HAND.name for bound in found):
            self._check_files()  # which say where the chosen clips are
        return found

    def score_summaries(self, bounds: Sequence[Bound], more: Sequence[str] = ()) -> dict[str, dict[str, Any]]:
        """`distributions.score_summaries` of all scores, on axes that do not move with the bounds;
        also of the plain columns that have a bound or are in `more`."""
        return distributions.slider_summaries(self.snapshot, bounds, more)

    def statistics(self, bounds: Sequence[Bound]) -> dict[str, Any]:
        """Everything that a report would say."""
        return statistics.statistics(self.snapshot, bounds)

    def sources(self, bounds: Sequence[Bound], most: int) -> list[dict[str, Any]]:
        """The first sources, failed ones first, with what the bounds keep of each."""
        return sources_of(self.snapshot, bounds, most)

    def rows(self, places: Iterable[int]) -> list[dict[str, Any]]:
        """`Snapshot.rows`, without the embeddings. Raises DatasetError, see `_check_files`."""
        self._check_files()
        snapshot, wanted = self.snapshot, list(places)
        known: dict[int, dict[str, Any]] = snapshot.once("rows", dict)  # a page's images ask for them again
        rows = {place: row for place in wanted if (row := known.get(place))}
        if new := set(wanted) - rows.keys():
            rows |= {row["place"]: row for row in snapshot.rows(sorted(new), embeddings=False)}
            if len(known) + len(new) > _MOST_ROWS:
                known.clear()
            known.update(rows)
        return [dict(rows[place]) for place in wanted if place in rows]

    def _check_files(self) -> None:
        """Whole rows are read from the files when they are asked for. Raises DatasetError where the files are no longer
        those of the snapshot: their rows would stand beside other clips' scores."""
        if not self.snapshot.is_readable():
            there = self.dataset.storage.exists()
            what = "has changed since this page was opened; load the page again" if there else "does not exist"
            raise DatasetError(f"{self.dataset} {what}")

    def reasons_of(self, bounds: Sequence[Bound], rows: Sequence[dict[str, Any]]) -> list[list[str]]:
        """Why each of these rows (of `rows`) would be dropped; an empty list for one that is kept."""
        return holders.why(self.snapshot, reasons.reasons(self.snapshot, bounds), [row["place"] for row in rows])

    def some(self, bounds: Sequence[Bound], which: str, most: int) -> list[dict[str, Any]]:
        """Up to `most` rows, scattered over the dataset: `all`, `kept`, or those with the reason of that name."""
        scores = self.snapshot
        judged = outcome.judge(scores, bounds)
        if which in ("all", "kept"):
            clips = judged.kept if which == "kept" else ClipSet.everything(scores.clips)
            return self.rows(examples.some_of(scores, clips, most))
        named = [reason for reason in judged.outcome.reasons if reason.text == which]
        return self.rows(examples.with_reasons(scores, judged.outcome, [named], most)[0])

    def around(self, bound: Bound, most: int) -> list[Side]:
        """The clips next to a bound, nearest first: below it, then above it; first of the lower bound, if both are."""
        return self.around_each([bound], most)[0]

    def around_each(self, bounds: Sequence[Bound], most: int) -> list[list[Side]]:
        """Return `around` for each of these bounds, whose clips are read together."""
        scores = self.snapshot
        planned = [(number, *side) for number, bound in enumerate(bounds) for side in sides_of(scores, bound)]
        places = examples.nearest(scores, [beside for *_, beside in planned], most)
        rows = {row["place"]: row for row in self.rows({place for some in places for place in some})}
        found: list[list[Side]] = [[] for _ in bounds]
        for (number, title, look, _), some in zip(planned, places, strict=True):
            found[number].append(Side(title, look, [dict(rows[place]) for place in some]))
        return found

    def write_decided(self, bounds: Sequence[Bound], extra: Sequence[str], writer: Any) -> None:
        """Give the decision's rows (`pipelines.catalog.verdicts.records.decided`) to a writer, and close it."""
        inputs = read_job_inputs(self.dataset.storage)
        try:
            for batch in records.decided(self.snapshot, bounds, extra=extra):
                writer.write_batch(with_relative_sources(public_rows(batch), inputs))
        finally:
            writer.close()

    def save(
        self, rules: Rules, name: str, began: dict[str, Any] | None = None, show: Show = lambda step, done, parts: None
    ) -> dict[str, Any]:
        """Record a decision on all clips of now. Raises RulesError, DatasetError or SchemaError.

        `began`: the saved decision that the page started from. Manual choices made elsewhere since then stay.
        """
        with self.lock, showing(show):
            return self.catalog.decide(rules, name, self.seen(began, name))

    def seen(self, began: dict[str, Any] | None, name: str) -> Rules | None:
        """Return the rules that a page has seen of this decision, given the one that it started from."""
        known = self.refresh().filterable
        return parse_rules(began, scores=known) if began and began["name"] == name else None

    def prepare_finding(self) -> None:
        """Open what searches need: a while with a million clips, in which others are answered."""
        self.finder().prepare()

    def finder(self) -> Finder:
        """Return what searches the snapshot's clips. Raises DatasetError."""
        self._check_files()
        return finder_of(self.snapshot)

    def told(self, found: Found) -> list[dict[str, Any]]:
        """What is said of the clips that were found, see `pipelines.search.find.told`. Raises DatasetError."""
        self._check_files()
        return self.snapshot.edits.refresh().overlay(told(self.snapshot, found.places))

    def save_found(
        self, found: Found, name: str, clip_ids: Sequence[str] | None = None, shown: Rules | None = None
    ) -> dict[str, Any]:
        """Save what was found as a set of clips and a decision. Returns the decision's record.

        Args:
            clip_ids: of those clips, as they were shown. After `refresh`, their places are other clips'.
            shown: the rules under which they were shown. The decision crops as those do, but has no other filter.
        """
        ids = [row["clip_id"] for row in self.told(found)] if clip_ids is None else clip_ids
        rules = save_set(self.dataset, name, ids, found.likeness)
        if shown and shown.crop:
            limit = tuple(rule for rule in shown.rules if rule.score == "crop_loss")
            manual = choices_of(shown)
            kept = {clip_id: "keep" for clip_id in ids if manual.get(clip_id) == "keep"}
            rules = with_changes(Rules(rules.rules + limit, crop=True), kept)
        return self.save(rules, name)

    def ask_sources(self, sql: str, parameters: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Return the rows of a query over `sources`."""
        return list(self.snapshot.con.execute(sql, list(parameters)).fetchall())

    def stored(self, clip_id: str, place: int | None) -> dict[str, Any] | None:
        """Enough of a clip's row to serve its media."""
        self.refresh_if_unreadable()
        return self.tiles.get(clip_id) or self.clip(clip_id, place)

    def clip(self, clip_id: str, place: int | None = None) -> dict[str, Any] | None:
        """A clip's row, found at once where `place` is right, by a search where it is not; None if there is none."""
        if place is not None:
            near = self.rows([place])
            if near and near[0]["clip_id"] == clip_id:
                return near[0]
        found = self.rows(places_of_ids(self.snapshot, [clip_id]).tolist())
        return found[0] if found else None


def _rules_of(bounds: Sequence[Bound]) -> tuple[list[Rule], bool]:
    return [bound.rule for bound in bounds], any(bound.crop for bound in bounds)


def _unsampled(rules: Iterable[Rule], crop: bool) -> tuple[set[Rule], bool]:
    """Return what an estimate must have in common with the exact answer that it starts from."""
    return {rule for rule in rules if rule.score in LAST_FILTERS}, crop

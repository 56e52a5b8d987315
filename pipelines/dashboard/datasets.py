"""The datasets that a dashboard shows. Nothing else on the machine can be named by a request.

Each is a `pipelines.catalog.clips.Clips`. Pages name clips by their places, so they stay on one snapshot of it until
`reopen`: under a running job, every request would have another. Of a huge dataset that snapshot is a sample
(`pipelines.catalog.tables.sample`); decisions are still saved on all clips.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from pathlib import PurePosixPath
from typing import Any, NamedTuple

import numpy as np

from curation.dataset.public_rows import public_rows
from curation.dataset.schema import BY_HAND
from curation.dataset.store_cache import as_listed, forget_listings
from curation.decisions import decide as decisions
from curation.decisions import distributions, reasons, statistics
from curation.decisions.choices import choices_of, with_changes
from curation.decisions.decide import Outcome
from curation.decisions.reasons import Bound, judged_score
from curation.decisions.rules import Rule, Rules, parse_rules
from curation.decisions.score_columns import over_blocks, spread
from curation.decisions.score_table import ScoreTable, high_column, low_column
from pipelines.catalog.clips import Clips
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import bounds_of, outdated
from pipelines.catalog.decisions.sets import save_set
from pipelines.catalog.queries.cache import SampledCatalog, open_catalog
from pipelines.catalog.queries.snapshot import Snapshot, table_files
from pipelines.catalog.rows.parts import Show, showing
from pipelines.catalog.search.find import Finder, Found, Question, finder_of, told
from pipelines.catalog.tables.sample import Sample
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.words import formatting
from pipelines.report.page import sources_of

_MOST_OPEN = 8  # datasets whose scores are held in memory
_PAST_THRESHOLD = 0.05  # of a histogram's axis
_MOST_ROWS = 1000  # of a dataset, about 10 kB each


@dataclass
class WhatIf:
    """The answer to a change of thresholds."""

    bounds: list[Bound]
    outcome: Outcome
    funnel: dict[str, Any]
    filters: list[dict[str, Any]]
    joint: dict[str, Any]
    outdated: bool  # a recorded decision said something else of the clips, whose scores are others now
    shares: dict[str, tuple[float | None, float | None]]  # per score: % of the scored clips below and above its bounds


class Side(NamedTuple):
    """The clips on one side of a bound, nearest first; `look` says what the bound does to them: dropped or kept."""

    title: str
    look: str
    rows: list[dict[str, Any]]


class OpenDataset:
    """One dataset, ready for questions. Every method may be called from any thread; questions wait for each other."""

    def __init__(self, name: str, dataset: Dataset, *, all_clips: bool = False) -> None:
        """`all_clips`: never show a sample."""
        self.name = name
        self.dataset = dataset
        self.clips = Clips(open_catalog(dataset))
        self.shown = self.clips.catalog if all_clips else SampledCatalog(self.clips.catalog)
        self.lock = self.clips.catalog.lock
        self._snapshot: Snapshot | None = None

    @property
    def is_open(self) -> bool:
        """Whether its scores are in memory."""
        return self._snapshot is not None

    def close(self) -> None:
        """Let go of the memory; the next question opens it again."""
        with self.lock:
            self._snapshot = None
            self.shown.close()

    def decisions(self) -> list[str]:
        """Names of the decisions there are."""
        return self.clips.decisions

    def files(self) -> dict[str, tuple[Any, ...]]:
        """The Parquet files there are now, each with what is different once it is replaced; they change while a job
        runs."""
        return table_files(self.dataset)

    @property
    def snapshot(self) -> Snapshot:
        """The one that pages show, opened on first use. Raises DatasetError or SchemaError."""
        return self._snapshot or self._advance()

    @property
    def scores(self) -> ScoreTable:
        """The snapshot's scores. Raises DatasetError or SchemaError."""
        return self.snapshot.all_scores

    @property
    def sample(self) -> Sample | None:
        """What the pages show, if that is not the whole dataset."""
        return self.snapshot.sample

    def sample_words(self) -> str:
        """The label of every page that shows a sample; empty for a whole dataset."""
        if self.sample is None:
            return ""
        shown, whole = formatting.count(self.scores.clips), formatting.count(self.sample.all_clips)
        return (
            f"Sample: {shown} of {whole} clips ({formatting.percent(self.sample.fraction)}). Counts, charts, lists and "
            "searches are of the sample. Saving a decision applies it to all clips, and counts them exactly."
        )

    def reopen(self) -> ScoreTable:
        """Go on to the dataset as it is now. Raises DatasetError or SchemaError."""
        return self._advance().all_scores

    def _advance(self) -> Snapshot:
        forget_listings()  # those that the pages share may be seconds old
        with self.lock, as_listed():
            open_for_reading(self.dataset)
            snapshot = self.shown.now()
            if snapshot is not self._snapshot:
                snapshot.all_scores.prepare()
                self._intake(snapshot)  # now, while its files are there
                self._snapshot = snapshot
            return snapshot

    @staticmethod
    def _intake(snapshot: Snapshot) -> list[dict[str, Any]]:
        return snapshot.once("intake", lambda: statistics.intake(snapshot.all_scores.con))

    @property
    def tiles(self) -> dict[str, dict[str, Any]]:
        """By clip id, the few columns that the Browse page has read."""
        return self.snapshot.once("tiles", dict)

    @property
    def audited(self) -> dict[str, dict[str, Any]]:
        """The same for the clips of audits, which have no place."""
        return self.snapshot.once("audited", dict)

    def what_if(self, rules: Rules, recorded: dict[str, Any] | None = None) -> WhatIf:
        """What these rules would do, or a recorded decision does. Raises RulesError."""
        with self.lock:
            bounds = self.bounds(rules, recorded)
            result, trims = decisions.outcome_with_trims(self.scores, bounds)
            shares = {bound.rule.score: self._shares(bound) for bound in bounds}
            old = recorded is not None and self._is_outdated(bounds, recorded)
            intake = self._intake(self.snapshot)
        found = statistics.funnel(intake, result, trims)
        filters, joint = statistics.filters(result, bounds), statistics.joint(result)
        return WhatIf(bounds, result, found, filters, joint, old, shares)

    def _is_outdated(self, bounds: Sequence[Bound], recorded: dict[str, Any]) -> bool:
        """A sample only tells that clips were added or removed, and more of them than splits and joins explain."""
        if self.sample is None:
            return outdated(self.scores, bounds, recorded)
        return bool(abs(recorded["clips"]["candidates"] - self.sample.all_clips) > len(self.snapshot.edits.corrected))

    def _shares(self, bound: Bound) -> tuple[float | None, float | None]:
        """What share of the scored clips, in percent, lies below and above a bound; a search in sorted values."""
        score, frames = judged_score(self.scores, bound.rule.score, bound.crop), bound.rule.frames
        below = above = None
        if bound.low is not None and bound.scored:
            values = self.scores.ranked(low_column(score, frames))
            below = 100 * values.below(bound.low) / values.count
        if bound.high is not None and bound.scored:
            values = self.scores.ranked(high_column(score, frames))
            above = 100 * values.above(bound.high) / values.count
        return below, above

    def bounds(self, rules: Rules, recorded: dict[str, Any] | None = None) -> list[Bound]:
        """The bounds of these rules, resolved on the clips of now; those of a recorded decision, as they were resolved.

        Raises RulesError; where clips are chosen by hand also DatasetError, see `_check_files`.
        """
        with self.lock:
            if recorded:
                found = [replace(each, rule=self._as_shown(each.rule)) for each in bounds_of(self.scores, recorded)]
            else:
                found = decisions.resolve(self.scores, replace(rules, rules=tuple(map(self._as_shown, rules.rules))))
            if any(bound.rule.score == BY_HAND.name for bound in found):
                self._check_files()  # which say where the chosen clips are
            return found

    def _as_shown(self, rule: Rule) -> Rule:
        """A sample gets its fraction of a budget, and of a number of validation videos."""
        if self.sample is None:
            return rule
        balance = rule.balance and rule.balance.scaled(self.sample.fraction)
        return replace(rule, balance=balance, videos=rule.videos and max(1, round(rule.videos * self.sample.fraction)))

    def score_summaries(self, bounds: Sequence[Bound], more: Sequence[str] = ()) -> dict[str, dict[str, Any]]:
        """`curation.decisions.distributions.score_summary` of every score, on axes that do not move with the bounds;
        also of the plain columns that have a bound or are in `more`."""
        with self.lock, decisions.marked(self.scores, bounds) as marks:
            found = {
                score.name: distributions.score_summary(self.scores, score, bounds, marks, fixed_axis=True)
                for score in distributions.described_scores(self.scores, bounds, more)
            }
            for bound in bounds:
                summary = found.get(bound.rule.score, {})
                if "histogram" in summary and (wider := _past_outliers(bound, summary["histogram"])):
                    summary["histogram"] = distributions.histogram(self.scores, summary["shown"], marks, wider)
            return found

    def statistics(self, bounds: Sequence[Bound]) -> dict[str, Any]:
        """Everything that a report would say."""
        with self.lock:
            return statistics.statistics(self.scores, bounds)

    def sources(self, bounds: Sequence[Bound], most: int) -> list[dict[str, Any]]:
        """The first sources, failed ones first, with what the bounds keep of each."""
        with self.lock:
            return sources_of(self.scores, bounds, most)

    def rows(self, places: Iterable[int]) -> list[dict[str, Any]]:
        """`ScoreTable.rows`. Raises DatasetError, see `_check_files`."""
        with self.lock:
            self._check_files()
            wanted = list(places)
            known: dict[int, dict[str, Any]] = self.snapshot.once("rows", dict)  # a page's images ask for them again
            if new := set(wanted) - known.keys():
                found = self.scores.rows(sorted(new), embeddings=False)
                if len(known) + len(found) > _MOST_ROWS:
                    for place in known.keys() - wanted:
                        del known[place]
                known |= {row["place"]: row for row in found}
            return [dict(known[place]) for place in wanted if place in known]

    def _check_files(self) -> None:
        """Whole rows are read from the files when they are asked for. Raises DatasetError where the files are no longer
        those whose scores are in memory: their rows would stand beside other clips' scores."""
        if not self.snapshot.is_readable():
            there = self.dataset.storage.exists()
            what = "has changed since this page was opened; load the page again" if there else "does not exist"
            raise DatasetError(f"{self.dataset} {what}")

    def reasons_of(self, bounds: Sequence[Bound], rows: Sequence[dict[str, Any]]) -> list[list[str]]:
        """Why each of these rows (of `rows`) would be dropped; an empty list for one that is kept."""
        with self.lock:
            return reasons.why(self.scores, reasons.reasons(self.scores, bounds), [row["place"] for row in rows])

    def some(self, bounds: Sequence[Bound], which: str, most: int) -> list[dict[str, Any]]:
        """Up to `most` rows, scattered over the dataset: `all`, `kept`, or those with the reason of that name."""
        with self.lock, decisions.marked(self.scores, bounds) as marks:
            if which == "all":
                where = np.ones(self.scores.clips, bool)
            elif which == "kept":
                where = marks.keeps
            else:
                reason = next((each for each in marks.reasons if each.text == which), None)
                where = marks.has(reason) if reason else np.zeros(self.scores.clips, bool)
            return self.rows(spread(where, most))

    def around(self, bound: Bound, most: int) -> list[Side]:
        """The clips next to a bound, nearest first: below it, then above it; first of the lower bound, if both are."""
        score, found = judged_score(self.scores, bound.rule.score, bound.crop), []
        for edge, column, out, inside, word in (
            (bound.low, low_column(score, bound.rule.frames), "<", ">=", "below"),
            (bound.high, high_column(score, bound.rule.frames), ">", "<=", "above"),
        ):
            if edge is None:
                continue
            sides = []
            for title, look, sign in ((f"Just {word}: dropped", "dropped", out),
                                      ("Just inside: kept by this rule", "kept", inside)):  # fmt: skip
                places = _nearest(self.scores.column(column), sign, edge, most)
                sides.append(Side(f"{title} ({score.name} {sign} {formatting.value(edge)})", look, self.rows(places)))
            found += sides if word == "below" else sides[::-1]
        return found

    def write_decided(self, bounds: Sequence[Bound], extra: Sequence[str], writer: Any) -> None:
        """Give the decision's rows (`curation.decisions.decide.decided`) to a writer, and close it."""
        try:
            with self.lock:
                for batch in decisions.decided(self.scores, bounds, extra=extra):
                    writer.write_batch(public_rows(batch))
        finally:
            writer.close()

    def save(
        self, rules: Rules, name: str, began: dict[str, Any] | None = None, show: Show = lambda step, done, parts: None
    ) -> dict[str, Any]:
        """Record a decision on all clips of now, also from a sample. Raises RulesError, DatasetError or SchemaError.

        `began`: the saved decision that the page started from. Manual choices made elsewhere since then stay.
        """
        with self.lock, showing(show):
            known = self.reopen().filterable
            seen = parse_rules(began, scores=known) if began and began["name"] == name else None
            return self.clips.decide(rules, name, seen=seen)

    def prepare_finding(self, question: Question | None = None) -> None:
        """Open what searches need, or such a question: a while with a million clips, in which others are answered."""
        finder = self._opened_finder()
        with nullcontext() if self.scores.files else self.lock:  # rows in memory have one connection
            finder.prepare(question)

    def _opened_finder(self) -> Finder:
        with self.lock:
            self._check_files()
            return finder_of(self.snapshot)

    def find(self, question: Question, most: int) -> Found:
        """The clips that answer a question, the likest first. Raises DatasetError."""
        self.prepare_finding(question)
        with self.lock:
            return self._opened_finder().find(question, most)

    def told(self, found: Found) -> list[dict[str, Any]]:
        """What is said of the clips that were found, see `pipelines.catalog.search.find.told`. Raises DatasetError."""
        with self.lock:
            self._check_files()
            return self.snapshot.edits.refresh().overlay(told(self.scores, found.places))

    def save_found(
        self, found: Found, name: str, clip_ids: Sequence[str] | None = None, shown: Rules | None = None
    ) -> dict[str, Any]:
        """Save what was found as a set of clips and a decision. Returns the decision's record.

        Args:
            clip_ids: of those clips, as they were shown. After `reopen`, their places are other clips'.
            shown: the rules under which they were shown. The decision crops as those do, but has no other filter.
        """
        if self.sample:
            raise DatasetError(
                "this view has only the sample's clips, so it cannot be saved: save filters on the Decide page, or a "
                "search with `clipmill find --save`"
            )
        ids = [row["clip_id"] for row in self.told(found)] if clip_ids is None else clip_ids
        rules = save_set(self.dataset, name, ids, found.likeness)
        if shown and shown.crop:
            limit = tuple(rule for rule in shown.rules if rule.score == "crop_loss")
            manual = choices_of(shown)
            kept = {clip_id: "keep" for clip_id in ids if manual.get(clip_id) == "keep"}
            rules = with_changes(Rules(rules.rules + limit, crop=True), kept)
        return self.save(rules, name)

    def ask(self, sql: str, parameters: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Rows of a query over `scores`, `clips` and `sources`."""
        with self.lock:
            found: list[tuple[Any, ...]] = self.scores.con.execute(sql, list(parameters)).fetchall()
            return found

    def stored(self, clip_id: str, place: int | None) -> dict[str, Any] | None:
        """Enough of a clip's row to serve its media. For the Browse page's tiles it waits for no other request."""
        tile = self.audited.get(clip_id) or self.tiles.get(clip_id)
        if tile and self.snapshot.is_readable():
            return tile
        with self.lock:  # a correction that is being saved holds it
            if not self.snapshot.is_readable():
                self.reopen()
            return self.clip(clip_id, place)

    def clip(self, clip_id: str, place: int | None = None) -> dict[str, Any] | None:
        """A clip's row, found at once where `place` is right, by a search where it is not; None if there is none."""
        if place is not None:
            near = self.rows([place])
            if near and near[0]["clip_id"] == clip_id:
                return near[0]
        found = self.ask("SELECT place FROM clips WHERE clip_id = ? LIMIT 1", [clip_id])
        return self.rows([found[0][0]])[0] if found else None


def _past_outliers(bound: Bound, histogram: dict[str, Any]) -> Bound | None:
    """The last bin holds the outliers. With a threshold among them, the bins must reach a little past it."""
    highest = max((each for each in (bound.low, bound.high) if each is not None), default=-np.inf)
    if not histogram["beyond"] or not histogram["high"] < highest < np.inf:
        return None
    return replace(bound, low=None, high=highest + _PAST_THRESHOLD * (highest - histogram["low"]))


def _nearest(values: np.ndarray, sign: str, edge: float, most: int) -> list[int]:
    """Places of the values on one side of a bound, the nearest first."""
    compare = {"<": np.less, "<=": np.less_equal, ">": np.greater, ">=": np.greater_equal}[sign]

    def best(places: np.ndarray) -> np.ndarray:
        keys = -values[places] if sign[0] == "<" else values[places]
        near = np.flatnonzero(keys <= (np.partition(keys, most)[most] if len(keys) > most else np.inf))
        return places[near[np.argsort(keys[near], kind="stable")[:most]]]

    found = over_blocks(len(values), lambda block: best(block.start + np.flatnonzero(compare(values[block], edge))))
    return [int(place) for place in best(np.concatenate([np.empty(0, np.intp), *found]))]


class Registry:
    """The datasets by the name that links use.

    Given a list of places, a name is the last part of the path, numbered where two are the same. Given a callable, it
    is asked at every request and says {name: place}: a service lists the datasets of its jobs, and whom it lets see
    which is its own affair. A dataset that is no longer listed cannot be named any more.
    """

    def __init__(self, roots: Iterable[str] | Callable[[], Mapping[str, str]], *, all_clips: bool = False) -> None:
        self._all_clips = all_clips
        if callable(roots):
            self._listed = roots
        else:
            named = _named(roots)
            self._listed = lambda: named
        self._lock = threading.Lock()
        self._known: dict[str, OpenDataset] = {}  # the one used last is the last one

    def _now(self) -> list[OpenDataset]:
        listed = self._listed()
        with self._lock:
            for name in [name for name, each in self._known.items() if listed.get(name) != str(each.dataset)]:
                self._known.pop(name).close()
            for name, root in listed.items():
                if name not in self._known:
                    self._known[name] = OpenDataset(name, Dataset(root), all_clips=self._all_clips)
            return [self._known[name] for name in listed]

    def __iter__(self) -> Iterator[OpenDataset]:
        return iter(self._now())

    def __len__(self) -> int:
        return len(self._listed())

    def get(self, name: str) -> OpenDataset | None:
        """The dataset of that name, if it is one of those shown. Others that were not asked for lately are closed."""
        self._now()
        with self._lock:
            found = self._known.pop(name, None)
            if found is not None:
                self._known[name] = found
            idle = [each for each in self._known.values() if each.is_open][:-_MOST_OPEN]
        for each in idle:
            each.close()
        return found


def _named(roots: Iterable[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for root in roots:
        leaf = PurePosixPath(root.rstrip("/").rpartition("://")[2] or root).name or "dataset"
        name, k = leaf, 2
        while name in found:
            name, k = f"{leaf}-{k}", k + 1
        found[name] = root
    return found

"""What `clipmill.open` returns: the clips of a dataset, or a selection of them.

A selection is a recipe, evaluated again when the dataset's files have changed, so it never pairs old row numbers
with new rows.
"""

from __future__ import annotations

import hashlib
import operator
import os
import warnings
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, overload

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.data_files import read_yaml
from curation.dataset.schema import BY_HAND, FOUND
from curation.decisions import presets
from curation.decisions.columns import DERIVED
from curation.decisions.decide import marked, resolve
from curation.decisions.reasons import Bound, crop_limit
from curation.decisions.rules import Rule, Rules, RulesError, parse_rules
from curation.decisions.sampling_rules import SPLIT
from curation.decisions.score_table import ScoreTable, nullable
from curation.decisions.split import SPLITS, VALIDATION, held_out
from pipelines.catalog import editing, formatting, listing
from pipelines.catalog.clip import Clip as Clip
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import bounds_of, check_name, names, open_scores, read_decision, write_decision
from pipelines.catalog.edits import TAGS, Change, Edits
from pipelines.catalog.find import Finder, Found, Question
from pipelines.catalog.sets import write_set
from pipelines.export.shards.write import export

if TYPE_CHECKING:
    import pandas as pd

_MANUAL = pa.schema([("caption_edited", pa.string()), (TAGS, pa.list_(pa.string()))])


def open_clips(path: str | Path, decision: str | None = None) -> Clips:
    """Open the dataset at a path or URL: all its clips, or those that a saved decision keeps.

    Raises:
        ValueError: there is no such dataset or decision.
    """
    clips = Clips(_Table(Dataset(path)), lambda scores: _Selected(np.arange(scores.clips), Rules()))
    return clips if decision is None else clips.decision(decision)


class _Selected(NamedTuple):
    places: np.ndarray  # rows of the ScoreTable, in the selection's order
    rules: Rules  # what selects them, as far as one set of rules can say it


class _Table:
    """A dataset's scores as of now, shared by its selections."""

    def __init__(self, dataset: Dataset) -> None:
        self.dataset = Dataset(dataset.storage.uri)  # a script may change its working directory
        self.edits = Edits(self.dataset)
        self._open: dict[str, ScoreTable] = {}
        weakref.finalize(self, self._open.clear)  # also at exit, where DuckDB reports a live connection as leaked

    def now(self) -> tuple[str, ScoreTable]:
        """The state of the files, and their scores."""
        state = repr([self.dataset.storage.stamps(folder) for folder in ("clips", "sources")])
        if state not in self._open:
            self._open.clear()
            self._open[state] = open_scores(self.dataset, only=())
        return state, self._open[state]


class Clips:
    """Clips of a dataset: `len`, iteration, and indexing by position, slice or clip id. Made by `clipmill.open`."""

    def __init__(self, table: _Table, select: Callable[[ScoreTable], _Selected], saved: str | None = None) -> None:
        self._table, self._dataset, self._select, self._saved = table, table.dataset, select, saved
        self._state, scores = table.now()
        self._selected = select(scores)

    def _now(self) -> tuple[ScoreTable, _Selected]:
        state, scores = self._table.now()
        if state != self._state:
            self._state, self._selected = state, self._select(scores)
        return scores, self._selected

    @property
    def path(self) -> str:
        """Where the dataset is."""
        return self._dataset.storage.url()

    @property
    def columns(self) -> list[str]:
        """Names of the stored and derived columns."""
        return [*self._now()[0].clip_schema.names, *(each.column for each in DERIVED), *_MANUAL.names]

    @property
    def decisions(self) -> list[str]:
        """Names of the dataset's saved decisions."""
        return names(self._dataset)

    def __len__(self) -> int:
        return len(self._now()[1].places)

    def __iter__(self) -> Iterator[Clip]:
        selected = self._now()[1]
        for start in range(0, len(selected.places), 1024):
            if self._now()[1] is not selected:
                raise RuntimeError(f"{self.path} changed during iteration")
            yield from self._clips(selected.places[start : start + 1024])

    def _clips(self, places: np.ndarray) -> list[Clip]:
        scores, (_, rules) = self._now()
        limit, columns = crop_limit(resolve(scores, rules)) if rules.crop else None, self.columns
        rows = self._table.edits.refresh().overlay(scores.rows(places.tolist()))
        return [Clip(self._dataset, {key: row[key] for key in columns}, limit) for row in rows]

    @overload
    def __getitem__(self, key: int | str) -> Clip: ...
    @overload
    def __getitem__(self, key: slice) -> Clips: ...
    def __getitem__(self, key: int | str | slice) -> Clip | Clips:
        if isinstance(key, slice):
            return Clips(self._table, lambda _: _Selected(self._now()[1].places[key], self._selected.rules))
        scores, (places, _) = self._now()
        found = places[scores.among([key])[places]] if isinstance(key, str) else places[[operator.index(key)]]
        if not len(found):
            raise KeyError(f"no clip of this selection has the id {key!r}; for a column, use to_pandas() or to_arrow()")
        return self._clips(found)[0]

    def __repr__(self) -> str:
        scores, (places, _) = self._now()
        seconds = scores.columns.us[places].sum() / 1e6
        return f"<Clips of {self.path}: {len(places)} of {scores.clips}, {formatting.clock(seconds)}>"

    def filter(self, rules: Mapping[str, Any] | str | Path) -> Clips:
        """The clips of this selection that pass the rules. Nothing is written.

        Args:
            rules: a mapping such as `{"height": {"min": 720}}`, the name of a preset, or a YAML file of rules.
                Percentages and `balance` refer to the clips of this selection.

        Raises:
            ValueError: the rules are wrong, or name a score that the dataset does not have.
        """
        asked = _rules(rules, self._now()[0])

        def select(scores: ScoreTable) -> _Selected:
            places, before = self._now()[1]
            within = places if len(places) < scores.clips else None
            bounds = resolve(scores, _under(asked, before), within=within)
            with marked(scores, bounds) as marks:
                places = places[marks.keeps[places]]
            fixed = [replace(b.rule, min=b.low, max=b.high, drop_lowest=None, drop_highest=None) for b in bounds]
            added = asked.rules if within is None else fixed[: len(asked.rules)]
            merged = {rule.score: rule for rule in (*before.rules, *added)}
            return _Selected(places, Rules(tuple(merged.values()), before.crop or asked.crop))

        return Clips(self._table, select)

    def decision(self, name: str = "default") -> Clips:
        """The clips of this selection that a saved decision keeps."""
        record = read_decision(self._dataset, name)
        kept = self._kept_by(name)

        def select(scores: ScoreTable) -> _Selected:
            places = self._now()[1].places
            places = places[np.asarray(pc.is_in(_taken(scores, places, ["clip_id"])["clip_id"], kept), bool)]
            return _Selected(places, parse_rules(record, scores=scores.filterable))

        return Clips(self._table, select, name)

    def split(self, name: str) -> Clips:
        """The `train` or the `validation` clips of a selection or decision that has the rule `validation_split`."""

        def select(scores: ScoreTable) -> _Selected:
            places, rules = self._now()[1]
            fraction = next((rule.fraction for rule in rules.rules if rule.fraction is not None), None)
            if name not in SPLITS:
                raise ValueError(f"no split is called {name!r}; there are: {', '.join(SPLITS)}")
            if fraction is None:
                raise ValueError('no splits here; add them with .filter({"validation_split": {"fraction": "5%"}})')
            others = replace(rules, rules=tuple(rule for rule in rules.rules if rule.score != SPLIT))
            return _Selected(places[held_out(scores, fraction)[places] == (name == VALIDATION)], others)

        return Clips(self._table, select)

    def where(self, *conditions: str, source: str = "", verdict: str = "", decision: str = "default") -> Clips:
        """The clips of this selection that satisfy conditions such as `height>=720`, `caption~dog` or `tag=blurry`.

        Args:
            source: a source's id, URI or file name.
            verdict: of `decision`: `kept`, `dropped`, or a reason such as `text_area above`.
        """
        query = listing.Query(conditions, source, verdict)

        def select(scores: ScoreTable) -> _Selected:
            bounds = bounds_of(scores, read_decision(self._dataset, decision)) if verdict else []
            places, rules = self._now()[1]
            return _Selected(places[np.isin(places, self._listed(scores, bounds, query))], rules)

        return Clips(self._table, select)

    def search(self, text: str, min_similarity: float | None = None) -> Clips:
        """The clips of this selection that match the text, as in `clipmill find`; the most similar first."""
        query = listing.Query(search=text, min_similarity=min_similarity)

        def select(scores: ScoreTable) -> _Selected:
            found, (places, rules) = self._listed(scores, [], query), self._now()[1]
            return _Selected(found[np.isin(found, places)], rules)

        return Clips(self._table, select)

    def _listed(self, scores: ScoreTable, bounds: Sequence[Bound], query: listing.Query) -> np.ndarray:
        def find(question: Question, most: int) -> Found:
            finder: Finder = scores.once("finder", lambda: Finder(self._dataset, scores))
            return finder.find(question, most)

        return listing.listed(scores, self._table.edits.refresh(), bounds, query, find).places

    def sort(self, column: str, descending: bool = False) -> Clips:
        """This selection in the order of a column. Clips without a value come last."""

        def select(scores: ScoreTable) -> _Selected:
            places, rules = self._now()[1]
            by = "-" * descending + column
            return _Selected(listing.ordered(scores, self._table.edits.refresh(), places, by), rules)

        return Clips(self._table, select)

    def keep(self, decision: str = "default") -> None:
        """Keep these clips in a saved decision, whatever its rules say."""
        self._choose(decision, "keep")

    def drop(self, decision: str = "default") -> None:
        """Drop these clips from a saved decision, whatever its rules say. No clip is deleted."""
        self._choose(decision, "drop")

    def reset(self, decision: str = "default") -> None:
        """Leave these clips to a saved decision's rules again."""
        self._choose(decision, "")

    def _choose(self, decision: str, choice: str) -> None:
        choices = dict.fromkeys(self._ids().to_pylist(), choice)
        if warning := editing.choose(self._dataset, self._now()[0], decision, choices).warning:
            warnings.warn(warning, stacklevel=3)

    def tag(self, name: str) -> int:
        """Add a tag to these clips. Returns how many did not have it."""
        return _changed(editing.set_tag(self._table.edits, self._ids().to_pylist(), name))

    def untag(self, name: str) -> int:
        """Remove a tag from these clips. Returns how many had it."""
        return _changed(editing.set_tag(self._table.edits, self._ids().to_pylist(), name, on=False))

    def set_captions(self, captions: Mapping[str, str | None]) -> int:
        """Edit captions by clip id; None restores the original. Returns how many changed."""
        scores = self._now()[0]
        originals = listing.originals(scores, listing.places_of(scores, list(captions)))
        return _changed(editing.set_captions(self._table.edits, captions, originals))

    def replace_captions(self, old: str, new: str, *, regex: bool = False, ignore_case: bool = False) -> int:
        """Search and replace in the captions of these clips. Returns how many changed."""
        scores, (places, _) = self._now()
        replacement = editing.Replacement(old, new, regex, ignore_case)
        return _changed(replacement.apply(self._table.edits, listing.originals(scores, places)))

    def undo_edit(self, change: int | None = None) -> str:
        """Undo the dataset's last caption or tag change, or the one with that number. Returns what was undone."""
        return editing.undo(self._table.edits, change)

    def _kept_by(self, name: str) -> pa.ChunkedArray:
        table = self._dataset.read_table(f"decisions/{name}.parquet", ["clip_id", "keep"])
        return table["clip_id"].filter(table["keep"])

    def to_arrow(self, columns: Sequence[str] | None = None) -> pa.Table:
        """One row per clip, with these columns; by default all but the embeddings and fingerprints."""
        scores, (places, _) = self._now()
        known, derived = self.columns, {each.column: each for each in DERIVED}
        asked = [name for name in known if name not in ("embedding", "fingerprint")] if columns is None else columns
        wanted = [name.replace(".", "_") for name in ([asked] if isinstance(asked, str) else asked)]
        if unknown := [name for name in wanted if name not in known]:
            raise KeyError(f"{self.path} has no column {unknown[0]!r}; `.columns` lists them")
        stored = [name for name in wanted if name in scores.clip_schema.names]
        table = _taken(scores, places, list(dict.fromkeys(["clip_id", *stored])))
        if set(_MANUAL.names).intersection(wanted):
            rows = self._table.edits.refresh().overlay(table.select(["clip_id"]).to_pylist())
            table = pa.table(
                [*table.columns, *pa.Table.from_pylist(rows, _MANUAL).columns],
                pa.schema([*table.schema, *_MANUAL], table.schema.metadata),
            )
        for name in derived.keys() & wanted:
            table = table.append_column(name, nullable(scores.column(scores.score(derived[name].name).name)[places]))
        return table.select(wanted)

    def to_pandas(self, columns: Sequence[str] | None = None) -> pd.DataFrame:
        """`to_arrow` as a pandas DataFrame."""
        return self.to_arrow(columns).to_pandas()

    def join(self, table: pa.Table | pd.DataFrame | Mapping[str, Any]) -> Clips:
        """Store the table's columns in the dataset, matched by its column `clip_id`. Returns this selection.

        Raises:
            ValueError: a name is in use, a column is not scalar, or ids repeat or match no clip.
        """
        from pipelines.job.store.join import join  # brings the job's modules

        if hasattr(table, "reset_index"):
            table = table.reset_index(drop="clip_id" in table.columns)  # type: ignore[union-attr]
        done = join(self._dataset, pa.table(table))
        for line in done.warnings():
            warnings.warn(line, stacklevel=2)
        if done.unknown:
            warnings.warn(f"rows whose clip_id is not in {self.path}: {done.unknown}", stacklevel=2)
        return self

    def save(self, name: str) -> Clips:
        """Save the selection as a decision, replacing one of that name. Returns its clips.

        Clips that a gate stopped are left out, as in every decision. A selection that no single set of rules
        describes, such as a slice, is saved as a list of clip ids.
        """
        check_name(name)
        scores, (places, rules) = self._now()
        wanted = np.zeros(scores.clips, bool)
        wanted[places] = True
        with marked(scores, resolve(scores, rules)) as marks:
            described = np.array_equal(marks.keeps, wanted & (marks.keeps | (scores.columns.gate == 0)))
        if not described or not len(places):
            ids, listed = self._ids().to_pylist(), self._digest()
            write_set(self._dataset, listed, ids, [1.0] * len(ids))
            manual = tuple(sorted({each for rule in rules.rules for each in rule.keep}.intersection(ids)))
            others = [rule for rule in rules.rules if rule.score in ("crop_loss", SPLIT)]
            others += [Rule(BY_HAND.name, keep=manual)] * bool(manual)
            rules = Rules((Rule(FOUND.name, labels=(listed,)), *others), rules.crop)
        write_decision(self._dataset, scores, rules, name)
        return self.decision(name)

    def _ids(self) -> pa.ChunkedArray:
        return self.to_arrow(["clip_id"])["clip_id"].sort()

    def _digest(self) -> str:
        """A name that only this selection has."""
        text = repr((self._ids().to_pylist(), self._selected.rules.as_data()))
        return f"selection-{hashlib.sha256(text.encode()).hexdigest()[:12]}"

    def _decision(self) -> str:
        """The name of a decision that keeps exactly these clips; it is saved now if there is none."""
        if self._saved is None or self._saved not in self.decisions or self._kept_by(self._saved) != self._ids():
            self._saved = self.save(self._digest())._saved
        return str(self._saved)

    def export(self, folder: str | Path, trainer: str = "folder", **options: Any) -> str:
        """Write the clips as files with captions and a trainer's configuration, to a folder or URL. Returns it.

        Args:
            trainer: as for `clipmill export --for`.
            options: `model`, `caption`, `trigger`, `even_motion` and `batch_size` as in that command; `lengths` in
                frames; `size` as (width, height).

        Raises:
            ValueError: the export is not possible; the message says why.
        """
        from pipelines.export.trainers.all import TRAINERS  # brings the encoders
        from pipelines.export.trainers.run import Order, export_for

        if trainer not in TRAINERS:
            raise ValueError(f"no trainer is called {trainer!r}; there are: {', '.join(TRAINERS)}")
        order, target = Order(trainer, **options), os.path.expanduser(folder)
        plan, written = export_for(self._dataset, replace(order, decision=self._decision()), target)
        absent = len(self) - len(plan.clips) + len(written.left_out) - len(plan.left_out)
        for note in [
            *plan.notes,
            *[f"{absent} of {len(self)} clips are left out; see {target}/left-out.csv"] * bool(absent),
        ]:
            warnings.warn(note, stacklevel=2)
        return target

    def write_shards(self, *, shard_bytes: int = 500 * 10**6, shard_clips: int = 1000, **options: Any) -> list[str]:
        """Write WebDataset shards into the dataset's `shards/` folder. Returns their paths.

        Args:
            options: as for `clipmill export`, such as `codec="h264", size=(832, 480), fps=16`.
        """
        name = self._decision()
        index = export(self._dataset, name, shard_bytes=shard_bytes, shard_clips=shard_clips, **options)
        for warning in index.get("warnings", ()):
            warnings.warn(warning, stacklevel=2)
        folder = self._dataset.storage.url(f"shards/{name}")
        if index["errors"]:
            warnings.warn(f"{index['errors']} clips could not be exported; see {folder}/errors.parquet", stacklevel=2)
        return [f"{folder}/{shard['url']}" for shard in index["shardlist"]]


def _changed(change: Change | None) -> int:
    return change.clips if change else 0


def _rules(given: Mapping[str, Any] | str | Path, scores: ScoreTable) -> Rules:
    if isinstance(given, Path) or (isinstance(given, str) and given.endswith((".yaml", ".yml"))):
        try:
            return parse_rules(read_yaml(Path(given).read_bytes()), scores=scores.filterable)
        except ValueError as error:
            raise RulesError(f"{given}: {error}") from None
    if not isinstance(given, str):
        return parse_rules(given, scores=scores.filterable)
    rules, left_out = presets.fitted(given, scores)
    if left_out:
        warnings.warn(f"preset {given}: left out, because no clip has the score: {', '.join(left_out)}", stacklevel=3)
    return rules


def _under(asked: Rules, before: Rules) -> Rules:
    """Rules that follow a filter with `crop: auto` judge the cropped clips too."""
    if not before.crop or any(rule.score == "crop_loss" for rule in asked.rules):
        return Rules(asked.rules, asked.crop or before.crop)
    return Rules((*asked.rules, Rule("crop_loss", on_error="keep")), crop=True)  # its limit is applied already


def _taken(scores: ScoreTable, places: np.ndarray, columns: list[str]) -> pa.Table:
    """Stored columns of these rows, in their order. One file at a time is in memory beside the result."""
    schema, ordered = pa.schema(map(scores.clip_schema.field, columns)), np.sort(places)
    table = pa.concat_tables(
        part.take(ordered[slice(*np.searchsorted(ordered, (rows.start, rows.stop)))] - rows.start).cast(schema)
        for rows, part in scores.stream(columns)
    )
    return table if np.array_equal(places, ordered) else table.take(np.searchsorted(ordered, places))

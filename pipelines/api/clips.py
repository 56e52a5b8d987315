"""`Clips`: the clips of a dataset, or a selection of them. It is what `clipmill.open` returns.

A selection is a recipe (`pipelines.selection.steps`). It is evaluated again when the clips, decisions or edits
that it reads have changed, in this process or another one.
"""

from __future__ import annotations

import operator
import os
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Self, overload

import numpy as np
import pyarrow as pa

from curation.lists.numbers import EXACT_FLOATS
from curation.plural import plural
from curation.rules import presets
from curation.rules.repairs import OVERLAYS, limit_of
from curation.rules.rules import Rules
from pipelines.catalog.dataset import Dataset, check_is_dataset
from pipelines.catalog.decisions.files import (
    check_name,
    export_name,
    job_decision,
    names,
    read_decision,
    saved_name,
    splits_of,
)
from pipelines.catalog.decisions.given_rules import GivenRules, read_rules
from pipelines.catalog.decisions.shared_split import save_decision, with_saved_split
from pipelines.catalog.queries import clip_columns
from pipelines.catalog.queries.cache import Catalog, open_catalog
from pipelines.catalog.queries.clip_list import ClipList, places_of
from pipelines.catalog.rows.journal import CAPTION, TRANSCRIPT, Change, conflict_warnings
from pipelines.catalog.scores.clip_ids import with_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.stamps import Stamps
from pipelines.catalog.scores.trims import delivered_s
from pipelines.catalog.statistics.mixed_versions import mixed_version_warnings
from pipelines.catalog.transaction import open_for_reading, transaction
from pipelines.catalog.words import formatting
from pipelines.choices import corrections, manual_edits, video_choices
from pipelines.report.following import following
from pipelines.search.examples import answers
from pipelines.selection import listing
from pipelines.selection import steps as selection
from pipelines.selection.clip import Clip
from pipelines.selection.steps import Selected, Step

if TYPE_CHECKING:
    import duckdb
    import pandas as pd

    from pipelines.search.concept import Example

_CLIPS_AT_ONCE = 4096  # whole rows, which take about 70 kB each in Python


def open_clips(path: str | Path, decision: str | None = None) -> Clips:
    """Open the dataset at a path or URL: all its clips, or those that a saved decision keeps.

    What is saved or exported from all clips is narrowed to the job's decision, unless `decision` is `none`.

    Raises:
        ValueError: there is no such dataset or decision.
    """
    clips = clips_of(Dataset(path).storage.uri)  # a script may change its working directory
    len(clips)  # raises now if it cannot be read
    return clips if decision is None else clips.decision(decision)


def clips_of(dataset: str | Path | Dataset) -> Clips:
    """Return all clips of a dataset, which messages name as it is given here. Raises DatasetError."""
    clips = Clips(open_catalog(dataset))
    open_for_reading(clips.dataset)
    check_is_dataset(clips.dataset)
    return clips


class _State(NamedTuple):
    """The files that a recipe was evaluated on."""

    tables: Stamps
    folders: dict[str, Stamps]


class _Edited(NamedTuple):
    """The clips that a selection's last edit went to, and those that it had right after."""

    tables: Stamps
    clips: ClipList
    clips_after: ClipSet


class Clips:
    """Clips of a dataset: `len`, iteration, and indexing by position, slice or clip id. Made by `clipmill.open`."""

    def __init__(self, table: Catalog, select: Sequence[Step] = (), saved: str | None = None) -> None:
        """`select`: the recipe. `saved`: the decision that it starts from, which manual choices go to."""
        self.catalog, self._steps, self._saved = table, tuple(select), saved
        self._evaluated: tuple[_State, Selected] | None = None
        self._edited: _Edited | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.catalog, self._steps, self._saved)

    @contextmanager
    def current(self) -> Iterator[tuple[Snapshot, Selected]]:
        """The dataset as it is now, and the selection's rows in it. Other threads' queries wait meanwhile."""
        with self.catalog.lock:
            snapshot = self.catalog.now()
            state = _State(snapshot.files, self._stamps(self._steps))
            if self._evaluated is None or self._evaluated[0] != state:
                selected = selection.everything(snapshot)
                for step in self._steps:
                    selected = step.apply(snapshot, selected)
                self._evaluated = state, selected
            yield snapshot, self._evaluated[1]

    def _stamps(self, steps: Sequence[Step]) -> dict[str, Stamps]:
        folders = {folder for step in steps for folder in step.reads}
        return {folder: self.dataset.storage.stamps(folder) for folder in folders}

    def _then(self, step: Step, saved: str | None = None) -> Self:
        """This selection with one more step, evaluated now so that a mistake in it is raised where it was made."""
        made = type(self)(self.catalog, (*self._steps, step), saved or self._saved)
        folders = self._stamps(made._steps)  # before anything is read: a change meanwhile is noticed next time
        with self.current() as (snapshot, selected):
            made._evaluated = _State(snapshot.files, folders), step.apply(snapshot, selected)
        return made

    # --- what it is ---

    @property
    def dataset(self) -> Dataset:
        """The dataset's files."""
        return self.catalog.dataset

    @property
    def path(self) -> str:
        """Where the dataset is."""
        return self.dataset.storage.url()

    @property
    def columns(self) -> list[str]:
        """Names of the stored and derived columns."""
        return clip_columns.names(self.catalog.now())

    @property
    def decisions(self) -> list[str]:
        """Names of the dataset's saved decisions."""
        return names(self.dataset)

    @property
    def record(self) -> dict[str, Any] | None:
        """Name, rules and counts of the saved decision whose clips these are; None for any other selection."""
        with self.current() as (_, selected):
            return selected.record

    @property
    def crop_limit(self) -> float | None:
        """The largest `crop_loss` with which its clips are cropped; None without `crop: auto`."""
        with self.current() as (snapshot, selected):
            return selected.crop_limit(snapshot)

    def __len__(self) -> int:
        with self.current() as (_, selected):
            return len(selected.clips)

    def __repr__(self) -> str:
        with self.current() as (snapshot, selected):
            clips = selected.clips
            seconds = delivered_s(snapshot, clips.clips, selected.crop_limit(snapshot))
        return f"<Clips of {self.path}: {len(clips)} of {snapshot.clips}, {formatting.clock(seconds)}>"

    # --- reading ---

    def __iter__(self) -> Iterator[Clip]:
        """The clips that it has at the start, so that a loop may drop, tag or correct them."""
        with self.current() as (snapshot, selected):
            limit = selected.crop_limit(snapshot)
        for places in selected.clips.batches(_CLIPS_AT_ONCE):
            if snapshot.is_replaced():
                raise RuntimeError(f"{self.path} changed during iteration")
            yield from self._clips(snapshot, places, limit, selected.rules)

    def _clips(self, snapshot: Snapshot, places: np.ndarray, limit: float | None, rules: Rules) -> list[Clip]:
        masks = any(rule.score == OVERLAYS for rule in rules.rules)
        return [Clip(self.dataset, row, limit, masks) for row in clip_columns.rows(snapshot, places)]

    @overload
    def __getitem__(self, key: int | str) -> Clip: ...
    @overload
    def __getitem__(self, key: slice) -> Self: ...
    def __getitem__(self, key: int | str | slice) -> Clip | Self:
        with self.current() as (snapshot, selected):
            clips = selected.clips
            positions = range(len(clips))
            if isinstance(key, slice):  # by id: after a clip before it is dropped, a position means another clip
                return self._then(selection.Only(_ids(snapshot, clips.at(positions[key]))))
            if isinstance(key, str):
                found = (with_ids(snapshot, [key]) & clips.clips).places()
            else:
                position = positions[operator.index(key)]
                found = clips.page(position, position + 1)
            if not len(found):
                advice = "for a column, use to_pandas() or to_arrow()"
                raise KeyError(f"no clip of this selection has the id {key!r}; {advice}")
            return self._clips(snapshot, found, selected.crop_limit(snapshot), selected.rules)[0]

    def parts(self, columns: Sequence[str] | None = None, *, stored: bool = False) -> Iterator[pa.Table]:
        """The rows of `to_arrow`, one table after the other, for selections that do not fit in memory."""
        with self.current() as (snapshot, selected):
            return selected.tables(snapshot, columns, stored)

    def to_arrow(self, columns: Sequence[str] | None = None, *, stored: bool = False) -> pa.Table:
        """One row per clip, with these columns; by default all but the embeddings and fingerprints.

        Size, times, frames, rate and codec are those of the delivered clip, or else of the `stored` one.
        """
        with self.current() as (snapshot, selected):
            read = selected.reader(snapshot, columns, stored)
        return read(selected.clips.places)

    def to_pandas(self, columns: Sequence[str] | None = None, *, stored: bool = False) -> pd.DataFrame:
        """`to_arrow` as a pandas DataFrame. Integers that floats would round get the type `Int64` beside nulls."""
        table = self.to_arrow(columns, stored=stored)
        frame = table.to_pandas()
        for name, values in zip(table.column_names, table.columns, strict=True):
            if values.type == pa.int64() and values.null_count and (frame[name].abs() >= EXACT_FLOATS).any():
                frame[name] = values.to_pandas(integer_object_nulls=True).astype("Int64")
        return frame

    def connect(self) -> duckdb.DuckDBPyConnection:
        """A new DuckDB connection whose view `clips` has the stored columns of these clips, in no order."""
        if not self._steps:
            return self.catalog.now().connect()
        with self.current() as (snapshot, selected):
            return snapshot.connect(selected.clips.places)

    # --- selecting ---

    def filter(self, rules: GivenRules) -> Self:
        """The clips of this selection that pass the rules. Nothing is written.

        Args:
            rules: a mapping such as `{"height": {"min": 720}}`, the name of a preset, or a YAML file of rules.
                Percentages and `balance` refer to the clips of this selection.

        Raises:
            ValueError: the rules are wrong, or name a score that the dataset does not have.
        """
        with self.catalog.lock:
            return self._then(selection.Filter(read_rules(rules, self.dataset, self.catalog.now(), _warn)))

    def decision(self, name: str = "default") -> Self:
        """The clips of this selection that a saved decision keeps; with `none`, all of them."""
        if name == presets.NONE and not saved_name(self.dataset, name):
            return self._then(selection.AllStored())
        return self._then(selection.Decision(name), name)

    def split(self, name: str) -> Self:
        """The `train` or the `validation` clips of this selection, among those that it would save."""
        return self._within_job()._then(selection.Split(name))

    def _within_job(self) -> Self:
        """The same steps on the clips of the job's decision, unless they name a decision themselves."""
        job = job_decision(self.dataset)["name"]
        has_start = self._saved or any(isinstance(step, selection.AllStored) for step in self._steps)
        if has_start or not saved_name(self.dataset, job):
            return self
        return type(self)(self.catalog, (selection.Decision(job), *self._steps), job)

    def where(self, *conditions: str, source: str = "", verdict: str = "", decision: str | None = None) -> Self:
        """The clips of this selection that satisfy conditions such as `height>=720`, `caption~dog` or `tag=blurry`.

        Args:
            source: a source's id, URI or file name.
            verdict: `kept`, `dropped`, or a reason such as `text_area above`.
            decision: whose verdict; by default the one that this selection comes from, else `default`.
        """
        name = self._decision_name(decision) if verdict else decision
        return self._then(selection.Where(listing.Query(conditions, source, verdict), name), name)

    def search(self, text: str, min_similarity: float | None = None, *, min_probability: float | None = None) -> Self:
        """The clips of this selection that match the text, as in `clipmill find`; the most probable first.

        Warns if it can only look in captions, as without embeddings, and says how to get those.
        """
        query = listing.Query(search=text, min_similarity=min_similarity, min_probability=min_probability)
        found = self._then(selection.Where(query))
        with found.current() as (_, selected):
            for note in selected.answer.notes if selected.answer else ():
                warnings.warn(note, stacklevel=2)
        return found

    def sort(self, column: str, descending: bool = False) -> Self:
        """This selection in the order of a column. Clips without a value come last."""
        return self._then(selection.Sort(f"-{column}" if descending else column))

    # --- decisions ---

    def decide(self, rules: GivenRules, name: str = "default", *, seen: Rules | None = None) -> dict[str, Any]:
        """Add rules to those of the job's decision and save them, as `clipmill decide` does. Returns the `record`.

        The manual choices of a decision with that name stay.

        Args:
            rules: as for `filter`.
            seen: that decision's rules, if these are an edited copy of them.
                Manual choices that were saved since then stay.
        """
        if self._steps:
            raise ValueError("decide applies rules to a whole dataset; for a selection, use .filter(rules).save(name)")
        with following(), self.catalog.lock, transaction(self.dataset):
            scores = self.catalog.now()
            complete = read_rules(rules, self.dataset, scores, _warn, saved_as=check_name(name))
            record = save_decision(self.dataset, scores, complete, name, seen, _warn)
        for warning in mixed_version_warnings(scores, record["rules"], str(self.dataset)):
            warnings.warn(warning, stacklevel=2)
        return record

    def save(self, name: str) -> Self:
        """Save the selection as a decision, replacing the rules of one with that name. Returns the decision's clips.

        A selection that names no decision is narrowed to the job's, and gets its crops.
        The replaced decision's manual choices stay. Clips that a gate stopped are left out, as in every decision.
        A selection that no single set of rules describes, such as a slice, is saved as a list of clip ids.
        """
        check_name(name)
        clips = self._within_job()
        with following(), self.catalog.lock, transaction(self.dataset), clips.current() as (snapshot, selected):
            if not len(selected.clips) and len(self):
                advice = 'to start from all stored clips, use clipmill.open(DATASET, "none")'
                warnings.warn(f"the job's decision keeps none of these clips; {advice}", stacklevel=2)
            rules = with_saved_split(self.dataset, selection.rules_for(snapshot, selected), name)
            save_decision(self.dataset, self.catalog.now(), rules, name, say=_warn)
            saved = type(self)(self.catalog).decision(name)
            if selected.clips.is_ascending:
                return saved
            return saved._then(selection.First(_ids(snapshot, selected.clips.places)))

    def as_decision(self) -> Self:
        """These clips as a saved decision, with a `record`. If they are none, `selection-HASH` is saved now."""
        clips = self._within_job()
        with clips.current() as (snapshot, selected):
            if selected.record and selected.record["clips"]["kept"] == len(selected.clips):
                return clips
            return self.save(selection.name_for(snapshot, selected))

    # --- editing ---

    def keep(self, decision: str | None = None, *, whole_videos: bool = False) -> None:
        """Keep these clips in a saved decision, whatever its rules say: by default in the one that this selection
        comes from, else in `default`. With `whole_videos`, keep all clips that their videos have or will have."""
        self._choose(decision, "keep", whole_videos)

    def drop(self, decision: str | None = None, *, whole_videos: bool = False) -> None:
        """Drop these clips from a saved decision, as for `keep`. No clip is deleted."""
        self._choose(decision, "drop", whole_videos)

    def reset(self, decision: str | None = None, *, whole_videos: bool = False) -> None:
        """Leave these clips to a saved decision's rules again, as for `keep`."""
        self._choose(decision, "", whole_videos)

    def _decision_name(self, given: str | None) -> str:
        return given or self._saved or "default"

    def _choose(self, decision: str | None, choice: str, whole_videos: bool) -> None:
        with self._editing() as (snapshot, places):
            choices = dict.fromkeys(_ids(snapshot, places).sort().to_pylist(), choice)
            if whole_videos:
                video_choices.choose_videos(self.dataset, list(choices), self._decision_name(decision), choice)
                return
            chosen = manual_edits.choose(self.dataset, self.catalog.now(), self._decision_name(decision), choices)
        if chosen.warning:
            warnings.warn(chosen.warning, stacklevel=3)

    def tag(self, name: str, *, whole_videos: bool = False) -> int:
        """Add a tag to these clips. Returns how many did not have it, or with `whole_videos` how many these have."""
        return self._tag(name, on=True, whole_videos=whole_videos)

    def untag(self, name: str, *, whole_videos: bool = False) -> int:
        """Remove a tag from these clips. Returns how many had it."""
        return self._tag(name, on=False, whole_videos=whole_videos)

    def _tag(self, name: str, *, on: bool, whole_videos: bool) -> int:
        with self._editing() as (snapshot, places):
            ids = _ids(snapshot, places).to_pylist()
            if whole_videos:
                return _changed(video_choices.tag_videos(self.dataset, ids, name, on))
            return _changed(manual_edits.set_tag(snapshot.edits, ids, name, on))

    def mark_overlay(self, box: Sequence[float], *, present: bool = True, whole_videos: bool = False) -> int:
        """Mark a logo or subtitles, which `crop: auto` then repairs like found ones. Returns how many clips changed.

        Args:
            box: left, top, right and bottom, as fractions of the stored frame.
            present: False says instead that the overlays whose middle is in the box are none.
            whole_videos: also in all other clips that these clips' videos have or will have.
        """
        with self._editing() as (snapshot, places):
            if not (ids := _ids(snapshot, places).to_pylist()):
                return 0
            change = video_choices.mark_overlay(self.dataset, ids, box, present=present, whole_videos=whole_videos)
        if warning := video_choices.no_repair_warning(self.dataset, self._decision_name(None)):
            warnings.warn(warning, stacklevel=2)
        return _changed(change)

    def replace_captions(self, old: str, new: str, *, regex: bool = False, ignore_case: bool = False) -> int:
        """Search and replace in the captions of these clips. Returns how many changed."""
        return self._replace(manual_edits.Replacement(old, new, regex, ignore_case))

    def replace_transcripts(self, old: str, new: str, *, regex: bool = False, ignore_case: bool = False) -> int:
        """Search and replace in the transcripts of these clips. Returns how many changed."""
        return self._replace(manual_edits.Replacement(old, new, regex, ignore_case, TRANSCRIPT))

    def _replace(self, replacement: manual_edits.Replacement) -> int:
        self._fix_searches()
        with self._editing() as (snapshot, places):
            originals = listing.originals(snapshot, places, replacement.field)
            return _changed(replacement.apply(snapshot.edits, originals))

    def _fix_searches(self) -> None:
        """Replace each search by the clips that it finds now: correcting their captions must not lose them."""
        steps = list(self._steps)
        for number, step in enumerate(steps):
            if isinstance(step, selection.Where) and step.query.search:
                with Clips(self.catalog, steps[: number + 1]).current() as (snapshot, found):
                    steps[number] = selection.Only(_ids(snapshot, found.clips.places))
        self._steps = tuple(steps)

    def set_captions(self, captions: Mapping[str, str | None]) -> int:
        """Edit captions by clip id; None restores the original. Returns how many changed."""
        return self._set_texts(CAPTION, captions)

    def set_transcripts(self, transcripts: Mapping[str, str | None]) -> int:
        """As `set_captions`. An empty transcript says that nobody speaks."""
        return self._set_texts(TRANSCRIPT, transcripts)

    def _set_texts(self, field: str, texts: Mapping[str, str | None]) -> int:
        with following(), self.catalog.lock, transaction(self.dataset):
            scores = self.catalog.now()
            originals = listing.originals(scores, places_of(scores, list(texts)), field)
            return _changed(manual_edits.set_texts(self.catalog.edits, field, texts, originals))

    def trim_clip(self, clip_id: str, start: float | None = None, end: float | None = None) -> Clip:
        """Set where a clip starts and ends, in seconds of the stored clip; None leaves that side as it is."""
        with following():
            return self._corrected(corrections.trim(self.catalog, clip_id, start, end, editing_crop_limit(self)))[0]

    def split_clip(self, clip_id: str, at: float) -> tuple[Clip, Clip]:
        """Make two clips of one, at a time in seconds of the stored clip. The first keeps the id."""
        with following():
            first, second = self._corrected(corrections.split(self.catalog, clip_id, at))
        return first, second

    def join_clips(self, clip_id: str, other_id: str) -> Clip:
        """Make one clip of two neighbours. It has the id of the earlier one."""
        with following():
            return self._corrected(corrections.join(self.catalog, clip_id, other_id))[0]

    def crop_clip(self, clip_id: str, rectangle: corrections.Rectangle) -> Clip:
        """Crop a clip to (left, top, right, bottom), as fractions of the stored frame; or `"none"`, or `"auto"`."""
        with following():
            return self._corrected(corrections.crop(self.catalog, clip_id, rectangle, editing_crop_limit(self)))[0]

    def crop_videos(self, rectangle: corrections.Rectangle) -> int:
        """As `crop_clip`, for all clips that these clips' videos have or will have. Returns how many they have."""
        with self._editing() as (snapshot, places):
            ids = _ids(snapshot, places).to_pylist()
            return _changed(corrections.crop_videos(self.catalog, ids, rectangle, editing_crop_limit(self)).change)

    def _corrected(self, done: corrections.Corrected) -> list[Clip]:
        for line in conflict_warnings(done.change.conflicts if done.change else ()):
            warnings.warn(line, stacklevel=3)
        with self.current() as (snapshot, selected):
            places = places_of(snapshot, done.clip_ids)
            return self._clips(snapshot, places, selected.crop_limit(snapshot), selected.rules)

    def undo_edit(self, change: int | None = None) -> str:
        """Undo the dataset's last edit or correction, or the one with that number. Returns what was undone."""
        with following():
            return manual_edits.undo(self.catalog.edits, change)

    @contextmanager
    def _editing(self) -> Iterator[tuple[Snapshot, np.ndarray]]:
        """The clips that an edit goes to. An edit can take them out of the selection, or bring others in; the next
        one still goes to the same clips, so that `bad.drop(); bad.tag("bad")` tags those that were dropped."""
        with following(), self.catalog.lock, transaction(self.dataset), self.current() as (snapshot, selected):
            clips, last = selected.clips, self._edited
            if last and last.tables == snapshot.files and last.clips_after.is_same(clips.clips):
                clips = last.clips
            yield snapshot, clips.places
            with self.current() as (_, after):
                self._edited = _Edited(snapshot.files, clips, after.clips.clips)

    # --- new columns ---

    def join(self, table: pa.Table | pd.DataFrame | Mapping[str, Any]) -> Self:
        """Store the table's columns in the dataset, matched by its column `clip_id`. Returns this selection.

        A column `caption`, or one of any kind such as `caption_long`, sets the captions.

        Raises:
            ValueError: a name is in use, a column is not scalar, or ids repeat or match no clip.
        """
        from pipelines.changes.join import join  # brings the job's modules

        if hasattr(table, "reset_index"):
            table = table.reset_index(drop="clip_id" in table.columns)  # type: ignore[union-attr]
        with following():
            done = join(self.dataset, pa.table(table))
        for line in done.warnings():
            warnings.warn(line, stacklevel=2)
        if done.unknown:
            warnings.warn(f"rows whose clip_id is not in {self.path}: {done.unknown}", stacklevel=2)
        return self

    def concept(
        self,
        name: str,
        text: str | None = None,
        *,
        yes: Iterable[Example] = (),
        no: Iterable[Example] = (),
        reset: Iterable[Example] = (),
        ask: str | None = None,
        decision: str | None = None,
        address: str | None = None,
        progress: bool = True,
    ) -> Self:
        """Give all clips of the dataset the probability that they show something, as `clipmill concept` does.

        Returns this selection, which has the column `name`. The other arguments are the options of that command.

        Raises:
            ValueError: the definition or an example is wrong, or a job is writing to the dataset.
        """
        from pipelines.api.whole_job import run_models  # brings the job's modules
        from pipelines.job.status.progress import Display
        from pipelines.search import concept

        concept.define(
            self.dataset, name, concept.definition(text, ask, yes=yes, no=no, reset=reset, decision=decision)
        )
        if concept.needs_models(self.dataset, name):
            with Display() if progress else nullcontext(lambda _: None) as show:
                run_models(self.dataset, name, decision, address, show)
        with following():
            concept.apply(self.dataset, name)
        return self

    def examples(self, concept: str) -> dict[str, bool]:
        """The answers that a concept has in the whole dataset, by clip id."""
        return answers(self.catalog.edits, concept)

    # --- exporting ---

    def export(self, folder: str | Path, trainer: str = "folder", **options: Any) -> str:
        """Write the clips as files with captions and a trainer's configuration, to a folder or URL. Returns it.

        Args:
            trainer: as for `clipmill export --for`.
            options: `model`, `caption`, `caption_template`, `piece_captions`, `trigger`, `even_motion`, `batch_size`,
                `real_size`, `restore_deleted` and `renew` as in that command; `lengths` in frames; `columns` as a list;
                `size` or `exact_size` as (width, height).

        Raises:
            ValueError: the export is not possible; the message says why.
        """
        from pipelines.spec.changes import job_models
        from pipelines.trainers.formats.all import TRAINERS  # brings the encoders
        from pipelines.trainers.run import Order, export_for

        if trainer not in TRAINERS:
            raise ValueError(f"no trainer is called {trainer!r}; there are: {', '.join(TRAINERS)}")
        order, target = Order(trainer, job_models=job_models, **options), os.path.expanduser(folder)
        name = self._decision()
        record = read_decision(self.dataset, name)
        sides = [step.name for step in self._steps if isinstance(step, selection.Split)]
        if sides and splits_of(record):
            order = replace(order, split=sides[-1])
        plan, written = export_for(self.dataset, replace(order, decision=name), target)
        kept = record["clips"]["kept"]
        absent = kept - len(plan.clips) + len(written.left_out) - len(plan.left_out)
        for note in [
            *plan.notes,
            *[f"{absent} of {plural(kept, 'clip is', 'clips are')} left out; see {target}/left-out.csv"] * bool(absent),
        ]:
            warnings.warn(note, stacklevel=2)
        return target

    def write_shards(self, *, shard_bytes: int = 500 * 10**6, shard_clips: int = 1000, **options: Any) -> list[str]:
        """Write WebDataset shards into the dataset's `shards/` folder. Returns their paths.

        Args:
            options: as for `clipmill export`, such as `codec="h264", size=(832, 480), fps=16` or `columns=["flow_dx"]`.
        """
        from pipelines.export.shards.write import export  # brings the encoders

        name = export_name(self.dataset, self._decision())
        index = export(self.dataset, name, shard_bytes=shard_bytes, shard_clips=shard_clips, **options)
        for warning in index.get("warnings", ()):
            warnings.warn(warning, stacklevel=2)
        folder = self.dataset.storage.url(f"shards/{name}")
        if index["errors"]:
            warnings.warn(
                f"{plural(index['errors'], 'clip')} could not be exported; see {folder}/errors.parquet", stacklevel=2
            )
        return [f"{folder}/{shard['url']}" for shard in index["shardlist"]]

    def _decision(self) -> str:
        """The name of a decision that keeps exactly these clips."""
        record = self.as_decision().record
        assert record is not None
        return str(record["name"])


def editing_crop_limit(clips: Clips) -> float | None:
    """Return the `crop_limit` that a correction starts from: that of the selection, or of the decision `default`."""
    if clips.crop_limit is None and clips.record is None and "default" in clips.decisions:
        return limit_of(read_decision(clips.dataset, "default"))
    return clips.crop_limit


def _ids(snapshot: Snapshot, places: np.ndarray) -> pa.ChunkedArray:
    return snapshot.take_rows(places, ["clip_id"])["clip_id"]


def _changed(change: Change | None) -> int:
    return change.clips if change else 0


def _warn(message: str) -> None:
    warnings.warn(message, stacklevel=5)  # for a preset, the caller of the method that called `read_rules`

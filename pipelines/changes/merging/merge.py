"""Join datasets into one, which has its own tables and media.

    checks -> removals -> sources, clips -> [commit] -> deduplication, media -> choices -> decisions, [shards], report

The parts only get a note that the merged dataset depends on them. The tables are replaced in one step, and all later
steps can be repeated, so a merge can be killed at any time and is finished by the same command.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial, reduce
from itertools import product
from operator import or_

from curation.dataset.column_reader import SchemaError
from curation.dataset.entries import CAPTION
from curation.dataset.parts import NAME, Parts, read_parts, write_parts
from curation.fetch.location import local_uri
from curation.fetch.store_urls import distinct
from curation.plural import plural
from curation.rules.rules import RulesError
from curation.storage import attempts
from curation.storage.storage import DESKTOP_FILES, TEMPORARY_PREFIX, Storage
from curation.storage.store_cache import as_listed
from curation.weights.registry import have_one_scale
from curation.weights.retired import mixed_version
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.inputs import read_job_inputs, write_job_inputs
from pipelines.catalog.scores.stamps import table_files
from pipelines.catalog.tables.change import Change
from pipelines.catalog.tables.commit import finish_compaction, replace_tables
from pipelines.catalog.tables.spill import enough_room
from pipelines.catalog.tables.unfinished import JOB, MERGE
from pipelines.catalog.words.formatting import some_of
from pipelines.changes.merging import _clips
from pipelines.changes.merging._choices import PartChoices, PartRules
from pipelines.changes.merging._clips import StagedClips, stage_clips
from pipelines.changes.merging._members import Member, open_members, reading
from pipelines.changes.merging._sources import MergedSources
from pipelines.changes.own_media import owning_media
from pipelines.changes.removal.parts import uses_parts
from pipelines.changes.removal.remove import remove_only_here
from pipelines.errors import Refused
from pipelines.inputs.removed import NAME as REMOVED
from pipelines.inputs.removed import add_removed, read_removed
from pipelines.job import closing
from pipelines.job.curate import deferred, written
from pipelines.job.execution.workplace import Workplace
from pipelines.job.output import job_transaction
from pipelines.job.status.live import Progress, describe, told
from pipelines.job.steps import Job, Show
from pipelines.search import front as search
from pipelines.search.examples import copy_files
from pipelines.spec import Spec, parse_spec
from pipelines.spec.changes import resolve, with_concepts_of
from pipelines.store.commit import compact
from pipelines.store.dependents import register
from pipelines.store.duplicates import near_duplicates_of

_QUIET_S = 3.0


@dataclass(frozen=True)
class Options:
    """Those of `clipmill merge`. `copy` and `shards` also hold for later merges into the same dataset."""

    copy: bool = False
    shards: bool = False
    partial: bool = False
    mixed_models: bool = False


@dataclass(frozen=True)
class Merged:
    """`copies`: how often a video was found again in another part."""

    dataset: Dataset
    spec: Spec
    parts: Parts
    videos: int
    copies: int
    warnings: list[str]


@dataclass(frozen=True)
class _Run:
    """What the steps of one merge share. `before`: the parts of the last one."""

    members: Sequence[Member]
    left_out: tuple[str, ...]
    dataset: Dataset
    before: Parts
    options: Options
    progress: Progress
    show: Show

    def step(self, stage: str) -> None:
        self.progress.stage = stage
        self.show(self.progress)

    def count(self, stage: str, done: int = 0, tasks: int = 1) -> None:
        """In steps of a tenth, since a log gets a line for each."""
        if not done:
            self.step(stage)
        elif self.progress.elapsed_s > _QUIET_S:
            self.step(f"{stage} ({10 * done // tasks * 10} %)")

    def warn(self, line: str) -> None:
        self.progress.warnings.append(line)


def merge(
    names: Sequence[str], output: str, options: Options, address: str | None = None, show: Show = lambda progress: None
) -> Merged:
    """Merge these datasets, and those of an earlier merge into `output`.

    Raises:
        Refused: a part is missing, unfinished or unreadable, or does not fit the others.
        JobFailed: the merged dataset cannot be written.
        curation.cluster.connection.ClusterError: Ray cannot be reached.
    """
    progress = Progress()
    with reading(output):
        dataset = Dataset(output)
    with written(dataset), _claimed(dataset) as before:
        with as_listed():
            members, left_out = open_members(names, dataset.storage, before, options.partial, progress.warnings)
        run = _Run(members, left_out, dataset, before, options, progress, show)
        spec = _spec(run)
        try:
            with Workplace(spec, address, dataset, progress), enough_room():
                return _merge(run, spec)
        except (DatasetError, RulesError, SchemaError) as error:
            raise Refused(str(error)) from None


def _merge(run: _Run, spec: Spec) -> Merged:
    dataset, progress = run.dataset, run.progress
    with as_listed():
        rules = PartRules(run.members, dataset, progress.warnings)
    sources = _chosen_sources(run)
    with as_listed():
        choices = PartChoices(run.members, dataset, sources, progress.warnings)
    progress.sources, progress.clips, copies = sources.totals()
    parts = _write_tables(run, sources, spec, before_commit=choices.hold)
    sources.close()
    progress.sources_done = progress.sources
    with told(dataset.storage, lambda ended: describe(progress, ended)):
        _compact(run, spec, parts.copied)
        progress.warnings += register(dataset)
        for member, name in product(run.members, spec.concepts):
            copy_files(member.dataset, dataset, name)
        run.step("carrying over edits and decisions")
        carried = rules.carry_over(spec, choices.follow())
        job = Job(spec, dataset, progress, run.show, carried)
        search.score_concepts(job)
        closing.decide(job)
        rules.remember()
        choices.release()
        closing.write_shards(job)
        closing.write_report(job)
        search.update_index(job)
    return Merged(dataset, spec, parts, progress.sources, copies, progress.warnings)


@contextmanager
def _claimed(dataset: Dataset) -> Iterator[Parts]:
    """Lock the output, and give the parts of its last merge. A first merge that is refused leaves nothing behind."""
    storage = dataset.storage
    is_new = not storage.exists()
    storage.make_folder()
    try:
        with reading(storage.root):  # first, since a transaction would recover whatever is in the folder
            if read_parts(storage) is None and _has_files(storage):
                raise Refused(f"{storage.root} is not empty and is no merged dataset; choose another output folder")
        with job_transaction(dataset, resumes=[JOB, MERGE]):
            before = read_parts(storage)
            if before is None:
                write_parts(storage, Parts())
            try:
                yield before or Parts()
            except Refused:
                if before is None and not storage.exists("job.yaml"):
                    storage.each(storage.remove, [*(f"clips/{name}" for name in storage.list("clips")), REMOVED, NAME])
                    for table in ("clips", "sources") if storage.is_local else ():
                        storage.remove_tree(table)
                raise
    except Refused:
        if is_new and storage.is_local:
            with suppress(OSError):
                os.rmdir(storage.path())
        raise


def _has_files(storage: Storage) -> bool:
    paths = storage.fs.ls(storage.path(), detail=False) if storage.exists() else []
    ignored = (TEMPORARY_PREFIX, ".lease", attempts.PREFIX, *DESKTOP_FILES)
    return any(not os.path.basename(path).startswith(ignored) for path in paths)


def _spec(run: _Run) -> Spec:
    """The merged dataset's own, which `clipmill score` may have changed; for a new one, the first part's."""
    members, dataset, first = run.members, run.dataset, run.members[0].spec
    for section in ("cuts", "clips", "gates"):
        if others := [each for each in members if getattr(each.spec, section) != getattr(first, section)]:
            run.warn(f"{some_of(others)}: curated with other settings in `{section}` than {members[0]}")
    data = first.model_dump(mode="json")
    data["shards"]["write"], data["resources"]["cpus"] = False, None
    if dataset.storage.exists("job.yaml"):
        with reading(dataset):
            data = resolve(str(dataset), ()).model_dump(mode="json")
    uris = distinct(uri for each in members for uri in each.spec.input.uris)
    data["input"] |= {"uris": list(uris.values()), "partition": None}
    data["output"] = local_uri(str(dataset))
    data["shards"]["write"] |= run.options.shards
    data["models"]["near_duplicates"] |= any(each.spec.models.near_duplicates for each in members)
    with reading(dataset):
        spec = with_concepts_of(parse_spec(data, f"{dataset}/job.yaml"), (each.spec for each in members))
    for name, concept in spec.concepts.items():
        if others := [each for each in members if each.spec.concepts.get(name, concept) != concept]:
            run.warn(f"{some_of(others)}: another definition of the concept {name}, which is not used")
    if deferred(spec) and any({"drop_lowest", "drop_highest"} & rule.keys() for rule in spec.decision.rules.values()):
        run.warn(
            "each part chose the clips for its expensive scores by its own percentiles, so kept clips may lack them; "
            "`clipmill score` with --decision adds them"
        )
    return spec


def _chosen_sources(run: _Run) -> MergedSources:
    """Without the videos that any part has removed; these leave the merged dataset's shards and edits too."""
    members, dataset, before = run.members, run.dataset, run.before
    removed = read_removed(dataset.storage)
    for member in members:
        with reading(member):
            removed += read_removed(member.dataset.storage)
    remove_only_here(dataset, removed, run.step)
    add_removed(dataset.storage, removed)
    run.step("comparing sources")
    sources = MergedSources(members, dataset, removed)
    keys = {member.part.key for member in members}
    if (gone := [part.uri for part in before.parts if part.key not in keys]) and (lost := len(sources.lost_ids())):
        way_out = f"merge {dataset} and the other parts into a new folder"
        if uses_parts(dataset):
            way_out = "start a new folder"
        raise Refused(
            f"{some_of(gone)}: not found, and {plural(lost, 'video')} of {dataset} are in no other part; "
            f"if it has moved, name its new place; else {way_out}"
        )
    if holding := [f"{member} ({number})" for member, number in zip(members, sources.removed, strict=True) if number]:
        run.warn(
            f"videos in {dataset.storage.url(REMOVED)} are left out, but still in {some_of(holding)}; "
            "`clipmill remove` on the merged dataset deletes them there"
        )
    if renamed := sources.renamed():
        run.warn(f"different videos have the same path, so their source_id is appended: {some_of(renamed)}")
    return sources


def _write_tables(
    run: _Run, sources: MergedSources, spec: Spec, before_commit: Callable[[], None] = lambda: None
) -> Parts:
    members, dataset, storage = run.members, run.dataset, run.dataset.storage
    copied = run.before.copied or run.options.copy
    try:
        staged = stage_clips(members, dataset, sources, run.count)
        source_files = sources.stage(dataset)
        for member, files, expected in zip(members, staged.files, sources.clips, strict=True):
            rows = sum(file.rows for file in files.values())
            if table_files(member.dataset) != member.files:
                raise Refused(f"{member} changed while it was being read; merge again when it has finished")
            if rows < expected:
                raise Refused(
                    f"{member} is damaged: clips/ has {plural(rows, 'row')}, "
                    f"and sources/ counts {plural(expected, 'clip')}"
                )
        run.progress.warnings += _check_models(members, staged, spec, run.options.mixed_models)
    except Refused:
        finish_compaction(dataset)  # deletes what is staged
        raise
    both = {part.key: part for part in (*run.before.parts, *(member.part for member in members))}
    # Until the tables are replaced, the old rows and the new ones must find their media.
    write_parts(storage, Parts(tuple(both.values()), copied, run.before.left_out or run.left_out))
    inputs = reduce(or_, (read_job_inputs(each.dataset.storage) for each in members), read_job_inputs(storage))
    storage.write("job.yaml", spec.as_yaml().encode())
    write_job_inputs(storage, inputs)
    before_commit()
    storage.remove(_clips.NAME)
    replace_tables(dataset, staged.names, staged.digests, source_files)
    _clips.remember(dataset, members, staged.files)
    models = (_clips.models_of(list(files.values())) for files in staged.files)
    parts = tuple(replace(member.part, models=its) for member, its in zip(members, models, strict=True))
    write_parts(storage, merged := Parts(parts, copied, run.left_out))
    return merged


def _check_models(members: Sequence[Member], staged: StagedClips, spec: Spec, may_mix: bool) -> list[str]:
    """What a user must know of the scores. Raises Refused if a column has several models' and that is not allowed."""

    def named(numbers: set[int]) -> str:
        return some_of(members[number] for number in sorted(numbers))

    mixed, outdated, revised, lacking = [], [], dict[str, str](), dict[str, list[str]]()
    for column, models in staged.scored.items():
        if column in spec.embedded_concepts():  # the merge scores them anew
            continue
        if version := mixed_version(models):
            revised[column] = f"--set {version.renewal}"
        elif len(models) > 1 and have_one_scale(models):
            outdated.append(column)
        elif len(models) > 1:
            origins = (f"{model} for {named(numbers)}" for model, numbers in sorted(models.items()))
            mixed.append(f"{column} is from {' and from '.join(origins)}")
        if column != CAPTION and (without := staged.giving.difference(*models.values())):
            lacking.setdefault(named(without), []).append(column)
    said = f"scores of different models cannot be compared: {some_of(mixed, '; ')}"
    if mixed and not may_mix:
        raise Refused(
            f"{said}. Give the parts the same models with `clipmill score`, or merge with --mixed-models and score "
            "the result"
        )
    warnings = [
        f"the clips of {names} lack {some_of(columns)}, so rules on these treat them as not scored; "
        "`clipmill score` adds scores"
        for names, columns in lacking.items()
    ]
    if any("copy_signature" in columns for columns in lacking.values()):
        warnings.append("clips that lack copy_signature get it from `clipmill score --only old-fingerprints`")
    if outdated:
        warnings.append(f"some clips have {some_of(outdated)} from an earlier version; `clipmill score` updates them")
    if revised:
        options = " ".join(dict.fromkeys(revised.values()))
        warnings.append(
            f"the parts have different versions of {', '.join(revised)}; "
            f"to give all clips the newer one, run `clipmill score` with {options}"
        )
    return [said, *warnings] if mixed else warnings


def _compact(run: _Run, spec: Spec, copy: bool) -> None:
    run.step("deduplicating")
    change = Change.of(near_duplicates_of(spec, run.dataset, show=run.count))
    run.step("copying media")
    change = change.then(owning_media(run.dataset, copy, partial(run.count, "copying media")))
    run.step("compacting")
    compact(run.dataset, change, joins_files=True, show=partial(run.count, "compacting"))

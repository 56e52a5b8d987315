"""Read a job's inputs, and tell its spec which captions and columns they give."""

from collections.abc import Callable, Iterator
from functools import partial

import pyarrow as pa

from curation.dataset.entries import CAPTION, types_of
from curation.dataset.job_inputs import JobInputs, input_folders, is_absolute
from curation.dataset.schema import merged_schema
from curation.fetch.location import is_glob
from curation.fetch.opt_out import SKIP
from curation.fetch.store_urls import distinct
from curation.lists.layout import plain_name
from curation.plural import plural
from curation.scorers.captions.fields import is_field
from curation.scoring.plan import columns_of
from curation.url_secrets import as_in_job, is_hidden, without_passwords, without_secrets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.inputs import read_job_inputs, write_job_inputs
from pipelines.catalog.migrations.inputs import UNCOMPARED
from pipelines.catalog.words.formatting import some_of
from pipelines.errors import Refused
from pipelines.export.kept import named_columns
from pipelines.export.shards.keys import nameable
from pipelines.inputs.columns import widest
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.found import Reading
from pipelines.inputs.known_files import changed_files, displaced_in, moved_files
from pipelines.inputs.partition import hashes_secrets
from pipelines.inputs.removed import hide_removed_passwords
from pipelines.inputs.sources import absolute, find_described, find_duplicates, is_there
from pipelines.inputs.survey import Named, Survey, gather, survey
from pipelines.job.status.live import Progress
from pipelines.spec import Spec, SpecError, parse_spec
from pipelines.spec.changes import stored_job
from pipelines.spec.earlier_job import earlier_dataset
from pipelines.store.commit import compact_sources, replace_sources
from pipelines.store.input_changes import delete_sources, rename_sources, update_clips

_QUIET_S = 3.0
_NO_PASSWORD = "a dataset stores no password or token, and this account has not given that one"


def with_earlier_inputs(spec: Spec) -> tuple[Spec, list[str]]:
    """For `--add`: the spec with the dataset's inputs before its own, and what to tell the user. Raises Refused."""
    try:
        earlier = parse_spec(stored_job(spec.output), f"{spec.output}/job.yaml").input.uris
    except SpecError as error:
        raise Refused(f"--add: {error}") from None
    given = {as_in_job(uri): uri for uri in spec.input.uris}
    earlier = [given.get(as_in_job(uri), uri) for uri in earlier]  # a password may have changed
    gone = [uri for uri in earlier if not is_hidden(uri) and not is_there(uri)]
    uris = distinct(absolute(uri) for uri in (*earlier, *spec.input.uris) if uri not in gone or uri in spec.input.uris)
    remarks = [f"the dataset's input {uri} is no longer there; its clips stay" for uri in gone]
    return spec.with_input(uris=list(uris.values())), remarks


def read_inputs(spec: Spec, show: Callable[[Progress], None]) -> Named:
    """Raises InputError, NoRoom, Refused."""
    remarks: list[str] = []
    taken = {*columns_of(spec.imported_scorers.values()), *spec.concepts, *spec.models.fields}
    if is_hidden(spec.input.path or ""):
        raise Refused(f"input.path: {_NO_PASSWORD}; give it again with --set")
    for uri in filter(is_hidden, spec.input.uris):
        remarks.append(f"{without_secrets(uri.partition('#*')[0])} is left out: {_NO_PASSWORD}; give that URL again")
    spec = spec.with_input(uris=[uri for uri in spec.input.uris if not is_hidden(uri)])
    reading = Reading(spec.input, remarks.append, taken=taken)
    if spec.input.partition is not None:
        reading.owner.hashes_secrets = hashes_secrets(earlier_dataset(spec))

    def shown() -> Iterator[pa.Table]:
        progress = Progress(stage="reading inputs")
        for found in find_described(reading, spec.output):
            progress.sources += found.num_rows
            if progress.elapsed_s > _QUIET_S:
                show(progress)
            yield found

    named = gather(shown())
    named.remarks, named.parts.types = remarks, reading.columns.types()
    named.pace, named.parts.commas = reading.pace, reading.columns.commas
    named.parts.place = {SKIP: True} if spec.input.opt_out == "skip" else {}
    folders = (uri for uri in spec.input.uris if not has_films_name(uri) or is_glob(uri))
    named.job_inputs = JobInputs(input_folders(map(absolute, folders)), tuple(reading.columns.named()))
    named.seen, named.hashes_secrets = reading.owner.seen, reading.owner.hashes_secrets
    if named and (unseen := reading.columns.unseen()):
        if spec.input.partition is None:
            raise Refused(f"input.columns: no list or sidecar has the column {min(unseen)!r}")
        remarks.append(f"input.columns: no list or sidecar of this partition has the column {min(unseen)!r}")
    return named


def with_inputs(spec: Spec, named: Named, dataset: Dataset) -> Spec:
    """The spec with the columns of its inputs, checked against its rules.

    Raises:
        Refused: a rule or `shards.columns` names a column that no input has.
    """
    parts = named.parts
    stored = types_of(dataset.clip_schema())
    parts.types = stored | {name: widest(kind, stored.get(name)) or "text" for name, kind in parts.types.items()}
    spec = spec.with_input_columns(parts.types)
    if spec.input.partition is not None:
        spec = _for_partition(spec, is_empty=not named and not dataset.committed_ids())
    try:
        spec.check_rules()
        if spec.shards.columns and spec.input.partition is None:
            named_columns(spec.shards.columns, nameable(merged_schema([dataset.clip_schema(), spec.extra_schema()])))
    except ValueError as error:
        raise Refused(str(error)) from None
    return spec


def _for_partition(spec: Spec, is_empty: bool) -> Spec:
    """Without the rules that only `merge` can apply: on columns that only other partitions may have, and a split by a
    number of videos."""
    lacking = set(map(plain_name, spec.input.columns or ())) - set(spec.extra_schema().names)
    rules = {
        name: rule
        for name, rule in spec.decision.rules.items()
        if not (is_empty or name in lacking or "videos" in rule)
    }
    decision = spec.decision.model_copy(update={"rules": rules})
    return spec.model_copy(update={"decision": decision, "gates": {} if is_empty else spec.gates})


def pending_work(spec: Spec, named: Named, dataset: Dataset, show: Callable[[Progress], None]) -> Survey:
    """What this run has to do. Sources whose spans have changed leave the dataset to be curated again.

    Raises:
        NoRoom: see there.
    """
    progress = Progress()

    def compared(done: int, files: int) -> None:
        if progress.elapsed_s > _QUIET_S:
            progress.stage = f"comparing files with those of the dataset ({done}/{files})"
            show(progress)

    earlier = read_job_inputs(dataset.storage)
    known_folders = tuple(filter(is_absolute, earlier.folders))  # a relative one is a guess, which this job replaces
    write_job_inputs(dataset.storage, JobInputs(known_folders, earlier.columns) | named.job_inputs)
    hide_removed_passwords(dataset.storage)
    work = _follow_files(spec, named, dataset, compared)
    duplicates = _duplicates(work) if work.pending else {}
    known = work.stored_duplicates() | duplicates
    named.remarks += named.parts.borrow(known)
    described_anew, remarks = named.parts.compare(dataset, partial(update_clips, dataset, spec.gates))
    named.remarks += remarks
    if described_anew:
        replace_sources(dataset, described_anew, same_content=True)
        work = survey(named, dataset, spec.input.retry_failed)
        duplicates = _duplicates(work)  # they are pending now, and may be copies of each other
        named.remarks += named.parts.borrow({copy: first for copy, first in duplicates.items() if copy not in known})
    dataset.storage.remove(UNCOMPARED)
    work.duplicates = duplicates
    return work


def _follow_files(spec: Spec, named: Named, dataset: Dataset, show: Callable[[int, int], None]) -> Survey:
    """Give each video of the dataset the path that its content has now."""
    surveyed = partial(survey, named, dataset, spec.input.retry_failed)
    work = surveyed()
    if hidden := work.stored_with_passwords():
        rename_sources(dataset, hidden)
        work = surveyed()
    if signed := work.signed_again():
        rename_sources(dataset, signed)
        work = surveyed()
    rows, displaced = changed_files(work, dataset, spec.input.fps, show)
    if rows:
        replace_sources(dataset, rows)
    if displaced:
        rename_sources(dataset, displaced, displaced=True)
    if rows or displaced:
        work = surveyed()
    if moved := moved_files(work, dataset, spec.input.fps, show):
        rename_sources(dataset, moved)
        work = surveyed()
    if renamed := len(signed) + len(moved):
        named.remarks.append(f"{plural(renamed, 'video was', 'videos were')} renamed or moved; they keep their clips")
    if replaced := displaced_in(work, spec.input.replace):
        delete_sources(dataset, [*replaced, *work.copies_of(replaced, among="done")])
        named.remarks.append(f"--replace: deleted the clips of {plural(len(replaced), 'earlier video')}")
        work = surveyed()
    elif spec.input.replace:
        named.remarks.append(f"--replace: no earlier video was at {some_of(spec.input.replace)}, so none was deleted")
    if opened := work.opened_folders():
        compact_sources(dataset, without=pa.array(opened))
        work = surveyed()
    if staying := {each.uri for each in displaced.values()}.difference(moved, replaced):
        named.remarks.append(
            f"{plural(len(staying), 'path has', 'paths have')} another video now. The earlier ones keep their clips, "
            f"as {some_of(sorted(staying))}; to delete these, run the job with --replace FILE_OR_FOLDER"
        )
    return work


def _duplicates(work: Survey) -> dict[str, str]:
    alike = [each._replace(uri=work.address(each.uri)) for each in work.alike]
    found = find_duplicates(alike, set(map(work.address, work.curated)))
    return {without_passwords(copy): without_passwords(first) for copy, first in found.items()}


def with_stored_inputs(spec: Spec, dataset: Dataset) -> Spec:
    """The spec with the captions and columns that the inputs gave the dataset's clips.

    Raises:
        Refused: a field of the spec would overwrite another column.
    """
    stored = dataset.clip_schema()
    for name in spec.models.fields.keys() & stored.names:
        if not is_field(stored.field(name)):
            raise Refused(f"models.fields.{name}: the dataset has another column of this name; rename the field")
    types = types_of(stored)
    parts = (dataset.clip_part(name, [f"{CAPTION}_model"]) for name in dataset.part_files("clips"))
    if any(part.column(0).null_count < len(part) for part in parts):
        types[CAPTION] = "text"
    return spec.with_input_columns(types)

"""A job's output folder: claim it and lock it."""

import json
import os
import shlex
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import reduce
from operator import getitem
from typing import Any

from curation.data_files import read_yaml
from curation.dataset.column_reader import SchemaError
from curation.dataset.parts import NAME as PARTS
from curation.dataset.steps import discard_steps
from curation.fetch.passwords import remember_spec
from curation.fetch.store_urls import are_same
from curation.storage import attempts, locks
from curation.storage.storage import DESKTOP_FILES, Storage
from curation.storage.store_cache import as_listed
from curation.stored_records import NewerFormat
from pipelines.catalog.dataset import Dataset, DatasetError, is_dataset
from pipelines.catalog.migrations.run import CREATED_FILES, note_newest_format, read_migrated
from pipelines.catalog.tables.locks import TABLES_LOCK, tables_locked
from pipelines.catalog.tables.unfinished import JOB
from pipelines.catalog.transaction import transaction
from pipelines.errors import Refused
from pipelines.job.lowered_minimum import note_lowered
from pipelines.job.status.live import NAME as LIVE
from pipelines.spec import Spec, SpecError, parse_spec
from pipelines.spec.changes import roles_turned_off, write_job
from pipelines.spec.former_models import with_text_detector
from pipelines.spec.presets import store_preset

_IGNORED = (*CREATED_FILES, TABLES_LOCK, locks.NAME, attempts.PREFIX, *DESKTOP_FILES)

# What may differ between two runs of one job: how it runs, and what is decided afterwards.
_FREE_KEYS = (
    *("resources", "decision", "shards", "on_error", "output"),
    *("scorers", "concepts", "scores.expensive"),  # the second pass gives earlier clips what they lack
    *(f"input.{key}" for key in ("span", "caption", "columns", "sidecars", "fps", "encoding")),  # see `_inputs`
    *("input.opt_out", "scores.versions.inspect", "scores.checks"),
    *(f"scores.text.{key}" for key in ("cpus", "gpus", "actors")),
    *(f"models.chat.{key}" for key in ("base_url", "key", "requests", "timeout")),
)


def open_output(spec: Spec, add: bool = False) -> Storage:
    """Do what `opened_output` does, and release the lock."""
    with opened_output(spec, add) as dataset:
        return dataset.storage


@contextmanager
def opened_output(spec: Spec, add: bool = False) -> Iterator[Dataset]:
    """Lock the output folder, and make it the job's own by its `job.yaml`. `add`: its inputs may be others than before.

    Raises:
        Refused: the folder cannot be made or written to, holds another job, or holds something else.
    """
    dataset = Dataset(_output(spec).root)
    with ExitStack() as lock:
        try:
            with as_listed():
                _check_folder(dataset.storage)
            lock.enter_context(job_transaction(dataset, resumes=[JOB]))
            _store_job(with_text_detector(spec).with_input(retry_failed=False, replace=[]), dataset, add)
        except ValueError as error:
            raise Refused(f"{spec.output}/job.yaml is not YAML ({error})") from None
        except OSError as error:
            raise Refused(f"{spec.output}: cannot write there ({error.strerror or error})") from None
        yield dataset


def _check_folder(storage: Storage) -> None:
    storage.make_folder()
    if storage.exists(PARTS):
        raise Refused(
            f"{storage.root} is a merged dataset; curate into one of its parts or into a new folder, and add that "
            "with `clipmill merge`"
        )
    is_new = not storage.exists("job.yaml")
    if is_new and storage.is_local and not all(name.startswith(_IGNORED) for name in os.listdir(storage.path())):
        raise Refused(f"{storage.root} is not empty and holds no job.yaml; choose another output folder")


@as_listed()
def _store_job(spec: Spec, dataset: Dataset, add: bool) -> None:
    storage = dataset.storage
    former = _former_job(spec, storage, add)
    if not is_dataset(dataset):
        note_newest_format(storage)
    if former and spec.clips.min < former.clips.min:
        note_lowered(storage, former.clips.min, spec.clips.min)
    remember_spec(spec.model_dump(mode="json"))
    write_job(storage, spec.with_decision(preset=spec.decision.preset_name))
    store_preset(storage, spec)


def _former_job(spec: Spec, storage: Storage, add: bool) -> Spec | None:
    """Return the job that the folder holds. Raises Refused if this spec cannot resume it."""
    try:
        theirs = read_yaml(read_migrated(storage, "job.yaml"))
    except FileNotFoundError:
        return None
    differing = _differences(_completed(theirs), read_yaml(spec.as_yaml()))
    former = _parsed(theirs)
    has_same_inputs = former is not None and are_same(former.input.uris, spec.input.uris)
    if "input.uris" in differing and (add or has_same_inputs):
        differing.remove("input.uris")
    if roles_turned_off(spec):
        differing = [key for key in differing if not key.startswith("models.")]
    former_min_s = former.clips.min if former else 0.0
    if spec.clips.min < former_min_s:
        differing.remove("clips.min")
    if "input.uris" in differing:
        raise Refused(
            f"{spec.output} holds another job (job.yaml differs in {', '.join(differing)}); "
            "to add these inputs to it, with its settings, use --add; or choose another output folder"
        )
    if differing and (command := _scoring_command(spec, theirs, differing)):
        raise Refused(f"{spec.output} holds this job without some of its scores; add them with: {command}")
    if differing == ["clips.min"] and former_min_s:
        raise Refused(
            f"{spec.output} has clips from {former_min_s:g} s on, and clips.min can only be lowered; run it "
            f"with --set clips.min={former_min_s:g}s, and drop short clips with a filter on duration_s"
        )
    if differing:
        raise Refused(
            f"{spec.output} holds another job (job.yaml differs in {', '.join(differing)}); "
            f"choose another output folder, or run that job's spec{_without_captions(former, spec)}"
        )
    return former


def _parsed(theirs: Any) -> Spec | None:
    try:
        return parse_spec(theirs, "job.yaml")
    except SpecError:
        return None


def _without_captions(former: Spec | None, spec: Spec) -> str:
    """How to resume the job without the captioners that this spec lacks; empty if it lacks none."""
    theirs = former.models.choices() if former else {}
    lacking = [role for role in theirs if role.startswith("caption_") and role not in spec.models.choices()]
    if not lacking:
        return ""
    return ". To resume it without captions, add to its command: " + " ".join(
        f"--set models.roles.{role}=off" for role in lacking
    )


def _scoring_command(spec: Spec, theirs: Any, differing: list[str]) -> str | None:
    """The `clipmill score` that gives the clips of another job what this one measures; None where that is not all."""
    if any(key.partition(".")[0] not in ("models", "scores") for key in differing):
        return None
    if (their := _parsed(theirs)) is None:
        return None
    loses_motion = spec.scores.motion != "coarse" and their.scores.motion not in ("off", spec.scores.motion)
    if loses_motion or their.choices().keys() - spec.choices().keys():
        return None
    arguments = ["clipmill", "score", spec.output]
    data = spec.model_dump(mode="json", exclude_none=True)
    for key in dict.fromkeys("models.roles" if key.startswith("models.roles") else key for key in differing):
        value = reduce(getitem, key.split("."), data)
        arguments += ["--set", f"{key}={value if isinstance(value, str) else json.dumps(value)}"]
    return shlex.join(arguments)


def _output(spec: Spec) -> Storage:
    try:
        return Storage(spec.output)
    except (ValueError, ImportError, OSError) as error:  # an unknown protocol, its package missing, nobody answers
        raise Refused(f"output: {spec.output}: {error}") from None


@contextmanager
def traceless(spec: Spec) -> Iterator[None]:
    """Take back what `open_output` put into a new folder when the block refuses the job.

    So the spec may be corrected and have the same folder. Where sources are committed, the job stays.
    """
    storage, found = _output(spec), True
    with suppress(OSError), as_listed():  # open_output will say what is wrong
        found = storage.exists("job.yaml")
    made = storage.is_local and not os.path.isdir(storage.path())
    try:
        yield
    except Refused:
        if found:
            raise
        with suppress(OSError, Refused):
            with locked(storage):  # else another run is at work here by now
                if not storage.list("sources"):
                    storage.each(storage.remove, (*CREATED_FILES, "job.yaml", LIVE))
                    discard_steps(storage)
            if made:
                os.rmdir(storage.path())  # fails, and should, where anything is left
        raise


def _completed(theirs: Any) -> Any:
    """A stored spec with the keys that came after it, at their defaults."""
    their = _parsed(theirs)
    return read_yaml(with_text_detector(their).as_yaml()) if their else theirs


def _differences(theirs: Any, ours: Any, path: str = "") -> list[str]:
    """Keys in which two specs differ, in dotted form."""
    if not (isinstance(theirs, dict) and isinstance(ours, dict)):
        return [] if theirs == ours else [path]
    found = []
    for key in sorted(theirs.keys() | ours.keys()):
        below = f"{path}.{key}".lstrip(".")
        if below not in _FREE_KEYS:
            if key not in theirs or key not in ours:
                found.append(below)
            else:
                found += _differences(theirs[key], ours[key], below)
    return found


def job_transaction(dataset: Dataset, **options: Any) -> AbstractContextManager[list[str]]:
    """Return a `transaction` on the tables that raises Refused if it cannot begin."""
    return _refusing(transaction(dataset, tables=True, **options))


@contextmanager
def job_locked(output: str) -> Iterator[None]:
    """Lock the job in this folder, if there is one, so that `job.yaml` stays as the block reads it. Raises Refused."""
    with ExitStack() as lock:
        with suppress(OSError, ValueError, ImportError):  # the block will say what is wrong with the folder
            with as_listed():
                has_job = (dataset := Dataset(output)).storage.exists("job.yaml")
            if has_job:
                lock.enter_context(job_transaction(dataset, resumes=[JOB]))
        yield


def locked(storage: Storage) -> AbstractContextManager[None]:
    """Keep a second run out of a folder, without recovering anything. Raises Refused if one is there."""
    return _refusing(tables_locked(storage))


@contextmanager
def _refusing[T](context: AbstractContextManager[T]) -> Iterator[T]:
    with ExitStack() as stack:
        try:
            given = stack.enter_context(context)
        except (DatasetError, SchemaError, NewerFormat) as error:
            raise Refused(str(error)) from None
        yield given

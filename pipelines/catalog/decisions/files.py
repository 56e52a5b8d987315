"""Decisions of a dataset: thresholds applied to its scores and written beside them. No frame is decoded.

    decisions/NAME.parquet   clip_id, keep, reasons (`verdicts.records.TABLE`), by clip_id; in its metadata
                             the rules, what they resolved to, and counts; with a validation split, the column `split`
    decisions/NAME.yaml      these again, for people
    decisions/parts/         the rows of a large dataset, which NAME.parquet then lists (`_decision_parts`)

The Parquet file is the decision: it appears whole, under one name, by one rename or upload, so that neither a full disk
nor a kill nor two processes that save at once can mix the rules of one decision with the clips of another. Readers in
this package look at it alone. The YAML file is a copy that follows it; it goes before the Parquet file is replaced, so
that a kill in between leaves none, not one of another decision.

Only this package reads and writes these files.
Whoever changes a decision is in a `transaction` from reading it to saving it.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import yaml

from curation.data_files import read_yaml
from curation.dataset.column_reader import SchemaError
from curation.dataset.schema import BY_HAND
from curation.rules import presets
from curation.rules.choices import choices_of, merged
from curation.rules.rules import AMONG, DECISION_NAME, Rules, parse_rule, parse_rules
from curation.rules.sampling_rules import SPLIT
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError, check_is_dataset
from pipelines.catalog.migrations.run import read_migrated
from pipelines.catalog.migrations.steps import migrated_decision
from pipelines.catalog.rows.parts import is_large
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.spill import local_file
from pipelines.catalog.tables.sql import connect, read_parquet
from pipelines.catalog.transaction import transaction
from pipelines.catalog.verdicts import decide, outcome, records
from pipelines.catalog.verdicts.bounds import Bound, judged_score, read_for
from pipelines.catalog.verdicts.holders import Reason, columns_read, occurring
from pipelines.catalog.verdicts.outcome import judge_part
from pipelines.catalog.verdicts.reasons import reasons
from pipelines.catalog.verdicts.records import decided_part
from pipelines.catalog.verdicts.split import COLUMN, SPLITS, Split, split_of

# ----------------------------------------------------------------------------------------------------------------------
# The rows of a decision, in one file or in many.
#
# A small dataset's rows are in `decisions/NAME.parquet` itself. That file of a large dataset is a list (`MANIFEST`) of
# files in `decisions/parts/`, one for each file of `clips/` and in its order of rows. These are named after their
# content and never change, so decisions share them, and replacing the list replaces the decision at once.

FOLDER = "decisions/parts"
VERSION = 2
"""The format version of a decision that is a list of files. One with its own rows has version 1."""
MANIFEST: pa.Schema = pa.schema(
    [
        pa.field("file", pa.string(), metadata={"doc": "in the dataset; has the columns clip_id, keep and reasons"}),
        pa.field("clips_file", pa.string(), metadata={"doc": "of clips/, whose rows these were when they were made"}),
        pa.field("clips", pa.int64()),
        pa.field("kept", pa.int64()),
    ],
    metadata={"clipmill_schema": str(VERSION)},
)

Entry = dict[str, Any]
"""A row of `MANIFEST`."""


@dataclass(frozen=True)
class DecisionPart:
    """One file with rows of a decision. It holds none, so it can be sent to a task.

    Attributes:
        clips_file: the file of `clips/` that it was made from; None if it has clips of any. The dataset may have
            changed since, so compare `clip_id` before you rely on the order.
    """

    root: str
    file: str
    clips_file: str | None
    clips: int
    kept: int

    def read(self, columns: Sequence[str] | None = None) -> pa.Table:
        """By default `clip_id`, `keep`, `reasons` and, with a validation split, `split`. Raises OSError."""
        storage = Storage(self.root)
        try:
            data = storage.read(self.file)
        except FileNotFoundError:
            raise OSError(f"{storage.url(self.file)} is missing; try again, or make the decision again") from None
        return pq.ParquetFile(arrow_file(data)).read(columns, use_threads=False)


class PartedRows:
    """The rows in many files, read like a `pq.ParquetFile`."""

    def __init__(self, parts: Sequence[DecisionPart]) -> None:
        self.parts = parts

    def read(self, columns: list[str] | None = None) -> pa.Table:
        """All of them, sorted by clip_id as those of one file are."""
        names = None if columns is None else list(dict.fromkeys([*columns, "clip_id"]))
        table = pa.concat_tables(part.read(names) for part in self.parts)
        ordered = connect().from_arrow(table).order("clip_id").to_arrow_table()  # Arrow cannot sort 2 GB of text
        return ordered.cast(table.schema).select(columns or table.column_names)


def write_parts(scores: Snapshot, bounds: Sequence[Bound]) -> list[Entry]:
    """Write the rows of a large dataset. They are nobody's until a manifest lists them."""
    found, split = reasons(scores, bounds), split_of(bound.rule for bound in bounds)
    return list(scores.map(_write_part, found, split, step="writing rows", columns=columns_read(found)))


def write_unsaved(scores: Snapshot, bounds: Sequence[Bound], folder: str) -> list[DecisionPart]:
    """Write the rows that the bounds would give into a folder of this machine, a file for each part."""
    found = reasons(scores, bounds)
    entries = scores.map(_unsaved_part, found, folder, step="applying the rules", columns=columns_read(found))
    return [DecisionPart(folder, **entry) for entry in entries]


def _unsaved_part(part: PartScores, found: Sequence[Reason], folder: str) -> Entry:
    return write_rows(Storage(folder), decided_part(part, found), part.file.name)


def _write_part(part: PartScores, found: Sequence[Reason], split: Split | None) -> Entry:
    judge_part(part, found)  # stored for the record and the report, while the scores are in memory
    entry = part.reused(_new_part, occurring(found), split)
    return entry if Storage(part.file.root).exists(entry["file"]) else _new_part(part, found, split)


def _new_part(part: PartScores, found: Sequence[Reason], split: Split | None) -> Entry:
    return write_rows(Storage(part.file.root), decided_part(part, found, split), part.file.name)


def write_rows(storage: Storage, rows: pa.Table, clips_file: str | None) -> Entry:
    """Write one file of `FOLDER`."""
    sink = pa.BufferOutputStream()
    pq.write_table(rows, sink, compression="zstd", use_dictionary=["reasons.list.element", COLUMN.name])
    data = memoryview(sink.getvalue())
    file = f"{FOLDER}/{hashlib.sha256(data).hexdigest()[:32]}.parquet"
    storage.write(file, data)
    return {"file": file, "clips_file": clips_file, "clips": len(rows), "kept": int(np.count_nonzero(rows["keep"]))}


# ----------------------------------------------------------------------------------------------------------------------

_RECORD = b"clipmill_decision"  # key of the Parquet file's metadata


def check_name(name: str) -> str:
    """`name`, when it can be a file name everywhere. Raises DatasetError."""
    if not re.fullmatch(DECISION_NAME, name):
        raise DatasetError(f"{name!r} cannot name a decision: use A-Z, a-z, 0-9, and - _ . after the first letter")
    return name


def names(dataset: Dataset) -> list[str]:
    """The decisions of a dataset, sorted."""
    there = dataset.storage.list("decisions")
    return [name.removesuffix(".parquet") for name in there if name.endswith(".parquet")]


def saved_name(dataset: Dataset, name: str) -> str | None:
    """The name under which a decision is saved; None if there is none.

    A job saves its decision as `default`, whatever its preset. That one also answers to the preset's name, until a
    decision is saved under this name, or it loses the preset's rules. A copy instead would miss later manual choices.
    """
    if not re.fullmatch(DECISION_NAME, name):
        return None
    if dataset.storage.exists(f"decisions/{name}.parquet"):
        return name
    if name not in presets.names():
        return None
    try:
        job = read_yaml(read_migrated(dataset.storage, "job.yaml"))["decision"]
        saved = read_yaml(_record(dataset, check_name(job["name"])))
        has_rules = job["rules"].keys() & presets.read(name)["rules"].keys() <= saved["rules"].keys()
        if name == presets.NONE:  # it always means all stored clips
            has_rules = not saved["rules"]
        has_crop = job["crop"] != "auto" or saved.get("crop") == "auto"
        return job["name"] if job["preset"] == name and has_rules and has_crop else None
    except FileNotFoundError, ValueError, AttributeError, KeyError, TypeError:  # no job, or one without a preset
        return None


def job_decision(dataset: Dataset) -> dict[str, Any]:
    """Return the section `decision` of job.yaml, which has at least its `name` and its `rules`."""
    section = {"name": "default", "rules": {}}
    with suppress(FileNotFoundError, ValueError, KeyError, TypeError):  # a dataset need not have a job
        section |= read_yaml(read_migrated(dataset.storage, "job.yaml"))["decision"]
    return section


def export_name(dataset: Dataset, name: str) -> str:
    """Return the folder in `shards/` of the decision that answers to this name."""
    return name if dataset.storage.exists(f"shards/{check_name(name)}") else saved_name(dataset, name) or name


def read_decision(dataset: Dataset, name: str) -> dict[str, Any]:
    """A decision's record: rules, resolved values, counts. Raises what `open_decision` does."""
    with open_decision(dataset, name) as (record, _):
        return record


def read_rows(dataset: Dataset, name: str, columns: list[str] | None = None) -> pa.Table:
    """A decision's rows, one for each clip that it was made on. Raises what `open_decision` does."""
    with open_decision(dataset, name) as (_, file):
        return file.read(columns)


def decision_parts(dataset: Dataset, name: str) -> list[DecisionPart]:
    """The files that hold a decision's rows: one for a small dataset. Raises what `open_decision` does."""
    return record_and_parts(dataset, name)[1]


def record_and_parts(dataset: Dataset, name: str) -> tuple[dict[str, Any], list[DecisionPart]]:
    """Return `read_decision` and `decision_parts` of one moment."""
    with open_decision(dataset, name) as (record, rows):
        if isinstance(rows, PartedRows):
            return record, list(rows.parts)
        counts = rows.metadata.num_rows, record["clips"]["kept"]
    return record, [DecisionPart(dataset.storage.uri, _file(dataset, name), None, *counts)]


def parts_in_sql(parts: Sequence[DecisionPart], folder: str) -> str:
    """Return what a query writes after FROM to read these rows. Those on an object store are copied into `folder`."""
    paths = (local_file(Dataset(part.root), part.file, folder) for part in parts)
    return read_parquet(paths)


@contextmanager
def open_decision(dataset: Dataset, name: str) -> Iterator[tuple[dict[str, Any], pq.ParquetFile | PartedRows]]:
    """A decision's record and its rows, which belong together even if it is replaced meanwhile; of a large dataset,
    reading them may then raise OSError.

    Raises:
        DatasetError: naming the decisions there are, or what is wrong with this one.
        SchemaError: a newer release has saved it.
    """
    storage, path = dataset.storage, _file(dataset, name)
    with storage.open(path) as stream:
        version = 1
        try:
            file = pq.ParquetFile(stream)
            version = int(file.schema_arrow.metadata.get(b"clipmill_schema", 1))
            record = migrated_decision(read_yaml(file.schema_arrow.metadata[_RECORD]))
            well = all("rule" in entry and "resolved" in entry for entry in record["rules"].values())
        except ValueError, AttributeError, KeyError, TypeError:  # Arrow's faults are ValueErrors
            well = False
        if version > VERSION:  # no DatasetError: callers would replace it, and lose its manual choices
            raise SchemaError(f"{dataset}: {path} has format version {version}: install a newer clipmill")
        if not well:
            raise DatasetError(f"{dataset}: {path} is not a decision of this version: decide {name!r} again")
        rows = PartedRows(_listed(dataset, path, file)) if _is_manifest(file) else file
        yield {**record, "name": name}, rows  # the file may have been copied under another name


def _is_manifest(file: pq.ParquetFile) -> bool:
    return bool(file.schema_arrow.names == MANIFEST.names)


def _listed(dataset: Dataset, path: str, manifest: pq.ParquetFile) -> list[DecisionPart]:
    parts = [DecisionPart(dataset.storage.uri, **entry) for entry in manifest.read(use_threads=False).to_pylist()]
    if not parts or not all(re.fullmatch(rf"{FOLDER}/\w+\.parquet", part.file or "") for part in parts):
        raise DatasetError(f"{dataset}: {path} is damaged, as it must list files of {FOLDER}/: decide it again")
    return parts


def _file(dataset: Dataset, name: str) -> str:
    if saved := saved_name(dataset, check_name(name)):
        return f"decisions/{saved}.parquet"
    check_is_dataset(dataset)
    there = ", ".join(names(dataset)) or "none yet; make one with `clipmill decide`"
    raise DatasetError(f"{dataset} has no decision called {name!r}; there are: {there}")


def _record(dataset: Dataset, name: str) -> bytes:
    """The YAML text in a decision's Parquet file. Raises KeyError when it holds none."""
    with dataset.storage.open(f"decisions/{name}.parquet") as file:
        metadata: dict[bytes, bytes] = pq.read_schema(file).metadata or {}
    return metadata[_RECORD]


def bounds_of(scores: Snapshot, decision: dict[str, Any]) -> list[Bound]:
    """The recorded bounds of a decision, as they were resolved then, with the rules as they were given."""
    given = {score: entry["rule"] for score, entry in decision["rules"].items()}
    found, crop = [], decision.get("crop") == "auto"
    read_for(scores, list(given), crop)
    rules = parse_rules(given | {AMONG: decision.get(AMONG)}, scores=scores.filterable)
    for rule in rules.rules:
        entry = decision["rules"][rule.score]
        measured = scores.measured[judged_score(scores, rule.score, crop).name]
        low, high = entry["resolved"].get("min"), entry["resolved"].get("max")  # a percentage can make them cross
        ranked = entry.get("clips", {}).get("ranked")
        found.append(Bound(rule, low, high, measured.scored, measured.unscored, crop, among=rules.among, ranked=ranked))
    return found


def outdated(scores: Snapshot, bounds: Sequence[Bound], decision: dict[str, Any]) -> bool:
    """Whether a decision's recorded bounds say something else of the clips of now than it recorded."""
    if decision["clips"]["candidates"] != scores.clips:
        return True
    return decision.get("digest") not in (None, outcome.digest(scores, bounds))  # None: of an older clipmill


def with_choices(dataset: Dataset, rules: Rules, name: str, seen: Rules | None = None) -> Rules:
    """The rules as they would be saved under this name: with the manual choices of the decision that they replace.

    `seen`: that decision's rules when these were copied from them.
    """
    try:
        entry = read_decision(dataset, name)["rules"].get(BY_HAND.name)
    except DatasetError:  # there is none, or it is replaced because it cannot be read
        entry = None
    saved = Rules((parse_rule(BY_HAND.name, entry["rule"]),)) if entry else Rules()
    return merged(rules, choices_of(saved), choices_of(seen or Rules()))


def write_decision(
    dataset: Dataset, scores: Snapshot, rules: Rules, name: str, seen: Rules | None = None
) -> dict[str, Any]:
    """Apply rules to every clip and save the decision, `with_choices`. Returns its record.

    Raises:
        RulesError: the rules are wrong, or ask for a score that this dataset does not have.
        DatasetError: there is no such dataset, or the name is no file name.
    """
    check_name(name)
    # Those of a page's controls have never been read, and must be readable later.
    rules = parse_rules(rules.as_data(), scores=scores.filterable)
    with transaction(dataset):
        return save(dataset, scores, decide.resolve(scores, with_choices(dataset, rules, name, seen)), name)


def save(dataset: Dataset, scores: Snapshot, bounds: Sequence[Bound], name: str) -> dict[str, Any]:
    """Save what bounds say of every clip. Returns the record. The caller is in a transaction."""
    if not is_large(dataset):
        schema, rows = decided_rows(scores, bounds)
    else:
        schema, rows = MANIFEST, iter(pa.Table.from_pylist(write_parts(scores, bounds), MANIFEST).to_batches())
    record = {"name": name} | records.summary(scores, bounds)
    store(dataset, record, schema, rows)
    return record


def decided_rows(scores: Snapshot, bounds: Sequence[Bound]) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
    """The schema and the rows of a decision's file."""
    split = split_of(bound.rule for bound in bounds)
    schema = records.TABLE.append(COLUMN) if split else records.TABLE
    return schema, records.decided(scores, bounds, split=split)


def store(dataset: Dataset, record: dict[str, Any], schema: pa.Schema, rows: Iterable[pa.RecordBatch]) -> None:
    """Replace a decision's files. The caller is in a transaction, since before it read the decision."""
    name = record["name"]
    written = yaml.safe_dump(record, sort_keys=False, allow_unicode=True).encode()
    schema = schema.with_metadata({**schema.metadata, _RECORD: written})
    remove_copy = partial(dataset.storage.remove, f"decisions/{name}.yaml")
    write_parquet(dataset, f"decisions/{name}.parquet", schema, rows, ready=remove_copy)
    dataset.storage.write(f"decisions/{name}.yaml", written)
    remove_unlisted_parts(dataset)


def remove_unlisted_parts(dataset: Dataset) -> None:
    """In a transaction, delete the rows that no decision lists: of replaced ones, and of interrupted saves."""
    storage = dataset.storage
    if not (spent := {f"{FOLDER}/{name}" for name in storage.list(FOLDER)}):
        return
    for name in names(dataset):
        with suppress(DatasetError):
            spent -= {part.file for part in decision_parts(dataset, name)}
    storage.each(storage.remove, spent)
    storage.remove_leftovers(FOLDER)


def copy_record(dataset: Dataset, name: str) -> None:
    """Write the YAML file from the Parquet file."""
    dataset.storage.write(f"decisions/{name}.yaml", _record(dataset, name))


def write_parquet(
    dataset: Dataset,
    name: str,
    schema: pa.Schema,
    batches: Iterable[pa.RecordBatch],
    ready: Callable[[], None] = lambda: None,
    *,
    repetitive: list[str] | bool = True,
) -> None:
    """Stream record batches into one Parquet file of the dataset; a failure leaves what was there.

    `ready` is called once the file is whole, just before it takes its name. `repetitive`: the columns that get a
    dictionary; for others, trying one doubles the time.
    """
    with dataset.storage.new_file(name) as file:
        with pq.ParquetWriter(file, schema, compression="zstd", use_dictionary=repetitive) as writer:
            for batch in batches:
                writer.write_batch(batch)
        file.flush()  # a full disk is to be noticed while what was there still is
        ready()


# ----------------------------------------------------------------------------------------------------------------------
# A decision's train and validation splits, as its files and messages have them.


def splits_of(decision: dict[str, Any]) -> tuple[str, ...]:
    """The names of its splits; none for a decision without the rule."""
    return SPLITS if SPLIT in decision["rules"] else ()

"""Decisions of a dataset: thresholds applied to its scores and written beside them. No frame is decoded.

    decisions/NAME.parquet   clip_id, keep, reasons (`curation.decisions.decide.TABLE`), by clip_id; in its metadata
                             the rules, what they resolved to, and counts; with a validation split, the column `split`
    decisions/NAME.yaml      these again, for people

The Parquet file is the decision: it appears whole, under one name, by one rename or upload, so that neither a full disk
nor a kill nor two processes that save at once can mix the rules of one decision with the clips of another. Readers in
this package look at it alone. The YAML file is a copy that follows it; it goes before the Parquet file is replaced, so
that a kill in between leaves none, not one of another decision.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import yaml

from curation.data_files import read_yaml
from curation.dataset.schema import BY_HAND, SCORES
from curation.decisions import decide as decisions
from curation.decisions.reasons import Bound, judged_score
from curation.decisions.rules import DECISION_NAME, Rules, parse_rule, parse_rules
from curation.decisions.score_table import SchemaError, ScoreTable, connect, view_clips
from curation.decisions.split import COLUMN
from curation.decisions.statistics import open_sources
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.edits import Edits
from pipelines.catalog.sets import read_set
from pipelines.catalog.splits import with_split

_COMPACTED = re.compile(r"part-\d{5}\.parquet")
_RECORD = b"clipmill_decision"  # key of the Parquet file's metadata


class DatasetError(ValueError):
    """A dataset or a decision that cannot be used. The message is one plain sentence with the way out."""


def open_scores(dataset: Dataset, only: Collection[str] | None = None) -> ScoreTable:
    """The scores and sources of a dataset as of now; rows of sources that are not committed do not count.

    `only`: names of the scores to read now; the rest are read on demand. All take a minute with ten million clips.

    Raises:
        DatasetError: the path is not a dataset.
        SchemaError: its tables are of another schema version.
    """
    clips, sources = _tables(dataset)
    with _readable(dataset):
        table = ScoreTable(clips, scores=None if only is None else [each for each in SCORES if each.name in only])
        table.sets = partial(read_set, dataset)
        open_sources(table.con, sources)
    return table


@dataclass
class ClipTable:
    """The clips of a dataset without their scores in memory: a part of what a `ScoreTable` is, there much sooner.

    Attributes:
        con: has the relation `clips` of `curation.decisions.score_table`.
        files: the Parquet files; empty where the rows are in memory.
        starts: the first row of each file, and the number of rows.
    """

    con: duckdb.DuckDBPyConnection
    files: list[str]
    starts: np.ndarray


def open_clip_table(dataset: Dataset) -> ClipTable:
    """The clips of a dataset as of now. Raises DatasetError or SchemaError, as `open_scores` does."""
    clips, _ = _tables(dataset)
    con = connect()
    with _readable(dataset):
        view_clips(con, clips)
        files = [] if isinstance(clips, pa.Table) else clips
        rows = [pq.read_metadata(path).num_rows for path in files] if files else [len(clips)]
    return ClipTable(con, files, np.cumsum([0, *rows]))


def open_clips(dataset: Dataset) -> duckdb.DuckDBPyConnection:
    """The connection of `open_clip_table`; where captions were edited, `clips` has `caption_edited` too. Raises what
    it does."""
    con = open_clip_table(dataset).con
    if len(edited := Edits(dataset).refresh().captions()):
        con.register("edited", edited)
        con.execute("ALTER VIEW clips RENAME TO stored")
        con.execute("CREATE VIEW clips AS SELECT * FROM stored LEFT JOIN edited USING (clip_id)")
    return con


def _tables(dataset: Dataset) -> tuple[list[str] | pa.Table, list[str] | pa.Table]:
    """The clips and the sources: as files where nobody is going to change those, else as they are now."""
    if not dataset.storage.exists():
        raise DatasetError(f"{dataset} does not exist")
    parts, source_parts = dataset.part_files("clips"), dataset.part_files("sources")
    if not parts and not source_parts:
        check_is_dataset(dataset)
    if dataset.storage.is_local and all(_COMPACTED.fullmatch(name) for name in [*parts, *source_parts]):
        clips = [dataset.storage.path(f"clips/{name}") for name in parts]
        return clips, [dataset.storage.path(f"sources/{name}") for name in source_parts]
    with _readable(dataset):
        return dataset.clips(), dataset.sources()


def check_is_dataset(dataset: Dataset) -> None:
    """Raises DatasetError for a folder of anything else."""
    if not any(map(dataset.storage.exists, ("job.yaml", "sources", "clips"))):
        raise DatasetError(f"{dataset} is not a Clipmill dataset: it has neither job.yaml nor sources/ nor clips/")


@contextmanager
def _readable(dataset: Dataset) -> Iterator[None]:
    """Say in a sentence that tables cannot be read."""
    try:
        yield
    except (pa.ArrowInvalid, pa.ArrowKeyError, KeyError, ValueError, duckdb.Error) as error:
        if isinstance(error, SchemaError):
            raise
        raise SchemaError(f"{dataset}: its tables cannot be read ({str(error).splitlines()[0]})") from None


def check_name(name: str) -> str:
    """`name`, when it can be a file name everywhere. Raises DatasetError."""
    if not re.fullmatch(DECISION_NAME, name):
        raise DatasetError(f"{name!r} cannot name a decision: use letters, digits, and - _ . after the first letter")
    return name


def names(dataset: Dataset) -> list[str]:
    """The decisions of a dataset, sorted."""
    there = dataset.storage.list("decisions")
    return [name.removesuffix(".parquet") for name in there if name.endswith(".parquet")]


def read_decision(dataset: Dataset, name: str) -> dict[str, Any]:
    """What was decided: rules, resolved values, counts. Raises DatasetError, naming the decisions there are or what is
    wrong with this one."""
    if not dataset.storage.exists(f"decisions/{check_name(name)}.parquet"):
        if not dataset.storage.exists():
            raise DatasetError(f"{dataset} does not exist")
        check_is_dataset(dataset)
        there = ", ".join(names(dataset)) or "none yet; make one with `clipmill decide`"
        raise DatasetError(f"{dataset} has no decision called {name!r}; there are: {there}")
    try:
        data = read_yaml(_record(dataset, name))
        well = all("rule" in entry and "resolved" in entry for entry in data["rules"].values())
    except (ValueError, AttributeError, KeyError, TypeError):  # Arrow's faults are ValueErrors
        well = False
    if not well:
        raise DatasetError(
            f"{dataset}: decisions/{name}.parquet is not a decision of this version: decide {name!r} again"
        )
    return {**data, "name": name}  # the file may have been copied under another name


def _record(dataset: Dataset, name: str) -> bytes:
    """The YAML text in a decision's Parquet file. Raises KeyError when it holds none."""
    storage = dataset.storage
    storage.fs.invalidate_cache()  # of an object store: another process may have replaced the file by a longer one
    with storage.fs.open(storage.path(f"decisions/{name}.parquet"), "rb") as file:
        metadata: dict[bytes, bytes] = pq.read_schema(file).metadata or {}
    return metadata[_RECORD]


def bounds_of(scores: ScoreTable, decision: dict[str, Any]) -> list[Bound]:
    """The recorded bounds of a decision, as they were resolved then, with the rules as they were given."""
    given = {score: entry["rule"] for score, entry in decision["rules"].items()}
    found, crop = [], decision.get("crop") == "auto"
    for rule in parse_rules(given, scores=scores.filterable).rules:
        score = judged_score(scores, rule.score, crop)
        resolved, measured = decision["rules"][rule.score]["resolved"], scores.measured[score.name]
        low, high = resolved.get("min"), resolved.get("max")  # may have crossed where a share met a bound
        found.append(Bound(rule, low, high, measured.scored, measured.unscored, crop))
    return found


def outdated(scores: ScoreTable, bounds: Sequence[Bound], decision: dict[str, Any]) -> bool:
    """Whether a decision's recorded bounds say something else of the clips of now than it recorded."""
    if decision["clips"]["candidates"] != scores.clips:
        return True
    return decision.get("digest") not in (None, decisions.digest(scores, bounds))  # None: of an older clipmill


def decide(dataset: str | Dataset, rules: Any, name: str) -> dict[str, Any]:
    """Apply rules to every clip and record the decision. Returns what decisions/NAME.yaml says.

    `rules`: `curation.decisions.rules.Rules`, or their YAML data, `{rules: ..., on_error: ...}` or the mapping of
    scores itself.

    Raises:
        RulesError: the rules are wrong, or ask for a score that this dataset does not have.
        DatasetError: there is no such dataset, or the name is no file name.
        SchemaError: the dataset is of another schema version.
    """
    where = dataset if isinstance(dataset, Dataset) else Dataset(dataset)
    scores = open_scores(where)
    return write_decision(where, scores, parse_rules(rules, scores=scores.filterable), name)


def with_choices(dataset: Dataset, rules: Rules, name: str) -> Rules:
    """Rules with the choices by hand of the decision that they are to replace, unless they say `by_hand` themselves:
    thresholds are soon set again, hundreds of clips are not soon looked at again."""
    if name not in names(dataset) or any(rule.score == BY_HAND.name for rule in rules.rules):
        return rules
    try:
        old = read_decision(dataset, name)["rules"].get(BY_HAND.name)
    except DatasetError:  # it is to be replaced because it cannot be read
        return rules
    return Rules((*rules.rules, parse_rule(BY_HAND.name, old["rule"])), rules.crop) if old else rules


def write_decision(dataset: Dataset, scores: ScoreTable, rules: Rules, name: str) -> dict[str, Any]:
    """`decide` on scores that are open already."""
    check_name(name)
    # Those of a page's controls have never been read, and must be readable later.
    rules = parse_rules(rules.as_data(), scores=scores.filterable)
    bounds = decisions.resolve(scores, rules)
    summary = {"name": name} | decisions.summary(scores, bounds)
    text = yaml.safe_dump(summary, sort_keys=False, allow_unicode=True).encode()
    table = decisions.TABLE.with_metadata({**decisions.TABLE.metadata, _RECORD: text})
    fraction = next((rule.fraction for rule in rules.rules if rule.fraction is not None), None)
    if fraction is None:
        made = decisions.decided(scores, bounds)
    else:
        table, made = table.append(COLUMN), with_split(decisions.decided(scores, bounds, extra=["source_id"]), fraction)
    write_parquet(
        dataset, f"decisions/{name}.parquet", table, made,
        ready=lambda: dataset.storage.remove(f"decisions/{name}.yaml"),
    )  # fmt: skip
    _copy_record(dataset, name)
    return summary


def _copy_record(dataset: Dataset, name: str) -> None:
    """Write the YAML file from the Parquet file; again, if another process has replaced that one meanwhile.

    Whoever writes the YAML file last looks at the Parquet file after that, so the two agree when all are done.
    """
    written = None
    while (text := _record(dataset, name)) != written:
        dataset.storage.write(f"decisions/{name}.yaml", text)
        written = text


def write_parquet(
    dataset: Dataset,
    name: str,
    schema: pa.Schema,
    batches: Iterable[pa.RecordBatch],
    ready: Callable[[], None] = lambda: None,
) -> None:
    """Stream record batches into one Parquet file of the dataset; a failure leaves what was there.

    `ready` is called once the file is whole, just before it takes its name.
    """
    with dataset.storage.new_file(name) as file:
        with pq.ParquetWriter(file, schema, compression="zstd") as writer:
            for batch in batches:
                writer.write_batch(batch)
        file.flush()  # a full disk is to be noticed while what was there still is
        ready()

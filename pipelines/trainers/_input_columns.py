"""`columns.csv` of an export: for each file, the columns that the inputs gave its clip, and those that a user names."""

import csv
import io
from collections.abc import Collection, Iterable, Mapping, Sequence

import pyarrow as pa

from curation.dataset.entries import types_of
from curation.dataset.schema import CLIPS
from curation.url_secrets import public
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.inputs import read_job_inputs
from pipelines.catalog.rows.corrected_rows import corrected_rows_of
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.words.spreadsheet import cell
from pipelines.export.kept import named_columns, sidecar_columns
from pipelines.trainers._destination import Destination

NAME = "columns.csv"
_RENAMED = {"file_name": "source_file_name"}


def chosen_columns(dataset: Dataset, out: Destination | None, asked: Iterable[str] | None) -> list[str]:
    """Return the file's columns. Unless some are `asked` for, those that it has stay.

    Raises:
        DatasetError: the dataset has no such column.
    """
    clips = dataset.clip_schema()
    # The other built-in columns describe the stored clip, and not a file of the export.
    known = [each.name for each in clips if _is_scalar(each.type) and not _is_provenance(each.name)]
    private = sidecar_columns(clips, read_job_inputs(dataset.storage))
    if asked is None:
        header = next(csv.reader(io.StringIO((out and out.text(NAME)) or "")), [])[1:]
        named = [name for name in known if _RENAMED.get(name, name) in header]
    else:
        named = list(named_columns(asked, known))
    chosen = {*types_of(clips).keys() - private, *named}
    return [name for name in known if name in chosen]


def _is_scalar(kind: pa.DataType) -> bool:
    return bool(pa.types.is_primitive(kind) or pa.types.is_string(kind))


def _is_provenance(name: str) -> bool:
    return name in CLIPS.names and f"{name}_model" not in CLIPS.names


def write_input_columns(
    out: Destination, dataset: Dataset, names: Sequence[str], clip_ids: Mapping[str, str], files: Collection[str]
) -> None:
    """`clip_ids`: by this dataset's files. `files`: all in the folder; those of other datasets keep their rows."""
    before = out.text(NAME)
    if not names and before is None:
        return
    kept = {f"{name}.mp4" for name in files}
    rows = {row["file_name"]: row for row in csv.DictReader(io.StringIO(before or "")) if row.get("file_name") in kept}
    found = corrected_rows_of(Edits(dataset), list(clip_ids.values()), ["source_uri", *names])
    clips = {row["clip_id"]: row for row in found}
    inputs = read_job_inputs(dataset.storage)
    for name, clip_id in clip_ids.items():
        rows[f"{name}.mp4"] = row = {"file_name": f"{name}.mp4"}
        for key, value in clips[clip_id].items():
            row[_RENAMED.get(key, key)] = inputs.without_folders(value) if isinstance(value, str) else value
        row["source_uri"] = inputs.relative(clips[clip_id]["source_uri"])
    rows = {name: {cell(key): cell(public(value)) for key, value in row.items()} for name, row in rows.items()}
    written = io.StringIO()
    table = csv.DictWriter(written, list({key: 0 for row in rows.values() for key in row}), lineterminator="\n")
    table.writeheader()
    table.writerows(rows[name] for name in sorted(rows))
    out.put(NAME, written.getvalue())

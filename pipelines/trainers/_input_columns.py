"""`columns.csv` of an export: for each file, the columns that the input lists and sidecars gave its clip."""

import csv
import io
from collections.abc import Collection, Mapping

from curation.dataset.entries import types_of
from curation.url_secrets import public
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.corrected_rows import corrected_rows_of
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.words.spreadsheet import cell
from pipelines.trainers._destination import Destination

NAME = "columns.csv"


def write_input_columns(
    out: Destination, dataset: Dataset, clip_ids: Mapping[str, str], files: Collection[str]
) -> None:
    """`clip_ids`: by this dataset's files. `files`: all in the folder; those of other datasets keep their rows."""
    names, before = list(types_of(dataset.clip_schema())), out.text(NAME)
    if not names and before is None:
        return
    kept = {f"{name}.mp4" for name in files}
    rows = {row["file_name"]: row for row in csv.DictReader(io.StringIO(before or "")) if row.get("file_name") in kept}
    found = corrected_rows_of(Edits(dataset), list(clip_ids.values()), ["source_uri", *names])
    clips = {row["clip_id"]: row for row in found}
    for name, clip_id in clip_ids.items():
        row = {"source_file_name" if key == "file_name" else key: value for key, value in clips[clip_id].items()}
        rows[f"{name}.mp4"] = {"file_name": f"{name}.mp4"} | row
    rows = {name: {cell(key): cell(public(value)) for key, value in row.items()} for name, row in rows.items()}
    written = io.StringIO()
    table = csv.DictWriter(written, list({key: 0 for row in rows.values() for key in row}), lineterminator="\n")
    table.writeheader()
    table.writerows(rows[name] for name in sorted(rows))
    out.put(NAME, written.getvalue())

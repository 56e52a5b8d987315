"""`clipmill join`: add columns from a file to a dataset's clips."""

import io
import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial, reduce

import click
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyarrow import csv
from pyarrow import json as arrow_json

from curation.lists.files import ListError, check_width, open_list
from curation.scorers.captions.kinds import CAPTION, CAPTION_ORDER
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.words.formatting import count, counted
from pipelines.changes.join import join
from pipelines.commands._on_cluster import in_parts, on_address
from pipelines.commands.decide import plainly

_BATCH_ROWS, _BUFFER_BYTES = 8192, 8 << 20
_INTEGER = r"^\s*[-+]?\d+\s*$"


@click.command("join")
@click.argument("dataset")
@click.argument("file")
@click.option("--columns", metavar="A,B", help="Join only these columns.  [default: all]")
@on_address
@plainly
def command(dataset: str, file: str, columns: str | None, address: str | None) -> None:
    """Add the columns of FILE to the clips of DATASET, matched by its column clip_id.

    FILE is .parquet, .csv, .tsv or .jsonl. Rules, the dashboard and shards then use these columns like any other.
    Joining a column again updates the clips that FILE lists.

    A column `caption`, or one of any kind such as `caption_long`, becomes the clips' caption, as a manual edit does.
    """
    table = _read(file)
    names = [name for name in table.schema.names if not name.startswith("__index_level_")]
    if columns:
        wanted = list(dict.fromkeys(["clip_id", *(name.strip() for name in columns.split(","))]))
        if absent := [name for name in wanted if names.count(name) != 1]:
            raise DatasetError(f"{file} needs one column {absent[0]!r}; it has: {', '.join(names)}")
        names = wanted
    if names != table.schema.names:
        schema = pa.schema(map(table.schema.field, names))
        table = pa.RecordBatchReader.from_batches(schema, (batch.select(names) for batch in table))
    with in_parts(address):
        done = join(Dataset(dataset), table, _show)
    if done.captions is not None:
        click.echo(f"imported captions for {count(done.captions)} of {counted(done.clips, 'clip')}")
    if done.columns:
        click.echo(f"joined {', '.join(done.columns)} to {count(done.matched)} of {counted(done.clips, 'clip')}")
    for line in done.warnings():
        click.echo(f"warning: {line}", err=True)
    if done.unknown:
        click.echo(f"warning: {file}: rows whose clip_id is not in the dataset: {count(done.unknown)}", err=True)


def _show(done: int, clips: int) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r{count(done)} of {counted(clips, 'clip')}", nl=done == clips, err=True)


def _read(file: str) -> pa.RecordBatchReader:
    suffix = file.rpartition(".")[2].lower()
    if suffix not in ("parquet", "csv", "tsv", "jsonl"):
        raise DatasetError(f"{file}: give a .parquet, .csv, .tsv or .jsonl file")
    with _reading(file):
        if suffix == "parquet":
            stored = pq.ParquetFile(Storage(file).open(""), pre_buffer=False, buffer_size=_BUFFER_BYTES)
            check_width(stored.metadata.num_columns, file)
            return pa.RecordBatchReader.from_batches(stored.schema_arrow, _batches(stored, file))
        data = Storage(file).read("")  # the types of text follow only from all its rows
        if suffix != "jsonl":
            data = _as_utf8(data, file)
        read = partial(_read_jsonl if suffix == "jsonl" else _read_csv, file)
        table = read(data, [])
        # Arrow makes floats of integers beyond 63 bits, such as hashes. As text they keep every digit.
        if huge := [name for name, column in zip(table.column_names, table.columns, strict=True) if _is_huge(column)]:
            as_text = read(data, huge)
            for place, (name, column) in enumerate(zip(as_text.column_names, as_text.columns, strict=True)):
                if name in huge and pc.all(pc.match_substring_regex(column, _INTEGER)).as_py():
                    table = table.set_column(place, name, pc.utf8_trim_whitespace(column))
        return table.to_reader()


def _is_huge(column: pa.ChunkedArray) -> bool:
    return pa.types.is_floating(column.type) and (pc.max(pc.abs(column)).as_py() or 0) >= 2**63


def _first_line(data: bytes) -> bytes:
    return io.BytesIO(data).readline().partition(b"\r")[0]


def _as_utf8(data: bytes, file: str) -> bytes:
    with open_list(io.BytesIO(data), file, lambda line: click.echo(f"warning: {line}", err=True)) as (kind, text):
        if kind != "text":
            raise DatasetError(f"{file} is no text; save it as CSV")
        return str(text.read()).encode()


def _delimiter(header: bytes) -> str:
    """Return the one that sets `clip_id` apart. Excel writes semicolons where numbers have a decimal comma."""
    fitting = (each for each in ",;\t" if "clip_id" in (cell.strip('"\n') for cell in header.decode().split(each)))
    return next(fitting, "\t" if b"\t" in header else ",")


def _without_empty_cells(table: pa.Table) -> pa.Table:
    """Leave out the empty rows and unnamed empty columns that a spreadsheet saves beside its content."""
    columns = enumerate(zip(table.column_names, table.columns, strict=True))
    table = table.select([place for place, (name, column) in columns if name or column.null_count < len(column)])
    return table.filter(reduce(pc.or_, map(pc.is_valid, table.columns))) if table.num_columns else table


def _read_csv(file: str, data: bytes, as_text: list[str]) -> pa.Table:
    delimiter = _delimiter(_first_line(data))
    # An id such as 1234e567... must not become a number, nor the country "NA" a null.
    texts = dict.fromkeys(["clip_id", CAPTION, *CAPTION_ORDER, *as_text], pa.string())
    types = csv.ConvertOptions(column_types=texts, null_values=[""], strings_can_be_null=True)
    check_width(_first_line(data).count(delimiter.encode()) + 1, file)
    parsing = csv.ParseOptions(delimiter=delimiter, newlines_in_values=True)
    return _without_empty_cells(csv.read_csv(arrow_file(data), parse_options=parsing, convert_options=types))


def _read_jsonl(file: str, data: bytes, as_text: list[str]) -> pa.Table:
    check_width(_first_line(data).count(b'":'), file)
    table = arrow_json.read_json(arrow_file(data))
    for name in as_text:  # Arrow cannot read a JSON number as text
        values = (json.loads(line).get(name) for line in data.splitlines() if line.strip())
        texts = pa.array([None if value is None else str(value) for value in values], pa.string())
        table = table.set_column(table.column_names.index(name), name, texts)
    return table


def _batches(stored: pq.ParquetFile, file: str) -> Iterator[pa.RecordBatch]:
    with _reading(file):
        yield from stored.iter_batches(_BATCH_ROWS, use_threads=False)


@contextmanager
def _reading(file: str) -> Iterator[None]:
    try:
        yield
    except ListError as error:
        raise DatasetError(str(error)) from None
    except (pa.ArrowException, json.JSONDecodeError) as error:
        raise DatasetError(f"{file} cannot be read: {str(error).splitlines()[0]}") from None

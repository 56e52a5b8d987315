"""The tables in DuckDB: a connection, and the relations `clips` and `sources`."""

from __future__ import annotations

import glob
import os
import tempfile
import uuid

# In every module that names DuckDB's types: an evaluated annotation keeps the type alive for as long as any library
# holds one of the module's functions, and DuckDB then prints a list of "leaked" objects at exit.
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa

from curation.dataset import schema
from curation.dataset.column_reader import SchemaError, check_version, read_footer, without_halves
from curation.dataset.schema import merged_schema

_SQL_TYPES = {
    pa.string(): "VARCHAR",
    pa.int64(): "BIGINT",
    pa.int32(): "INTEGER",
    pa.float64(): "DOUBLE",
    pa.float32(): "FLOAT",
    pa.bool_(): "BOOLEAN",
    pa.list_(pa.float32()): "FLOAT[]",
    pa.list_(pa.string()): "VARCHAR[]",
    schema.CLIPS.field("speech_times").type: "STRUCT(start_s DOUBLE, end_s DOUBLE)[]",
    schema.CLIPS.field("overlay_boxes").type: (
        'STRUCT("left" DOUBLE, top DOUBLE, "right" DOUBLE, bottom DOUBLE, start_s DOUBLE, end_s DOUBLE, '
        "probability DOUBLE)[]"
    ),
    schema.CLIPS.field("transcript_words").type: "STRUCT(word VARCHAR, start_s DOUBLE, end_s DOUBLE)[]",
}


def quote(name: str) -> str:
    """`name` as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def text(value: str) -> str:
    """`value` as an SQL string."""
    return "'" + value.replace("'", "''") + "'"


def read_parquet(paths: Iterable[str], *options: str) -> str:
    """What a query writes after FROM to read these files. DuckDB would take `[1]` for a glob and `a=1` for a column."""
    names = ", ".join(text(glob.escape(path)) for path in paths)
    return f"read_parquet({', '.join([f'[{names}]', 'hive_partitioning = false', *options])})"


def connect(*, memory_limit: str = "500MB", threads: int | None = None) -> duckdb.DuckDBPyConnection:
    """An in-memory DuckDB that never reaches for the network or for extensions."""
    con = duckdb.connect(
        config={"autoinstall_known_extensions": "false", "autoload_known_extensions": "false"},
    )
    con.execute(f"SET memory_limit = {text(memory_limit)}")
    spilled = os.path.join(tempfile.gettempdir(), f"clipmill-{uuid.uuid4().hex}")  # all use the same file names in it
    con.execute(f"SET temp_directory = {text(spilled)}")
    con.execute("SET preserve_insertion_order = true")
    if threads is not None:
        con.execute(f"SET threads = {int(threads)}")
    return con


def view_clips(con: duckdb.DuckDBPyConnection, clips: Sequence[str] | pa.Table) -> None:
    """Create the relation `clips` from local Parquet paths or a table. Raises SchemaError."""
    place = "row_number() OVER () - 1"
    if isinstance(clips, pa.Table) or not clips:
        table = clips if isinstance(clips, pa.Table) else schema.CLIPS.empty_table()
        check_version(table.schema.metadata, "the table of clips")
        con.register("clips_arrow", without_halves(table))
        source = "clips_arrow"
    else:
        for path in clips:
            check_version(read_footer(path).metadata.metadata, path)
        source = read_parquet(clips, "union_by_name = true", "filename = '_file'", "file_row_number = true")
        starts = zip(clips, _starts(clips), strict=False)
        place = f"MAP {{{', '.join(f'{text(path)}: {start}' for path, start in starts)}}}[_file]"
        place = f"{place}::BIGINT + file_row_number"
    con.execute(f"CREATE VIEW clips AS {_select(_clip_schema(clips), _columns(con, source), source, place)}")


def _clip_schema(clips: Sequence[str] | pa.Table) -> pa.Schema:
    if isinstance(clips, pa.Table):
        return merged_schema([clips.schema])
    return merged_schema(read_footer(path).schema for path in clips)


def _starts(files: Sequence[str]) -> np.ndarray:
    """The first row of each file, and the number of rows."""
    return np.cumsum([0, *(read_footer(path).metadata.num_rows for path in files)])


def _columns(con: duckdb.DuckDBPyConnection, source: str) -> dict[str, str]:
    """The SQL type of each of a relation's columns."""
    return {row[0]: row[1] for row in con.execute(f"DESCRIBE SELECT * FROM {source}").fetchall()}


def _select(whole: pa.Schema, present: Mapping[str, str], source: str, place: str) -> str:
    """SQL for the rows of a relation, which has these columns, with every column of the schema, and `place`."""
    wanted = list(whole)
    names = {field.name for field in wanted}
    # A type not listed, such as an embedding's, is read as it is.
    types = {field.name: _SQL_TYPES[field.type] for field in wanted if field.type in _SQL_TYPES}
    casts = {name: f"::{kind}" for name, kind in types.items() if present.get(name) != kind}

    def column(name: str) -> str:
        value = quote(name) if name in present else "NULL"
        return f"{value}{casts.get(name, '')} AS {quote(name)}"

    if [name for name in present if name in names] != [field.name for field in wanted]:
        return f"SELECT {', '.join(column(field.name) for field in wanted)}, {place} AS place FROM {source}"
    # Today's files need few casts, and DuckDB takes longer to parse hundreds of columns than to read a few rows.
    others = ", ".join(quote(name) for name in present if name not in names)
    changed = ", ".join(map(column, casts))
    star = "*" + (f" EXCLUDE ({others})" if others else "") + (f" REPLACE ({changed})" if changed else "")
    return f"SELECT {star}, {place} AS place FROM {source}"


# ----------------------------------------------------------------------------------------------------------------------
# The table of sources in SQL, and the titles of its columns of lost seconds and of CPU time.

LOSSES = {
    "lost_transition_s": "in gradual transitions",
    "lost_short_s": "in shots below the minimum length",
    "lost_keyframe_s": "between a cut and its keyframe",
    "lost_error_s": "in videos that failed, and in clips that could not be made",
}
COSTS = {
    "probe_s": "probe",
    "cuts_s": "cuts",
    "clips_s": "clips",
    "scores_s": "scores",
    "flow_s": "flow",
    "captions_s": "captions",
    "images_s": "images",
    "text_s": "text",
    "speech_s": "speech",
    "scorers_s": "scorers",
}


def open_sources(con: duckdb.DuckDBPyConnection, paths: Sequence[str]) -> None:
    """Create the view `sources` with every column of `curation.dataset.schema.SOURCES`. Raises SchemaError."""
    for path in paths:
        rows = con.execute("SELECT key, value FROM parquet_kv_metadata(?)", [glob.escape(path)]).fetchall()
        check_version({bytes(key): bytes(value) for key, value in rows}, path)
    relation = read_parquet(paths, "union_by_name = true")
    present = _columns(con, relation)
    missing = [name for name in ("source_uri", "status", "duration_s") if name not in present]
    if missing:
        raise SchemaError(f"the table of sources has no column {missing[0]!r}")
    columns = [
        quote(field.name)
        if field.name in present
        else f"NULL::{'VARCHAR' if field.type == pa.string() else 'DOUBLE'} AS {quote(field.name)}"
        for field in schema.SOURCES
    ]
    con.execute(f"CREATE OR REPLACE VIEW sources AS SELECT {', '.join(columns)} FROM {relation}")


def fetch(con: duckdb.DuckDBPyConnection, sql: str) -> list[tuple[Any, ...]]:
    """Return the rows of a query."""
    return list(con.execute(sql).fetchall())

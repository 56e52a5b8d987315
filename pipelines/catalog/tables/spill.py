"""DuckDB for a few columns of every source or clip. What does not fit into its memory goes to the temporary folder."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.schema import SOURCES
from curation.machine import cpu_count
from pipelines.catalog.dataset import Dataset, is_compacted, latest_sources
from pipelines.catalog.tables.sql import connect

_MEMORY = "512MB"  # leaves room in 2 GiB for the tasks that run in the same process
_CHUNK_ROWS = 8192  # so that no Arrow array has 2 GiB of text
_MOST_THREADS = 4  # each needs a part of the memory that cannot be spilled


def spilling() -> duckdb.DuckDBPyConnection:
    return connect(memory_limit=_MEMORY, threads=min(_MOST_THREADS, cpu_count()))


@contextmanager
def enough_room(kind: type[Exception] = OSError) -> Iterator[None]:
    """Raises this kind of error if the temporary folder is full."""
    try:
        yield
    except (duckdb.OutOfMemoryException, duckdb.IOException, duckdb.TransactionException) as error:
        reason = str(error).splitlines()[0]
        raise kind(f"no temporary space ({reason}); name another folder with TMPDIR") from error


def insert(con: duckdb.DuckDBPyConnection, name: str, rows: pa.Table, **constants: int) -> None:
    """Append the rows to a table, which the first call creates. Each of `constants` is one more column."""
    for column, value in constants.items():
        rows = rows.append_column(column, pa.repeat(pa.scalar(value, pa.int32()), len(rows)))
    con.register("inserted", rows)
    con.execute(f"CREATE TABLE IF NOT EXISTS {name} AS FROM inserted LIMIT 0; INSERT INTO {name} FROM inserted")
    con.unregister("inserted")


def number(con: duckdb.DuckDBPyConnection, sql: str) -> int:
    """The one value of a query; 0 for null."""
    return int(con.execute(sql).fetchall()[0][0] or 0)


def query_batches(con: duckdb.DuckDBPyConnection, sql: str, rows: int) -> Iterator[pa.Table]:
    """Yield a query's result so many rows at a time. The connection can be used meanwhile."""
    with con.cursor() as cursor:
        for batch in cursor.sql(sql).to_arrow_reader(rows):
            yield pa.Table.from_batches([batch])


def of_sources(con: duckdb.DuckDBPyConnection, name: str, ids: pa.Array) -> pa.Table:
    """The rows with these `source_id`s. The table is sorted by that column, so only their range is read."""
    ends = pc.min_max(ids)
    con.register("asked", pa.table({"source_id": ids}))
    sql = f"FROM {name} SEMI JOIN asked USING (source_id) WHERE source_id BETWEEN ? AND ?"
    rows = con.sql(sql, params=[ends["min"].as_py(), ends["max"].as_py()]).to_arrow_table(_CHUNK_ROWS)
    con.unregister("asked")
    return rows


# ----------------------------------------------------------------------------------------------------------------------
# Tables of a dataset as files of this machine, which is all that DuckDB reads.


def local_file(dataset: Dataset, name: str, folder: str) -> str:
    """The path of a file of the dataset, or of its copy in `folder`."""
    if dataset.storage.is_local:
        return dataset.storage.path(name)
    copy = os.path.join(folder, name.removeprefix("clips/").replace("/", "-"))
    dataset.storage.download(name, copy)
    return copy


def current_source_files(dataset: Dataset, folder: str) -> list[str]:
    """Files with one row for each uri. The rows of a running job, and the files that they change, are written to
    `folder`. Only those rows are in memory together."""
    names = dataset.source_files()
    live = [dataset.source_part(name, SOURCES.names) for name in names if not is_compacted(name)]
    if not names:  # unlike a table in memory, a file is seen by every thread's connection
        return [_written(SOURCES.empty_table(), folder, "none.parquet")]
    if not live:
        return [local_file(dataset, f"sources/{name}", folder) for name in names]
    newer, paths = latest_sources(live), []
    for name in filter(is_compacted, names):
        is_replaced = pc.is_in(dataset.source_part(name, ["source_uri"])["source_uri"], newer["source_uri"])
        if pc.any(is_replaced).as_py():
            rows = dataset.source_part(name, SOURCES.names).filter(pc.invert(is_replaced))
            paths.append(_written(rows, folder, name))
        else:
            paths.append(local_file(dataset, f"sources/{name}", folder))
    return [*paths, _written(newer, folder, "live.parquet")]


def _written(rows: pa.Table, folder: str, name: str) -> str:
    path = os.path.join(folder, f"sources-{name}")
    pq.write_table(rows, path)
    return path

"""Names of a table's files, and reading some of their columns."""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import count

import numpy as np
import pyarrow as pa

from curation.dataset.segment import ADDED_INDEX
from curation.storage.storage import Storage
from pipelines.catalog.dataset import is_compacted
from pipelines.catalog.tables.read import read_batches


def file_name(number: int) -> str:
    """Return the name of a compacted file."""
    return f"part-{number:05d}.parquet"


def file_number(name: str) -> int:
    """Return the number in such a name."""
    return int(name.removeprefix("part-").removesuffix(".parquet"))


def next_number(names: Sequence[str]) -> int:
    """Return the number that follows those of the compacted files among these."""
    return 1 + max(map(file_number, filter(is_compacted, names)), default=-1)


def names_after(names: Sequence[str]) -> Iterator[str]:
    """For compacted files that follow these."""
    return map(file_name, count(next_number(names)))


def in_groups(rows: Mapping[int, int], least: int) -> Iterator[list[int]]:
    """Consecutive files that have at least so many rows together, and then the rest. `rows`: by a file's number."""
    group, held = list[int](), 0
    for file, its_rows in rows.items():
        group.append(file)
        held += its_rows
        if held >= least:
            yield group
            group, held = [], 0
    if group:
        yield group


def numbered(table: pa.Table) -> pa.Table:
    """With each row's `place` in it."""
    return table.append_column("place", pa.array(np.arange(len(table), dtype=np.int32)))


def is_written_by_job(name: str) -> bool:
    """Whether a file of `clips/` has the name of a segment."""
    return re.fullmatch(r"part-[0-9a-f]{32}-\d+\.parquet", name) is not None


def source_of(name: str) -> str:
    """The `source_id` in the name of a segment's file."""
    return name.removeprefix("part-").rpartition("-")[0]


def adds_to_source(name: str) -> bool:
    """Whether a segment's file has further clips of a source that is stored already."""
    index = name.removesuffix(".parquet").rpartition("-")[2]
    return index.isdigit() and int(index) >= ADDED_INDEX


def read_columns(storage: Storage, name: str, columns: Sequence[str]) -> Iterator[pa.Table]:
    """Columns of a file of `clips/`, without fetching the others. Those that it lacks are null."""
    return read_batches(storage, [name], columns)

"""Arrow reads from memory of its own."""

import sys

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.storage.arrow_memory import arrow_file

pytestmark = pytest.mark.quick


def test_a_file_in_memory_is_read_without_pythons_memory() -> None:
    table = pa.table({"clip_id": ["a", "b"], "seconds": [1.0, None]})
    written = pa.BufferOutputStream()
    pq.write_table(table, written)
    content = written.getvalue().to_pybytes()
    holders = sys.getrefcount(content)
    file = arrow_file(content)
    assert sys.getrefcount(content) == holders, "Arrow's threads would need Python to let go of it"
    assert pq.read_table(file).equals(table)

"""Some columns are changed, and the others keep their values."""

import io

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.dataset.column_writer import with_columns, write_batches
from curation.dataset.schema import conformed, merged_schema
from curation.dataset.segment import parquet_bytes

pytestmark = pytest.mark.quick
ROWS = 300
NEW = {"added": pa.array(np.linspace(0, 1, ROWS)), "gate": pa.array([None, "motion"] * (ROWS // 2))}
AFTER = merged_schema([pa.schema({"added": pa.float64(), "mine": pa.int64()})])


@pytest.fixture(scope="module")
def stored():
    vectors = np.random.default_rng(0).standard_normal((ROWS, 2400)).astype(np.float16)  # more than one page
    columns = {
        "clip_id": [f"{number:032x}" for number in range(ROWS)],
        "embedding": pa.array([None, *vectors[1:]], pa.list_(pa.float16())),
        "speech_times": [[{"start_s": 0.0, "end_s": 1.5}], []] * (ROWS // 2),
        "gate": ["text"] * ROWS,
        "mine": np.arange(ROWS) - 5,
        "dropped": np.ones(ROWS),
    }
    return conformed(table := pa.table(columns), merged_schema([table.schema]))


def expected(stored):
    table = conformed(stored, AFTER)
    return pa.table([NEW.get(name, table[name]) for name in AFTER.names], AFTER)


def changed(path):
    write_batches(out := io.BytesIO(), with_columns(str(path), AFTER, NEW))
    return out.getvalue()


def test_the_bytes_are_those_of_writing_all_columns(stored, tmp_path):
    (path := tmp_path / "part.parquet").write_bytes(parquet_bytes(stored))
    assert changed(path) == parquet_bytes(expected(stored))


@pytest.mark.parametrize(
    "options",
    [
        {"write_page_index": True, "compression": "snappy", "data_page_version": "2.0"},
        {"row_group_size": 100},
        {"use_compliant_nested_type": False},
    ],
)
def test_a_file_that_was_written_otherwise_keeps_its_values(stored, tmp_path, options):
    pq.write_table(stored.drop_columns("width"), path := tmp_path / "part.parquet", **options)
    path.write_bytes(changed(path))
    assert pq.read_table(path).equals(expected(stored))
    assert duckdb.sql(f"SELECT sum(len(embedding)), min(mine) FROM '{path}'").fetchall() == [(2400 * (ROWS - 1), -5)]


def test_a_column_of_an_older_type_is_converted(stored, tmp_path):
    older = stored.set_column(stored.schema.get_field_index("width"), "width", pa.array([64] * ROWS, pa.int16()))
    pq.write_table(older, path := tmp_path / "part.parquet")
    assert pq.read_table(io.BytesIO(changed(path))).equals(expected(older))

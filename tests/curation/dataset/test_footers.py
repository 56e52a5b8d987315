"""A footer is parsed once, and never stands for another file's."""

import gc

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.dataset.column_reader import FOOTERS, ColumnReader, naming_damage, open_parquet, read_footer
from curation.dataset.segment import parquet_bytes

pytestmark = pytest.mark.quick


def test_no_flipped_bit_of_a_footer_aborts_the_process():
    table = pa.table({"s": ["a", None], "f": pa.array([1, 2], pa.float32()), "n": pa.nulls(2, pa.int64())})
    table = table.append_column("l", pa.array([[1], []])).append_column("b", pa.array([True, None]))
    stream, refused = pa.BufferOutputStream(), 0
    pq.write_table(table, stream, compression="zstd", store_schema=False)
    data = stream.getvalue().to_pybytes()
    for bit in range(8 * pq.read_metadata(pa.BufferReader(data)).serialized_size):
        damaged = bytearray(data)
        damaged[-9 - bit // 8] ^= 1 << bit % 8
        try:
            with naming_damage("table"):
                ColumnReader(pa.BufferReader(damaged)).read(schema=table.schema)
        except ValueError:
            refused += 1
    assert refused > 1000


def test_a_column_without_values_is_not_read():
    table = pa.table({"some": [1.0, None], "none": pa.nulls(2, pa.float32()), "text": pa.nulls(2, pa.string())})
    assert ColumnReader(pa.BufferReader(parquet_bytes(table)))._with_values(table.schema) == ["some"]


def test_a_file_that_is_replaced_is_read_as_it_is_now(tmp_path):
    path = str(tmp_path / "a.parquet")
    for columns in ({"a": [1, 2, 3]}, {"a": [1, 2, 3]}, {"a": [2, 1, 3]}, {"b": ["x"]}):
        pq.write_table(table := pa.table(columns), path)
        with pa.OSFile(path) as source:
            file, schema = open_parquet(source)
            assert (file.read(), schema) == (table, table.schema)
        assert read_footer(path).metadata.num_rows == len(table)
        assert read_footer(path) is read_footer(path)


@pytest.mark.parametrize("kept", [0, 5, 100, -1])
def test_a_file_that_is_cut_short_is_refused(tmp_path, kept):
    pq.write_table(pa.table({"a": [1]}), path := tmp_path / "a.parquet")
    read_footer(str(path))
    path.write_bytes(path.read_bytes()[:kept])
    with pytest.raises(pa.ArrowInvalid):
        read_footer(str(path))


def test_a_footer_that_leaves_the_cache_is_freed_without_the_garbage_collector():
    """A job reads thousands of small files, whose parsed footers take most of a megabyte each."""
    data = parquet_bytes(pa.table({"a": [1]}))

    def footers():
        return sum(type(each) is pq.FileMetaData for each in gc.get_objects())

    gc.disable()
    try:
        FOOTERS.clear()
        before = footers()
        ColumnReader(pa.BufferReader(data)).check_footer()
        assert footers() > before
        FOOTERS.clear()
        assert footers() == before
    finally:
        gc.enable()

"""A footer is parsed once, and never stands for another file's."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.dataset.footers import open_parquet, read_footer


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

"""A large table on an object store is read in few requests, which fetch only the wanted columns."""

import io

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from s3fs import S3File

from curation.dataset.column_reader import open_columns
from curation.storage import store_cache
from curation.storage.storage import Storage
from tests.sweeps import with_long

pytestmark = pytest.mark.xdist_group("seaweedfs")

ROWS, GROUPS = 40_000, 2
COLUMN_BYTES = 8 * ROWS


@pytest.fixture(autouse=True)
def _every_file_is_large(monkeypatch):
    monkeypatch.setattr(store_cache, "SMALL_BYTES", 0)


def write_table(storage, rows=ROWS):
    random = np.random.default_rng(rows)
    columns = {name: random.random(rows) for name in "abcde"}
    columns["list"] = pa.ListArray.from_arrays(np.arange(rows + 1), random.random(rows))
    table, out = pa.table(columns | {"label": random.choice(["x", "y"], rows)}), io.BytesIO()
    pq.write_table(table, out, row_group_size=ROWS // GROUPS, use_dictionary=["label"])
    storage.write("table", out.getvalue())
    return table


@pytest.mark.parametrize("any_bucket", with_long(["s3", "azure", "gcs"], "s3", "azure"), indirect=True)
def test_every_store_gives_the_rows_of_the_file_that_is_there_now(any_bucket):
    storage, names = Storage(any_bucket), ["label", "a", "list", "c"]
    for rows in (ROWS, ROWS + 7):
        table, some = write_table(storage, rows), np.array([3, rows - 1])
        with open_columns(storage, "table") as file:
            assert file.read(names, table.schema) == table.select(names)
            assert file.take(some, names, table.schema) == table.select(names).take(some)


def test_neighbouring_columns_share_a_request_and_the_footer_is_fetched_once(s3_bucket, monkeypatch):
    storage, sizes, fetch = Storage(s3_bucket), [], S3File._fetch_range
    schema = write_table(storage).schema

    def counted(file, start, end):
        sizes.append(end - start)
        return fetch(file, start, end)

    monkeypatch.setattr(S3File, "_fetch_range", counted)
    for _ in range(2):
        sizes.clear()
        with open_columns(storage, "table") as file:
            file.read(["a", "b", "e"], schema)
    assert len(sizes) == 2 * GROUPS
    assert sum(sizes) == pytest.approx(3 * COLUMN_BYTES, rel=0.01)


def test_an_object_that_is_replaced_while_it_is_open_gives_no_rows(s3_bucket):
    storage = Storage(s3_bucket)
    schema = write_table(storage).schema
    with open_columns(storage, "table") as file:
        write_table(storage, ROWS + 1)
        with pytest.raises(OSError, match=r"no longer exists|pre-conditions"):
            file.read(["a"], schema)

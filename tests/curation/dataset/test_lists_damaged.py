"""A list that was damaged on its way is read, or refused in the list's own words."""

import gzip
import io
import threading

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given

from curation.lists.files import ListError
from curation.lists.reader import read_list
from tests.curation.dataset.saved_lists import CSV, workbook
from tests.damage import DAMAGE, ENDS, Damage, bounded, damaged

pytestmark = pytest.mark.quick


def parquet() -> bytes:
    sink = io.BytesIO()
    pq.write_table(pa.table({"uri": ["a.mp4", "b.mp4"], "caption": ["one", "two"]}), sink)
    return sink.getvalue()


LISTS = {
    "list.csv": CSV.encode(),
    "list.txt": b"a.mp4\nb.mp4\n",
    "list.tsv": b"uri\tcaption\na.mp4\tone\nb.mp4\ttwo\n",
    "list.m3u": b"#EXTM3U\n#EXTINF:4,one\na.mp4\nb.mp4\n",
    "list.json": b'[{"uri": "a.mp4", "caption": "one"}, {"uri": "b.mp4"}]',
    "list.jsonl": b'{"uri": "a.mp4", "caption": "one"}\n{"uri": "b.mp4"}\n',
    "list.csv.gz": gzip.compress(CSV.encode(), mtime=0),
    "list.xlsx": workbook([["uri", "caption"], ["a.mp4", "one"], ["b.mp4", 2]]),
    "list.parquet": parquet(),
}


def read(name: str, data: bytes) -> list[dict[str, object]]:
    tables = read_list(io.BytesIO(data), name, ["uri"], optional=["caption"])
    return [row for table in tables for row in table.to_pylist()]


@pytest.mark.parametrize("name", LISTS)
@given(damage=DAMAGE, end=ENDS)
def test_it_is_read_or_refused_by_name(name: str, damage: Damage, end: float) -> None:
    assert read(name, LISTS[name])
    try:
        with bounded():
            rows = read(name, damaged(LISTS[name], damage, end))
    except ListError as error:
        assert name in str(error)  # noqa: PT017  # most are read
    else:
        assert all(row.keys() == {"line", "uri", "caption"} for row in rows)


def test_parquet_is_read_by_the_calling_thread_alone() -> None:
    """A thread of Arrow's that enters Python after the reading has ended can crash the process."""
    readers = set()

    class Watched(io.BytesIO):
        def read(self, size: int | None = -1) -> bytes:
            readers.add(threading.get_ident())
            return super().read(size)

    assert list(read_list(Watched(parquet()), "list.parquet", ["uri"]))
    assert readers == {threading.get_ident()}

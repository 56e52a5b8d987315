"""A list means the same however it was saved; what could mean two things is refused with its line."""

import gzip
import io
import json
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.lists.files import ListError, suffix_of
from curation.lists.reader import NoColumn, read_list
from tests.curation.dataset.saved_lists import CSV, workbook

pytestmark = pytest.mark.quick
ROWS = [("été à Nice.mp4", "a dog, running"), ("b.mp4", 'two "big" waves')]
ITEMS = [{"uri": uri, "caption": caption, "year": 2024} for uri, caption in ROWS]


def read(data: bytes, name: str, *columns: str) -> list[tuple[str | None, ...]]:
    tables = read_list(io.BytesIO(data), name, columns or ("uri", "caption"))
    return [tuple(row.values())[1:] for table in tables for row in table.to_pylist()]


@pytest.mark.parametrize(
    "data",
    [
        CSV.encode(),
        CSV.encode("utf-8-sig"),
        CSV.encode("utf-16"),
        CSV.encode("utf-16-le"),
        CSV.encode("cp1252"),
        CSV.replace("\n", "\r\n").encode(),
        CSV.replace("\n", "\r").encode(),
        CSV.replace("\n", "\n\n,,\n").encode(),
        CSV.replace("uri,caption", " URI ,Caption").encode(),
        b"Our films\n\nfrom the archive,,\n" + CSV.encode(),
        b"sep=,\r\n" + CSV.encode(),
        'sep=;\nuri;caption\nété à Nice.mp4;a dog, running\nb.mp4;"two ""big"" waves"\n'.encode(),
        'uri;caption\nété à Nice.mp4;a dog, running\nb.mp4;"two ""big"" waves"\n'.encode(),
        'uri\tcaption\nété à Nice.mp4\ta dog, running\nb.mp4\t"two ""big"" waves"\n'.encode(),
    ],
)
def test_a_table_means_the_same_however_it_was_saved(data: bytes) -> None:
    for name in ("list.csv", "list.tsv", "list.txt"):
        assert read(data, name) == ROWS


def test_every_format_gives_the_same_rows(tmp_path: Path) -> None:
    pq.write_table(pa.Table.from_pylist(ITEMS), tmp_path / "list.parquet")
    header: list[object] = ["uri", "caption", "year"]
    sheet = [["Our films"], header, *[[uri, caption, 2024] for uri, caption in ROWS]]
    files = {
        "list.csv.gz": gzip.compress(CSV.encode()),
        "list.json": json.dumps(ITEMS, indent=1).encode(),
        "list.jsonl": "\n".join(map(json.dumps, ITEMS)).encode(),
        "list.parquet": (tmp_path / "list.parquet").read_bytes(),
        "list.xlsx": workbook([["read me"]], sheet),
    }
    for name, data in files.items():
        assert read(data, name) == ROWS, name
    assert read(files["list.xlsx"], "list.xlsx", "uri", "year")[0] == ("été à Nice.mp4", "2024"), "not 2024.0"


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("list.txt", "a, b.mp4\n\n#1.mp4\n"),
        ("list.txt", "uri\na, b.mp4\n#1.mp4\n"),
        ("list.csv", '"a, b.mp4"\n#1.mp4\n'),
        ("list.m3u", "#EXTM3U\n#EXTINF:12,A\na, b.mp4\n./#1.mp4\n"),
        ("list.json", '["a, b.mp4",\n"#1.mp4"]'),
    ],
)
def test_a_list_of_nothing_but_films_needs_no_header(name: str, text: str) -> None:
    assert [Path(film or "").name for (film,) in read(text.encode(), name, "uri")] == ["a, b.mp4", "#1.mp4"]


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("l.csv", "caption,uri\nx,a.mp4\na dog, running,b.mp4\n", r"l.csv, line 3: 3 cells for 2 columns, so 'uri' is"),
        ("l.csv", 'caption,uri\n"two\nlines",a.mp4\na dog, running,b.mp4\n', "l.csv, line 4: 3 cells"),
        ("l.csv", 'caption,uri\nx,a.mp4\n"open,b.mp4\nx,c.mp4\n', "l.csv, line 3: not a row of a table"),
        ("l.csv", "uri,URI,uri\na,b,c\n", "more than one column is called 'uri'"),
        ("l.json", '[{"uri": "a"},\n{"url": "b"}]', "l.json, line 2: no column 'uri'; columns: url"),
        ("l.json", '[{"uri": "a"},\n{"uri": ["b"]}]', r'l.json, line 2: \["b"\] is not a string'),
        ("l.json", '[{"uri": "a"},\n{"uri": "b"}', "l.json, line 2: not a list in JSON"),
        ("l.m3u8", "#EXTM3U\n#EXT-X-TARGETDURATION:9\na.ts\n", "a stream, not a list of videos"),
        ("l.xlsx", "no workbook", "not a readable workbook"),
        ("l.csv", "", "no column 'uri'; columns: none"),
    ],
)
def test_what_could_mean_two_things_is_refused_with_its_line(name: str, text: str, message: str) -> None:
    with pytest.raises(ListError, match=message):
        read(text.encode(), name, "uri")


def test_a_damaged_parquet_file_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "l.parquet"
    pq.write_table(pa.table({"uri": pa.array([b"\x80.mp4"]).view(pa.string())}), path)
    no_text = path.read_bytes()
    pq.write_table(pa.table({"uri": ["a.mp4"]}), path)
    no_page = b"PAR1" + b"\xff" * 8 + path.read_bytes()[12:]
    for data in (no_text, no_page):
        with pytest.raises(ListError, match=r"l\.parquet: not a readable parquet file"):
            read(data, "l.parquet", "uri")


def test_columns_that_are_missing_are_told_with_those_that_are_there() -> None:
    sheet: list[list[object]] = [["Our films"], ["Film", "Title"], ["a", "b"]]
    for name, data in {"l.csv": b"Our films\nFilm;Title\na;b\n", "l.xlsx": workbook(sheet)}.items():
        with pytest.raises(NoColumn, match="no column 'uri'; columns: Film, Title"):
            read(data, name, "uri")


def test_a_code_page_is_reported_with_the_line_as_it_was_read() -> None:
    said: list[str] = []
    (table,) = read_list(io.BytesIO("uri\nсобака.mp4\n".encode("cp1251")), "l.csv", ["uri"], say=said.append)
    assert table["uri"].to_pylist() == ["собака.mp4"]
    assert said == [
        "l.csv, line 2: not UTF-8; read as cp1251, it says 'собака.mp4'. If that is wrong, save the list as UTF-8"
    ]
    damaged = "uri\nсобака.mp4\nкошка.mp4\n".encode()[:-8] + b"\xff.mp4\n"
    list(read_list(io.BytesIO(damaged), "l.csv", ["uri"], say=said.append))
    assert said[1].startswith("l.csv, line 2: not UTF-8; read as")


@pytest.mark.parametrize("encoding", ["utf-8", "cp1251", "utf-16-le"])
def test_the_encoding_may_show_only_at_the_end_of_a_long_list(encoding: str) -> None:
    text = "uri\n" + "a.mp4\n" * 50_000 + "собака на улице.mp4\n"
    assert read(text.encode(encoding), "l.csv", "uri")[-1] == ("собака на улице.mp4",)


def test_lists_are_known_by_their_names() -> None:
    names = ["films/new.CSV.gz", "a.xlsx", "film.mp4", "csv", "film.gz", "a.txt"]
    assert [suffix_of(name) for name in names] == ["csv", "xlsx", "", "", "", "txt"]

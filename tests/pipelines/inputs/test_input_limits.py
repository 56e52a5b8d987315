"""Small files that mean huge ones are refused, under a cap on memory and CPU time."""

import gzip
import io
import json
import math
import multiprocessing
import resource
import zipfile
from concurrent.futures import ProcessPoolExecutor

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner
from PIL import Image

import clipmill
from curation.data_files import read_yaml
from curation.errors import CannotDecode
from curation.fetch.frame_folder import write_video
from curation.fetch.member import Member
from curation.lists.files import ListError
from curation.lists.reader import read_list
from pipelines.catalog.dataset import DatasetError
from pipelines.commands.main import main
from pipelines.inputs.sources import InputError
from pipelines.search.find import read_picture
from tests.curation.dataset.saved_lists import workbook
from tests.pipelines.job.described import described, packed
from tests.synthetic import make_dataset

MORE_BYTES, MORE_CPU_S = 1 << 30, 20
WIDE = ["uri", *(f"c{number}" for number in range(100_000))]


def _under_a_cap(function, *arguments):
    used_bytes, used_s = psutil.Process().memory_info().data, sum(psutil.Process().cpu_times()[:2])
    resource.setrlimit(resource.RLIMIT_DATA, (used_bytes + MORE_BYTES, resource.RLIM_INFINITY))
    resource.setrlimit(resource.RLIMIT_CPU, (math.ceil(used_s) + MORE_CPU_S, resource.RLIM_INFINITY))
    return function(*arguments)


@pytest.fixture(scope="module")
def capped():
    """Calls a function in another process, which is killed if the call takes too long."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        yield lambda *call: pool.submit(_under_a_cap, *call).result()


def refusal(*words):
    result = CliRunner().invoke(main, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code != 0
    return result.output


def uris(path):
    with path.open("rb") as file:
        return sum(map(len, read_list(file, path.name, ["uri"])))


def chain(first, form, count):
    lines = (f"a{n}: &a{n} {form % ', '.join([f'*a{n - 1}'] * count)}" for n in range(1, 100))
    return "\n".join([f"a0: &a0 {first}", *lines])


def test_merge_keys_are_refused_in_every_file(capped, tmp_path):
    path = tmp_path / "merge.yaml"
    path.write_text(chain("{k: 1}", "{<<: [%s]}", 10))
    make_dataset(tmp_path / "out", clips=4, media=False)
    for command in (["spec", "validate"], ["curate"], ["decide", tmp_path / "out", "--rules"]):
        assert "limit of 1,000,000 characters" in capped(refusal, *command, path)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (chain("[1]", "[%s]", 10), "limit of 1,000,000"),
        (f"a: &a {'x' * 10_000}\nb: [{'*a, ' * 10_000}]", "add more than the limit"),
        (chain("[1]", "[%s]", 1), "nested too deep"),
        ("&a [1, *a]", "contains itself"),
    ],
    ids=["lists", "text", "depth", "cycle"],
)
def test_aliases_count_as_what_they_stand_for(capped, text, message):
    with pytest.raises(ValueError, match=message):
        capped(read_yaml, text)


def test_stages_can_share_a_long_list():
    shards = [f"s3://bucket/shards/{number:06d}.tar" for number in range(20_000)]
    assert read_yaml(f"a: &a {shards}\nb: [*a, *a, *a]")["b"] == [shards] * 3


def ods(rows=1, columns=1, text="a.mp4"):
    def row(text, rows=1, columns=1):
        cell = f'<table:table-cell table:number-columns-repeated="{columns}" office:value-type="string">'
        repeated = f'<table:table-row table:number-rows-repeated="{rows}">'
        return f"{repeated}{cell}<text:p>{text}</text:p></table:table-cell></table:table-row>"

    unused = '<table:table-row table:number-rows-repeated="1048000"><table:table-cell/></table:table-row>'
    table = f'<table:table table:name="a">{row("uri")}{row(text, rows, columns)}{unused}</table:table>'
    with zipfile.ZipFile(file := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as book:
        book.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        book.writestr("META-INF/manifest.xml", "<manifest/>")
        book.writestr("content.xml", f"<office:document-content>{table}</office:document-content>")
    return file.getvalue()


def with_a_far_cell():
    with zipfile.ZipFile(io.BytesIO(workbook([["uri"], ["a.mp4"]]))) as near:
        parts = {name: near.read(name).replace(b'r="A2"', b'r="H1048576"') for name in near.namelist()}
    with zipfile.ZipFile(file := io.BytesIO(), "w") as book:
        for name, data in parts.items():
            book.writestr(name, data)
    return file.getvalue()


def wide_parquet():
    cell = pa.array(["a.mp4"])
    pq.write_table(pa.table([cell] * 50_001, WIDE[:50_001]), file := io.BytesIO(), write_statistics=False)
    return file.getvalue()


def gzipped(start, filler, mebibytes):
    return gzip.compress(start.encode()) + gzip.compress(filler * ((1 << 20) // len(filler))) * mebibytes


BEYOND_A_LIMIT = {
    "wide.csv": (lambda: f"{','.join(WIDE)}\na.mp4\n".encode(), "limit of 50,000 columns"),
    "wide.jsonl": (lambda: json.dumps(dict.fromkeys(WIDE, "a.mp4")).encode(), "limit of 50,000 columns"),
    "wide.parquet": (wide_parquet, "limit of 50,000 columns"),
    "empty.csv.gz": (lambda: gzipped("uri\n", b"\n", 400), "limit of 2,000,000 empty lines"),
    "blank.csv.gz": (lambda: gzipped("uri,\xe9\n", b" ,\r\n", 200), "limit of 2,000,000 empty lines"),
    "empty.jsonl.gz": (lambda: gzipped('"\xe9.mp4"\n', b"\n", 200), "limit of 2,000,000 empty lines"),
    "short.txt.gz": (lambda: gzipped("\xe9.mp4\n", b"a.mp4\n", 400), "limit of 200 times its size"),
    "book.xlsx.gz": (lambda: gzipped("PK\3\4", b"a.mp4\n", 400), "limit of 200 times its size"),
    "rows.ods": (lambda: ods(rows=2 * 10**9), "limit for a workbook"),
    "cells.ods": (lambda: ods(rows=2 * 10**9, columns=50), "limit for a workbook"),
    "texts.ods": (lambda: ods(rows=500_000, text="a" * 50_000), "limit for a workbook"),
    "far.xlsx": (with_a_far_cell, "limit for a workbook"),
}


@pytest.mark.parametrize("name", BEYOND_A_LIMIT)
def test_a_list_is_refused_by_a_job_and_by_the_reader_of_prompts(capped, tmp_path, name):
    make, message = BEYOND_A_LIMIT[name]
    (tmp_path / name).write_bytes(make())
    with pytest.raises(InputError, match=f"{name}.*{message}"):
        capped(described, tmp_path / name)
    with pytest.raises(ListError, match=message):
        capped(uris, tmp_path / name)


def test_empty_lines_are_refused_in_an_archive_too(capped, tmp_path):
    with pytest.raises(InputError, match="empty lines"):
        capped(described, packed(tmp_path / "lists.zip", {"list.csv": b"uri\n" + b"\n" * 60_000_000}))


def test_what_spreadsheets_really_save_is_read(capped, tmp_path):
    (tmp_path / "list.ods").write_bytes(ods(rows=3))
    (tmp_path / "list.csv").write_text("uri,a\na.mp4,1\n" + ",\r\n" * 1_048_574)
    assert [capped(uris, tmp_path / name) for name in ("list.ods", "list.csv")] == [3, 1]


@pytest.mark.parametrize("form", ["c{}", "c", "start_{}"])
def test_columns_that_are_left_out_cost_little(capped, tmp_path, form):
    header = ",".join(map(form.format, range(40_000)))
    (tmp_path / "list.csv").write_text(f"uri,{header}\na.mp4{',1' * 40_000}\n")
    (((_, _, columns),),) = capped(described, tmp_path / "list.csv").values()
    assert len(columns) == 255  # besides uri


def test_so_do_the_keys_of_a_sidecar(capped, tmp_path):
    (tmp_path / "a.mp4").touch()
    (tmp_path / "a.json").write_text(json.dumps(dict.fromkeys(WIDE[1:], 1)))
    (((_, _, columns),),) = capped(described, tmp_path).values()
    assert len(columns) == 256


def join_in_python(dataset):
    clipmill.open(dataset).join(pa.table([pa.array(["a"])] * len(WIDE), ["clip_id", *WIDE[1:]]))


@pytest.mark.long
def test_a_wide_table_is_not_joined(capped, tmp_path):
    make_dataset(tmp_path / "out", clips=4, media=False)
    for name in ("wide.csv", "wide.jsonl", "wide.parquet"):
        (tmp_path / name).write_bytes(BEYOND_A_LIMIT[name][0]())
        assert "limit of 50,000 columns" in capped(refusal, "join", tmp_path / "out", tmp_path / name)
    with pytest.raises(DatasetError, match="limit of 4,096 columns"):
        capped(join_in_python, tmp_path / "out")


@pytest.mark.parametrize("size", [(13_000, 13_000), (14_000, 14_000), (2_000_000, 2)])
def test_an_image_to_search_by_is_refused(capped, tmp_path, size):
    Image.new("1", size).save(tmp_path / "a.png")
    with pytest.raises(DatasetError, match=r"a.png.*too (large|thin)"):
        capped(read_picture, str(tmp_path / "a.png"), "a.png")


@pytest.mark.filterwarnings("ignore::PIL.Image.DecompressionBombWarning")
def test_a_huge_frame_of_a_folder_is_named(tmp_path):
    Image.new("1", (13_000, 13_000)).save(tmp_path / "1.tif", compression="group4")
    (tmp_path / "2.tif").hardlink_to(tmp_path / "1.tif")
    with pytest.raises(CannotDecode, match=r"1.tif: too large"):
        write_video(Member("frames", "*.tif", str(tmp_path)), 25, str(tmp_path / "a.mov"))

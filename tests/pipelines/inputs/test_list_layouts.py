"""Published lists are read as they are: spans, captions and columns. No server is asked."""

import csv
import gzip
import io
import json
import zipfile
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given

import pipelines.inputs.sources
from curation.errors import CannotDecode
from curation.fetch.archives import Archive
from pipelines.errors import Refused
from pipelines.inputs.found import Found
from pipelines.inputs.sources import InputError
from tests.curation.dataset.saved_lists import workbook
from tests.damage import DAMAGE, ENDS, Damage, damaged
from tests.examples import examples
from tests.pipelines.job.described import described, packed

pytestmark = pytest.mark.quick
WATCH = "https://www.youtube.com/watch?v="
PANDA = {
    "videoID": "a_b",
    "url": f"{WATCH}a_b",
    "timestamp": str([["0:00:04.120", "0:00:09.500"], ["1:02:03.000", "1:02:05.250"]]),
    "caption": str(["A dog's ball.", 'It says "no", twice.']),
    "matching_score": str([0.47, 0.5]),
    "desirable_filtering": str(["desirable", "1_still_foreground_image"]),
}


@pytest.fixture(autouse=True)
def nothing_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pipelines.inputs.sources, "_stat", lambda uri, reading: Found(uri))


def saved(path: Path, *rows: dict[str, object]) -> Path:
    if path.suffix == ".parquet":
        pq.write_table(pa.Table.from_pylist(list(rows)), path)
    elif path.suffix == ".jsonl":
        path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    elif path.suffix == ".xlsx":
        path.write_bytes(workbook([list(rows[0]), *(list(row.values()) for row in rows)]))
    else:
        with path.open("w", newline="") as file:
            writer = csv.DictWriter(file, list(rows[0]))
            writer.writeheader()
            writer.writerows(rows)
    return path


@pytest.mark.parametrize("kind", ["csv", "jsonl", "parquet", "xlsx", "zip"])
def test_panda_gives_each_clip_its_own_caption_and_scores(tmp_path: Path, kind: str) -> None:
    path = saved(tmp_path / f"panda.{kind.replace('zip', 'csv')}", PANDA)
    if kind == "zip":
        with zipfile.ZipFile(tmp_path / "panda.zip", "w") as archive:
            archive.write(path, "panda.csv")
    first = {"videoid": "a_b", "matching_score": 0.47, "desirable_filtering": "desirable"}
    second = {"videoid": "a_b", "matching_score": 0.5, "desirable_filtering": "1_still_foreground_image"}
    assert described(tmp_path / f"panda.{kind}") == {
        f"{WATCH}a_b": [((4.12, 9.5), "A dog's ball.", first), ((3723.0, 3725.25), 'It says "no", twice.', second)]
    }


@pytest.mark.parametrize(
    ("name", "row", "video", "entry"),
    [
        (
            "koala.csv",
            {"url": "a.mp4", "timestamp": "['0:00:04.000', '0:00:07.000']", "caption": "c", "clarity_score": 0.9},
            "a.mp4",
            ((4.0, 7.0), "c", {"clarity_score": 0.9}),
        ),
        (
            "openvid.csv",
            {"video": "--a_0to241.mp4", "caption": "c", "aesthetic score": 5.5, "camera motion": "static", "frame": 9},
            "--a_0to241.mp4",
            (None, "c", {"aesthetic_score": 5.5, "camera_motion": "static", "frame": 9}),
        ),
        (
            "hdvila.jsonl",
            {
                "video_id": "a",
                "url": "a.mp4",
                "clip": [{"clip_id": "a.0.mp4", "span": ["00:00:04.000", "00:00:07.000"]}],
            },
            "a.mp4",
            ((4.0, 7.0), None, {"video_id": "a", "clip_clip_id": "a.0.mp4"}),
        ),
        (
            "internvid.jsonl",
            {"YoutubeID": "a", "Start_timestamp": "00:00:04.000", "End_timestamp": "00:00:07.000", "Caption": "c"},
            f"{WATCH}a",
            ((4.0, 7.0), "c", {"youtubeid": "a"}),
        ),
        (
            "mira1.csv",
            {"clip_id": "7.10", "video_url": "a.mp4", "width": 1280, "timestamp": "['0:04', '0:07']"}
            | {"file_path": "clips/7.10.mp4", "short_caption": "s", "dense_caption": "c"},
            "a.mp4",
            (
                (4.0, 7.0),
                "c",
                {"source_clip_id": "7.10", "source_width": 1280, "file_path": "clips/7.10.mp4", "short_caption": "s"},
            ),
        ),
        (
            "mira0.csv",
            {"video_id": "a", "start_frame": 100, "end_frame": 175, "dense_caption": "c", "fps": 25, "": "x"},
            f"{WATCH}a",
            ((4.0, 7.0), "c", {"video_id": "a", "fps": 25}),
        ),
        (
            "webvid.csv",
            {"videoid": 21179416, "name": "c", "page_dir": "006001_006050", "contentUrl": "a.mp4"},
            "a.mp4",
            (None, "c", {"videoid": "21179416", "page_dir": "006001_006050"}),
        ),
        ("ms.csv", {"path": "a.mp4", "start_ms": 4000, "end_ms": 7000}, "a.mp4", ((4.0, 7.0), None, {})),
        ("length.csv", {"uri": "a.mp4", "start": "4", "duration": "PT3S"}, "a.mp4", ((4.0, 7.0), None, {})),
        ("open.csv", {"uri": "a.mp4", "start": "4", "end": ""}, "a.mp4", ((4.0, None), None, {})),
        ("date.csv", {"uri": "a.mp4", "timestamp": "2024-01-02"}, "a.mp4", (None, None, {"timestamp": "2024-01-02"})),
    ],
)
def test_layouts_are_known_by_their_headers(tmp_path: Path, name: str, row: dict, video: str, entry: tuple) -> None:
    assert described(saved(tmp_path / name, row)) == {video if "://" in video else f"{tmp_path}/{video}": [entry]}


def test_a_mapping_and_a_template_cover_other_layouts(tmp_path: Path) -> None:
    row = {"n": 7, "from": "0:04", "to": "0:07", "what": "c", "Licence": "CC0", "caption": "other", "x": 1}
    path = saved(tmp_path / "list.csv", row)
    keys = {"path": "videos/{n:03d}.mp4", "span": ["from", "to"], "caption": "what", "columns": ["license"]}
    assert described(path, **keys) == {f"{tmp_path}/videos/007.mp4": [((4.0, 7.0), "c", {"license": "CC0"})]}
    whole = described(path, **keys | {"span": False, "caption": "off"})
    assert whole == {f"{tmp_path}/videos/007.mp4": [(None, None, {"license": "CC0"})]}
    for key, value in {"path": "{no}.mp4", "span": "no", "caption": "no"}.items():
        with pytest.raises(InputError, match=rf"no column 'no'; columns: n, from.*\(set input.{key}\)"):
            described(path, **keys | {key: value})
    with pytest.raises(Refused, match="no list or sidecar has the column 'no'"):
        described(path, **keys | {"columns": ["no"]})


def test_a_column_has_one_type_that_loses_nothing(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_text("uri,a,b,c,d,e\nx.mp4,1,007,True,N/A,1\ny.mp4,2.5,8,false,3,one\n")
    first, second = (entries[0][2] for entries in described(tmp_path / "list.csv").values())
    assert first == {"a": 1.0, "b": "007", "c": True, "d": None, "e": "1"}
    assert second == {"a": 2.5, "b": "8", "c": False, "d": 3, "e": "one"}


@pytest.mark.parametrize(
    ("cells", "said"),
    [
        ({"start": "soon", "end": "7"}, "'soon' is not a time"),
        ({"start": "-1", "end": "7"}, "'-1' is not a time"),
        ({"start": "7", "end": "4"}, "ends before it starts"),
        ({"timestamp": "[['0:04', '0:07']]", "caption": "['a', 'b']"}, "1 span, but 2 captions"),
        ({"timestamp": "[print('executed')]"}, r"is not \[start, end\]"),
    ],
)
def test_a_row_that_cannot_be_understood_is_refused_with_its_line(tmp_path: Path, cells: dict, said: str) -> None:
    with pytest.raises(InputError, match=rf"list.csv, line 2: .*{said}"):
        described(saved(tmp_path / "list.csv", {"uri": "a.mp4"} | cells))


@pytest.mark.parametrize(
    ("name", "start", "filler", "limit"),
    [
        ("list.csv.gz", b"uri\n", b"a", "line that is longer than the limit of 16 MiB"),
        ("list.jsonl.gz", b'{"uri": "', b"a", "line that is longer than the limit of 16 MiB"),
        ("list.json.gz", b'["', b"a", "limit of 200 times its size"),
    ],
)
def test_a_list_beyond_a_limit_is_refused_before_it_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, start: bytes, filler: bytes, limit: str
) -> None:
    monkeypatch.setattr("curation.lists.files.ALWAYS_BYTES", 20 << 20)
    out = io.BytesIO(gzip.compress(start) + gzip.compress(filler * (1 << 20)) * 64)
    (tmp_path / name).write_bytes(out.getvalue() + b"never reached: it would be called a broken gzip file")
    with pytest.raises(InputError, match=limit):
        described(tmp_path / name)


def test_sidecars_give_the_caption_and_columns_and_a_list_overrides_them(tmp_path: Path) -> None:
    info = {"extractor": "youtube", "license": "CC BY", "tags": ["a", "b"], "cookies": "secret", "formats": []}
    files = {"a.mp4": "", "a.txt": "\ufeffa caption\n", "a.info.json": json.dumps(info), "b.mp4": "", "b.json": "{"}
    files |= {"c.mp4": "", "c.json": '{"caption": "in json", "meta": {"stars": 4}}', "notes.txt": ""}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    said: list[str] = []
    assert described(tmp_path, said) == {
        f"{tmp_path}/a.mp4": [(None, "a caption", {"license": "CC BY", "tags": "a, b"})],
        f"{tmp_path}/b.mp4": [],
        f"{tmp_path}/c.mp4": [(None, "in json", {"meta_stars": 4})],
    }
    assert "b.json: this sidecar is ignored" in said[0]
    assert said[1].endswith(": 1 .txt (notes.txt)")
    assert described(tmp_path / "*.mp4") == described(tmp_path)
    assert not any(described(tmp_path, sidecars=False).values())
    listed = described(saved(tmp_path / "list.csv", {"uri": "a.mp4", "start": 1, "end": 2, "license": "CC0"}))
    assert listed == {f"{tmp_path}/a.mp4": [((1.0, 2.0), "a caption", {"license": "CC0", "tags": "a, b"})]}
    (tmp_path / "b.txt").write_text("b.mp4\n")
    assert described(tmp_path / "b.txt") == {f"{tmp_path}/b.mp4": []}, "a list is not its video's caption"


@pytest.mark.parametrize("kind", ["csv", "jsonl", "parquet", "zip", "tar"])
@examples(15)
@given(damage=DAMAGE, end=ENDS)
def test_a_damaged_input_is_read_or_refused_by_name(kind: str, damage: Damage, end: float) -> None:
    with TemporaryDirectory() as folder:
        path = Path(folder) / f"list.{kind}"
        if kind in ("zip", "tar"):
            packed(path, {"0.mp4": b"video", "0.json": b'{"a": 1}'})
        else:
            saved(path, PANDA | {"url": "a.mp4"})
        path.write_bytes(damaged(path.read_bytes(), damage, end))
        try:
            described(path)
        except InputError as error:
            assert path.name in str(error)  # noqa: PT017  # most are read


def contradict_footer(path, leaf):
    """Mark an optional column as required. In the footer's schema, that mark comes just before the name."""
    optional, required = b"\x25\x02", b"\x25\x00"
    name = bytes([0x18, len(leaf)]) + leaf.encode()
    path.write_bytes(path.read_bytes().replace(optional + name, required + name))


def test_a_parquet_list_whose_footer_contradicts_itself_is_refused_by_name(tmp_path):
    path = saved(tmp_path / "list.parquet", {"url": "a.mp4", "caption": "a dog"})
    contradict_footer(path, "caption")
    with pytest.raises(InputError, match=r"list\.parquet: not a readable parquet file"):
        described(path)


@pytest.mark.parametrize("leaf", ["video", "bytes"])
def test_an_embedded_video_whose_footer_contradicts_itself_fails_by_name(tmp_path, leaf):
    video = bytes(2000) if leaf == "video" else {"bytes": bytes(2000), "path": "a.mp4"}
    path = saved(tmp_path / "list.parquet", {"video": video, "caption": "a dog"})
    contradict_footer(path, leaf)
    assert len(described(path)) == 1
    with closing(Archive("parquet", str(path))) as archive, pytest.raises(CannotDecode, match=r"list\.parquet"):
        archive.content_id("video/000000")

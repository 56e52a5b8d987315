"""Lists and shards as other tools write them give every video with its own caption and span, or a warning."""

import csv
import io
import json

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from curation.fetch.location import expand_braces
from curation.lists.reader import read_list
from model.data.shards import find_shards
from pipelines.api.whole_job import curate
from pipelines.errors import Refused
from tests.pipelines.job.described import as_of_a_release, described, filled, packed
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films

TEXTS = st.lists(st.text('ab "\n', min_size=1).filter(str.strip), min_size=1, max_size=5)


def captions(uri, said=None, **keys):
    found = described(uri, said, **keys)
    return {name.partition("::")[0].rpartition("/")[2]: entries[0][1] for name, entries in found.items()}


def column(text, name="list.tsv"):
    return [
        cell
        for table in read_list(io.BytesIO(text.encode()), name, ["path", "caption"])
        for cell in table["caption"].to_pylist()
    ]


@pytest.mark.parametrize("row", ["{}.mp4\t{}\n", "{}.mp4\t{}\t7\r\n\r\n"])
def test_quotation_marks_in_an_unquoted_tsv_are_text(row):
    texts = ['"Slow down', "a van", 'a wheel of 17"', '"Hi" she says', '"', 'say "hi"', '"never closed']
    header = row.format("path", "caption").replace(".mp4", "")
    assert column(header + "".join(map(row.format, range(len(texts)), texts))) == texts


def test_an_open_quotation_mark_takes_in_no_rows_that_lack_their_last_cells():
    text = 'path\tcaption\tlicense\na.mp4\t"Slow down\nhttps://h/b\ta van\nc.mp4\t17"\n'
    assert column(text) == ['"Slow down', "a van", '17"']


@pytest.mark.parametrize("cell", [("one", "two"), [np.str_("one"), np.str_("two")]])
def test_other_printed_lists_of_captions_lose_their_brackets_in_tables_and_sidecars(tmp_path, cell):
    pd.DataFrame({"path": ["a.mp4"], "caption": [str(cell)]}).to_csv(tmp_path / "l.csv")
    packed(tmp_path / "0.tar", {"a.mp4": b"a", "a.txt": str(cell).encode()})
    assert captions(tmp_path / "l.csv") == captions(tmp_path / "0.tar") == {"a.mp4": "one"}


def test_a_folder_of_lists_may_have_a_license_and_scripts(tmp_path):
    filled(tmp_path, {"LICENSE": b"x", "download.py": b"x", "data/0.csv": b"path,caption\na.mp4,cars\n"})
    assert captions(tmp_path) == {"a.mp4": "cars"}


@given(TEXTS, st.sampled_from("\t,"), st.permutations(["path", "caption", "number"]))
def test_a_quoted_table_is_read_as_it_was_written(texts, separator, names):
    written = io.StringIO()
    writer = csv.DictWriter(written, names, delimiter=separator)
    writer.writeheader()
    writer.writerows({"path": "a.mp4", "caption": text, "number": 1} for text in texts)
    assert column(written.getvalue()) == [text.strip() for text in texts]


def test_a_quoted_cell_of_a_csv_that_holds_rows_is_pointed_out(tmp_path):
    said = []
    described(filled(tmp_path, {"l.csv": b'path,caption\na.mp4,x\nb.mp4,"Slow\nc.mp4,17"\n'}) / "l.csv", said)
    assert "line 3: a quoted cell takes in the next lines" in said[0]


def test_open_sora_plan(tmp_path):
    rows = [
        {"path": "a.mp4", "cap": ["cars", "vans"], "cut": [30, 75], "fps": 15},
        {"path": "b.mp4", "cap": "a bird", "cut": [3, 9]},
    ]
    (tmp_path / "anno.json").write_text(json.dumps(rows))
    found = [entries[0][:2] for entries in described(tmp_path / "anno.json").values()]
    assert found == [((2.0, 5.0), "cars"), (("3f", "9f"), "a bird")]


def test_data_juicer(tmp_path):
    video, end = "<__dj__video>", "<|__dj__eoc|>"
    rows = [
        {"videos": ["a.mp4"], "text": f"{video} cars \n {end}"},
        {"videos": ["b.mp4", "c.mp4"], "text": f"{video} a bird {end}a fish {video}{end}"},
        {"videos": ["d.mp4", "e.mp4"], "text": f"{video} one {video} two {end}"},
        {"videos": [], "text": "<__dj__image> a photo"},
    ]
    expected = {"a.mp4": "cars", "b.mp4": "a bird", "c.mp4": "a fish", "d.mp4": "one", "e.mp4": "two"}
    table = pd.DataFrame(rows)
    table.to_json(tmp_path / "l.jsonl", orient="records", lines=True)
    table.to_parquet(tmp_path / "l.parquet")
    table.to_csv(tmp_path / "l.csv", index=False)
    for name in ("l.jsonl", "l.parquet", "l.csv"):
        assert captions(tmp_path / name) == expected


def test_of_a_list_that_pandas_saved_the_first_is_the_caption(tmp_path):
    cells = [["it's one", "two"], np.array(["first " * 20, 'a "b"']), [], "[Music] a band", "[1]"]
    pd.DataFrame({"path": [f"{n}.mp4" for n in range(5)], "caption": cells, "n": 1}).to_csv(tmp_path / "l.csv")
    assert list(captions(tmp_path / "l.csv").values()) == ["it's one", ("first " * 20).strip(), None, *cells[3:]]


@pytest.mark.parametrize(
    ("cells", "setting"),
    [
        ({"llava_summary": "cars"}, "input.caption=llava_summary"),
        ({"en": ["cars on a road"]}, "input.caption=en"),
        ({"cut": [30, 75]}, 'input.span="cut"'),
        ({"frame_idx": "30:75"}, 'input.span="frame_idx"'),
        ({"frame_size": [360, 640], "license": "all rights are reserved", "caption_length": 3}, None),
    ],
)
def test_an_unread_column_that_looks_like_captions_or_spans_is_pointed_out(tmp_path, cells, setting):
    said = []
    (tmp_path / "l.jsonl").write_text(json.dumps({"path": "a.mp4"} | cells))
    described(tmp_path / "l.jsonl", said)
    assert [setting in line for line in said] == ([True] if setting else [])


def test_a_column_named_for_frames_counts_frames(tmp_path):
    (tmp_path / "l.jsonl").write_text(json.dumps({"path": "a.mp4", "frame_idx": "30:75", "frame_range": [30, 75]}))
    for name in ("frame_idx", "frame_range"):
        assert described(tmp_path / "l.jsonl", span=name)[f"{tmp_path}/a.mp4"][0][0] == ("30f", "75f")


def test_a_folder_of_lists_is_one_list(tmp_path):
    folder = filled(tmp_path / "urls", {"_SUCCESS": b"", "day=1/.part-0.crc": b"", "day=2/_x": b"", "README.md": b""})
    for day in (1, 2):
        pq.write_table(pa.table({"url": [f"/{day}.mp4"], "caption": [f"day {day}"]}), folder / f"day={day}/0.parquet")
    assert captions(folder) == {"1.mp4": "day 1", "2.mp4": "day 2"}
    assert sorted(name for part in (0, 1) for name in captions(folder, partition=f"{part}/2")) == ["1.mp4", "2.mp4"]
    assert list(described(filled(folder, {"day=2/a.mp4": b"video"}))) == [f"{folder}/day=2/a.mp4"]


def test_braces_name_shards_for_jobs_and_for_the_trainer(tmp_path):
    shards = [str(packed(tmp_path / f"{number:03d}.tar", {f"{number}.mp4": b"video"})) for number in range(8, 12)]
    assert len(described(f"{tmp_path}/{{008..010}}.tar")) == 3
    assert find_shards([f"{tmp_path}/{{008..010}}.tar"]) == shards[:3]
    with pytest.raises(Refused, match=r"012\.tar"):
        curate(job(f"{tmp_path}/{{011..012}}.tar", tmp_path / "out"))
    assert list(expand_braces("https://h/{a,b}/{9..10}?q={1,2}")) == [
        f"https://h/{name}?q={{1,2}}" for name in ("a/9", "a/10", "b/9", "b/10")
    ]
    (tmp_path / "{a,b}.mp4").touch()
    assert list(described(tmp_path / "{a,b}.mp4")) == [f"{tmp_path}/{{a,b}}.mp4"]


def test_the_captions_of_other_tools_shards_are_found(tmp_path):
    sidecars = {"a.json": b'{"text": "a"}', "b.json": b'{"Prompt": ["b"]}', "c.caption.txt": b"c"}
    sidecars |= {"d.json": b'{"text": "spoken", "segments": []}', "e.json": b'{"text": "no"}', "e.txt": b"e"}
    members = sidecars | {f"{key}.mp4": key.encode() for key in "abcde"}
    for uri in (packed(tmp_path / "0.tar", members), filled(tmp_path / "folder", members)):
        assert list(captions(uri).values()) == ["a", "b", "c", None, "e"]


def test_a_float32_is_the_number_that_was_meant(tmp_path):
    table = pa.table(
        {"path": ["a.mp4"], "single": pa.array([0.45], pa.float32()), "half": [0.4501953125], "x": [1 / 3]}
    )
    pq.write_table(table, tmp_path / "l.parquet")
    (tmp_path / "l.json").write_text(json.dumps(table.to_pylist()))
    for name in ("l.parquet", "l.json"):
        ((entry,),) = described(tmp_path / name).values()
        assert entry[2] == {"single": 0.45, "half": 0.4501953125, "x": 1 / 3}


def test_an_upgrade_does_not_cut_a_video_anew_for_what_it_now_reads(tmp_path):
    write_short_films(tmp_path / "videos", 1)
    listed, shown = tmp_path / "anno.json", []
    listed.write_text(json.dumps([{"path": "videos/000.mp4", "cap": ["cars"], "cut": [0, 1]}]))
    keys = {"scores": {"text": "off", "motion": "off"}, "shards": {"write": False}}
    with in_process():
        before = curate(job(listed, tmp_path / "out", input={"uris": [str(listed)], "span": "off"}, **keys)).clips()
        as_of_a_release(tmp_path / "out")
        assert curate(job(listed, tmp_path / "out", **keys), show=shown.append).clips() == before
    assert any("curate into a new folder" in line for line in shown[-1].warnings)

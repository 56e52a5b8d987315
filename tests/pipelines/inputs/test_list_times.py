"""Time columns under any usual name, timecodes, and lines with quotes or labels."""

import json
import subprocess
from pathlib import Path

import pytest

from curation.fetch.member import frame_at
from pipelines.api.whole_job import curate
from pipelines.inputs.sources import InputError
from tests.media import Shot, make_film
from tests.pipelines.job.described import as_of_a_release, described, filled
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, rows

CHEAP = {"text": "off", "motion": "off"}


def read(folder: Path, text: str, name: str = "list.csv", **keys: object) -> tuple[dict[str, list], str]:
    """The entries by the name of their video, and the warnings."""
    (folder / name).write_text(text, newline="")
    said: list[str] = []
    found = described(folder / name, said, **keys)
    return {uri.removeprefix(f"{folder}/"): entries for uri, entries in found.items()}, "\n".join(said)


@pytest.mark.parametrize(
    ("header", "cells"),
    [
        ("from_timestamp,to_timestamp", "1,4"),
        ("In,Out", "0:01,0:04"),
        ("Start Time (seconds),End Time (seconds)", "1,4"),
        ("Start (mm:ss),End (mm:ss)", "0:01,0:04"),
        ("start_timestamp,stop_timestamp", "00:00:01.00,00:00:04.00"),
        ("clipStartMs,clipEndMs", "1000,4000"),
        ("begin [ms],end [ms]", "1000,4000"),
        ("t_start,t_end", "1s,0m4s"),
        ("t0,t1", "00:00:01:000,00:00:04:000"),
        ("beg,end", "1,4"),
        ("vid_start,vid_stop", "1,4"),
        ("onset,offset", "1,4"),
        ("offset,duration", "1,3"),
        ("start_ms,duration_ms", "1000,3000"),
        ("Start,End Time", "1,4"),
        ("Début,Fin", "1,4"),
        ("开始时间,结束时间", "1,4"),
        ("first_frame,last_frame,Frame Rate", "25,100,25"),
        ("TC In,TC Out,fps", "00:00:01:00,00:00:04:00,25"),
    ],
)
def test_time_columns_are_known_by_their_usual_names(tmp_path: Path, header: str, cells: str) -> None:
    found, said = read(tmp_path, f"video,{header},caption\na.mp4,{cells},cars\n")
    assert [entry[:2] for entry in found["a.mp4"]] == [((1.0, 4.0), "cars")]
    assert "like times" not in said


@pytest.mark.parametrize(
    ("header", "cells", "span"),
    [
        ("action_start,action_end", "1,4", ["action_start", "action_end"]),
        ("st,et", "1,4", ["st", "et"]),
        ("tmin,tmax", "1,4", ["tmin", "tmax"]),
        ("alku,loppu", "0:01,0:04", ["alku", "loppu"]),
        ("time_a,time_b", "1,4", ["time_a", "time_b"]),
        ("when", "0:01 \u2013 0:04", "when"),
        ("window", '"[1, 4]"', "window"),
    ],
)
def test_unused_columns_that_look_like_times_are_named_with_the_setting_that_uses_them(
    tmp_path: Path, header: str, cells: str, span: object
) -> None:
    text = f"video,{header}\na.mp4,{cells}\n"
    found, said = read(tmp_path, text)
    assert found["a.mp4"][0][0] is None
    assert f"whole videos are curated; to use these: --set 'input.span={json.dumps(span)}'" in said
    assert read(tmp_path, text, span=span) == ({"a.mp4": [((1.0, 4.0), None, {})]}, "")
    assert read(tmp_path, text, span="off")[1] == ""


@pytest.mark.parametrize("cells", ["Paris,Rome", "2024-01-02,2024-01-03", "1700000000,1700000060"])
def test_places_and_dates_are_no_spans(tmp_path: Path, cells: str) -> None:
    found, _ = read(tmp_path, f"video,from,to,width,height\na.mp4,{cells},360,640\n")
    ((span, _, columns),) = found["a.mp4"]
    assert (span, len(columns)) == (None, 4)


def test_a_mistake_among_times_is_refused_with_its_line(tmp_path: Path) -> None:
    with pytest.raises(InputError, match=r"line 3: 'soon' is not a time"):
        read(tmp_path, "video,In,Out\na.mp4,1,4\na.mp4,soon,later\n")
    with pytest.raises(InputError, match=r"line 2: .*ends before it starts"):
        read(tmp_path, "video,In,Out\na.mp4,00:00:04:12,00:00:04:02\n")


@pytest.mark.parametrize(
    ("name", "line", "label"),
    [
        ("list.txt", '"a b.mp4"', None),
        ("list.txt", "'a b.mp4'", None),
        ("list.txt", "\u201ca b.mp4\u201d", None),
        ("list.txt", "file 'a b.mp4'", None),
        ("list.txt", "a b.mp4 3", 3),
        ("list.txt", '"a b.mp4" 3', 3),
        ("list.txt", "a b.mp4\tair drumming", "air drumming"),
        ("list.txt", "a b.mp4|a dog, running", "a dog, running"),
        ("list.csv", "a b.mp4 3", 3),
        ("list.csv", "a b.mp4,3", 3),
        ("list.csv", 'a b.mp4,"a dog, running"', "a dog, running"),
        ("list.csv", 'uri,label\n"""a b.mp4""",3', 3),
    ],
)
def test_a_path_may_be_quoted_and_have_a_label(tmp_path: Path, name: str, line: str, label: object) -> None:
    found, said = read(tmp_path, f"{line}\r\n", name)
    assert found == {"a b.mp4": [] if label is None else [(None, None, {"label": label})]}
    assert ("input.caption=label" in said) == isinstance(label, str)


def test_a_label_can_be_the_caption_and_a_name_that_exists_stays_whole(tmp_path: Path) -> None:
    (tmp_path / "b.mp4 copy").touch()
    found, _ = read(tmp_path, "a.mp4 a dog\nb.mp4 copy\nc.mov files/d.mp4\n", "list.txt", caption="label")
    assert found == {"a.mp4": [(None, "a dog", {})], "b.mp4 copy": [], "c.mov files/d.mp4": []}


def test_times_without_a_header_are_not_guessed(tmp_path: Path) -> None:
    assert "has no header, so its times are not used" in read(tmp_path, "a.mp4 1.0 4.0\n", "list.txt")[1]
    with pytest.raises(InputError, match="no column 'uri'"):
        read(tmp_path, "a.mp4,1,4\n")


def test_timecodes_count_frames_as_smpte_does() -> None:
    assert frame_at("00:00:04:12", 24) == 108
    assert frame_at("01:00:00:00", 30000 / 1001) == 108_000
    assert frame_at("00:01:00;02", 30000 / 1001) == 1800
    assert frame_at("01:00:00;00", 30000 / 1001) == 107_892
    assert frame_at("01:00:00;00", 60000 / 1001) == 215_784


@pytest.fixture(scope="module")
def video(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Of 60 frames at 25 fps."""
    path = tmp_path_factory.mktemp("times") / "a.mp4"
    make_film(path, [Shot("bikes.1", 60)], size=(128, 72))
    return path


def test_timecodes_and_frame_numbers_count_at_the_videos_own_rate(tmp_path: Path, video: Path) -> None:
    for name, timecode in {"camera.mov": "01:00:00:00", "other.mov": "00:00:00:00"}.items():
        copy = ["ffmpeg", "-v", "error", "-i", video, "-c", "copy", "-timecode", timecode, tmp_path / name]
        subprocess.run(copy, check=True)
    listed = [
        {"video": str(video), "start": "00:00:00:05", "end": "00:00:01:10"},
        {"video": str(video), "start": "00:00:00:06", "duration": "00:00:01:06"},
        {"video": str(video), "start_frame": 7, "end_frame": 39},
        {"video": "camera.mov", "start": "01:00:00:08", "end": "01:00:01:16"},
        {"video": "other.mov", "start": "00:00:00:08", "end": "00:00:01:29"},
    ]
    (tmp_path / "list.json").write_text(json.dumps(listed))
    with in_process():
        dataset = curate(job(tmp_path / "list.json", tmp_path / "out", scores=CHEAP))
    clips = sorted((clip["start_frame"], clip["frames"]) for clip in dataset.clips().to_pylist())
    assert clips == [(5, 30), (6, 31), (7, 32), (8, 33)]
    assert "00:00:01:29 is not one of 25 fps; give the list a column fps" in rows(dataset)["other.mov"]["message"]


@pytest.mark.long
def test_a_dataset_whose_times_a_release_missed_keeps_its_clips_until_the_list_changes(
    tmp_path: Path, video: Path
) -> None:
    path, warnings = tmp_path / "list.csv", set()
    path.write_text(f"video,In,Out,caption,stars\n{video},0,1.2,cars,4\n")
    spec = job(path, tmp_path / "out", scores=CHEAP)
    with in_process():
        with pytest.MonkeyPatch.context() as as_released:
            as_released.setattr("curation.lists.layout.span_columns", lambda *_: [])
            before = curate(spec).clips()
        as_of_a_release(tmp_path / "out")
        assert before["frames"].to_pylist() == [60]
        assert curate(spec, show=lambda progress: warnings.update(progress.warnings), add=True).clips().equals(before)
        assert any("1 video keeps the clips of an earlier run" in each for each in warnings)
        path.write_text(f"video,In,Out,caption,stars\n{video},0,1.6,cars,4\n")
        assert curate(spec).clips()["frames"].to_pylist() == [40]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        (
            "a.csv",
            "Timecode List:,00:00:02.500\nScene Number,Start Time (seconds),End Time (seconds)\n1,0,2.5\n2,3,5\n",
        ),
        ("a.tsv", "in\tout\n0\t2.5\n3\t5\n"),
        ("a.csv", "start;end\n0;2,5\n3;5\n"),
        ("a.json", '[{"start": 0, "end": 2.5}, {"start": 3, "end": 5}]'),
    ],
)
def test_the_cut_list_of_one_video_needs_no_column_for_it(tmp_path: Path, name: str, text: str) -> None:
    filled(tmp_path, {name: text.encode(), "a.mp4": b"1", "bare.txt": b"0 59\n60 120\n"})
    found = described(tmp_path / name, path="a.mp4")
    assert [span for span, _, _ in found[f"{tmp_path}/a.mp4"]] == [(0, 2.5), (3, 5)]
    with pytest.raises(InputError, match="has no header; add one"):
        described(tmp_path / "bare.txt", path="a.mp4")


def test_columns_that_repeat_the_span_in_other_units_are_not_pointed_out(tmp_path: Path) -> None:
    text = (
        "Scene Number,Start Frame,Start Timecode,Start Time (seconds),End Frame,End Timecode,End Time (seconds),"
        "Length (frames),Length (timecode),Length (seconds)\n"
        "1,1,00:00:00.000,0.000,1638,00:01:08.318,68.318,1638,00:01:08.318,68.318\n"
    )
    found, said = read(tmp_path, text, path="a.mp4")
    assert found["a.mp4"][0][0] == pytest.approx((0, 68.318))
    assert "like times" not in said
    _, said = read(tmp_path, "video,start,end,action_start,action_end\na.mp4,0,9,1,4\n")
    assert "action_start and action_end look like times" in said

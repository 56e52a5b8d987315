"""Captions are found where trainers keep them, and a LeRobot dataset gives its episodes."""

import io
import json
from pathlib import Path
from uuid import uuid4

import fsspec
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order, export_for
from tests.media import Shot, make_film
from tests.pipelines.decisions import decide
from tests.pipelines.job.described import as_of_a_release, described, filled, packed
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.sweeps import with_long
from tests.synthetic import Row, make_dataset, mp4

VIDEOS = {"videos/a.mp4": b"a", "videos/b.mp4": b"bb"}
BOTH = {"a.mp4": "a dog, running", "b.mp4": "cars"}


def lines(*rows: dict) -> bytes:
    return "".join(json.dumps(row) + "\n" for row in rows).encode()


def parquet(columns: dict[str, list]) -> bytes:
    out = io.BytesIO()
    pq.write_table(pa.table(columns), out)
    return out.getvalue()


def captions(uri: Path | str, said: list[str] | None = None, **keys: object) -> dict[str, str | None]:
    found = described(uri, said, **keys)
    return {name.partition("::")[0].rpartition("/")[2]: each[0][1] if each else None for name, each in found.items()}


LAYOUTS = {
    "beside": {"videos/metadata.csv": b'file_name,caption\na.mp4,"a dog, running"\nb.mp4,cars\n'},
    "above": {"metadata.jsonl": lines(*({"file_name": f"videos/{name}", "text": BOTH[name]} for name in BOTH))},
    "without the folder": {"metadata.csv": b"video;prompt\na.mp4;a dog, running\nb;cars\n"},
    "of another machine": {
        "metadata.jsonl": lines(*({"video_path": f"/no/such/videos/{name}", "caption": BOTH[name]} for name in BOTH))
    },
    "ltx": {"dataset.json": json.dumps([{"caption": BOTH[n], "media_path": f"videos\\{n}"} for n in BOTH]).encode()},
    "mapping": {"captions.json": json.dumps(BOTH, indent=1).encode()},
    "mapping to lists": {"captions.json": json.dumps({name: [BOTH[name], "another"] for name in BOTH}).encode()},
    "mapping to records": {"metadata.json": json.dumps({name: {"caption": BOTH[name]} for name in BOTH}).encode()},
    "fastvideo": {"videos2caption.json": json.dumps([{"path": name, "cap": [BOTH[name]]} for name in BOTH]).encode()},
    "named file": {"metadata.jsonl": lines(*({"video_file_name": name, "text": BOTH[name]} for name in BOTH))},
    "lines": {"videos.txt": b"videos/b.mp4\r\nvideos/a.mp4\r\n\r\n", "prompts.txt": b"cars\n\na dog, running"},
    "metas": {"metas/a.txt": b"a dog, running\n", "metas/b.txt": b"cars"},
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_captions_are_found_however_the_folder_is_given(tmp_path: Path, layout: str) -> None:
    files = VIDEOS | LAYOUTS[layout]
    folder = filled(tmp_path / "set", files)
    store = f"memory://{uuid4()}/set"
    fsspec.filesystem("memory").pipe({f"{store}/{name}": data for name, data in files.items()})
    archive = packed(tmp_path / "other/set.zip", {f"set/{name}": data for name, data in files.items()})
    for uri in (folder, folder / "videos", folder / "**/*.mp4", store, archive):
        said: list[str] = []
        assert captions(uri, said) == BOTH, uri
        assert [each for each in said if not each.startswith("taking captions")] == [], uri
    assert captions(folder / "videos/b.mp4") == {"b.mp4": "cars"}
    assert not any(captions(folder, sidecars=False).values())
    assert not any(captions(folder, caption="off").values())


def test_a_list_of_videos_gets_the_lines_beside_it_only_if_they_match(tmp_path: Path) -> None:
    filled(tmp_path, VIDEOS | LAYOUTS["lines"])
    assert captions(tmp_path / "videos.txt") == BOTH
    (tmp_path / "prompts.txt").write_text("cars\n")
    for uri in (tmp_path / "videos.txt", tmp_path):
        said: list[str] = []
        assert captions(uri, said) == dict.fromkeys(BOTH)
        assert f"{tmp_path}/prompts.txt: its captions are not used: it has 1 line for 2 videos" in said


def test_no_video_gets_the_caption_of_its_namesake(tmp_path: Path) -> None:
    filled(tmp_path, {"a.mp4": b"1", "test/a.mp4": b"22", "metadata.csv": b"file_name,caption\na.mp4,cars\n"})
    said: list[str] = []
    assert described(tmp_path, said) == {f"{tmp_path}/a.mp4": [(None, "cars", {})], f"{tmp_path}/test/a.mp4": []}
    assert said == [f"{tmp_path}/metadata.csv: has no row for some videos, such as {tmp_path}/test/a.mp4"]


def test_a_folders_list_gives_spans_and_columns_and_a_sidecar_overrides_its_caption(tmp_path: Path) -> None:
    table = b"file_name,start,end,caption,stars\na.mp4,1,2,one,4\na.mp4,3,4,two,5\nb.mp4,,,listed,3\n"
    filled(tmp_path, {"a.mp4": b"1", "b.mp4": b"22", "b.txt": b"edited", "metadata.csv": table})
    said: list[str] = []
    assert list(described(tmp_path, said).values()) == [
        [((1.0, 2.0), "one", {"stars": 4}), ((3.0, 4.0), "two", {"stars": 5})],
        [(None, "edited", {"stars": 3})],
    ]
    assert "differs from the sidecar's, which is used" in said[0]


def test_sentences_under_an_unknown_name_are_pointed_out(tmp_path: Path) -> None:
    filled(tmp_path, VIDEOS | {"metadata.csv": b'file_name,tag,summary\na.mp4,x,"a dog, running"\nb.mp4,y,cars\n'})
    said: list[str] = []
    assert captions(tmp_path, said) == dict.fromkeys(BOTH)
    assert said[0].endswith("gives no captions; if its column summary holds them: --set input.caption=summary")
    assert captions(tmp_path, caption="summary") == BOTH
    (tmp_path / "metadata.csv").write_text("file_name,description\na.mp4,dog\nb.mp4,cars\n")
    captions(tmp_path, said)
    assert said[-1].endswith("--set input.caption=description")


def test_lists_that_are_not_used_are_named(tmp_path: Path) -> None:
    tables = {"metadata.csv": b"a,b\n1,2\n", "mine.csv": b"video,caption\nvideos/a.mp4,cars\n"}
    filled(tmp_path, VIDEOS | tables | {"dataset.json": b'{\n"datasets": []\n}'})
    said: list[str] = []
    assert captions(tmp_path, said) == dict.fromkeys(BOTH)
    assert said[0].startswith(f"a list of captions is ignored: {tmp_path}/metadata.csv: no column 'uri'")
    assert said[1] == f"{tmp_path}/mine.csv: has captions, which are not used; to use them, name it as the input"


@pytest.fixture(scope="module")
def captioned(tmp_path_factory: pytest.TempPathFactory) -> Dataset:
    def change(number: int, row: Row) -> None:
        row |= {"frames": 30, "rate_fps": 12.0, "duration_s": 2.5, "width": 96, "height": 64}
        row |= {"caption_merged": f'[clip] {number}; a "café", 4,5'}

    videos = [mp4((60, 120, 180), frames=30, size=(96, 64))] * 2
    root = make_dataset(tmp_path_factory.mktemp("captioned") / "data", clips=2, change=change, films=videos)
    decide(str(root), {}, "all")
    return Dataset(root)


@pytest.mark.parametrize("trainer", with_long(TRAINERS, "diffusion-pipe"))
def test_every_export_comes_back_with_its_captions(tmp_path: Path, captioned: Dataset, trainer: str) -> None:
    out, said = tmp_path / "set", []
    export_for(captioned, Order(trainer, decision="all"), out)
    written = {path.name: path.with_suffix(".txt").read_text().strip() for path in out.rglob("*.mp4")}
    assert set(written.values()) == {f'[clip] {number}; a "café", 4,5' for number in (0, 1)}
    assert captions(out, said) == written
    assert all(each.startswith("taking captions") or "not videos" in each or "not a video" in each for each in said)
    if trainer in ("folder", "finetrainers", "ltx", "diffsynth"):  # these read a list, so it is often shared alone
        for sidecar in out.rglob("*.txt"):
            sidecar.unlink()
        assert captions(out) == written


CAMERAS = {"top": {"dtype": "video"}, "wrist": {"dtype": "video"}, "action": {"dtype": "float32"}}
V2_PATH = "videos/chunk-{episode_chunk:03d}/{video_key}/episode_{episode_index:06d}.mp4"
V3_PATH = "videos/{video_key}/chunk-{chunk_index:03d}/file-{file_index:03d}.mp4"
TOP = "videos/top/chunk-000/file-000.mp4"


def version_3(**changed: list) -> dict[str, bytes]:
    """Two episodes, which share a file of one camera and have a file each of the other."""
    episodes = {"episode_index": [0, 1], "tasks": [["take it"], ["put it back", "wait"]], "stats/a/min": [[0], [0]]}
    cameras = {"top": ([0, 0], [0.0, 1.2], [1.2, 2.4]), "wrist": ([0, 1], [0.0, 0.0], [1.2, 1.2])}
    for camera, values in cameras.items():
        names = (f"videos/{camera}/{name}" for name in ("chunk_index", "file_index", "from_timestamp", "to_timestamp"))
        episodes |= dict(zip(names, ([0, 0], *values), strict=True))
    return {
        "meta/info.json": json.dumps({"codebase_version": "v3.0", "video_path": V3_PATH, "features": CAMERAS}).encode(),
        "meta/episodes/chunk-000/file-000.parquet": parquet(episodes | changed),
        "meta/tasks.parquet": parquet({"task_index": [0, 1], "__index_level_0__": ["first", "second"]}),
        "data/chunk-000/file-000.parquet": parquet({"episode_index": [0, 1]}),
        TOP: b"1",
        "videos/wrist/chunk-000/file-000.mp4": b"22",
        "videos/wrist/chunk-000/file-001.mp4": b"333",
    }


def episode(span: tuple | None, caption: str | None, number: int, camera: str) -> tuple:
    return span, caption, {"episode_index": number, "video_key": camera}


def test_lerobot_3_gives_each_cameras_episodes_as_spans(tmp_path: Path) -> None:
    folder, said = filled(tmp_path / "robot", version_3()), []
    top = [episode((0.0, 1.2), "take it", 0, "top"), episode((1.2, 2.4), "put it back; wait", 1, "top")]
    wrist = [[episode((0.0, 1.2), "take it", 0, "wrist")], [episode((0.0, 1.2), "put it back; wait", 1, "wrist")]]
    for uri in (folder / "videos/**/*.mp4", packed(tmp_path / "other/robot.tar", version_3())):
        assert list(described(uri).values()) == [top, *wrist], uri
    assert list(described(folder, said).values()) == [top, *wrist]
    assert said == ["reading a LeRobot dataset: no clip crosses an episode, and its task is the caption"]
    assert list(described(folder / "videos/top").values()) == list(described(folder / TOP).values()) == [top]
    filled(folder, version_3(tasks=[[1], [0]]))
    assert [caption for _, caption, _ in described(folder)[f"{folder}/{TOP}"]] == ["second", "first"]


def test_depth_cameras_are_left_out_unless_they_are_named(tmp_path: Path) -> None:
    features = {"top": {"dtype": "video"}, "far": {"dtype": "video", "info": {"is_depth_map": True}}}
    features["images.top_depth"] = {"dtype": "video"}
    info, said = {"video_path": V2_PATH, "features": features}, []
    videos = {f"videos/chunk-000/{camera}/episode_000000.mp4": camera.encode() for camera in features}
    filled(tmp_path, {"meta/info.json": json.dumps(info).encode(), "meta/episodes.jsonl": b""} | videos)
    assert list(described(tmp_path, said)) == [f"{tmp_path}/videos/chunk-000/top/episode_000000.mp4"]
    assert "left out depth maps" in said[-1]
    assert len(described(tmp_path / "videos/chunk-000/far")) == 1


def test_lerobot_2_gives_each_file_its_task(tmp_path: Path) -> None:
    info = {"codebase_version": "v2.1", "video_path": V2_PATH, "features": CAMERAS, "chunks_size": 2}
    episodes = lines({"episode_index": 0, "tasks": ["take it"]}, {"episode_index": 2, "tasks": ["wait"]})
    videos = {"videos/chunk-000/top/episode_000000.mp4": b"1", "videos/chunk-001/wrist/episode_000002.mp4": b"22"}
    filled(tmp_path, {"meta/info.json": json.dumps(info).encode(), "meta/episodes.jsonl": episodes} | videos)
    expected = [[episode(None, "take it", 0, "top")], [episode(None, "wait", 2, "wrist")]]
    assert list(described(tmp_path).values()) == expected


@pytest.mark.parametrize("episodes", [b"PAR1 of a recording that was not finished", parquet({"episode_index": [0]})])
def test_a_file_whose_episodes_are_unknown_is_left_out(tmp_path: Path, episodes: bytes) -> None:
    filled(tmp_path, version_3() | {"meta/episodes/chunk-000/file-000.parquet": episodes, "demo.mp4": b"4444"})
    said: list[str] = []
    assert list(described(tmp_path, said)) == [f"{tmp_path}/demo.mp4"]
    assert "meta/episodes/chunk-000/file-000.parquet" in said[0]
    assert "input.span=off takes whole files" in said[-1]
    assert len(described(tmp_path, span="off")) == 4


@pytest.mark.long
def test_no_clip_crosses_an_episode_and_a_dataset_of_a_release_keeps_its_clips(tmp_path: Path) -> None:
    folder = filled(tmp_path / "robot", {name: data for name, data in version_3().items() if "wrist" not in name})
    make_film(folder / TOP, [Shot("bikes.1", 60)], size=(128, 72))
    cheap = {"text": "off", "motion": "off"}
    with in_process():
        clips = curate(job(folder, tmp_path / "out", scores=cheap)).clips().to_pylist()
        with pytest.MonkeyPatch.context() as as_released:
            as_released.setattr("pipelines.inputs._lerobot.LeRobot.at", lambda *_: None)
            before = curate(job(folder, tmp_path / "old", scores=cheap)).clips()["clip_id"]
        as_of_a_release(tmp_path / "old")
        assert curate(job(folder, tmp_path / "old", scores=cheap), add=True).clips()["clip_id"] == before
    found = [(clip["start_frame"], clip["frames"], clip["caption_source"]) for clip in clips]
    assert found == [(0, 30, "take it"), (30, 30, "put it back; wait")]
    assert len(before) == 1


@pytest.mark.long
def test_a_release_keeps_its_clips_beside_a_folders_captions_and_a_new_dataset_takes_them(tmp_path: Path) -> None:
    folder, warnings = tmp_path / "set", set()
    (folder / "videos").mkdir(parents=True)
    for name, frames in (("a.mp4", 40), ("b.mp4", 42)):
        make_film(folder / "videos" / name, [Shot("bikes.1", frames)], size=(128, 72))
    old, new = (job(folder, tmp_path / name, scores={"text": "off", "motion": "off"}) for name in ("old", "new"))
    with in_process():
        before = curate(old).clips()
        curate(new)
        as_of_a_release(tmp_path / "old")
        filled(folder, {"metadata.csv": b"file_name,caption\nvideos/a.mp4,a dog\n", "metas/b.txt": b"cars"})
        kept = curate(old, show=lambda progress: warnings.update(progress.warnings)).clips()
        assert set(curate(new).clips()["caption_source"].to_pylist()) == {"a dog", "cars"}
    assert kept["caption_source"].null_count == len(kept) == len(before)
    assert any("2 videos keep the clips of an earlier run" in each for each in warnings)


def place_of(where: str, folder: Path, files: dict[str, bytes]) -> Path | str:
    if where == "zip":
        return packed(folder / "set.zip", files)
    if where == "store":
        root = f"/{uuid4().hex}/set"
        fsspec.filesystem("memory").pipe({f"{root}/{name}": data for name, data in files.items()})
        return f"memory:/{root}"
    return filled(folder / "set", files)


@pytest.mark.parametrize("where", ["disk", "zip", "store"])
@pytest.mark.parametrize(
    ("code_page", "texts"),
    [
        ("cp1252", ["a naïve painting", "una città di notte, è bella", "Un café près de la forêt", "a dog"]),
        (
            "cp1252",
            [
                "a naïve painting",
                "a dog runs on the beach",
                "two people talk in a kitchen",
                "a red car drives through the city at night",
                "a bird sits on a branch",
            ],
        ),
        ("cp1250", ["żółty samochód", "pies biegnie po plaży"]),
        ("gbk", ["猫在睡觉", "一只狗在海滩上奔跑", "一辆红色的汽车在夜晚的城市里行驶"]),
    ],
)
def test_the_captions_of_a_folder_are_read_in_one_code_page(tmp_path, where, code_page, texts):
    expected = {f"{number}.mp4": text for number, text in enumerate(texts)} | {"utf8.mp4": "crème brûlée"}
    files = {name: name.encode() for name in expected}
    for name, text in expected.items():
        files[name.replace(".mp4", ".txt")] = text.encode("utf-8" if name == "utf8.mp4" else code_page)
    said = []
    assert captions(place_of(where, tmp_path, files), said) == expected
    (warning,) = said
    assert "/0.txt is not UTF-8" in warning


AS_PEOPLE_NAME_THEM = {
    "suffixes": {"videos/a.TXT": b"a dog, running", "videos/b.Json": b'{"caption": "cars"}'},
    "stems": {"videos/A.txt": b"a dog, running", "videos/B.MP4.TXT": b"cars"},
    "folder": {"Captions/A.TXT": b"a dog, running", "Captions/b.txt": b"cars"},
    "lines": {"Videos.TXT": b"videos/a.mp4\nvideos/b.mp4\n", "Prompts.txt": b"a dog, running\ncars\n"},
    "rows": {"METADATA.CSV": b'file_name,caption\nVideos/A.MP4,"a dog, running"\nB.mp4,cars\n'},
    "excel": {"captions.txt": "file_name\tcaption\r\na.mp4\ta dog, running\r\nb.mp4\tcars\r\n".encode("utf-16")},
    "commas": {"videos/metadata.txt": b'video,caption\na.mp4,"a dog, running"\nb.mp4,cars\n'},
    "no header": {"videos/Captions.txt": b"a.mp4|a dog, running\n\nb.mp4|cars\n"},
}


@pytest.mark.parametrize("where", ["disk", "zip", "store"])
@pytest.mark.parametrize("layout", AS_PEOPLE_NAME_THEM)
def test_names_in_any_letter_case_and_tables_called_txt_give_captions(tmp_path, where, layout):
    said = []
    assert captions(place_of(where, tmp_path, VIDEOS | AS_PEOPLE_NAME_THEM[layout]), said) == BOTH
    assert not said


def test_videos_whose_names_differ_only_in_case_keep_their_own_captions(tmp_path):
    files = {"a.mp4": b"a", "A.mp4": b"aa", "a.TXT": b"small", "b.mp4": b"b", "B.mp4": b"bb"}
    files["metadata.csv"] = b"file_name,caption\nB.mp4,large\n"
    assert captions(filled(tmp_path, files)) == {"a.mp4": "small", "A.mp4": None, "b.mp4": None, "B.mp4": "large"}


def test_a_list_finds_its_videos_in_another_letter_case(tmp_path):
    filled(tmp_path, {"Dog.MP4": b"a", "list.csv": b"uri,caption\ndog.mp4,a dog\n"})
    assert captions(tmp_path / "list.csv") == {"Dog.MP4": "a dog"}

"""A dataset grows by further inputs, and follows its videos when they are renamed."""

import json
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.api.whole_job import curate as curate_job
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.spec import read_spec
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import write_short_films
from tests.pipelines.job.kill_points import killed

pytestmark = pytest.mark.usefixtures("without_reports")

SETTINGS = "--preset none --set scores.text=off --set scores.motion=off --set clips.min=1s"  # the videos are short


@pytest.fixture
def curated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """The names of the videos that workers are given. `a/`, `b/` and `c/` hold one of 30, 31 and 32 frames."""
    monkeypatch.chdir(tmp_path)
    for video, name in zip(sorted(write_short_films(tmp_path / "made", 3).iterdir()), "abc", strict=True):
        Path(name).mkdir()
        video.rename(f"{name}/{name}.mp4")
    names: list[str] = []
    with in_process() as here:
        here.deadly = lambda uri: bool(names.append(uri.rpartition("/")[2]))
        yield names


def curate(line: str, code: int = 0) -> str:
    result = CliRunner().invoke(main, ["curate", *line.split()], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def clips() -> list[tuple[int, str]]:
    found = Dataset("out").clips().to_pylist()
    return sorted((row["frames"], str(Path(row["source_uri"]).relative_to(Path.cwd()))) for row in found)


def test_inputs_are_added_with_the_datasets_settings(curated: list[str]) -> None:
    curate(f"a b -o out {SETTINGS}")
    assert "use --add" in curate("c -o out", 2)
    curate("c -o out --add")
    curate("c -o out --add")
    curate("out/job.yaml")
    assert clips() == [(30, "a/a.mp4"), (31, "b/b.mp4"), (32, "c/c.mp4")]
    assert curated == ["a.mp4", "b.mp4", "c.mp4"]


@pytest.mark.long
def test_from_python(curated: list[str]) -> None:
    settings = {"preset": "none", "scores": {"text": "off", "motion": "off"}, "clips": {"min": "1 s"}}
    clipmill.curate("a", "out", progress=False, **settings)
    assert len(clipmill.curate(["b", Path("c")], "out", add=True, progress=False, resources={"attempts": 1})) == 3
    assert curated == ["a.mp4", "b.mp4", "c.mp4"]


def test_what_cannot_be_added_is_refused_and_changes_nothing(curated: list[str]) -> None:
    assert "out is not a dataset" in curate("a -o out --add", 2)
    assert "a spec takes no further arguments" in curate("job.yaml a", 2)
    curate(f"a -o out {SETTINGS}")
    before = Path("out/job.yaml").read_text()
    assert "differs in clips.mode" in curate("b -o out --add --set clips.mode=exact", 2)
    assert "no such file or folder" in curate("typo -o out --add", 2)
    assert Path("out/job.yaml").read_text() == before
    Path("out/job.yaml").write_text(before.replace("scorers: []", "scorers: ['theirs:code']"))
    assert "name it with --scorer" in curate("b -o out --add", 2)


@pytest.mark.long
@pytest.mark.parametrize(
    "how",
    [
        pytest.param("renamed", marks=pytest.mark.long),
        pytest.param("copied", marks=pytest.mark.long),
        "stored by an earlier release",
    ],
)
def test_videos_of_a_renamed_folder_keep_their_clips(curated: list[str], how: str) -> None:
    Path("a/a.txt").write_text("cars")
    Path("a/broken.mp4").write_text("no video")
    shutil.copy("a/a.mp4", "a/copy.mp4")
    curate(f"a -o out {SETTINGS}")
    (clip,) = Dataset("out").clips()["clip_id"].to_pylist()
    if how == "stored by an earlier release":
        path = "out/sources/part-00000.parquet"
        pq.write_table(pq.read_table(path).drop_columns(["file_version", "checksum"]), path)
    if how == "copied":
        shutil.copytree("a", "moved")
        shutil.rmtree("a")
    else:
        shutil.move("a", "moved")
    shutil.move("b/b.mp4", "moved")
    curate("moved -o out --add")
    assert clips() == [(30, "moved/a.mp4"), (31, "moved/b.mp4")]
    assert curated == ["a.mp4", "broken.mp4", "b.mp4"]
    sources = Dataset("out").sources().to_pylist()
    assert [(row["source_uri"].partition("/moved/")[2], row["status"]) for row in sources] == [
        *(("a.mp4", "ok"), ("b.mp4", "ok"), ("broken.mp4", "failed"), ("copy.mp4", "duplicate"))
    ]
    assert sources[-1]["duplicate_of"] == sources[0]["source_uri"]
    with tarfile.open("out/shards/default/000000.tar") as shard:
        assert json.load(shard.extractfile(f"{clip}.json"))["source_uri"] == "a.mp4"
    Path("moved/a.txt").write_text("red cars")
    curate("moved -o out --add")
    captions = {row["clip_id"]: row["caption_source"] for row in Dataset("out").clips().to_pylist()}
    assert captions[clip] == "red cars"


@pytest.mark.long
def test_a_copy_elsewhere_is_no_move_and_another_video_of_that_size_is_new(curated: list[str]) -> None:
    curate(f"a -o out {SETTINGS}")
    shutil.copy("a/a.mp4", "b/same.mp4")
    curate("b -o out --add")
    assert clips() == [(30, "a/a.mp4"), (31, "b/b.mp4")]
    Path("b/other.mp4").write_bytes(bytes(Path("b/b.mp4").stat().st_size))
    Path("b/b.mp4").unlink()
    curate("b -o out --add")
    assert clips() == [(30, "a/a.mp4"), (31, "b/b.mp4")]
    assert curated == ["a.mp4", "b.mp4", "other.mp4"]


def frames_by_path() -> list[tuple[int, str]]:
    """As `clips`, with a bare # for the id of a video whose path has another one now."""
    return [(frames, "".join(uri.partition("#")[:2])) for frames, uri in clips()]


def test_a_second_card_keeps_the_first_cards_clips_and_captions(curated: list[str]) -> None:
    shutil.copy("a/a.mp4", "first.mp4")
    Path("a/a.txt").write_text("first card")
    curate(f"a -o out {SETTINGS}")
    shutil.copy("b/b.mp4", "a/a.mp4")
    Path("a/a.txt").write_text("second card")
    assert "--replace" in curate("a -o out --add")
    assert frames_by_path() == [(30, "a/a.mp4#"), (31, "a/a.mp4")]
    captions = {row["frames"]: row["caption_source"] for row in Dataset("out").clips().to_pylist()}
    assert captions == {30: "first card", 31: "second card"}
    assert clipmill.remove("out", "a/a.mp4", dry_run=True).namesakes == (str(Path(clips()[0][1]).absolute()),)

    shutil.copy("first.mp4", "a/a.mp4")
    curate("a -o out --add")
    assert frames_by_path() == [(30, "a/a.mp4"), (31, "a/a.mp4#")]
    assert curated == ["a.mp4"] * 2, "the first card is recognised"


@pytest.mark.long
def test_another_file_at_a_removed_videos_path_is_named_with_the_way_to_add_it(curated: list[str]) -> None:
    curate(f"a c -o out {SETTINGS}")
    clipmill.remove("out", "a/a.mp4")
    assert "a.mp4" not in curate("-o out --add")
    shutil.copy("b/b.mp4", "a/a.mp4")
    assert f"not curated: {Path('a/a.mp4').absolute()}" in curate("-o out --add")
    Path("a/a.mp4").rename("a/next.mp4")
    curate("-o out --add")
    assert frames_by_path() == [(31, "a/next.mp4"), (32, "c/c.mp4")]


@pytest.mark.long
def test_another_video_is_noticed_in_a_long_list(curated: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pipelines.inputs.sources.LONG_LIST", 0)
    Path("list.txt").write_text("a/a.mp4\nc/c.mp4\n")
    curate(f"list.txt -o out {SETTINGS}")
    shutil.copy("b/b.mp4", "a/a.mp4")
    Path("c/c.mp4").touch()
    curate("-o out --add")
    assert frames_by_path() == [(30, "a/a.mp4#"), (31, "a/a.mp4"), (32, "c/c.mp4")]
    assert curated == ["a.mp4", "c.mp4", "a.mp4"]


@pytest.mark.long
def test_only_the_named_videos_are_replaced_at_once_or_later(curated: list[str]) -> None:
    write_short_films(Path("new"), 5)
    curate(f"a b -o out {SETTINGS}")
    shutil.copy("new/003.mp4", "a/a.mp4")
    shutil.copy("new/004.mp4", "b/b.mp4")
    curate("-o out --add --replace a/a.mp4")
    assert frames_by_path() == [(31, "b/b.mp4#"), (33, "a/a.mp4"), (34, "b/b.mp4")]
    assert "none was deleted" in curate("-o out --add --replace typo")
    curate("-o out --add --replace b")
    assert frames_by_path() == [(33, "a/a.mp4"), (34, "b/b.mp4")]
    assert "replace: []" in Path("out/job.yaml").read_text()


@pytest.mark.long
def test_a_job_on_a_second_card_can_be_killed_anywhere(curated: list[str]) -> None:
    curate(f"a -o out {SETTINGS}")
    shutil.copytree("out", "before")
    spec = read_spec("out/job.yaml")
    shutil.copy("b/b.mp4", "a/a.mp4")
    for step in range(30):
        shutil.rmtree("out")
        shutil.copytree("before", "out")
        killed(lambda: curate_job(spec), Path("out").absolute(), step)
        curate("a -o out --add")
        assert frames_by_path() == [(30, "a/a.mp4#"), (31, "a/a.mp4")], step


@pytest.mark.long
def test_a_job_that_keeps_nothing_leaves_the_earlier_shards(curated: list[str]) -> None:
    curate(f"a -o out {SETTINGS}")
    shard = Path("out/shards/default/000000.tar").read_bytes()
    assert "earlier shards stay" in curate("-o out --add --set decision.rules.height.min=999")
    assert Path("out/shards/default/000000.tar").read_bytes() == shard

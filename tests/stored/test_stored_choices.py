"""What a person decided about footage in a release's datasets gives the answers that the release gave.

`tests.stored.make_choices` says what was decided.
"""

import json
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

import clipmill
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.kill_points import files_with
from tests.stored import answers
from tests.stored.answers import approximately, run
from tests.stored.make_choices import DATASETS, EXPORTED, LATER, trainer_export
from tests.stored.stored import unpacked

ARCHIVES = sorted(Path(__file__).parent.glob("choices/*.tar.xz"))


def cases(names: Iterable[str], always: list[str]) -> list[Any]:
    """The other datasets are tested with the long tests."""
    return [pytest.param(name, marks=() if name in always else pytest.mark.long) for name in names]


@pytest.fixture(params=ARCHIVES, ids=lambda path: path.name.partition(".")[0])
def place(request: pytest.FixtureRequest) -> Iterator[Path]:
    with unpacked(request.param) as folder, in_process():
        yield folder


@pytest.fixture
def said(place: Path) -> dict[str, Any]:
    """The release's answers."""
    return approximately(json.loads((place / "answers.json").read_text()))


@pytest.mark.parametrize("name", cases(DATASETS, always=["spans"]))
def test_a_dataset_has_the_same_clips_decisions_and_sets(place: Path, said: dict[str, Any], name: str) -> None:
    assert answers.of_dataset(place / name) == said["datasets"][name]


@pytest.mark.parametrize("name", cases(["spans", "large"], always=["spans"]))
def test_its_job_run_again_changes_nothing_and_adds_no_removed_video(
    place: Path, said: dict[str, Any], name: str
) -> None:
    run("curate", place / f"{name}.yaml")
    assert answers.of_dataset(place / name) == said["datasets"][name]
    assert answers.of_shards(place / name / "shards/default") == said["shards"][name]


@pytest.mark.parametrize("name", cases([*EXPORTED, "large"], always=["corrected"]))
def test_its_shards_are_valid_and_a_new_export_has_the_same_samples(
    place: Path, said: dict[str, Any], name: str
) -> None:
    shards = place / name / "shards/default"
    run("export", place / name, "--verify")
    shutil.rmtree(shards)
    run("export", place / name)
    assert answers.of_shards(shards) == said["shards"][name]


@pytest.mark.parametrize("name", cases(EXPORTED, always=["merged"]))
def test_its_trainer_folder_stays_the_same_and_loses_a_video_that_is_removed(
    place: Path, said: dict[str, Any], name: str
) -> None:
    folder, before = place / f"{name}-set", said["trainer_folders"][name]
    run(*trainer_export(name))
    assert answers.of_trainer_folder(folder) == before
    clips = said["datasets"][name]["clips"]
    video = "3.mp4" if name == "corrected" else "4.mp4"  # all files of `corrected` are of video 4
    removed = [clip_id for clip_id, clip in clips.items() if clip["source_uri"].endswith(f"/{video}")]
    staying = {path: file for path, file in before.items() if not any(each[:8] in path for each in removed)}
    assert len(staying) < len(before) or name == "corrected"
    run("remove", place / name, video, "--yes")
    run(*trainer_export(name))
    assert answers.of_trainer_folder(folder) == staying


@pytest.mark.parametrize("name", cases(LATER, always=["merged"]))
def test_an_undo_a_rerun_and_another_merge_do_what_they_did_in_the_release(
    place: Path, said: dict[str, Any], name: str
) -> None:
    for command in LATER[name]:
        run(*command)
    assert answers.of_dataset(place / name) == said["later"][name]


def test_its_choices_follow_other_spans_and_its_folder_follows_a_move(place: Path) -> None:
    """The release stored no content hash for a video with spans, and its export has the dataset's path."""

    def clips(folder: str, video: int) -> list[clipmill.Clip]:
        return [clip for clip in clipmill.open(place / folder) if clip.source_uri.endswith(f"/{video}.mp4")]

    before = [(clip.start_frame, clip["frames"], clip.caption) for clip in clips("spans", 0)]
    cropped = clips("spans", 1)[0]
    run("curate", place / "spans.yaml")  # the first run after the upgrade takes the list as it is
    with (place / "spans.csv").open("a") as listed:  # one more span gives all clips of the video new ids
        listed.write("videos/0.mp4,0,0.5,too short\nvideos/1.mp4,0,0.5,too short\n")
    run("curate", place / "spans.yaml")
    assert [(clip.start_frame, clip["frames"], clip.caption) for clip in clips("spans", 0)] == before
    assert (clips("spans", 1)[0].clip_id != cropped.clip_id, clips("spans", 1)[0].manual_bottom) == (True, 0.5)
    exported = set((place / "spans-set").rglob("*.mp4"))
    (place / "spans").rename(place / "moved")
    run("remove", place / "moved", "0.mp4", "--yes")
    run("export", place / "moved", *trainer_export("spans")[2:])
    assert exported - set((place / "spans-set").rglob("*.mp4"))
    assert not files_with(place / "moved", [b"the last second of 0"])
    assert not files_with(place / "spans-set", [b"the last second of 0", cropped.clip_id.encode()])


@pytest.mark.long
def test_its_spans_and_new_spans_of_the_same_file_are_one_video_in_a_merge(place: Path) -> None:
    def of_video(folder: str) -> int:
        return sum("/0.mp4" in clip.source_uri for clip in clipmill.open(place / folder))

    (place / "more.csv").write_text("uri,start,end,caption\nvideos/0.mp4,0,3,once more\n")
    run("curate", place / "spans.yaml", "-o", place / "more", "--set", f"input.uris=[{place}/more.csv]")
    run("merge", place / "spans", place / "more", "-o", place / "both")
    assert of_video("both") > of_video("spans") > 0
    run("remove", place / "both", place / "videos/0.mp4", "--yes")
    assert [of_video(folder) for folder in ("both", "spans", "more")] == [0, 0, 0]

"""What a person did to a release's dataset still holds: edits, manual choices, a split, a removal, and its exports."""

import hashlib
import io
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

import av
import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import main
from tests.pipelines.job.in_process import in_process
from tests.stored.stored import unpacked

ARCHIVE = Path(__file__).with_name("9e80cf6.tar.xz")  # the first release that had all these


@pytest.fixture
def place() -> Iterator[Path]:
    with unpacked(ARCHIVE) as folder:
        yield folder


def run(*arguments: object) -> str:
    done = CliRunner().invoke(main, [str(each) for each in arguments])
    assert done.exit_code == 0, done.output
    return done.output


def videos(clips: clipmill.Clips) -> list[str]:
    """The source video of each clip, by its number."""
    return sorted(Path(uri).stem for uri in clips.to_arrow(["source_uri"])["source_uri"].to_pylist())


def check_what_the_person_did(out: Path) -> None:
    clips, kept = clipmill.open(out), clipmill.open(out, "cropped")
    assert videos(clips) == list("0022334"), "1 was removed"
    assert videos(kept) == list("00334"), "0 breaks a rule and was kept, 2 passes and was dropped"
    assert videos(clips.where("caption~box")) == list("33")
    assert videos(clips.where("tag=good")) == ["4"]
    assert not len(clips.where("tag=undone"))


def samples(folder: Path) -> dict[tuple[str, str], tuple[str, tuple[int, int], int]]:
    """Caption, size and number of frames of each sample in the shards, by split and clip id."""
    found = {}
    for shard in folder.rglob("*.tar"):
        with tarfile.open(shard) as tar:
            members = {member.name: tar.extractfile(member).read() for member in tar}
        for key in {name.partition(".")[0] for name in members}:
            with av.open(io.BytesIO(members[f"{key}.mp4"])) as container:
                frames = list(container.decode(video=0))
            row, size = json.loads(members[f"{key}.json"]), (frames[0].width, frames[0].height)
            assert (row["width"], row["height"]) == size
            found[shard.parent.name, key] = members[f"{key}.txt"].decode(), size, len(frames)
    return found


def test_edits_choices_and_the_removal_outlast_the_job_and_the_decision(place: Path) -> None:
    out = place / "edited"
    check_what_the_person_did(out)
    with in_process():
        run("curate", place / "edited.yaml")
    run("decide", out, "--rules", place / "edited-rules.yaml", "--name", "cropped")
    check_what_the_person_did(out)
    run("edit", "undo", out, 1)
    assert not len(clipmill.open(out).where("caption~box"))


def test_its_shards_are_valid_and_a_new_export_has_the_same_samples_on_the_same_sides(place: Path) -> None:
    out = place / "edited"
    before = samples(out / "shards/cropped")
    assert {split for split, _ in before} == {"train", "validation"}
    assert max(height for _, (_, height), _ in before.values()) == 96, "without the bars"
    run("export", out, "--decision", "cropped", "--verify")
    held_out = clipmill.open(out, "cropped").split("validation")
    assert {clip.clip_id for clip in held_out} == {key for split, key in before if split == "validation"}
    run("export", out, "--decision", "cropped")
    assert samples(out / "shards/cropped") == before


def test_its_trainer_folder_is_found_complete_and_loses_a_dropped_clip(place: Path) -> None:
    def files() -> dict[Path, str]:
        return {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in (place / "edited-set").rglob("*.mp4")}

    export = ("export", place / "edited", "--decision", "cropped", "--for", "musubi-tuner", "--frames", 25)
    before = files()
    run(*export, "-o", place / "edited-set")
    assert files() == before
    run("edit", "drop", place / "edited", "--source", "0.mp4", "--decision", "cropped")
    run(*export, "-o", place / "edited-set")
    assert len(files()) == len(before) - 2
    assert files().items() <= before.items()


def test_what_the_person_did_carries_over_into_a_merge(place: Path) -> None:
    run("merge", place / "edited", "-o", place / "merged")
    clips = clipmill.open(place / "merged")
    assert videos(clips.decision("cropped")) == list("00334")
    assert (videos(clips.where("caption~box")), videos(clips.where("tag=good"))) == (list("33"), ["4"])
    assert all(clip.read_bytes() for clip in clipmill.open(place / "merged", "cropped"))

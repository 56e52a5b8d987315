"""A release's datasets keep their verdicts under newer defaults, and its exports keep their bytes."""

import json
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.export.shards.update import update
from pipelines.job.job_rules import filters_in
from tests.model.training.training_shards import encode
from tests.pipelines.job.in_process import in_process
from tests.stored.answers import approximately, of_dataset, of_shards, of_trainer_folder, run
from tests.stored.make_datasets import EXPORTS, JOBS, SHARDS, TRAINER_FOLDERS, pan
from tests.stored.stored import ARCHIVES, HERE, unpacked


@pytest.fixture(params=sorted(HERE.glob("exports/*.tar.xz")), ids=lambda archive: archive.name.partition(".")[0])
def place(request: pytest.FixtureRequest) -> Iterator[Path]:
    with unpacked(request.param) as folder, in_process():
        yield folder


@pytest.fixture
def answers(place: Path) -> dict[str, Any]:
    return json.loads((place / "answers.json").read_text())


def exported_bytes(place: Path) -> dict[Path, bytes]:
    """Return the files that a trainer reads. The records beside them may gain keys."""
    paths = [path for name in EXPORTS for path in (place / name).rglob("*")]
    return {path: path.read_bytes() for path in paths if path.suffix in (".tar", ".mp4", ".txt")}


def videos(dataset: Path, decision: str) -> set[str]:
    return {Path(clip.source_uri).stem for clip in clipmill.open(dataset, decision)}


def captions(samples: dict[str, Any]) -> set[str]:
    return {sample["caption"] for sample in samples.values()}


def test_the_datasets_open_whole(place: Path, answers: dict[str, Any]) -> None:
    for name in JOBS:
        assert of_dataset(place / name) == approximately(answers[name])
        run("verify", place / name)
    clips = clipmill.open(place / "plain")
    assert sorted(clip.get("rating") for clip in clips) == list(range(len(clips)))
    assert {(clip.get("license"), clip.get("owner")) for clip in clips} == {("CC0", "a name")}


def test_the_same_commands_change_no_verdict_and_no_byte_of_an_export(place: Path, answers: dict[str, Any]) -> None:
    before = exported_bytes(place)
    assert all(any(path.is_relative_to(place / name) for path in before) for name in EXPORTS)
    for command in [*JOBS.values(), *EXPORTS.values()]:
        run(*command)
    for command in SHARDS.values():
        run(*command, "--verify")
    for name in JOBS:
        assert of_dataset(place / name) == approximately(answers[name])
    now = exported_bytes(place)
    assert [path for path in before.keys() | now.keys() if before.get(path) != now.get(path)] == []


def samples_of(export: Path) -> dict[str, bytes]:
    """Return the videos and captions, by split and name."""
    found = {}
    for path in export.rglob("*.tar"):
        with tarfile.open(path) as tar:
            members = (each for each in tar if not each.name.endswith(".json"))
            found |= {f"{path.parent.name}/{each.name}": tar.extractfile(each).read() for each in members}
    return found


@pytest.mark.parametrize(
    "archive",
    [HERE / "exports/3bdbaa6.tar.xz", *(pytest.param(each, marks=pytest.mark.long) for each in ARCHIVES)],
    ids=lambda archive: str(archive.relative_to(HERE)).partition(".")[0],
)
def test_a_new_run_updates_the_stale_exports_of_a_release_and_no_others(archive: Path, tmp_path: Path) -> None:
    with unpacked(archive) as place, in_process():
        for number, export in enumerate(sorted(place.glob("*/shards/*"))):
            root, before = export.parents[1], samples_of(export)
            tars = {path: path.read_bytes() for path in export.rglob("*.tar")}
            other = shutil.copytree(root, tmp_path / str(number))
            run("export", other, "--decision", export.name)
            wanted = samples_of(other / "shards" / export.name)
            update(Dataset(root), export.name)
            assert samples_of(export) == wanted, export
            assert before != wanted or tars == {path: path.read_bytes() for path in export.rglob("*.tar")}, export


def test_a_dataset_without_a_preset_still_keeps_every_clip_when_it_grows(place: Path, answers: dict[str, Any]) -> None:
    plain = place / "plain"
    assert {"black", "still", "opted-out"} <= videos(plain, "default")
    (place / "dark.mp4").write_bytes(encode(np.full((30, 144, 256, 3), 2, np.uint8), rate=24))
    run("curate", place / "dark.mp4", "-o", plain, "--add")
    assert videos(plain, "default") == {path.stem for path in place.glob("videos/*.mp4")} | {"dark"}
    assert captions(of_shards(plain / "shards/default")) >= captions(answers["plain/shards/default"])


@pytest.mark.long
def test_a_dataset_that_was_not_cropped_without_ocr_keeps_its_rules_when_it_grows(place: Path) -> None:
    out = place / "no-ocr"
    rules = filters_in(clipmill.open(out, "default").record)
    (place / "videos/new.mp4").write_bytes(pan(10, 0.3))
    assert "--preset clean@newest" in run(*JOBS["no-ocr"])
    run("score", out)
    run("curate", "-o", out, "--add")
    assert filters_in(clipmill.open(out, "default").record) == rules
    run("curate", "-o", out, "--add", "--preset", "clean@newest")
    assert clipmill.open(out, "default").record["crop"] == "auto"


def test_exports_that_are_written_again_show_the_same_clips(place: Path, answers: dict[str, Any]) -> None:
    for name, command in EXPORTS.items():
        shutil.rmtree(place / name)
        run(*command)
    for name in SHARDS:
        assert of_shards(place / name) == approximately(answers[name]), name
    for name in TRAINER_FOLDERS:
        assert of_trainer_folder(place / name) == approximately(answers[name]), name


def test_shards_that_were_outdated_before_the_upgrade_lose_their_dropped_clip(place: Path) -> None:
    shards = place / "plain/shards/stale"
    before = captions(of_shards(shards))
    run("export", place / "plain", "--decision", "stale")
    assert before - captions(of_shards(shards)) == {"a texture, upright"}


def test_header_crops_stay_chosen_when_the_shards_change(place: Path) -> None:
    def header_crops() -> set[str]:
        with tarfile.open(place / "headers/shards/default/000000.tar") as tar:
            rows = {each.name: json.load(tar.extractfile(each)) for each in tar if each.name.endswith(".json")}
        return {name for name, row in rows.items() if row.get("header_crop")}

    before = header_crops()
    assert len(before) == 2
    run("edit", "drop", place / "headers", "--source", "upright.mp4")
    run("export", place / "headers")
    assert "a texture, upright" not in captions(of_shards(place / "headers/shards/default"))
    assert header_crops() == before


def test_a_takedown_clears_the_shards_and_the_trainers_folders(place: Path) -> None:
    def exported_captions() -> list[set[str]]:
        samples = [of_shards(place / "plain/shards/default"), of_trainer_folder(place / "plain/exports")]
        outside = of_trainer_folder(place / "train-set") | of_trainer_folder(place / "validation-set")
        return [captions(each) for each in (*samples, outside)]

    before = exported_captions()
    run("remove", place / "plain", "rotated.mp4", "--yes")
    lost = [old - new for old, new in zip(before, exported_captions(), strict=True)]
    assert [len(each) for each in lost] == [1, 1, 1]
    assert all("a texture, rotated" in each.pop() for each in lost)

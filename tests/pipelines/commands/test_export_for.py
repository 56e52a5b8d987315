"""Exports that trainers use whole: small buckets, missing audio, equal aspect ratios, awkward text, object stores."""

import csv
import json
import os
import subprocess
import tomllib
from pathlib import Path

import av
import pytest
from click.testing import CliRunner

from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.trainers.portable import PortableExport
from pipelines.trainers.run import Order, preview
from tests.pipelines.decisions import decide
from tests.synthetic import Row, make_dataset, mp4

KINDS = ("merged", "short", "long", "spatial", "temporal")
AWKWARD = """Ann's "set" $HOME {x}"""


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Five clips of 3 s, each with another kind of caption: one of 64x32 at 16 fps, four of 128x64 at 24."""
    shapes = [(64, 32, 16), *[(128, 64, 24)] * 4]

    def change(i: int, row: Row) -> None:
        width, height, rate = shapes[i]
        row |= {"frames": 3 * rate, "rate_fps": float(rate), "duration_s": 3.0, "width": width, "height": height}
        row |= {f"caption_{KINDS[i]}": "=1+1", "source_uri": "=2+2.mp4", "has_audio": False}

    videos = [mp4((60, 120, 180), frames=36, size=shape[:2]) for shape in shapes]
    made = make_dataset(tmp_path_factory.mktemp("export") / "data", clips=5, change=change, films=videos)
    decide(str(made), {}, "default")
    return made


def export(root: Path, trainer: str, out: Path | str, *options: str, code: int = 0) -> str:
    result = CliRunner().invoke(main, ["export", str(root), "--for", trainer, "-o", str(out), *options])
    assert result.exit_code == code, (result.output, result.exception)
    return result.output


def calls(command: str, program: str, folder: Path) -> list[list[str]]:
    """The arguments of each call that a shell command makes to `program`."""
    (folder / program).write_text('#!/bin/sh\nprintf "%s\\t" "$@"; echo\n')
    (folder / program).chmod(0o755)
    printed = subprocess.check_output(["sh", "-c", command], env={"PATH": f"{folder}:{os.defpath}"}, text=True)
    return [line.split("\t")[:-1] for line in printed.splitlines()]


def test_ltx_gets_no_invented_silence_one_size_per_call_and_further_flags(root: Path, tmp_path: Path) -> None:
    said = export(root, "ltx", tmp_path / AWKWARD)
    assert "5 of 5 files have no audio" in said
    command = said.partition("ltx-trainer: ")[2].partition("[FLAGS]")[0]
    videos = []
    for _, _, _, listed, _, buckets, *flags in calls(f"{command} --lora-trigger 'a b'", "uv", tmp_path):
        assert flags == ["--model-path", "CHECKPOINT", "--text-encoder-path", "TEXT_ENCODER", "--lora-trigger", "a b"]
        names = [each["video"] for each in json.loads(Path(listed).read_text())]
        assert {name.partition("/")[0] for name in names} == {buckets}
        videos += names
    assert len(set(videos)) == 5
    for name in videos:
        with av.open(str(tmp_path / AWKWARD / name)) as clip:
            assert not clip.streams.audio


def test_the_next_step_can_be_pasted(root: Path, tmp_path: Path) -> None:
    said = export(root, "diffsynth", tmp_path / AWKWARD)
    (call,) = calls(said.partition("Studio: ")[2].partition(", with")[0], "accelerate", tmp_path)
    assert (call[3], call[-1]) == (str(tmp_path / AWKWARD), "FLAGS")
    said = export(root, "diffusion-pipe", tmp_path / "2" / AWKWARD)
    assert Path(tomllib.loads(said.partition("next: set ")[2].partition(" in diff")[0])["dataset"]).exists()


@pytest.mark.parametrize("trainer", ["musubi-tuner", "folder"])
def test_a_reader_of_patterns_is_not_sent_to_a_folder_with_brackets(root: Path, tmp_path: Path, trainer: str) -> None:
    folder, order = tmp_path / "Show [2020]", Order(trainer)
    assert "next: export to a folder without [" in export(root, trainer, folder)
    download = PortableExport(folder.name, order, preview(Dataset(root), order, str(folder)), folder)
    assert "[" not in download.name
    assert download.name in download.next_step


def test_simpletuner_repeats_only_buckets_smaller_than_a_batch(root: Path, tmp_path: Path) -> None:
    for options, repeats in {(): [0, 3], ("--batch-size", "1"): [0, 0], ("--batch-size", "9"): [2, 8]}.items():
        assert ("buckets are repeated" in export(root, "simpletuner", tmp_path, *options)) == any(repeats)
        entries = json.loads((tmp_path / "multidatabackend.json").read_text())[:-1]
        assert [each["repeats"] for each in entries] == repeats
    assert "only for simpletuner" in export(root, "ltx", tmp_path, "--batch-size", "2", code=2)


def test_finetrainers_resizes_nothing_and_only_the_csv_for_people_is_escaped(root: Path, tmp_path: Path) -> None:
    export(root, "finetrainers", tmp_path)
    assert "video_resolution_buckets" not in (tmp_path / "dataset.json").read_text()
    assert not (tmp_path / "metadata.csv").exists()
    listed = map(json.loads, (tmp_path / "metadata.jsonl").read_text().splitlines())
    assert [row["caption"] for row in listed] == ["=1+1"] * 5
    left_out = csv.DictReader((tmp_path / "left-out.csv").read_text().splitlines())
    assert [row["source_uri"] for row in left_out] == ["'=2+2.mp4"] * 5


def test_the_dry_run_counts_judder_and_even_motion_replaces_the_clips(root: Path, tmp_path: Path) -> None:
    assert "4 of 5 files judder" in export(root, "musubi-tuner", tmp_path, "--dry-run")
    assert "1 of 5 files judder" in export(root, "musubi-tuner", tmp_path, "--dry-run", "--model", "hunyuan-video")
    export(root, "musubi-tuner", tmp_path)
    assert "5 clips written, 5 removed" in export(root, "musubi-tuner", tmp_path, "--even-motion")


@pytest.mark.long
@pytest.mark.xdist_group("seaweedfs")
def test_an_export_to_an_object_store_is_written_and_updated_there(
    root: Path, s3_bucket: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    store = Storage(f"{s3_bucket}/set")
    assert f"download {store.root} to ./set" in export(root, "finetrainers", store.root)
    assert "cannot export there" in export(root, "finetrainers", "nosuch://x/y", code=2)
    assert "holds other files (set)" in export(root, "finetrainers", s3_bucket, code=2)
    assert not os.listdir()
    assert json.loads(store.read("dataset.json"))["datasets"][0]["data_root"] == "set"
    store.write(f"64x32x45/{store.list('64x32x45')[1]}", b"my own words")
    assert "5 clips written, 5 removed, 1 caption left" in export(root, "finetrainers", store.root, "--frames", "33")
    assert b"my own words" in store.read("metadata.jsonl")  # the other captions begin like formulas
    assert not store.list("128x64x45")
    store.fs.get(store.path(), "set", recursive=True)
    assert "0 clips written, 5 were there" in export(root, "finetrainers", "set", "--frames", "33")

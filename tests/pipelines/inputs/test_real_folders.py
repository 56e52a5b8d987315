"""Folders as people have them: with our own outputs, unfinished downloads, replaced files and copies in them."""

import os
import shutil
from pathlib import Path
from typing import Any

import fsspec
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.errors import Refused
from tests.pipelines.job.described import described, filled, packed
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, rows, write_short_films

CHEAP = {"scores": {"text": "off", "motion": "off"}}


@pytest.fixture(scope="module")
def videos(tmp_path_factory: pytest.TempPathFactory) -> list[bytes]:
    """Of 30, 31 and 32 frames, and all of one size."""
    made = [path.read_bytes() for path in sorted(write_short_films(tmp_path_factory.mktemp("v") / "v", 3).iterdir())]
    size = max(map(len, made)) + 8
    return [(data + (size - len(data)).to_bytes(4) + b"free").ljust(size, b"\0") for data in made]


def run(uri: Path | str, out: Path, *columns: str) -> tuple[list[tuple[Any, ...]], list[str]]:
    """Frames and these columns of each clip, and the names of the videos that this run has curated."""
    curated: list[str] = []
    with in_process() as here:
        here.deadly = lambda name: bool(curated.append(name.partition("::")[0].rpartition("/")[2]))
        clips = curate(job(uri, out, **CHEAP)).clips().to_pylist()
    return sorted((clip["frames"], *(clip[name] for name in columns)) for clip in clips), curated


def names(uri: Path | str, said: list[str] | None = None) -> list[str]:
    return [name.rpartition("/")[2] for name in described(uri, said)]


def test_our_own_outputs_are_no_sources_unless_they_are_named(tmp_path: Path, videos: list[bytes]) -> None:
    folder = filled(tmp_path, {"a.mp4": videos[0], "a.txt": b"cars", "job.yaml": b"# the user's own"})
    run(folder, folder / "out")
    for line in (f"export {folder}/out --for folder -o {folder}/set", f"clip {folder}/a.mp4 --min 1s -o {folder}/cut"):
        done = CliRunner().invoke(main, line.split(), catch_exceptions=False)
        assert done.exit_code == 0, done.output
    filled(folder, {"run/01-a/metrics.jsonl": b"", "run/01-a/samples/1.mp4": videos[1]})
    filled(folder, {"study/study.json": b"", "study/votes.jsonl": b"", "study/videos/1.mp4": videos[1]})
    said: list[str] = []
    assert names(folder, said) == names(folder / "**/*.mp4") == ["a.mp4"]
    assert names(folder / "**/*.tar") == []
    assert f"{folder}/set: left out, because it is an export" in "".join(said)
    for named in ("set", "set/**/*.mp4", "cut", "out/shards/default", "out/shards/default/*.tar"):
        assert len(names(folder / named)) == 1
    with pytest.raises(Refused, match=rf"no video files .*is a dataset.*name {folder}/out/shards/NAME"):
        run(folder / "out", tmp_path / "again")


def test_an_export_on_an_object_store_is_left_out_too() -> None:
    memory = fsspec.filesystem("memory")
    memory.pipe({f"/real/{name}": b"x" for name in ("a.mp4", "b.temp.mp4", "set/.clipmill.json", "set/clips/c.mp4")})
    try:
        assert names("memory://real") == names("memory://real/**/*.mp4") == ["a.mp4"]
    finally:
        memory.rm("/real", recursive=True)


def test_unfinished_downloads_are_left_out(tmp_path: Path, videos: list[bytes]) -> None:
    partial = [
        *(f"a.mp4.{each}" for each in ("part", "partial", "crdownload", "opdownload", "!qB", "!ut", "filepart", "tmp")),
        *("Unconfirmed 1.crdownload", "a.mp4.part-Frag3", "a.mp4.part-Frag4.part", "a.mp4_.gstmp", "a.mp4.3fA9c01B"),
        *("b.temp.mp4", ".c.mp4.Xy12Ab", ".syncthing.c.mp4.tmp", "d.mp4.download/d.mp4", "aria.mp4", "axel.mp4"),
        *("e [id].f137.mp4", "e [id].f140.m4a.part", "whole.f137.mp4"),
    ]
    whole = ["a.part1.mp4", "alone.f137.mp4", "part.mp4", "whole.mp4"]
    filled(tmp_path, dict.fromkeys([*partial, *whole], videos[0]))
    filled(tmp_path, dict.fromkeys(["aria.mp4.aria2", "axel.mp4.st", "d.mp4.download/Info.plist"], b""))
    said: list[str] = []
    assert names(tmp_path, said) == names(tmp_path / "**/*.mp4") == whole
    assert f"left out {len(partial)} unfinished downloads" in said[0]
    assert names(tmp_path / "a.mp4.part") == names(tmp_path / "*.mp4.part") == ["a.mp4.part"]


@pytest.mark.long
@pytest.mark.parametrize("stored", ["now", "by an earlier release"])
def test_other_content_of_the_same_size_is_curated_again(tmp_path: Path, videos: list[bytes], stored: str) -> None:
    folder, out = tmp_path / "in", tmp_path / "out"
    filled(folder, {"a.mp4": videos[0], "copy.mp4": videos[0], "zeros.mp4": bytes(len(videos[0]))})
    assert run(folder, out) == ([(30,)], ["a.mp4", "zeros.mp4"])
    if stored != "now":
        path = out / "sources/part-00000.parquet"
        pq.write_table(pq.read_table(path).drop_columns(["file_version", "checksum"]), path)
    before = (folder / "a.mp4").stat()
    filled(folder, {"a.mp4": videos[1], "zeros.mp4": videos[2]})
    os.utime(folder / "a.mp4", ns=(before.st_atime_ns, before.st_mtime_ns))
    expected = [(30, f"{folder}/copy.mp4"), (31, f"{folder}/a.mp4"), (32, f"{folder}/zeros.mp4")]
    assert run(folder, out, "source_uri") == (expected, ["a.mp4", "zeros.mp4"])


@pytest.mark.long
def test_files_that_swap_their_names_lose_no_clip(tmp_path: Path, videos: list[bytes]) -> None:
    for first, second in ((0, 1), (1, 0)):
        folder = filled(tmp_path / "in", {"a.mp4": videos[first], "b.mp4": videos[second]})
        expected = sorted([(30 + first, f"{folder}/a.mp4"), (30 + second, f"{folder}/b.mp4")])
        assert run(folder, tmp_path / "out", "source_uri")[0] == expected


@pytest.mark.long
def test_a_change_is_found_between_the_samples_of_the_id_and_inside_an_archive(
    tmp_path: Path, videos: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("curation.fetch.identity.SAMPLE_BYTES", 1)
    monkeypatch.setattr("curation.fetch.identity.SAMPLES", 2)
    folder = filled(tmp_path / "in", {"a.mp4": videos[0]})
    run(folder, tmp_path / "out")
    assert run(filled(folder, {"a.mp4": videos[1]}), tmp_path / "out")[0] == [(31,)]
    monkeypatch.undo()
    run(packed(tmp_path / "a.tar", {"0.mp4": videos[0], "1.mp4": videos[1]}), tmp_path / "tar")
    archive = packed(tmp_path / "a.tar", {"0.mp4": videos[0], "1.mp4": videos[2]})
    assert run(archive, tmp_path / "tar") == ([(30,), (31,), (32,)], ["1.mp4"])


@pytest.mark.long
def test_a_folder_that_was_restored_from_a_backup_is_read_once_and_not_curated_again(
    tmp_path: Path, videos: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {"a.mp4": videos[0], "copy.mp4": videos[0], "text.mp4": b"no video"}
    run(filled(tmp_path / "in", files), tmp_path / "out")
    shutil.rmtree(tmp_path / "in")
    assert run(filled(tmp_path / "in", files), tmp_path / "out") == ([(30,)], [])
    monkeypatch.setattr("pipelines.inputs.known_files.fetched", None)
    assert run(tmp_path / "in", tmp_path / "out") == ([(30,)], [])


@pytest.mark.long
@pytest.mark.parametrize("arrives", ["with it", "later", "before its sidecar"])
def test_a_video_gets_what_only_its_copy_says(tmp_path: Path, videos: list[bytes], arrives: str) -> None:
    folder, out = filled(tmp_path / "in", {"a.mp4": videos[0], "a.json": b'{"stars": 5}'}), tmp_path / "out"
    if arrives == "later":
        run(folder, out)
    filled(folder, {"b.mp4": videos[0]})
    if arrives == "before its sidecar":
        run(folder, out)
    filled(folder, {"b.txt": b"cars", "b.json": b'{"stars": 1, "license": "CC0"}'})
    columns, expected = ("caption_source", "stars", "license"), [(30, "cars", 5, "CC0")]
    assert run(folder, out, *columns) == (expected, ["a.mp4"] if arrives == "with it" else [])
    assert run(folder, out, *columns) == (expected, [])
    assert run(filled(folder, {"c.mp4": videos[0], "c.txt": b"other"}), out, *columns) == (expected, [])
    assert [row["status"] for row in rows(Dataset(out)).values()] == ["ok", "duplicate", "duplicate"]

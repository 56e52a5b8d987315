"""Changed copies of a real shot are found, the one with the best image stays, and takes are no copies."""

import shutil
import subprocess
from pathlib import Path

import pyarrow as pa
import pytest

import clipmill
from curation.dataset.schema import CLIPS
from curation.dataset.segment import parquet_bytes
from curation.rules.rules import parse_rules
from curation.scorers.duplicates import neighbours
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.dashboard.browse.clip_page import read_clip
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.view import View
from pipelines.spec.changes import resolve
from pipelines.store.commit import compact
from pipelines.store.duplicates import near_duplicates_of
from pipelines.trainers.run import Order, export_for, preview
from tests.media import film_frames
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.test_cropped_scores import write_video
from tests.stored.test_stored_jobs import run

BEST = {"copies": {"keep": "best"}}
JOB = {"preset": "none", "clips": {"min": "1 s"}, "scores": {"text": "off"}, "shards": {"write": False}}
COPIES = {
    "original": ("null", 18),
    "mirrored": ("hflip", 28),
    "cropped": ("crop=432:184", 28),
    "later": ("trim=start=0.4,setpts=PTS-STARTPTS", 18),
    "enlarged": ("scale=960:408", 18),
    "blended": ("framerate=30:interp_start=0:interp_end=255:scene=100", 14),
    "flat": ("eq=contrast=0.6:saturation=0.5", 10),
    "blocky": ("null", 45),
}


def encode(source, target, steps, crf):
    options = ["-vf", f"scale=480:204,{steps}", "-crf", str(crf), "-preset", "veryfast", "-threads", "1"]
    subprocess.run(["ffmpeg", "-nostdin", "-v", "error", "-i", source, *options, target], check=True)


@pytest.fixture(scope="module")
def curated(tmp_path_factory):
    root = tmp_path_factory.mktemp("copies")
    write_video(root / "shot.mp4", film_frames("bikes.mp4", 74)[32:])
    (root / "videos").mkdir()
    for name, how in COPIES.items():
        encode(root / "shot.mp4", root / f"videos/{name}.mp4", *how)
    with in_process():
        clipmill.curate(root / "videos", root / "out", **JOB, decision={"rules": BEST})
    return root


@pytest.fixture
def out(curated, tmp_path):
    with in_process():
        yield shutil.copytree(curated / "out", tmp_path / "out")


def names(clips):
    return sorted(Path(clip.source_uri).stem for clip in clips)


def kept(out, rules=BEST):
    return names(clipmill.open(out).filter(rules))


def compare_again(out, **columns):
    dataset = Dataset(out)
    rows = [row | {"nearest_by": None, "nearest_match": None} | columns for row in dataset.clips().to_pylist()]
    dataset.storage.write("clips/part-00000.parquet", parquet_bytes(pa.Table.from_pylist(rows, CLIPS)))
    compact(dataset, near_duplicates_of(resolve(str(out), ()), dataset))


@pytest.mark.long
def test_the_original_is_kept_also_by_the_clustered_search(out, monkeypatch):
    assert kept(out) == ["original"]
    monkeypatch.setattr(neighbours, "EXACT_UP_TO", 2)
    compare_again(out)
    assert kept(out) == ["original"]


def test_each_score_finds_its_damage(out):
    assert kept(out, {"block_damage": {"min": 0.8}}) == ["blocky"]
    assert kept(out, {"blended_frames": {"min": 0.5}}) == ["blended"]
    assert names([max(clipmill.open(out), key=lambda clip: clip.flat_color)]) == ["flat"]
    assert kept(out, {"short_side": {"min": 400}, "real_short_side": {"min": 100, "max": 204}}) == ["enlarged"]


def test_the_page_says_why_a_copy_won(out):
    page, view = OpenDataset("out", Dataset(out)), View(parse_rules({"rules": BEST}))
    ids = {Path(clip.source_uri).stem: clip.clip_id for clip in clipmill.open(out)}
    for name, why in {"flat": "more contrast and color", "blended": "fewer blended frames"}.items():
        words, winner = read_clip(page, ids[name], None, view).copy
        assert (words.partition("because it has ")[2], winner) == (f"{why}.", ids["original"])
    assert read_clip(page, ids["original"], None, view).copy[0].startswith("This clip is preferred")


@pytest.mark.long
def test_a_shot_that_repeats_in_one_video_is_kept_once_also_after_a_merge_and_not_after_its_takedown(
    curated, out, tmp_path
):
    encode(curated / "shot.mp4", tmp_path / "twice.mp4", "tpad=stop=12:color=red,split,concat", 25)
    clipmill.curate(tmp_path / "twice.mp4", tmp_path / "part", **JOB, decision={"rules": BEST})
    assert len(Dataset(tmp_path / "part").clips()) == 2
    assert kept(tmp_path / "part") == ["twice"]
    run("merge", out, tmp_path / "part", "-o", tmp_path / "merged", "--copy")
    assert kept(tmp_path / "merged") == ["original"]
    run("remove", tmp_path / "merged", curated / "videos/original.mp4", "--yes")
    assert kept(tmp_path / "merged") == []


@pytest.mark.long
def test_clips_without_signatures_keep_their_winners_until_they_are_asked_for(out):
    compare_again(out, copy_signature=None, copy_signature_model=None)
    before = kept(out)
    assert {"enlarged", "mirrored"} <= set(before)
    run("score", out)
    assert names(clipmill.open(out, "default")) == before
    run("score", out, "--only", "old-fingerprints")
    assert names(clipmill.open(out, "default")) == ["original"]


def test_an_export_can_ask_for_the_real_size_and_its_folder_keeps_that(out, tmp_path):
    def order(**options):
        return Order("musubi-tuner", "large", caption="none", trigger="bikes", lengths=(17,), **options)

    clipmill.open(out, "none").filter({"height": {"min": 400}}).save("large")
    (plain,) = preview(Dataset(out), order()).clips
    (real,) = export_for(Dataset(out), order(real_size=True), tmp_path / "folder")[0].clips
    assert real.size[1] < 260 < plain.size[1]
    assert preview(Dataset(out), order(), tmp_path / "folder").clips[0].size == real.size
    compare_again(out, real_scale=None)
    with pytest.raises(DatasetError, match="has no real_scale"):
        preview(Dataset(out), order(real_size=True))


@pytest.mark.long
def test_takes_from_one_fixed_camera_can_be_held_out_even_with_equal_embeddings(tmp_path):
    frames, out = film_frames("bikes.mp4", 170), tmp_path / "out"
    for start in (32, 80, 140):
        take = [frames[0][::2, ::2].copy() for _ in range(30)]
        for scene, frame in zip(take, frames[start:], strict=False):
            scene[50:84, 120:200] = frame[::8, ::8]
        write_video(tmp_path / f"take{start}.mp4", take)
    rules = BEST | {"validation_split": {"videos": 1}}
    with in_process():
        clipmill.curate(sorted(tmp_path.glob("*.mp4")), out, **JOB)
    assert len(kept(out, rules)) == 3
    compare_again(out, embedding=[1.0] * 6, embedding_model="clip_test")
    assert Dataset(out).clips()["duplicate_of"].null_count == 1
    assert len(kept(out, rules)) == 3

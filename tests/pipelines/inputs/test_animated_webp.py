"""An animated WebP is a video, wherever it lies, and a still one is not."""

import zipfile

import fsspec
import numpy as np
import pytest
from PIL import Image

import clipmill
from curation.errors import CannotDecode
from curation.video.probe import probe
from model.data.photos import photo_notes
from model.data.shards import open_shard
from tests.pipelines.job.in_process import in_process

LEVELS = range(60, 180, 3)


@pytest.fixture
def folder(tmp_path):
    (folder := tmp_path / "videos").mkdir()
    first, *others = (Image.new("RGB", (96, 64), (level,) * 3) for level in LEVELS)
    first.save(folder / "ComfyUI_00001_.webp", save_all=True, append_images=others, duration=62, lossless=True)
    first.save(folder / "still.webp")
    (folder / "ComfyUI_00001_.txt").write_text("dawn")
    return folder


@pytest.mark.parametrize("place", ["folder", "zip", "store"])
def test_it_is_curated_with_its_frames_and_caption(folder, tmp_path, place):
    with zipfile.ZipFile(tmp_path / "a.zip", "w") as archive:
        for path in folder.iterdir():
            archive.write(path, path.name)
            fsspec.filesystem("memory").pipe(f"/{tmp_path.name}/{path.name}", path.read_bytes())
    videos = {"folder": folder, "zip": tmp_path / "a.zip", "store": f"memory://{tmp_path.name}"}[place]
    cheap = {"scores": {"text": "off", "motion": "off"}, "shards": {"write": False}, "cuts": {"detector": "off"}}
    with in_process():
        (clip,) = clipmill.curate(videos, tmp_path / "out", preset="none", progress=False, **cheap)
    assert (clip.caption, clip.duration_s) == ("dawn", pytest.approx(40 * 0.062))
    assert np.asarray(clip.frames()).mean(axis=(1, 2, 3)) == pytest.approx(LEVELS, abs=2)


def test_the_trainer_does_not_take_it_for_a_photo(folder):
    photos = open_shard(f"{folder}/").table
    assert photos["file"].to_pylist() == ["still.webp"]
    assert "an animated WebP is a video" in photo_notes(photos)[0]


def test_one_that_is_cut_off_or_too_large_is_refused(folder, monkeypatch):
    path = folder / "ComfyUI_00001_.webp"
    monkeypatch.setattr("curation.video.opening._MOST_PIXELS", 96 * 64)
    with pytest.raises(CannotDecode, match="40 frames of 96x64; save it as MP4"):
        probe(path)
    path.write_bytes(path.read_bytes()[:-20])
    with pytest.raises(CannotDecode, match="not readable as a video"):
        probe(path)

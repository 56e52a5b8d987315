"""A job with header crops moves a crop's left edge to an offset that decoders take, unless that does harm."""

import json
import subprocess
import tarfile

import numpy as np
import pytest

from curation.clips.render import stream_of
from curation.scorers.overlays.crop import aligned_columns
from pipelines.api.whole_job import curate
from tests.media import Shot, make_film
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job

ROW = {"width": 1280, "height": 720, "frames": 50, "rate_fps": 25.0, "duration_s": 2.0, "codec": "h264"}
ROW |= {"picture_area": 1, "crop_left": 0, "crop_top": 0, "crop_right": 1, "crop_bottom": 1}
ROW |= {"crop_area": 0.9375, "clean_left": 80 / 1280, "clean_top": 0, "clean_right": 1, "clean_bottom": 1}


def frames(subject_left):
    """A textured scene in which a small subject moves down."""
    images = np.tile(np.random.default_rng(0).integers(90, 110, (288, 512), np.uint8), (5, 1, 1))
    for number, image in enumerate(images):
        image[40 * number :][:40, subject_left:][:, :14] = 255
    return images


def test_the_edge_moves_in_and_the_area_follows():
    assert aligned_columns(ROW, frames(250), 0.4) == pytest.approx(
        {"clean_left": 0.1, "clean_top": 0, "crop_area": 0.9}
    )


def test_it_stays_for_a_face_the_subject_the_limit_or_a_clip_that_is_encoded_anyway():
    assert not aligned_columns(ROW | {"face_left": 0.09}, frames(250), 0.4)
    assert not aligned_columns(ROW, frames(35), 0.4)
    assert not aligned_columns(ROW, frames(250), 0.08)
    assert not aligned_columns(ROW | {"true_fps": 12.5}, frames(250), 0.4)


@pytest.mark.long
def test_a_job_delivers_the_rectangle_that_it_has_scored(tmp_path):
    make_film(tmp_path / "plain.mp4", [Shot("bunny", 50)], size=(544, 360))
    command = ["ffmpeg", "-v", "error", "-i", tmp_path / "plain.mp4", "-vf", "pad=640:360:48:0", tmp_path / "bars.mp4"]
    subprocess.run(command, check=True)
    settings = {"scores": {}, "decision": {"crop": "auto"}, "shards": {"header_crop": True}}
    with in_process():
        dataset = curate(job(tmp_path / "bars.mp4", tmp_path / "out", **settings))
    with tarfile.open(tmp_path / "out/shards/default/000000.tar") as tar:
        mp4, meta, _ = (tar.extractfile(member).read() for member in tar)
    sample = json.loads(meta)
    assert (sample["header_crop"], sample["crop_box"][0], stream_of(mp4)) == (True, 64, ("h264", (640, 368)))
    assert dataset.clips()["clean_left"].to_pylist() == [pytest.approx(0.1)]
    assert sample["crop_area"] == pytest.approx(sample["width"] * sample["height"] / (640 * 360), abs=0.01)

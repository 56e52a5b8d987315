"""Other people's trainers read our exports as we meant them, and train on them."""

import csv
import io
import json
import shutil
import subprocess
import tarfile
import time
from pathlib import Path
from typing import NamedTuple

import av
import numpy as np
import pytest
from fastapi import FastAPI
from safetensors import safe_open
from safetensors.torch import load_file
from starlette.testclient import TestClient

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.dashboard.common.registry import Registry
from pipelines.dashboard.export.routes import export_routes
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order, export_for
from tests.media.packaged import film
from tests.outside_trainers.environments import MUSUBI_TUNER, PROGRAMS, RELEASES, run
from tests.outside_trainers.programs import samples

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]


class Video(NamedTuple):
    filters: str
    audio: str
    caption: str


VIDEOS = {
    "wide": Video("scale=480:270", "-ac 2", 'A rabbit yawns, and says "早上好" to the café.'),
    "no-audio": Video("hflip,scale=480:270", "-an", "None"),
    "half-size": Video("vflip,scale=256:144", "-ac 6", "007"),
    "portrait": Video("crop=404:720,scale=202:360,setpts=1.15*PTS,fps=30", "-ac 1 -af apad -t 6", "#1; a \\ {b}"),
    "short": Video("crop=720:540,scale=256:192", "-ac 2 -t 2.5", "A rabbit leaves its burrow."),
}
"""What FFmpeg makes of one real shot of 5.3 s: other shapes, rates, lengths and channels, with awkward captions."""
OFFERED = [(trainer, model.name) for trainer in RELEASES for model in TRAINERS[trainer].models]
COLOR_LEVELS = 0.5  # of 255
AUDIO_PACKET_S = 0.03


@pytest.fixture(scope="module")
def dataset(tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    with (folder / "list.csv").open("w") as file:
        rows = csv.writer(file)
        rows.writerow(["uri", "caption"])
        for name, video in VIDEOS.items():
            path = folder / f"{name}.mp4"
            options = ["-vf", f"{video.filters},setsar=1", *video.audio.split(), "-preset", "ultrafast"]
            subprocess.run(["ffmpeg", "-v", "error", "-i", film("bigbuckbunny.mp4"), *options, path], check=True)
            rows.writerow([path, video.caption])
    clips = clipmill.curate(folder / "list.csv", folder / "out", preset="none", scores={"text": "off", "motion": "off"})
    assert len(clips.decision("default")) == len(VIDEOS)
    return Dataset(folder / "out")


def start(action, order, export, folder):
    """Run the trainer's program on the export, for DiffSynth-Studio through the export's own script."""
    program = PROGRAMS / f"run_{order.trainer}.py"
    if order.trainer != "diffsynth":
        run(order.trainer, folder, "python", program, action, order.model, export)
        return
    for family in ("wanvideo", "minimax_h3"):
        example = folder / "examples" / family / "model_training"
        example.mkdir(parents=True)
        shutil.copy(program, example / "train.py")
    run(order.trainer, folder, "sh", export / "train.sh", action)


def planned_captions(plan):
    return {name: caption for clip in plan.clips for name, caption in zip(clip.names, plan.captions(clip), strict=True)}


def has_frames(sample, wanted):
    """Whether the sample has these frames, none of them shifted in time: only then is the frame rate ours."""
    return np.abs(sample["thumbnails"] - wanted).max() < COLOR_LEVELS


def check_samples(folder, export, captions, rate_fps):
    """Every file was yielded whole with its caption and audio, and nothing else was."""
    unexplained = [json.loads(line) for line in (folder / samples.FILE).read_text().splitlines()]
    for name, caption in captions.items():
        with av.open(export / f"{name}.mp4") as video:
            assert video.streams.video[0].average_rate == rate_fps
            frames = np.stack([frame.to_ndarray(format="rgb24") for frame in video.decode(video=0)])
            audio_s = len(frames) / rate_fps if video.streams.audio else None
        bucket, wanted = Path(name).parent.name, samples.thumbnails(frames)
        own = [each for each in unexplained if each["bucket"] == bucket and has_frames(each, wanted)]
        assert own, f"{name} is not among {sorted({(each['bucket'], each['caption']) for each in unexplained})}"
        for sample in own:
            assert sample["caption"] == caption
            assert sample["audio_s"] == pytest.approx(audio_s, abs=AUDIO_PACKET_S), name
            unexplained.remove(sample)
    assert not unexplained


@pytest.mark.parametrize(("trainer", "model"), OFFERED)
def test_a_trainer_yields_every_clip_as_planned(dataset, tmp_path, trainer, model):
    order, export = Order(trainer, model=model), tmp_path / "my set é"
    plan, _ = export_for(dataset, order, export)
    assert len(plan.buckets()) >= 3
    start("read", order, export, tmp_path)
    check_samples(tmp_path, export, planned_captions(plan), plan.model.rate_fps)


@pytest.mark.parametrize("trainer", RELEASES)
def test_a_trainer_yields_a_caption_that_was_edited_in_the_folder(dataset, tmp_path, trainer):
    order, export = Order(trainer, model="wan", trigger="ohwx", size=(128, 128)), tmp_path / "train"
    plan, _ = export_for(dataset, order, export)
    edited = plan.clips[0].names[0]
    (export / f"{edited}.txt").write_text("ohwx, A rabbit.\r\n", encoding="utf-8-sig")  # as Notepad saves it
    export_for(dataset, order, export)
    start("read", order, export, tmp_path)
    check_samples(tmp_path, export, planned_captions(plan) | {edited: "ohwx, A rabbit."}, plan.model.rate_fps)


@pytest.mark.parametrize("trainer", RELEASES)
def test_a_trainer_trains_a_lora_of_a_tiny_wan(dataset, tmp_path, trainer):
    order, export = Order(trainer, model="wan", trigger="ohwx", size=(96, 64)), tmp_path / "set"
    export_for(dataset, order, export)
    start("train", order, export, tmp_path)
    saved = [load_file(path) for path in (tmp_path / "output").rglob("*.safetensors")]
    began_as_zeros = [weight for weights in saved for name, weight in weights.items() if "lora_B" in name]
    assert began_as_zeros
    assert all(weight.isfinite().all() and weight.any() for weight in began_as_zeros)


def downloaded(root, choices):
    """Write an export as the page does, and return its archive."""
    app = FastAPI()
    app.include_router(export_routes(Registry([str(root)]), "", ""))
    page = TestClient(app, f"http://testserver/d/{root.name}/export")
    page.post("write", params=choices, json={"key": page.get("plan", params=choices).json()["key"]})
    while "running" in page.get("write").json():
        time.sleep(0.1)
    return io.BytesIO(page.get("archive", params=choices).raise_for_status().content)


@pytest.mark.skipif(not MUSUBI_TUNER, reason="MUSUBI_TUNER_VENV names no environment with musubi-tuner")
def test_musubi_tuner_trains_on_the_reviewed_clips_of_a_downloaded_archive(dataset, tmp_path):
    root, home = shutil.copytree(str(dataset), tmp_path / "out"), tmp_path / "home"
    choices = {"trainer": "musubi-tuner", "model": "wan", "trigger": "ohwx", "size": "96x64", "frames": "17"}
    downloaded(root, choices)
    clips = clipmill.open(root, "default")
    dropped, *kept = (clip.clip_id for clip in clips)
    clips.where(f"clip_id={dropped}").drop()
    clips.set_captions(dict.fromkeys(kept, "a reviewed rabbit"))
    with tarfile.open(fileobj=downloaded(root, choices)) as archive:
        archive.extractall(home)
    shutil.rmtree(root)

    (export,) = home.iterdir()
    run("musubi-tuner", home, "python", PROGRAMS / "run_musubi_tuner.py", f"{export.name}/dataset.toml")
    captions = {}
    for path in export.glob("cache/*/*_te.safetensors"):
        with safe_open(path, "pt") as file:
            captions[path.name.partition("_")[0]] = file.metadata()["caption1"]
    assert captions == {path.stem: "ohwx, a reviewed rabbit" for path in export.glob("*/*.mp4")}
    assert {name.partition("-")[0] for name in captions} == set(kept)
    with safe_open(home / "output/lora.safetensors", "pt") as lora:
        assert int(lora.metadata()["ss_steps"]) == len(captions)
        names = lora.keys()
        began_as_zeros = [lora.get_tensor(name) for name in names if "lora_up" in name]
    assert began_as_zeros
    assert all(weight.isfinite().all() and weight.any() for weight in began_as_zeros)

"""The main sample of a release: what a job, a person, the trainer and the service store.

films/                three films of drawn squares: three shots, two, and one without a cut
dataset/              they, curated with the offline models; two decisions, exported and reported
edited/, edited-set/  five videos with bars, cropped: edits, manual choices, a split, a removal; shards and a folder
stopped/              the same job without models, interrupted in the middle of the second film
model/, sampled/      a tiny image-to-video model, and what it makes of picture.png
run.yaml, run/        a training run from that model on those shards, stopped in the middle of its stage
service/              the jobs of `clipmill serve`: one finished, one stopped, one failed; and a token
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import cv2
import numpy as np
import yaml
from safetensors import safe_open
from safetensors.torch import save_file

from pipelines.api.whole_job import curate
from pipelines.job.status.live import Progress
from pipelines.spec import parse_spec
from tests.model.training.training_shards import encode, moving_square
from tests.pipelines.service.service_rig import Rig
from tests.stored.stored import SAMPLE

FILMS = {"one-shot.mp4": (1,), "three-shots.mp4": (2, 3, 4), "two-shots.mp4": (5, 6)}
CLIPS = {"min": "1 s", "max": "4 s"}
RULES = {"rules": {"motion.coarse": {"drop_lowest": "34%"}, "text_area": {"max": 0.07, "frames": "any"}}}
CROPPED = {"crop": "auto", "rules": {"picture_area": {"max": 0.9}, "validation_split": {"fraction": "40%"}}}
TRAINED = r"(conv_in|conv_out|add_embedding)\..*"
"""Few of the weights: a checkpoint holds each four times over, and they do not pack."""


def make(place: Path) -> Path:
    draw_films(place / "films")
    make_dataset(place)
    edit_a_dataset(place)
    stop_a_job(place)
    make_model(place)
    stop_a_training(place)
    serve_jobs(place)
    return place


def clipmill(*arguments: object) -> None:
    """Run a command as a person does."""
    subprocess.run([Path(sys.executable).with_name("clipmill"), *map(str, arguments)], check=True)


def draw_films(folder: Path) -> None:
    """A square that moves over another ground in each shot."""
    folder.mkdir()
    for name, seeds in FILMS.items():
        shots = [moving_square(seed, 50, 72, 128, dx=seed / 2) for seed in seeds]
        (folder / name).write_bytes(encode(np.concatenate(shots), rate=24))


def make_dataset(place: Path) -> None:
    """A finished job, and a second decision about its clips."""
    spec = {
        "input": {"uris": [str(place / "films")]},
        "output": str(place / "dataset"),
        "clips": CLIPS,
        "decision": {"preset": "none"},
    }
    spec |= {"scores": {"text": "ppocr"}, "models": {"profile": "offline"}}
    (place / "job.yaml").write_text(yaml.safe_dump(spec))
    clipmill("curate", place / "job.yaml")
    (place / "rules.yaml").write_text(yaml.safe_dump(RULES))
    clipmill("decide", place / "dataset", "--rules", place / "rules.yaml", "--name", "moving")
    clipmill("export", place / "dataset", "--decision", "moving")
    clipmill("report", place / "dataset", "--decision", "moving")


def edit_a_dataset(place: Path) -> None:
    """All that a person can do to a dataset, and its exports. The first video stays whole, the others are cropped."""
    videos, out = place / "barred", place / "edited"
    videos.mkdir()
    for number, bars in enumerate([(0, 0), (16, 16), (16, 16), (16, 16), (0, 32)]):
        frames = np.concatenate([moving_square(20 + 2 * number + k, 40, 96, 160, dx=1 + k) for k in range(2)])
        (videos / f"{number}.mp4").write_bytes(encode(np.pad(frames, ((0, 0), bars, (0, 0), (0, 0))), rate=24))
        (videos / f"{number}.txt").write_text(f"square {number}")
    spec = {"input": {"uris": [str(videos)]}, "output": str(out), "clips": CLIPS, "decision": {"preset": "none"}}
    (place / "edited.yaml").write_text(yaml.safe_dump(spec))
    clipmill("curate", place / "edited.yaml")
    (place / "edited-rules.yaml").write_text(yaml.safe_dump(CROPPED))
    clipmill("decide", out, "--rules", place / "edited-rules.yaml", "--name", "cropped")
    clipmill("edit", "replace", out, "square", "box", "--source", "3.mp4")
    clipmill("edit", "tag", out, "good", "--source", "4.mp4")
    clipmill("edit", "tag", out, "undone", "--source", "3.mp4")
    clipmill("edit", "undo", out)
    clipmill("edit", "drop", out, "--source", "2.mp4", "--decision", "cropped")
    clipmill("edit", "keep", out, "--source", "0.mp4", "--decision", "cropped")
    clipmill("export", out, "--decision", "cropped")
    clipmill("remove", out, "1.mp4", "--yes")
    clipmill(
        "export", out, "--decision", "cropped", "--for", "musubi-tuner", "--frames", 25, "-o", place / "edited-set"
    )


def stop_a_job(place: Path) -> None:
    """A job on the same films that has finished one, and has stored clips of the next that do not count yet."""

    def interrupt(progress: Progress) -> None:
        if progress.sources_done == 1 and progress.clips > len(FILMS["one-shot.mp4"]):
            raise KeyboardInterrupt

    spec = {
        "input": {"uris": [str(place / "films")]},
        "output": str(place / "stopped"),
        "clips": CLIPS,
        "decision": {"preset": "none"},
    }
    spec |= {"scores": {"text": "off"}}
    try:
        curate(parse_spec(spec, "spec"), show=interrupt)
    except KeyboardInterrupt:
        return
    raise AssertionError("the job was done before it was stopped")


def make_model(place: Path) -> None:
    """A model, and a video of it as pictures."""
    clipmill("sample", "init", "image-to-video", place / "model", "--tiny", "--frames", 4)
    for path in place.glob("model/*/*.safetensors"):
        with safe_open(path, "pt") as file:
            metadata, weights = file.metadata(), {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
        save_file({name: (64 * each).round() / 64 for name, each in weights.items()}, path, metadata)  # packs well
    cv2.imwrite(str(place / "picture.png"), moving_square(7, 1, 32, 48)[0])
    clipmill("sample", *SAMPLE, "-o", place / "sampled")


def stop_a_training(place: Path) -> None:
    """A run that was asked to stop after its third step, and has saved."""
    stage = {"preset": "image-to-video-320", "tiny": True, "name": "squares", "height": 32, "width": 32, "frames": 4}
    stage |= {"steps": 8, "global_batch": 2, "warmup_steps": 2, "ema_decay": 0.9, "trainable": TRAINED}
    run = {"output": str(place / "run"), "stages": [stage], "model": {"start": str(place / "model")}, "seed": 3}
    run |= {"data": {"shards": [str(place / "dataset/shards/default")], "workers": 0}}
    run |= {"compute": {"precision": "fp32", "checkpointing": "none"}}
    run |= {"saving": {"keep": 1, "validate_every": 0, "log_every": 1}}
    (place / "run.yaml").write_text(yaml.safe_dump(run, sort_keys=False))
    process = subprocess.Popen([Path(sys.executable).with_name("clipmill"), "train", str(place / "run.yaml")])
    log = place / "run/01-squares/metrics.jsonl"
    while process.poll() is None and (not log.exists() or log.read_text().count("\n") < 3):
        time.sleep(0.005)
    process.send_signal(signal.SIGTERM)
    assert process.wait() == 143, "the run was done before it was stopped"
    shutil.rmtree(place / "run/01-squares/tensorboard")  # its files are called by the machine
    shutil.copytree(place / "run", place / "end")
    (place / "end.yaml").write_text(yaml.safe_dump(run | {"output": str(place / "end")}))
    clipmill("train", place / "end.yaml")
    (place / "end/01-squares/metrics.jsonl").rename(place / "run-to-its-end.jsonl")
    (place / "end.yaml").unlink()
    shutil.rmtree(place / "end")


def serve_jobs(place: Path) -> None:
    """Three jobs of a service on a cluster, and somebody who may submit more."""
    folder, films = place / "service", place / "films"
    folder.mkdir()
    (films / "list.csv").write_text("name\none-shot.mp4\n")  # no column `uri`
    with Rig(folder, films, running=1) as rig:
        rig.wait(rig.submit("finished"))
        rig.wait(rig.submit("stopped"), until=("running",))
        rig.client.cancel("stopped")
        rig.wait("stopped")
        rig.wait(rig.submit("failed", input={"uris": [str(films / "list.csv")]}))
        print(rig.client.jobs())
    (films / "list.csv").unlink()
    for path in folder.iterdir():
        if path.name != "data":
            path.unlink()
    os.environ["CLIPMILL_TOKENS"] = str(folder / "tokens.json")
    command = [Path(sys.executable).with_name("clipmill"), "token", "make", "ann", "--role", "submit"]
    (folder / "token.txt").write_text(subprocess.run(command, check=True, capture_output=True, text=True).stdout)

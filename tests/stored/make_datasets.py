"""Samples of datasets that need no other sample: with a preset, with every kind of export, and from uploads."""

import json
from fractions import Fraction
from pathlib import Path

import cv2
import numpy as np
import pytest
import yaml

from tests.model.training.training_shards import encode
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.test_content_credentials import GENERATED, REFUSAL, created, permission, signed
from tests.pipelines.service.stepped_service import Service
from tests.pipelines.service.test_uploads import BLUE, RED, begin, curate_uploads, put
from tests.stored.answers import of_dataset, of_shards, of_trainer_folder, run
from tests.stored.stored import PLACE

BLURS_PX = (0.3, 0.5, 0.58, 0.65, 0.72, 0.8, 2.0)
_SHORT_PANS = ("clips.min=1s", "decision.rules.slideshow.max=1", "decision.rules.split_screen.max=1")
_CLEAN = ("curate", str(PLACE / "videos"), "--preset", "clean", *(f"--set={change}" for change in _SHORT_PANS))
CURATE = (*_CLEAN, "--set=scores.text=off")

JOBS = {
    "plain": ("curate", PLACE / "videos", "--set=clips.min=1s", "-o", PLACE / "plain"),
    "headers": (*_CLEAN, "--set=shards.header_crop=on", "-o", PLACE / "headers"),
    "no-ocr": (*CURATE, "-o", PLACE / "no-ocr"),
}
"""The datasets of the sample `exports`, and the command that made each. The first has no preset."""
_FOR_TRAINER = ("export", PLACE / "plain", "--for", "musubi-tuner", "--frames", 17)
SHARDS = {
    "plain/shards/default": ("export", PLACE / "plain"),
    "plain/shards/split": ("export", PLACE / "plain", "--decision", "split"),
    "plain/shards/finetune": ("export", PLACE / "plain", "--decision", "finetune"),
    "headers/shards/default": ("export", PLACE / "headers"),
    "no-ocr/shards/default": ("export", PLACE / "no-ocr"),
}
TRAINER_FOLDERS = {
    "plain/exports/default/musubi-tuner-wan": (*_FOR_TRAINER, "-o", PLACE / "plain/exports/default/musubi-tuner-wan"),
    "train-set": (*_FOR_TRAINER, "--decision", "split", "--trigger", "mystyle", "-o", PLACE / "train-set"),
    "validation-set": (*_FOR_TRAINER, "--decision", "split", "--split", "validation", "-o", PLACE / "validation-set"),
}
EXPORTS = SHARDS | TRAINER_FOLDERS
"""The exports of that sample that are up to date, and the command that made each."""


def make_preset(place: Path) -> Path:
    """Make datasets with the preset `clean`.

    videos/     discs over textures, from sharp to blurred, so that another threshold keeps other clips
    dataset/    they, curated with CURATE
    parts/0/    the first of two partitions of the same job, where the release has partitions
    """
    (place / "videos").mkdir()
    for seed, blur_px in enumerate(BLURS_PX):
        (place / f"videos/{seed}.mp4").write_bytes(encode(_scene(seed, blur_px), rate=24))
    run(*CURATE, "-o", place / "dataset")
    run(*CURATE, "-o", place / "parts/0", "--partition", "0/2")
    return place


def pan(seed: int, blur_px: float) -> bytes:
    """Return a video of a pan over a texture."""
    return encode(_pan_frames(seed, blur_px), rate=24)


def _pan_frames(seed: int, blur_px: float) -> np.ndarray:
    """Patches of many sizes, with the grain of a photograph."""
    random = np.random.default_rng(seed)
    layers = (random.normal(0, 22, (side, 2 * side, 3)) for side in (3, 7, 17))
    image = 120 + sum(cv2.resize(layer, (288, 144), interpolation=cv2.INTER_NEAREST) for layer in layers)
    image = cv2.GaussianBlur(image + random.normal(0, 8, image.shape), (0, 0), blur_px).clip(0, 255).astype(np.uint8)
    return np.stack([image[:, left : left + 256] for left in range(30)])


def make_exports(place: Path) -> Path:
    """Make the datasets of JOBS, with their EXPORTS.

    videos/               each is called by what is special about it, and has a caption and columns beside it
    plain/shards/stale/   shards whose decision has dropped `upright.mp4` since they were written
    answers.json          what the release said about the datasets and the exports
    """
    _write_varied_videos(place / "videos")
    for name, command in JOBS.items():
        run(*command, *(["--preset", "none", "--set=input.opt_out=record"] if name == "plain" else []))

    plain, rules = place / "plain", place / "split.yaml"
    rules.write_text(yaml.safe_dump({"crop": "auto", "rules": {"validation_split": {"fraction": "40%"}}}))
    run("decide", plain, "--rules", rules, "--name", "split")
    _decide_finetune(plain)
    run("decide", plain, "--rules", rules, "--name", "stale")
    run("export", plain, "--decision", "stale")
    run("edit", "drop", plain, "--source", "upright.mp4", "--decision", "stale")
    for command in EXPORTS.values():
        run(*command)

    answers = {name: of_dataset(place / name) for name in JOBS}
    answers |= {name: of_shards(place / name) for name in SHARDS}
    answers |= {name: of_trainer_folder(place / name) for name in TRAINER_FOLDERS}
    assert all(answers.values()), "an export is empty"
    (place / "answers.json").write_text(json.dumps(answers))
    return place


def _decide_finetune(dataset: Path, *options: str) -> None:
    """Save that tier, with limits that small drawn videos can meet."""
    rules, limits = dataset.with_name("finetune.yaml"), {"short_side": {"min": 100}, "sharpness": {"min": 0.3}}
    limits |= {name: {"max": 1} for name in ("slideshow", "split_screen", "graphics")}
    rules.write_text(yaml.safe_dump({"extends": "finetune", "rules": limits}))
    run("decide", dataset, "--rules", rules, "--name", "finetune", *options)


def _write_varied_videos(folder: Path) -> None:
    folder.mkdir()
    drawn = {
        "upright": _scene(20),
        "letterboxed": np.pad(_scene(21), ((0, 0), (24, 24), (0, 0), (0, 0))),
        "pillarboxed": np.pad(_scene(22), ((0, 0), (0, 0), (64, 64), (0, 0))),
        "blurred": _scene(23, blur_px=2.0),
        "still": _scene(24)[:1].repeat(30, axis=0),
        "black": np.zeros_like(_scene(25)),
    }
    for name, frames in drawn.items():
        (folder / f"{name}.mp4").write_bytes(encode(frames, rate=24))
    (folder / "rotated.mp4").write_bytes(encode(_scene(26), rate=24, rotation=90))
    (folder / "anamorphic.mp4").write_bytes(encode(_scene(27), rate=24, pixel_aspect=Fraction(3, 2)))
    opted_out = signed(encode(_scene(28), rate=24), created("digitalCapture"), permission(REFUSAL))
    (folder / "opted-out.mp4").write_bytes(opted_out)
    for number, video in enumerate(sorted(folder.iterdir())):
        video.with_suffix(".txt").write_text(f"a texture, {video.stem}")
        video.with_suffix(".json").write_text(json.dumps({"license": "CC0", "rating": number, "owner": "a name"}))


def _scene(seed: int, blur_px: float = 0.65) -> np.ndarray:
    """Two discs cross a texture. A pan alone would count as a slideshow."""
    frames = _pan_frames(seed, blur_px)[:1].repeat(30, axis=0)
    disc = _pan_frames(seed + 100, blur_px)[0, :56, :56]
    inside = cv2.circle(np.zeros((56, 56), np.uint8), (28, 28), 27, 1, cv2.FILLED).astype(bool)
    for number, frame in enumerate(frames):
        for top, left in ((10 + number, 20 + 3 * number), (80 - number // 2, 190 - 2 * number)):
            frame[top : top + 56, left : left + 56][inside] = disc[inside]
    return frames


def make_tiers(place: Path) -> Path:
    """Make a merged dataset with both tiers, for each of which a split was asked.

    parts/0/, parts/1/   the partitions of one job
    merged/              they, with the shards of the decisions `default` and `finetune`
    answers.json         what the release said about it
    """
    (place / "videos").mkdir()
    for seed in range(30, 40):
        (place / f"videos/{seed}.mp4").write_bytes(encode(_scene(seed, 2.0 if seed == 30 else 0.65), rate=24))
    merged = place / "merged"
    for part in range(2):
        run(*CURATE, "-o", place / f"parts/{part}", "--partition", f"{part}/2")
    run("merge", place / "parts/0", place / "parts/1", "-o", merged)
    run("decide", merged, "--validation", "50%")
    _decide_finetune(merged, "--validation", "25%")
    for name in ("default", "finetune"):
        run("export", merged, "--decision", name)
    answers = {"dataset": of_dataset(merged), "shards": of_shards(merged / "shards")}
    (place / "answers.json").write_text(json.dumps(answers))
    return place


def make_uploads(place: Path) -> Path:
    """Make a service's jobs with uploads.

    data/phone/     a finished job on uploads with their captions; one video's C2PA manifest says that it is generated
    data/waiting/   a job that has got one video with its caption, and waits for more
    """
    service = Service(place, FakeRay())
    begin(service)
    files = {"trip/red.mp4": RED, "trip/red.txt": b"a red wall"}
    files |= {"generated.mp4": signed(BLUE, created(GENERATED)), "generated.txt": b"a blue wall"}
    for name, data in files.items():
        put(service, name, data).raise_for_status()
    with pytest.MonkeyPatch.context() as patch:
        assert len(curate_uploads(service, patch)) == 2

    begin(service, "waiting")
    for name, data in {"red.mp4": RED, "red.txt": b"a red wall"}.items():
        put(service, name, data, "waiting").raise_for_status()
    return place

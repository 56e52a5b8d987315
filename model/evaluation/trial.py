"""A trial: a model trained on some clips, which then makes videos from clips that it has not seen, and is scored.

`clipmill ablate` compares subsets of a dataset by trials that differ in nothing else:

    TRIAL/trial.json      what is asked (`Trial`)
    TRIAL/01-STAGE/       the run, as `clipmill train` leaves it; its checkpoints go once the result is there
    TRIAL/result.json     what came out, written last

A trial that was stopped or killed goes on where it was: in training at its checkpoint, then at the next video.
"""

import json
import logging
import shutil
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cache, reduce
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import torch
from scipy.stats import wasserstein_distance

from curation.cuts.cascade.detector import LearnedDetector
from curation.machine import cpu_count
from curation.precision import fast_dtype
from curation.scorers.motion.coarse_flow import FLOW_SHORT_SIDE_PX, PAIR_S, CoarseMotion, scaled_size
from curation.scorers.overlays.bars import inside_bars
from curation.stored_records import parse_record
from curation.video.probe import probe
from curation.weights.packaged import EFFICIENTNET_LITE0, WeightsUnavailable, read_state
from curation.weights.unfilled import Unfilled
from model._device import available_memory, default_device
from model.data.loader import load_batches
from model.data.origins import removed_clips
from model.data.sample import TrainingSample
from model.data.selection import select
from model.data.shards import SampleError
from model.data.table import SampleTable
from model.errors import EvaluationError
from model.evaluation.fvd import frechet_distance, gather, load_i3d
from model.evaluation.likeness import psnr
from model.evaluation.videos import find_videos, first_frames
from model.families.svd.family import sample_like
from model.families.svd.starting_point import starting_point
from model.tasks.sampling import SamplingOptions
from model.tasks.video_model import VideoModel
from model.training._checks import memory_of, stage_folder
from model.training.launch.ranks import process_group
from model.training.run import prepare, run
from model.training.run_file.config import DataConfig, StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, from_anywhere, load_config, parse_config, render
from model.training.stage_data.run_data import RunData
from model.training.stage_data.samples import stage_data, wanted_of
from model.training.tools.validate import validate
from model.video_io import from_bytes, write_video

log = logging.getLogger("clipmill.train")

TINY = """
output: unused
data: {shards: [unused], workers: 0}
model: {size: tiny, autoencoder: haar-1, text_encoder: untrained, image_encoder: untrained}
compute: {precision: fp32, checkpointing: none, micro_batch: 4, threads: 1, exact: false}
saving: {every: 100, validation_steps: 12, log_every: 50}
stages:
  - {preset: image-to-video-320, tiny: true, height: 16, width: 24, steps: 200, drop_context: 0, drop_concat: 0,
     crop: center}
"""
"""What `--tiny` trains: half the pixels of the tiny preset, because a study has a dozen models. Without dropout, as
sampling then needs no guidance, which costs as much again; and without exact sums, which are for several ranks."""

_EQUAL_DB = 99.0  # PSNR of frames that are equal, whose infinity has no mean
_TIMED = 2  # steps


@dataclass(frozen=True, kw_only=True)
class Trial:
    """What a trial is asked. Paths are absolute, or relative to its folder."""

    train: str
    """A run file of `clipmill train`, of which output, shards and seed are replaced."""
    shards: list[str]
    only: str
    """File of the clip ids that are trained on."""
    held_out_shards: list[str]
    held_out: str
    """File of the clip ids that videos are made from."""
    seed: int
    videos: str
    """Folder for the videos, which are called CLIP_ID-SEED.mp4. The clips themselves go to `held-out/` beside it."""


def run_trial(folder: Path) -> dict[str, Any]:
    """Do what is left of a trial. Returns what its result.json holds.

    Raises:
        ConfigError, DataError, CheckpointProblem, NonFiniteLoss, Interrupted: as `clipmill train`.
        EvaluationError: no held-out clip could be used.
    """
    done = folder / "result.json"
    if done.exists():
        return parse_record(dict, done.read_bytes(), done)
    trial = _read(folder)
    config = _recipe(trial.train)
    data = replace(config.data, shards=tuple(trial.shards), mix=(), only=trial.only, validation=())
    config = replace(config, output=str(folder), data=data, seed=trial.seed)
    began = time.monotonic()
    trained = run(config)
    device = default_device()
    model = VideoModel.load(str(trained), device=device, dtype=fast_dtype(device))
    stage = config.stages[-1]
    clips = _held_out(trial, stage, model.size_multiple)
    try:
        videos = [_video(trial, config, model, sample, place) for place, sample in enumerate(clips)]
        result = _scores(stage, clips, videos) | _flaws(trial, clips) | {"seconds": round(time.monotonic() - began, 1)}
    finally:
        _delete_removed(trial, clips)
    _write(done, result)
    for number in range(1, len(config.stages) + 1):  # as large as four models, and of no more use
        shutil.rmtree(str(stage_folder(config, number) / "checkpoints"), ignore_errors=True)
    RunData(config.output).release()
    return result


def _delete_removed(trial: Trial, clips: Sequence[TrainingSample]) -> None:
    """Delete the videos that were written from memory after `clipmill remove` had looked for them."""
    removed = removed_clips(clip.shard for clip in clips)
    for clip in clips:
        if clip.key in removed:
            made, truth, _ = _files(trial, clip)
            made.unlink(missing_ok=True)
            truth.unlink(missing_ok=True)


def _write(path: Path, data: dict[str, Any]) -> None:
    """A file that is whole or absent."""
    partial = path.with_suffix(".partial")
    partial.write_text(json.dumps(data, indent=1) + "\n")
    partial.rename(path)


def _read(folder: Path) -> Trial:
    trial = parse_record(Trial, (folder / "trial.json").read_bytes(), folder / "trial.json")
    places: dict[str, Any] = {
        name: str(folder / getattr(trial, name)) for name in ("train", "only", "held_out", "videos")
    }
    return replace(trial, **places)


def _recipe(path: str | None) -> TrainConfig:
    """What every trial of a study trains; None: TINY. Raises ConfigError."""
    config = parse_config(TINY, "--tiny") if path is None else load_config(path)
    if config.stages[-1].lora is not None:
        raise ConfigError(f"{path}: the last stage trains a LoRA; a trial samples from a whole model: end with one")
    if any(stage.data for stage in config.stages):
        raise ConfigError(f"{path}: a stage has `data` of its own, but a trial trains on the study's clips: remove it")
    return replace(config, saving=replace(config.saving, keep=1, validate_every=0, held_out_every=0))


def _held_out(trial: Trial, stage: StageConfig, size_multiple: int) -> list[TrainingSample]:
    """The held-out clips at the size and rate of the stage: the same frames in every trial of a study."""
    data = DataConfig(shards=tuple(trial.held_out_shards), only=trial.held_out)
    found = stage_data(data, replace(stage, crop="center", image_share=0.0), seed=0, size_multiple=size_multiple)
    clips = []
    for source, order in zip(found.dataset.sources, found.dataset.plan.orders, strict=True):
        for number in order.samples:
            try:
                clips.append(found.dataset.read(source, int(number), int(number)))
            except SampleError as error:  # in every trial alike
                log.warning("not used: %s", error)
    if not clips:
        raise EvaluationError(f"{trial.held_out}: none of the held-out clips can be decoded")
    return clips


def _video(trial: Trial, config: TrainConfig, model: VideoModel, clip: TrainingSample, place: int) -> np.ndarray:
    """The video that the model makes of a held-out clip, (T, H, W, 3) uint8, as it is stored; made if it is not."""
    made, truth, fps = _files(trial, clip)
    if clip.frames is not None and not truth.exists():
        write_video(from_bytes(clip.frames), truth, fps=fps)
    if not made.exists():
        options = _options(config, model, seed=place)
        write_video(sample_like(model, config.stages[-1], clip, options), made, fps=fps)
    return first_frames(find_videos([str(made)])[0], None).pixels


def _files(trial: Trial, clip: TrainingSample) -> tuple[Path, Path, float]:
    """The generated video, the held-out clip, and their frame rate."""
    folder = Path(trial.videos)
    made, truth = folder / f"{clip.key}-{trial.seed}.mp4", folder.parent / "held-out" / f"{clip.key}.mp4"
    return made, truth, max(1.0, clip.fps)


def _options(config: TrainConfig, model: VideoModel, seed: int) -> SamplingOptions:
    stage = config.stages[-1]
    options = model.options(steps=config.saving.validation_steps, seed=seed, decode_chunk=config.compute.encode_chunk)
    if stage.drop_context or stage.drop_concat:
        return options
    return replace(options, guider=model.description.default_guider(1.0, 1.0))  # there is nothing to guide away from


def _scores(stage: StageConfig, clips: Sequence[TrainingSample], videos: Sequence[np.ndarray]) -> dict[str, Any]:
    """What the videos are worth beside the clips: PSNR in dB of what follows the first frame, where that is given, and
    the distance of the two sets."""
    truth = [clip.frames for clip in clips if clip.frames is not None]
    found: dict[str, Any] = {"clips": len(clips)}
    if stage.task != "text_to_video":
        each = [min(float(np.mean(psnr(a[1:], b[1:]))), _EQUAL_DB) for a, b in zip(videos, truth, strict=True)]
        found["psnr_db"] = float(np.mean(each))
    name, distance = set_distance(truth, videos)
    return found | {name: distance} if name else found


def _flaws(trial: Trial, clips: Sequence[TrainingSample]) -> dict[str, Any]:
    """What our scorers find in the generated videos, and under `held_out` in the clips. Nothing for images."""
    files = [_files(trial, clip) for clip in clips if clip.frames is not None and len(clip.frames) > 1]
    if not files:
        return {}
    generated = [find_flaws(made, fps) for made, _, fps in files]
    held_out = [find_flaws(truth, fps) for _, truth, fps in files]
    compared = {"motion_distance": motion_distance(generated, held_out), "held_out": flawed_fractions(held_out)}
    return flawed_fractions(generated) | compared


# ---- before anything is trained --------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Survey:
    """What a study must know of its trials before the first one starts."""

    usable: list[str]
    """Clip ids that every stage can train on."""
    unusable: str
    """How many clips are not, and why; empty: none."""
    batch: int
    """Clips of the largest batch."""
    steps: int
    """Of training, in all stages."""
    samples: int
    """Clips that a trial sees, counted as often as it sees them."""
    train_s: float
    """Seconds until a trial has trained: what it took here to get ready, and its steps, of which a few were timed."""
    video_s: float
    """Seconds that a held-out clip takes."""
    at_once: int
    """Trials that this machine can run side by side."""


def survey(folder: Path) -> Survey:
    """Check what is to be trained against the data and the memory, and time it.

    Reads asked.json: `train`, a run file or null for TINY, and `shards`. Writes train.yaml, the run file for the
    trials with every default, and survey.json.

    Raises:
        ConfigError, DataError: what `clipmill train validate` refuses.
    """
    began = time.monotonic()
    asked = json.loads((folder / "asked.json").read_text())
    config = _recipe(asked["train"])
    data = replace(config.data, shards=tuple(asked["shards"]), mix=(), only="", validation=())
    config = from_anywhere(replace(config, data=data))
    for line in validate(config, quick=True):
        log.info("%s", line)
    (folder / "train.yaml").write_text(render(config), "utf-8")
    table = SampleTable.open(config.data.shards)
    chosen = [select(table, wanted_of(stage)) for stage in config.stages]
    usable = reduce(np.intersect1d, [each.samples for each in chosen])
    ready_s = time.monotonic() - began
    timed = list(_timed(config))
    free = available_memory(default_device(), 1)
    last, (_, step_s, _) = config.stages[-1], timed[-1]
    passes = config.saving.validation_steps * (2 if last.drop_context or last.drop_concat else 1)
    at_once = torch.cuda.device_count() or cpu_count() // max(1, config.compute.threads)
    if not torch.cuda.is_available():
        at_once = min(at_once, int(free / max(1, 1.2 * max(bytes_ for *_, bytes_ in timed))))
    found = Survey(
        usable=table.table["key"].take(usable).to_pylist(),
        unusable=max((str(each) for each in chosen), key=len).partition(" (")[2].removesuffix(")"),
        batch=max(stage.global_batch for stage in config.stages),
        steps=sum(stage.steps for stage in config.stages),
        samples=sum(stage.steps * stage.global_batch for stage in config.stages),
        train_s=ready_s + sum(stage.steps * seconds for stage, seconds, _ in timed),
        video_s=passes * step_s / 3 / last.global_batch,  # a step is a pass forward and twice that backward
        at_once=max(1, at_once),
    )
    _write(folder / "survey.json", asdict(found))
    return found


def _timed(config: TrainConfig) -> Iterator[tuple[StageConfig, float, int]]:
    """Each stage with the seconds of a step and the bytes that it needs."""
    previous: VideoModel | None = None
    with process_group(threads=config.compute.threads) as ranks:
        for stage in config.stages:
            following = starting_point(config, stage, previous) if stage is not config.stages[-1] else None
            trainer = prepare(config, stage, Path(config.output), previous, ranks, reading=True)
            micro_batch = trainer.config.compute.micro_batch
            batches = load_batches(trainer.data.dataset, first_step=0, last_step=1 + _TIMED, micro_batch=micro_batch)
            trainer.update(batches)  # the first one is slower
            began = time.perf_counter()
            for _ in range(_TIMED):
                trainer.update(batches)
            seconds = (time.perf_counter() - began) / _TIMED
            yield stage, seconds, memory_of(config, stage, trainer.model, 1).total
            batches.close()
            previous = following


# ----------------------------------------------------------------------------------------------------------------------
# What curation is meant to change in a model's videos, measured by the scorers that curated its clips.

_STATIC_MOTION = 0.1  # about twice `motion.coarse` of the paper's example of a static clip


@dataclass(frozen=True)
class Flaws:
    """Of one video."""

    motion: float
    """As version 1 of the score `motion.coarse`, which is the paper's and underrates fast motion."""
    cuts: bool
    bars: bool


def find_flaws(path: Path, fps: float) -> Flaws:
    """Of a video file with at least two frames."""
    frames = first_frames(find_videos([str(path)])[0], None).pixels
    luma = np.stack([cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in frames])
    return Flaws(
        motion=_motion(luma, fps),
        cuts=_has_cut(path),
        bars=inside_bars(luma).area < luma[0].size,
    )


def flawed_fractions(videos: Sequence[Flaws]) -> dict[str, float]:
    """The fractions of videos that are static, that hold a cut and that have bars."""
    return {
        "static": float(np.mean([video.motion < _STATIC_MOTION for video in videos])),
        "cuts": float(np.mean([video.cuts for video in videos])),
        "bars": float(np.mean([video.bars for video in videos])),
    }


def motion_distance(first: Sequence[Flaws], second: Sequence[Flaws]) -> float:
    """Earth mover's distance between the motion of two sets of videos: 1 if one set moves twice as much.

    On a log scale, so that a few fast videos do not outweigh the rest. The offset keeps static videos close together.
    """
    scales = [np.log2([video.motion + _STATIC_MOTION for video in videos]) for videos in (first, second)]
    return float(wasserstein_distance(*scales))


def _has_cut(path: Path) -> bool:
    """A transition over all frames does not count: with no shot beside it, the detector cannot tell it from motion."""
    info = probe(path)
    return any(cut.end_frame - cut.start_frame < info.frames for cut in LearnedDetector().detect(info))


def _motion(luma: np.ndarray, fps: float) -> float:
    """Flow at 2 fps, or from the first frame to the last in a shorter video. Tiny frames are enlarged for it."""
    step = int(np.clip(round(PAIR_S * fps), 1, len(luma) - 1))
    numbers = np.arange(0, len(luma), step)
    frames = luma[numbers]
    if min(frames.shape[1:]) < FLOW_SHORT_SIDE_PX:
        size = scaled_size(frames.shape[1], frames.shape[2], FLOW_SHORT_SIDE_PX)
        frames = np.stack([cv2.resize(frame, size, interpolation=cv2.INTER_CUBIC) for frame in frames])
    return CoarseMotion().measure([(frames, numbers / fps)])[0]["score"]


# ----------------------------------------------------------------------------------------------------------------------
# How far a set of sampled videos is from a set of real ones, by whatever network is at hand.
#
# FVD needs ten frames and I3D's weights. Else the last frames are compared, by what EfficientNet-Lite0 sees in them,
# whose weights come with a package: a Fréchet distance too, but of pictures, blind to motion.

FVD, FRAMES = "fvd", "frame_distance"
_I3D_FRAMES = 10
_SIDE_PX = 224


def set_distance(real: Sequence[np.ndarray], sampled: Sequence[np.ndarray]) -> tuple[str, float]:
    """The distance of two sets of videos (T, H, W, 3) uint8, and which one it is: FVD or FRAMES; "" where neither
    network is installed, or a set has fewer than two videos."""
    if min(len(real), len(sampled)) < 2:
        return "", 0.0
    if min(len(video) for video in [*real, *sampled]) >= _I3D_FRAMES:
        try:
            network = load_i3d(str(default_device()))
        except EvaluationError:
            pass
        else:
            return FVD, frechet_distance(gather(real, network), gather(sampled, network))
    return _frame_distance(real, sampled)


def _frame_distance(real: Sequence[np.ndarray], sampled: Sequence[np.ndarray]) -> tuple[str, float]:
    try:
        classifier = _classifier()
    except WeightsUnavailable:
        return "", 0.0

    def features(videos: Sequence[np.ndarray]) -> np.ndarray:
        pictures = np.stack(
            [cv2.resize(video[-1], (_SIDE_PX, _SIDE_PX), interpolation=cv2.INTER_AREA) for video in videos]
        )
        with torch.inference_mode():
            seen = classifier((torch.from_numpy(pictures).permute(0, 3, 1, 2).float() - 127) / 128).softmax(1)
        return np.sqrt(seen.numpy())  # so that their distance is Hellinger's

    (mean, apart), (other_mean, other_apart) = (_centred(features(videos)) for videos in (real, sampled))
    # Fewer pictures than classes: the trace of the covariances' root is the sum of these few singular values.
    both = np.linalg.svd(apart @ other_apart.T, compute_uv=False).sum()
    found = ((mean - other_mean) ** 2).sum() + (apart**2).sum() + (other_apart**2).sum() - 2 * both
    return FRAMES, max(float(found), 0.0)


def _centred(features: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Their mean, and what is left, of which the covariance is the product with itself."""
    features = features.astype(np.float64)
    return features.mean(0), (features - features.mean(0)) / np.sqrt(len(features) - 1)


@cache
def _classifier() -> Any:
    """timm's EfficientNet-Lite0. The parameters in the packaged file have other names, but the same order."""
    state = read_state(EFFICIENTNET_LITE0.path())
    import timm

    with Unfilled():
        network = timm.create_model("efficientnet_lite0", pretrained=False, bn_eps=1e-3)
    network.load_state_dict(dict(zip(network.state_dict(), state.values(), strict=True)))
    return network.eval()

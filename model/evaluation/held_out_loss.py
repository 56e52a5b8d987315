"""The held-out loss of finished models, to compare runs: the trainer's own, with an interval over videos."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, cast

import numpy as np
import torch

from model.data._splits import held_out_folders
from model.data.latents import autoencoder_hash
from model.data.overlap import video_of
from model.errors import EvaluationError
from model.families.svd.family import Svd
from model.families.wan.directory import boundary_of, is_wan, usual_shape
from model.families.wan.family import Wan
from model.families.wan.model import WanModel
from model.tasks.camera_lora import LoraAdapters
from model.tasks.video_model import VideoModel
from model.training.family import Family
from model.training.launch.failures import OWN_ERRORS
from model.training.launch.ranks import process_group
from model.training.reports.held_out import HeldOutLoss
from model.training.run_file.config import ComputeConfig, DataConfig, StageConfig, Task
from model.training.run_file.config_file import ConfigError
from model.training.stage_data.latents_check import check_autoencoder
from model.training.stage_data.samples import stage_data
from model.training.tools.trained_models import Trained, trained_model

_RESAMPLES = 2000


def held_out_losses(
    models: Sequence[str], shards: Sequence[str], *, clips: int, settings: Mapping[str, Any]
) -> dict[str, Any]:
    """The loss of each model on the same clips and noise, and its difference from the first model's.

    Args:
        models: folders of SVD or Wan, or what `trained_model` takes.
        shards: an export with a split stands for its held-out clips.
        settings: keys of a stage. Task, frames and size are otherwise those of the first model.

    Raises:
        EvaluationError: the losses of the models cannot be compared, or a size does not suit them.
        DataError, ModelDirectoryError
    """
    data = DataConfig(shards=tuple(url for each in shards for url in held_out_folders([each]) or [each]))
    results: list[dict[str, Any]] = []
    with _resolved(models) as resolved, process_group(threads=0) as ranks:
        for path, trained in zip(models, resolved, strict=True):
            model, usual = _loaded(trained, ranks.device)
            kind = (usual.task, autoencoder_hash(model.autoencoder))
            if not results:
                first_kind, stage = kind, replace(usual, **settings)
            if kind != first_kind:
                raise EvaluationError(
                    f"{path} is {' on '.join(kind)}, but {models[0]} is {' on '.join(first_kind)}: losses of "
                    "different tasks or autoencoders cannot be compared"
                )
            try:
                model.check([stage])
                found = stage_data(
                    data, stage, seed=0, size_multiple=model.size_multiple, motion=model.needs_motion,
                    resample=model.resamples,
                )  # fmt: skip
            except (ConfigError, ValueError) as error:
                raise EvaluationError(f"{path}: {error}") from error
            check_autoencoder(found.table, model.autoencoder)
            held_out = HeldOutLoss(
                model, stage, found.dataset, found.selection, count=clips, compute=ComputeConfig(), ranks=ranks
            )
            losses = held_out()
            videos = [video_of(found.table, number) for number in held_out.numbers]
            keys = [found.table.row(number)["key"] for number in held_out.numbers]
            of_clips = losses.values.mean(axis=1)
            bands = losses.by_name(stage)
            result = {"model": path, "loss": bands.pop("loss"), "interval": interval(of_clips, videos), "bands": bands}
            if results:
                differences = of_clips - np.array(results[0]["clips"])
                result |= {
                    "difference": float(differences.mean()),
                    "difference_interval": interval(differences, videos),
                }
            results.append(result | {"clips": of_clips.tolist()})
            del model, held_out  # before the next one is loaded
    shape = {key: getattr(stage, key) for key in ("task", "frames", "height", "width", "p_mean", "p_std")}
    return shape | {"usable": found.summary, "keys": keys, "videos": len(set(videos)), "models": results}


@contextmanager
def _resolved(models: Sequence[str]) -> Iterator[list[Trained]]:
    """A checkpoint is exported in a process group of its own, so all are resolved before any is measured."""
    with ExitStack() as stack:
        try:
            resolved = [stack.enter_context(trained_model(Path(each))) for each in models]
        except OWN_ERRORS as error:
            raise EvaluationError(str(error)) from error
        yield resolved


def _loaded(trained: Trained, device: torch.device) -> tuple[Family, StageConfig]:
    """Return a model with its LoRA, and a stage with the task and the shape that it was trained on."""
    loras = [] if trained.lora is None else [(str(trained.lora), 1.0)]
    stage = partial(StageConfig, name="held out", uncaptioned="train")
    if is_wan(trained.model):
        if boundary_of(trained.model) is not None:
            raise EvaluationError(f"{trained.model} has two experts; each stage of its run logs its own held-out loss")
        wan, shape = WanModel.load(trained.model), usual_shape(trained.model, loras)
        wan.prepare_for_sampling(device)
        wan.use_loras([(Wan.read_lora(Path(path)), scale) for path, scale in loras])
        return Wan(wan), stage(task=wan.tasks[0], frames=shape.frames, height=shape.height, width=shape.width)
    svd = VideoModel.load(trained.model, device=device)
    if trained.lora is not None:
        LoraAdapters(svd.unet).load(trained.lora)
    about = svd.description
    task = cast(Task, about.task)  # the description has checked it
    return Svd(svd), stage(task=task, frames=about.frames, height=about.height, width=about.width)


def interval(values: np.ndarray, videos: Sequence[str]) -> list[float] | None:
    """The 95 % interval of the mean over clips, by resampling whole videos; None for a single video."""
    _, video_of_clip = np.unique(videos, return_inverse=True)
    sums, counts = np.bincount(video_of_clip, values), np.bincount(video_of_clip)
    if len(counts) < 2:
        return None
    drawn = np.random.default_rng(0).integers(len(counts), size=(_RESAMPLES, len(counts)))
    return list(np.quantile(sums[drawn].sum(axis=1) / counts[drawn].sum(axis=1), [0.025, 0.975]).tolist())

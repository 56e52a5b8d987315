"""Training, sampling and the loader from Python. `clipmill` offers these; see docs/reference/training-python.md."""

import json
import logging
import math
import os
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import torch
import yaml
from torch import Tensor

from curation.precision import fast_dtype
from model._device import default_device
from model.data.loader import load_batches
from model.data.sample import TrainingSample
from model.errors import SamplingError
from model.families.wan.directory import is_wan, usual_shape
from model.families.wan.sampler import WanSampler
from model.families.wan.single_file import refuse_single_file
from model.tasks import ImageToVideo, TextToVideo, VideoModel
from model.tasks.camera_lora import merge_into
from model.training.run import run as run_stages
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError, load_config, parse_config
from model.training.run_file.data_sources import redirected
from model.training.stage_data.samples import stage_data
from model.training.stage_data.stage_shards import held_out_shards
from model.training.stage_data.updates import patterns_of, update_shards
from model.training.tools.trained_models import trained_with_loras
from model.video_io import read_image, write_video

log = logging.getLogger("clipmill.train")
_BUCKET_MULTIPLE = 64  # the sides of other aspect ratios are multiples of this, if the given ones are


def train(run: str | Path | Mapping[str, Any]) -> str:
    """Train or resume a run, and return the folder or URL of its last result. Under torchrun, every rank calls this.

    Args:
        run: a run file, or its content.

    Raises:
        ConfigError, DataError: the run or its shards cannot be used.
    """
    config = _config_of(run, "run") if isinstance(run, Mapping) else load_config(run)
    if not log.hasHandlers():  # a program that has set up logging keeps its own
        log.addHandler(logging.StreamHandler())
        log.setLevel(logging.INFO)
    return str(run_stages(config))


def sample(
    model: str | Path,
    prompt: str | None = None,
    *,
    image: str | Path | None = None,
    output: str | Path | None = None,
    lora: str | Path | Sequence[str | Path] | None = None,
    frames: int | None = None,
    size: tuple[int, int] | None = None,
    steps: int | None = None,
    guidance: float | None = None,
    seed: int = 23,
    device: str | torch.device | None = None,
    dtype: torch.dtype | None = None,
    negative_prompt: str | None = None,
    shift: float | None = None,
    offload: bool = False,
) -> Tensor:
    """Return a video (T, 3, H, W) on [-1, 1], from a prompt or from an image. What is not given is the model's own.

    Args:
        model: a model of SVD or Wan, a run, a stage, a saved step or a checkpoint.
        prompt: it gets the trigger word that the LoRA or the model was trained with.
        image: the first frame. Wan takes a prompt beside it.
        lora: one, or several, such as those of two experts.
        output: a file to write it to as well.
        size: (width, height).
        dtype: by default bfloat16 on a GPU. One without it takes float16 for SVD and float32 for Wan, a CPU float32.
        shift: for Wan, of its time steps.
        offload: keep what is idle of the model on the host. Wan does so by itself with what does not fit.

    Raises:
        SamplingError: the model cannot make this video.
        ValueError, ConfigError: the model or the LoRA cannot be read.
    """
    if prompt is None and image is None:
        raise SamplingError("give either a prompt or an image")
    refuse_single_file(Path(model))
    device = torch.device(device or default_device())
    given_loras = [lora] if isinstance(lora, str | Path) else lora or []
    with trained_with_loras(Path(model), [(str(each), 1.0) for each in given_loras]) as found:
        folder, loras = found.model, found.loras
        if is_wan(folder):
            changes = {"steps": steps, "guidance": guidance, "shift": shift}
            with closing(WanSampler(folder, loras, device, dtype, offload, frames, size, changes)) as sampler:
                video = sampler(found.prompt(prompt), None if image is None else Path(image), seed, negative_prompt)
            fps = usual_shape(folder, loras).fps
        else:
            if image is not None and (prompt, negative_prompt) != (None, None):
                raise SamplingError("give either a prompt or an image; only Wan takes both")
            if shift is not None:
                raise SamplingError(f"`shift` is for Wan, and {model} is not a Wan model")
            svd = _svd_with_loras(folder, loras, device, dtype or fast_dtype(device), offload)
            about, fps = svd.description, svd.description.fps
            width, height = size or (about.width, about.height)
            guider = about.default_guider(None, guidance)
            options = svd.options(seed=seed, steps=steps or about.steps, guider=guider, offload=offload)
            given: dict[str, Any] = {"frames": frames, "fps": fps, "options": options}
            if image is not None:
                video = ImageToVideo(svd)(read_image(image, (width, height)), **given)[0]
            else:
                given |= {"width": width, "height": height, "negative_prompt": negative_prompt}
                video = TextToVideo(svd)(found.prompt(prompt), **given)[0]
    if output is not None:
        write_video(video, output, fps=fps)
    return video


def batches(
    shards: str | Path | Sequence[str | Path],
    *,
    steps: int,
    global_batch: int,
    frames: int,
    height: int,
    width: int,
    first_step: int = 0,
    rank: int = 0,
    world_size: int = 1,
    workers: int = 2,
    seed: int = 0,
    **stage: Any,
) -> Generator[list[TrainingSample]]:
    """Return this rank's samples for each step from `first_step` up to `steps`. Held-out videos are left out.

    A step's samples depend only on the shards, the seed and the step. So to resume, on any number of ranks, give the
    number of steps that are done as `first_step`. At step 0, shards in a dataset are first brought up to date.

    Args:
        stage: other keys of a run file's stage, such as `fps` and `crop`.

    Raises:
        ConfigError, DataError: the arguments or the shards cannot be used.
    """
    if not 0 <= rank < world_size or global_batch % world_size:
        raise ConfigError(f"rank {rank} of world_size {world_size} gets no equal part of global_batch {global_batch}")
    if not 0 <= first_step <= steps:
        raise ConfigError(f"first_step: {first_step}; from 0 to steps, which is {steps}")
    stage = {"name": "batches", "task": "text_to_video", "uncaptioned": "train", **stage}
    stage |= {"steps": steps, "global_batch": global_batch, "frames": frames, "height": height, "width": width}
    data = {"shards": [shards] if isinstance(shards, str | Path) else list(shards), "workers": workers}
    config = _config_of({"output": "unused", "data": data, "seed": seed, "stages": [stage]}, "batches")
    if not first_step:
        update_shards(patterns_of(config))
    config = redirected(config)
    found = stage_data(
        config.data, config.stages[0], seed=seed, size_multiple=math.gcd(height, width, _BUCKET_MULTIPLE),
        held_out=held_out_shards(config), motion=False,
    )  # fmt: skip
    return load_batches(
        found.dataset, first_step=first_step, last_step=steps, micro_batch=global_batch // world_size, rank=rank,
        world=world_size, workers=workers,
    )  # fmt: skip


def _config_of(content: Mapping[str, Any], source: str) -> TrainConfig:
    """Through its text, so that it is checked as a file is. Paths and tuples become plain values."""
    plain = json.loads(json.dumps(dict(content), default=os.fspath))
    return parse_config(yaml.safe_dump(plain), source)


def _svd_with_loras(
    folder: Path, loras: Sequence[tuple[str, float]], device: torch.device, dtype: torch.dtype, offload: bool
) -> VideoModel:
    model = VideoModel.load(folder, device=device, dtype=dtype, offload=offload)
    merge_into(model.unet, loras)
    model.unet.prepare_for_sampling()
    return model

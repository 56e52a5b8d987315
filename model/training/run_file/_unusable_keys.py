"""Keys of a run file that are valid alone, and that its model or any machine cannot use."""

import math
from collections.abc import Iterator
from typing import NamedTuple

from model.training.run_file.config import SavingConfig, TrainConfig, compute_of, data_of

# ----------------------------------------------------------------------------------------------------------------------
# The keys for experts, fp8, a LoRA's start and validation, which only some models and stages can use.

_OF_WAN = ("validation_guidance", "validation_low_noise_guidance", "validation_shift", "validation_negative_prompt")


def unusable_key(config: TrainConfig) -> str | None:
    """Return the first of these keys that would be ignored or is impossible, with the way out."""
    return _of_validation(config) or _of_numbers(config.saving) or _of_stages(config)


def _of_validation(config: TrainConfig) -> str | None:
    saving, is_svd = config.saving, config.model.family == "svd"
    tasks = {stage.task for stage in config.stages}
    for key in _OF_WAN:
        if is_svd and getattr(saving, key) is not None:
            return f"saving.{key}: is for Wan; leave this key out"
    if saving.validation_prompts and is_svd and "text_to_video" not in tasks:
        return "saving.validation_prompts: no stage of this run reads text; leave this key out"
    if saving.validation_images and "image_to_video" not in tasks:
        return "saving.validation_images: no stage has `task: image_to_video`; leave this key out"
    prompts, images = len(saving.validation_prompts), len(saving.validation_images)
    if prompts > 1 and images > 1 and prompts != images:
        return f"saving.validation_prompts: {prompts} prompts for {images} images; give one for all, or one for each"
    return None


def _of_numbers(saving: SavingConfig) -> str | None:
    for key in ("validation_guidance", "validation_low_noise_guidance", "validation_shift"):
        value = getattr(saving, key)
        if value is not None and not 0 < value < math.inf:
            return f"saving.{key}: {value}; a finite number above 0, or leave it out"
    return None


def _of_stages(config: TrainConfig) -> str | None:
    for stage in config.stages:
        if stage.expert is not None and config.model.family != "wan":
            return f"stages.{stage.name}.expert: is for Wan 2.2 A14B; leave this key out"
        if stage.lora is not None and "://" in stage.lora.start:
            return f"stages.{stage.name}.lora.start: {stage.lora.start} is a URL; download it first"
        if config.compute.fp8_base and stage.lora is not None and compute_of(config.compute, stage).compile:
            return "compute.fp8_base: the casts cannot be compiled; set compute.compile: false"
    if config.compute.fp8_base and config.model.family == "svd":
        return "compute.fp8_base: is for Wan; leave this key out"
    if config.compute.fp8_base and all(stage.lora is None for stage in config.stages):
        return "compute.fp8_base: only the weights under a LoRA are frozen; leave this key out"
    return None


# ----------------------------------------------------------------------------------------------------------------------
# Sizes that no hardware can train. Building or estimating such a stage would itself take minutes, or all memory.
#
# The limits are far beyond the paper's sizes. Below them, a stage's estimate decides.

_FRAME_PIXELS = 1 << 25  # 7680x4320 is below
_CLIP_PIXELS = 1 << 30  # 12 GiB in float32, before the network has computed anything
_SAMPLES = 1 << 20  # each rank lists those of a step
_CHANNELS = 8192  # SVD has 1,280
_CORES = 1024  # of one rank


class Size(NamedTuple):
    """A key with its value and its limit. `field` is as for `bad_choice`, and `shown` stands for a product."""

    key: str
    value: int
    most: int
    field: str = ""
    shown: str = ""


def limited_sizes(config: TrainConfig) -> Iterator[Size]:
    yield Size("model.channels", max(config.model.channels or [0]), _CHANNELS)
    yield Size("compute.threads", config.compute.threads, _CORES)
    for stage in config.stages:
        at, pixels, frame = f"stages.{stage.name}", stage.height * stage.width, f"{stage.width}x{stage.height}"
        yield Size(f"{at}.height x width", pixels, _FRAME_PIXELS, "size", f"a frame of {frame}")
        clip = f"a clip with {stage.frames} frames of {frame}"
        yield Size(f"{at}.frames x height x width", stage.frames * pixels, _CLIP_PIXELS, "size", clip)
        yield Size(f"{at}.global_batch", stage.global_batch, _SAMPLES)
        yield Size(f"{at}: data.workers", data_of(config.data, stage).workers, _CORES)
        if stage.lora is not None:
            yield Size(f"{at}.lora.rank", stage.lora.rank, _CHANNELS, "rank")

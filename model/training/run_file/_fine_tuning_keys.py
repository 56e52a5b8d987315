"""The keys for experts, fp8, a LoRA's start and validation, which only some models and stages can use."""

import math

from model.training.run_file.config import SavingConfig, TrainConfig, compute_of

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

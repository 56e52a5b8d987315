"""`clipmill train validate`: every stage of a run checked against data and memory, without training."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import torch

from model.conditioning.text import context_length_of
from model.data.shards import DataError
from model.network._device import default_device
from model.network.activation_memory import available_memory
from model.tasks.video_model import VideoModel
from model.training.checkpoints.starting_point import starting_point
from model.training.run import NO_HELD_OUT_LOSS, check_ranks, check_trainable, checked_data, memory_of, too_large
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError
from model.training.stage_data.sample_check import SAMPLE_CLIPS, SampleCheck


def validate(
    config: TrainConfig,
    *,
    ranks: int = 1,
    memory_gib: float | None = None,
    quick: bool = False,
    every_clip: bool = False,
) -> Iterator[str]:
    """One line per stage that is in order, and one for each thing to know about its data.

    Args:
        quick: read only the indexes. A damaged clip may then stop the run.
        every_clip: decode all clips, not a sample of each stage's.

    Raises:
        ConfigError, DataError: the first thing that is not.
    """
    device = default_device() if memory_gib is None else torch.device("cpu")  # then it is about another machine
    # On one machine, ranks on CPUs share its memory; GPUs have their own.
    here = ranks if device.type == "cpu" else 1
    free = available_memory(device, here) if memory_gib is None else int(memory_gib * 2**30)
    previous: VideoModel | None = None
    sample_check = SampleCheck(config, ranks, None if every_clip else SAMPLE_CLIPS)
    for stage in config.stages:
        check_ranks(config, stage, ranks)
        try:
            model = starting_point(config, stage, previous)
        except ValueError as error:
            raise ConfigError(f"stage {stage.name}: {error}") from error
        check_trainable(stage, model)
        data = checked_data(config, stage, model)
        estimate = memory_of(config, stage, model, ranks)
        if estimate.total > free:
            raise ConfigError(too_large(stage, estimate, free, config))
        tokens = context_length_of(model.text_encoder) if stage.task == "text_to_video" else None
        try:
            replaced = 0 if quick else sample_check(stage, data, tokens)
        except DataError as error:
            raise DataError(f"stage {stage.name}: {error}") from error
        samples = sum(map(len, data.dataset.plan.orders))
        epochs = stage.steps * stage.global_batch / max(1, samples)
        parameters = sum(p.numel() for p in model.unet.parameters())
        yield (
            f"{stage.name}: {data.summary}; {stage.steps} steps of {stage.global_batch} are {epochs:.1f} epochs; "
            f"{parameters / 1e6:,.1f} M parameters; about {estimate} per rank of {free / 2**30:.1f} GiB"
        )
        notes = [data.advice, *data.warnings]
        if len(data.selections) > 1:
            notes += data.usage_lines(stage.steps)
        if not quick and sample_check.checked < samples:
            notes.append(
                f"{sample_check.checked} of {samples} samples were decoded and checked; --all checks every one"
            )
        if cut := len(sample_check.cut_captions):
            notes.append(
                f"{cut} clips have a caption of more than {tokens} tokens, whose end the model does not read; "
                "`clipmill train preview` shows where it is cut"
            )
        if replaced:
            notes.append(f"{replaced} samples cannot be read, and will be replaced")
        if config.saving.held_out_interval:
            notes.append(f"held out: {data.held_out}" if data.held_out else NO_HELD_OUT_LOSS)
        yield from (f"{stage.name}: {note}" for note in notes if note)
        if stage.lora is None:
            previous = replace(model)

"""`clipmill train validate`: every stage of a run checked against data and memory, without training."""

from __future__ import annotations

import math
from collections.abc import Iterator

import torch

from curation.machine import cpu_count
from curation.plural import agreeing, plural
from model._device import available_memory, default_device
from model.data.shards import DataError
from model.training._adapters import add_adapters
from model.training._checks import check_trainable, checked_data, checked_layout, stage_folder
from model.training.family import Family, starting_point
from model.training.reports.feeding import cores_line, sample_cost
from model.training.reports.metrics import peak_tflops
from model.training.reports.weights_and_biases import check_wandb
from model.training.run import NO_HELD_OUT_LOSS
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError, check_ranks
from model.training.step.hardware import H100_TFLOPS, Hardware, even_nodes
from model.training.tools.resources import disk_bytes, disk_line, host_line, space_warning
from model.training.tools.sample_check import SAMPLE_CLIPS, SampleCheck
from model.training.validation import own_samples

_GPUS_PER_NODE, _CORES_PER_GPU = 8, 12  # of a usual node of H100s


def validate(
    config: TrainConfig,
    *,
    ranks: int = 1,
    memory_gib: float | None = None,
    quick: bool = False,
    every_clip: bool = False,
    nodes: int | None = None,
    cores: int | None = None,
) -> Iterator[str]:
    """One line per stage that is in order, and one for each thing to know about its data.

    Args:
        quick: read only the indexes. A damaged clip may then stop the run.
        every_clip: decode all clips, not a sample of each stage's.
        memory_gib, nodes, cores: see `described_hardware`.

    Raises:
        ConfigError, DataError: the first thing that is not.
    """
    check_wandb(config)
    hardware = described_hardware(config, ranks, memory_gib, nodes, cores)
    free = hardware.memory
    previous: Family | None = None
    sample_check = SampleCheck(config, ranks, None if every_clip else SAMPLE_CLIPS)
    written = 0
    for number, stage in enumerate(config.stages, start=1):
        check_ranks(config, stage, ranks)
        try:
            model = starting_point(config, stage, previous)
        except ValueError as error:
            raise ConfigError(f"stage {stage.name}: {error}") from error
        check_trainable(stage, model)
        data = checked_data(config, stage, model)
        model.adapt_to(data)
        own_samples(config.saving, stage, data)
        layout = checked_layout(config, stage, model, hardware, data.buckets)
        tokens = model.caption_tokens if stage.task == "text_to_video" else None
        try:
            replaced = 0 if quick else sample_check(stage, data, tokens)
        except DataError as error:
            raise DataError(f"stage {stage.name}: {error}") from error
        samples = sum(map(len, data.dataset.plan.orders))
        epochs = stage.steps * stage.global_batch / max(1, samples)
        parameters = sum(p.numel() for p in model.network.parameters())
        steps = f"{plural(stage.steps, 'step')} of {stage.global_batch} {agreeing(stage.steps, 'are')}"
        yield (
            f"{stage.name}: {data.summary}; {steps} {epochs:.1f} epochs; "
            f"{parameters / 1e6:,.1f} M parameters; about {layout.memory} per rank of {free / 2**30:.1f} GiB"
        )
        on_disk = disk_bytes(config, layout)
        written += sum(on_disk.values())
        notes = [f"layout: {layout}", data.advice, *data.warnings]
        if hardware.has_gpus and not quick:
            encoder = model.encoder(stage, data.streams, torch.device("cpu"), config.compute)
            notes.append(cores_line(layout, sample_cost(data.dataset, encoder)))
        if len(data.selections) > 1:
            notes += data.usage_lines(stage.steps)
        if not quick and sample_check.checked < samples:
            notes.append(
                f"{sample_check.checked} of {samples} samples were decoded and checked; --all checks every one"
            )
        if cut := len(sample_check.cut_captions):
            notes.append(
                f"{plural(cut, 'clip')} {agreeing(cut, 'have')} a caption of more than {tokens} tokens, whose end "
                "the model does not read; `clipmill train preview` shows where it is cut"
            )
        if replaced:
            notes.append(f"{plural(replaced, 'sample')} cannot be read, and will be replaced")
        if config.saving.held_out_interval:
            notes.append(f"held out: {data.held_out}" if data.held_out else NO_HELD_OUT_LOSS)
        notes += [host_line(layout) if hardware.has_gpus else "", disk_line(on_disk)]
        yield from (f"{stage.name}: {note}" for note in notes if note)
        if stage.lora is None:
            previous = model
        elif stage.lora.start:
            add_adapters(model, stage, stage_folder(config, number), config.seed)
    if warning := space_warning(config, written):
        yield warning


def described_hardware(
    config: TrainConfig, ranks: int, memory_gib: float | None, nodes: int | None, cores: int | None
) -> Hardware:
    """Return the hardware that the options describe; what they leave out is as on this machine.

    Args:
        memory_gib: of one GPU of another machine, which is taken for an H100 unless `saving.peak_tflops` is set.
        nodes: by default, GPUs come in nodes of eight, and CPU ranks share one.
        cores: for each rank.

    Raises:
        ConfigError: there are more nodes than ranks.
    """
    device = default_device()
    has_gpus = memory_gib is not None or device.type == "cuda"
    nodes = nodes or (math.ceil(ranks / _GPUS_PER_NODE) if has_gpus else 1)
    if nodes > ranks:
        raise ConfigError(f"--nodes {nodes}: more than the {ranks} of --ranks, which counts those of all nodes")
    sizes = even_nodes(ranks, nodes)
    if memory_gib is not None:
        peak = config.saving.peak_tflops or H100_TFLOPS
        return Hardware(sizes, int(memory_gib * 2**30), cores or _CORES_PER_GPU, peak)
    here = (peak_tflops(device, config.saving.peak_tflops) or H100_TFLOPS) if has_gpus else None
    return Hardware(sizes, available_memory(device, sizes[0]), cores or max(1, cpu_count() // sizes[0]), here)

"""`clipmill train validate`: every stage of a run checked against data and memory, without training."""

import itertools
import math
import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import torch

from curation.machine import cpu_count
from curation.plural import agreeing, plural
from model._device import available_memory, default_device
from model.data.dataset import MAX_REPLACEMENTS, ClipDataset, Source
from model.data.decode import CannotRead, check_clip
from model.data.order import EpochOrder, MixedOrder
from model.data.shards import MEDIA, DataError, SampleError, member_of
from model.training._adapters import add_adapters
from model.training._checks import check_trainable, checked_data, checked_layout, stage_folder
from model.training._output import output_folder
from model.training.family import Family, starting_point
from model.training.reports.held_out import read_held_out, spread_over
from model.training.reports.metrics import cores_line, peak_tflops, sample_cost, with_progress
from model.training.reports.weights_and_biases import check_wandb
from model.training.run import NO_HELD_OUT_LOSS, shards_to_update
from model.training.run_file.config import StageConfig, TrainConfig, data_of
from model.training.run_file.config_file import ConfigError, check_ranks
from model.training.stage_data.samples import StageData
from model.training.stage_data.updates import update_shards
from model.training.step.layout import H100_TFLOPS, Hardware, Layout, even_nodes
from model.training.validation import clips_to_sample, own_samples, read_to_sample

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
    update_shards(shards_to_update(config))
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
        tokens = model.caption_tokens if model.reads_captions(stage) else None
        try:
            replaced = 0 if quick else sample_check(stage, data, model if tokens else None)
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


# ----------------------------------------------------------------------------------------------------------------------
# Read the clips of a stage, or a sample of them, so that none stops it later.

_AT_ONCE = 256  # samples that wait for a thread
SAMPLE_CLIPS = 256
"""Of each stage by default. A fault in 2 % of the clips is found in 99 of 100 checks."""
_NAMED = 3  # bad samples in a message


class SampleCheck:
    """Checks the stages of one run. A clip that several of them use is decoded whole only once.

    Attributes:
        cut_captions: the samples of the last stage whose caption is longer than its text encoder reads.
        checked: how many samples of the last stage were read.
    """

    def __init__(self, config: TrainConfig, ranks: int, most: int | None = None) -> None:
        """`most`: about how many samples of a stage to read; None for all."""
        self._most, self.checked = most, 0
        self.cut_captions = set[tuple[str, str]]()
        self._reader: Family | None = None
        self._config, self._ranks = config, ranks
        self._sound = set[tuple[str, int]]()

    def __call__(self, stage: StageConfig, data: StageData, reader: Family | None = None) -> int:
        """Returns the number of samples that will be replaced. `reader`: the model, if it cuts long captions.

        Raises:
            DataError: the stage would stop at a shard or a sample.
        """
        self.cut_captions, self._reader = set(), reader
        dataset, saving = data.dataset, self._config.saving
        total = sum(map(len, dataset.plan.orders))
        chosen = [self._chosen(order, total) for order in dataset.plan.orders]
        self.checked = sum(map(len, chosen))
        found = with_progress(self._read(dataset, chosen), self.checked, f"clips of {stage.name} (--quick reads none)")
        bad = {where: message for where, message in found if message}
        named = "; ".join(itertools.islice(dict.fromkeys(bad.values()), _NAMED))
        if bad and data_of(self._config.data, stage).bad_sample == "stop":
            raise DataError(
                f"{plural(len(bad), 'sample')} cannot be read: {named}. `data.bad_sample: replace` trains without them"
            )
        for step, place in itertools.product(
            range(stage.steps if bad and self.checked == total else 0), range(stage.global_batch)
        ):
            tried = itertools.islice(dataset.candidates(step, place), 1 + MAX_REPLACEMENTS)
            if all((id(source), number) in bad for source, number in tried):
                samples = plural(total, "sample")
                raise DataError(f"{len(bad)} of {samples} cannot be read, too many to replace: {named}")
        if saving.validate_every:
            clips = clips_to_sample(self._config.data, stage, data)
            for rank in range(self._ranks):
                read_to_sample(dataset, clips, saving.validation_clips, rank, self._ranks)
        if data.held_out and saving.held_out_interval:
            numbers = spread_over(data.held_out, saving.held_out_clips)
            if not sum(1 for _ in read_held_out(dataset, data.held_out, numbers)):
                raise DataError(f"{data.held_out.table.urls[0]}: none of the held-out clips can be decoded")
        return len(bad)

    def _chosen(self, order: EpochOrder | MixedOrder, total: int) -> np.ndarray:
        """Return the samples to read of one bucket, in proportion to its part of `total`."""
        if self._most is None or total <= self._most:
            return order.samples
        return order.spread(math.ceil(self._most * len(order) / total))

    def _read(self, dataset: ClipDataset, chosen: list[np.ndarray]) -> Iterator[tuple[tuple[int, int], str]]:
        """Each chosen sample, as its source's id and its number, with what is wrong with it or an empty text."""
        with ThreadPoolExecutor(cpu_count()) as pool:
            for source, samples in zip(dataset.sources, chosen, strict=True):
                for start in range(0, len(samples), _AT_ONCE):
                    numbers = samples[start : start + _AT_ONCE].tolist()
                    faults = pool.map(self._fault, itertools.repeat(dataset), itertools.repeat(source), numbers)
                    yield from zip(((id(source), number) for number in numbers), faults, strict=True)

    def _fault(self, dataset: ClipDataset, source: Source, number: int) -> str:
        row, url = source.table.row(number), source.table.urls[source.table.shard_of(number)]
        try:
            caption = dataset.read(source, number, number).caption
            if self._reader and self._reader.split_caption(caption, self._reader.caption_tokens)[1]:
                self.cut_captions.add((url, row["key"]))
            if row["txt_offset"] is not None:
                member_of(url, row, "txt")
            if MEDIA[row["media"]] == "video" and (url, row["media_offset"]) not in self._sound:
                check_clip(member_of(url, row, "media"))
                self._sound.add((url, row["media_offset"]))
        except SampleError as error:
            return str(error)
        except CannotRead as error:
            return f"sample {row['key']} of {url}: {error}"
        return ""


# ----------------------------------------------------------------------------------------------------------------------
# What a stage needs beside its device: the host's memory, and space on the disk. Both are estimates.

_PROCESS_BYTES = 4 * 2**30  # assumed for PyTorch with CUDA's libraries, and the held-out latents
_DECODER_BYTES = 2**28  # assumed for a decoding process, without the frames that it has ready
_FURTHER_CHECKPOINTS = 4  # beside `saving.keep`: the best, two by elapsed time, and one that is being written


def host_bytes(layout: Layout) -> int:
    """Return what one rank on a GPU needs of the host's memory, with its decoding processes."""
    costs, compute = layout.planner.workload, layout.compute
    largest = costs.largest_first[0]
    ready = (layout.prefetch + 1) * compute.micro_batch * largest.frames * largest.height * largest.width * 3
    decoders = layout.workers * (_DECODER_BYTES + ready)
    return _PROCESS_BYTES + decoders + costs.host_bytes(compute, layout.planner.hardware.ranks)


def host_line(layout: Layout) -> str:
    """Say how much memory the fullest node needs."""
    ranks = max(layout.planner.hardware.nodes)
    return f"about {_gigabytes(ranks * host_bytes(layout))} of a host's memory, for {plural(ranks, 'rank')}"


def disk_bytes(config: TrainConfig, layout: Layout) -> dict[str, int]:
    """Return the most that a stage writes into the output, by what it is."""
    costs, saving = layout.planner.workload, config.saving
    stage = costs.stage
    parts = {"checkpoints": min(stage.steps, saving.keep + _FURTHER_CHECKPOINTS) * costs.checkpoint_bytes}
    if stage.lora is None:
        parts["result"] = costs.result_bytes
    else:
        saved_steps = min(
            saving.keep_loras, -(-stage.steps // min(saving.every, saving.validate_every or saving.every))
        )
        parts["LoRAs"] = int((1 + saved_steps) * costs.gradient_bytes)
    parts["captions"] = costs.cache_bytes(layout.compute)
    return {name: size for name, size in parts.items() if size}


def disk_line(parts: dict[str, int]) -> str:
    """Say what a stage writes."""
    listed = ", ".join(f"{name} {_gigabytes(size)}" for name, size in parts.items())
    return f"up to {_gigabytes(sum(parts.values()))} in the output ({listed})"


def space_warning(config: TrainConfig, needed: int) -> str:
    """Return a warning if a local output has less room than all stages need, or else nothing."""
    folder = output_folder(config.output)
    if not isinstance(folder, Path):
        return ""
    folder = Path(os.path.abspath(folder))
    free = shutil.disk_usage(next(each for each in (folder, *folder.parents) if each.exists())).free
    if needed <= free:
        return ""
    return (
        f"{config.output} has {_gigabytes(free)} free, and the run may write {_gigabytes(needed)}; "
        "lower saving.keep, or choose another `output`"
    )


def _gigabytes(size: int) -> str:
    return f"{size / 1e9:.3g} GB" if size >= 1e8 else f"{size / 1e6:.2g} MB"

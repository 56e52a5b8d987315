"""A whole run: the chain of stages, each from the result of the last, from wherever an earlier attempt stopped."""

import gc
import json
import logging
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any

import torch
import torch.distributed as dist

from curation.runs.files import DATASETS, caption_files_of
from curation.storage.storage import Storage
from curation.stored_records import parse_record
from model._device import available_memory
from model.data.faults import is_passing
from model.data.origins import note_in_datasets, removed_clips
from model.data.shards import DataError
from model.training._adapters import starting_lora
from model.training._captions import encode_captions
from model.training._checks import (
    check_resumable,
    check_trainable,
    checked_data,
    checked_layout,
    settings_like,
    stage_folder,
    suited_to_gpus,
)
from model.training._groups import Ranks, on_first_rank
from model.training._output import Folder, is_there, output_folder, read_file, remove_files, write_file
from model.training.checkpoints.results import LORA, MODEL, UNFINISHED, is_finished, keep_model, load_result
from model.training.export import SavedSteps, export_stage
from model.training.family import Family, family_class, starting_point
from model.training.launch.attempt import Attempt, launch_id
from model.training.launch.failures import Interrupted, ValidationFailed
from model.training.launch.history import Position
from model.training.launch.lockstep import ClipsRemoved
from model.training.launch.ranks import process_group
from model.training.launch.rehearsal import rehearse
from model.training.launch.signals import StopRequest, stop_on_signal
from model.training.launch.stalls import STARTING_NCCL
from model.training.launch.torchrun import warn_of_defaults
from model.training.output_lock import own_output
from model.training.reports.held_out import HeldOutLoss
from model.training.reports.metrics import peak_tflops
from model.training.reports.stage_log import notices
from model.training.reports.weights_and_biases import check_wandb
from model.training.run_file.config import StageConfig, TrainConfig, compute_of
from model.training.run_file.config_file import ConfigError, check_ranks, render
from model.training.stage import StageTrainer
from model.training.stage_data.run_data import DataWatch, RunData
from model.training.stage_data.samples import StageData
from model.training.stage_data.stage_shards import forget_clips
from model.training.stage_data.updates import check_not_scaled_down, patterns_of, update_shards, updating
from model.training.step.layout import Footprint, Hardware, Layout
from model.training.step.sharding import device_mesh
from model.training.validation import Validation, clips_to_sample

log = logging.getLogger("clipmill.train")
NO_HELD_OUT_LOSS = "no held-out loss, as no held-out clip suits it; `clipmill decide --validation` holds out videos"


def run(
    config: TrainConfig,
    *,
    cpu: bool = False,
    retries: int = 3,
    stop: StopRequest | None = None,
    on_progress: Callable[[Position], None] | None = None,
) -> Folder:
    """Train all stages; returns the folder of the last result. Running it again goes on where it stopped.

    Args:
        cpu: leave the GPUs alone.
        retries: how often a launcher may start it again without progress.
        stop: through which another thread can ask it to save and stop, as signals do.
        on_progress: called on the first rank after each step.

    Raises:
        ConfigError, DataError: nothing was started.
        NonFiniteLoss, Interrupted, CheckpointProblem: see stage.py.
        KeepsFailing: it has used up its retries.
    """
    output_folder(config.output)  # refuses a URL that cannot be opened
    check_wandb(config)
    stop = stop or StopRequest()
    with process_group(threads=config.compute.threads, cpu=cpu) as ranks:
        _quiet(ranks)
        warn_of_defaults()
        config = suited_to_gpus(config, ranks)
        launch, attempt = launch_id(ranks), Attempt(config, ranks, stop, on_progress)
        with (
            own_output(config.output, ranks.control, "choose another `output`"),
            stop_on_signal(stop),
            attempt.running(launch, retries),
            _holding_data(config, ranks, attempt),
        ):
            return _train_stages(config, ranks, attempt)


def _train_stages(config: TrainConfig, ranks: Ranks, attempt: Attempt) -> Folder:
    start: Folder | None = None
    started = False
    for number, stage in enumerate(config.stages, start=1):
        result = _result(config, number)
        if not on_first_rank(partial(is_done, config, number), ranks.control):
            has_result = False
            while not has_result:
                attempt.prepare_stage()
                previous = None if start is None else load_result(start, ranks.control, config.model.family)
                with notices.collecting():
                    has_result = _train_stage(config, number, previous, ranks, attempt, first=not started)
                started = True
            log.info("%s is done: %s", stage.name, result)
        else:
            log.info("%s was done before: %s", stage.name, result)
        if stage.lora is None:
            start = result
    return _result(config, len(config.stages))


def update_data(config: TrainConfig) -> list[str]:
    """Move a stopped run to the newest versions of its exports. Returns a line for each.

    Raises:
        ConfigError: it is running, or has not begun.
        DataError: an export is unfinished, or holds out fewer videos than before.
    """
    if not _has_begun(config):
        raise ConfigError(f"{config.output} holds no run yet; a new one takes the newest versions by itself")
    with (
        process_group(threads=1, cpu=True) as ranks,
        own_output(config.output, ranks.control, "stop it first", takes_over=False),
    ):
        update_shards(patterns_of(config))
        lines = RunData(config.output).update(config)
        for number in range(1, len(config.stages) + 1):
            forget_clips(stage_folder(config, number))
    return lines


def shards_to_update(config: TrainConfig) -> list[str]:
    """Return what a run must find up to date. One that has begun keeps the versions that it has. Raises DataError."""
    if not _has_begun(config):
        check_not_scaled_down(config)
        return patterns_of(config)
    return [source.url(source.hold) for source in RunData(config.output).without_version(config)]


def _update_together(config: TrainConfig, ranks: Ranks, attempt: Attempt) -> None:
    """The first rank updates the shards. All meet every second, so that a long export is not taken for a hang."""
    with closing(updating(on_first_rank(partial(shards_to_update, config), ranks.control))) as steps:

        def step() -> bool:
            is_working = next(steps, False)
            if is_working and attempt.stop.is_asked():
                raise Interrupted("stopped while its shards were updated; run again to resume")
            return is_working

        while on_first_rank(step, ranks.control):
            attempt.watch.mark("updating the shards")


def _has_begun(config: TrainConfig) -> bool:
    return is_there(output_folder(config.output) / "config.yaml") or is_there(stage_folder(config, 1))


@contextmanager
def _holding_data(config: TrainConfig, ranks: Ranks, attempt: Attempt) -> Iterator[None]:
    """Let the first rank hold the run's versions, and undo that if the attempt is refused.

    Raises DataError, or a transient OSError, on every rank.
    """
    data: RunData | None = None

    def hold() -> None:
        nonlocal data
        try:
            data = RunData(config.output)
            if not _has_begun(config):  # an attempt that ended while starting binds the run to nothing
                data.release()
            data.hold(config)
        except OSError as error:
            if is_passing(error):
                raise
            raise DataError(str(error)) from error

    try:
        _update_together(config, ranks, attempt)
        on_first_rank(hold, ranks.control)
        yield
    except Exception as error:
        if data is not None and attempt.is_refused_by(error):
            with suppress(OSError):  # the refusal is what the user needs to know
                data.undo_hold()
        raise


def _train_stage(
    config: TrainConfig,
    number: int,
    previous: Any,
    ranks: Ranks,
    attempt: Attempt,
    *,
    first: bool,
) -> bool:
    """One stage, from its newest checkpoint to its result. `first`: of this process, which looks at the later ones too.

    Nothing of it stays in memory: the next stage needs all there is. Returns False if it must be opened again.
    """
    stage, folder = config.stages[number - 1], stage_folder(config, number)
    free = _memory_budget(ranks)
    run_data = RunData(config.output)
    watch = DataWatch(run_data, config)
    failed = attempt.failed_layout(number)

    def before_writing(data: StageData) -> None:
        watch.add_latents(data.table)
        on_first_rank(partial(_note_run, config, stage, data), ranks.control)

    trainer = prepare(
        config, stage, folder, previous, ranks,
        stop_asked=attempt.stop.is_asked, below=failed, attempt=attempt, before_encoding=before_writing,
    )  # fmt: skip
    if first:
        _check_later(config, number, trainer.family, ranks, free)
    assert trainer.layout is not None
    footprint, data = trainer.layout.footprint, trainer.data

    def on_accepted(step: int) -> None:
        attempt.note_layout(footprint)
        on_first_rank(partial(_begin_files, config, number, step), ranks.control)
        before_writing(data)

    has_result = True
    try:
        validation = Validation(trainer) if config.saving.validate_every else None
        trainer.run(validation, _held_out_loss(trainer), watch, attempt, on_accepted, SavedSteps(trainer))
    except ClipsRemoved:
        log.warning("%s: `clipmill remove` has changed its data; reopening it at step %d", stage.name, trainer.step)
        on_first_rank(partial(_delete_removed_captions, config, data), ranks.control)
        has_result = False
    except ValidationFailed:  # an error inside a pass may have left FSDP2 with stale weights
        log.warning("%s: training continues from step %d, with the model loaded anew", stage.name, trainer.step)
        has_result = False
    else:
        export_stage(trainer, _result(config, number))
        if ranks.first:
            remove_files(folder, [UNFINISHED])
        if validation is not None:
            trainer.validate_if_missed(validation)
    dist.barrier(ranks.control)
    network = weakref.ref(trainer.family.network)
    del trainer, validation
    if network() is not None or stage.expert:  # sharded or offloaded modules and their hooks refer to each other
        gc.collect()
    torch.cuda.empty_cache()  # does nothing without CUDA
    return has_result


def _begin_files(config: TrainConfig, number: int, step: int) -> None:
    """Make the first changes to the output for a stage that resumes from `step`."""
    folder = stage_folder(config, number)
    stage = config.stages[number - 1]
    if step < stage.steps:
        keep_model(folder, step, family_class(config.model.family).loaded_first(stage))
    write_file(folder.parent / "config.yaml", render(config).encode())
    write_file(folder / UNFINISHED, b"This stage has not written its result yet.\n")


def _note_run(config: TrainConfig, stage: StageConfig, data: StageData) -> None:
    """Note the run in the datasets that it reads, so that `clipmill remove` finds it also without a hold."""
    tables = [data.table, data.pictures]
    if config.saving.validate_every:
        tables.append(clips_to_sample(config.data, stage, data).table)
    output = output_folder(config.output)
    if datasets := note_in_datasets((url for table in tables for url in table.urls), str(output), "run"):
        with suppress(FileNotFoundError, ValueError):
            datasets += parse_record(dict, read_file(output / DATASETS), DATASETS).get("datasets", [])
        write_file(output / DATASETS, json.dumps({"datasets": sorted(set(datasets))}).encode())


def _delete_removed_captions(config: TrainConfig, data: StageData) -> None:
    """Delete the captions that were still being encoded when `clipmill remove` looked for them."""
    names = caption_files_of(Storage(config.output), removed_clips(data.table.urls))
    remove_files(output_folder(config.output), names)


def _held_out_loss(trainer: StageTrainer) -> HeldOutLoss | None:
    config, stage, data = trainer.config, trainer.stage, trainer.data
    if not config.saving.held_out_interval:
        return None
    if data.held_out is None:
        log.warning("%s: %s", stage.name, NO_HELD_OUT_LOSS)
        return None
    return HeldOutLoss(
        trainer.family, stage, data.dataset, data.held_out,
        count=config.saving.held_out_clips, compute=config.compute, ranks=trainer.ranks,
    )  # fmt: skip


def _memory_budget(ranks: Ranks) -> int:
    """Bytes that a stage may use. Ask before its weights are loaded: the estimate includes them."""
    held = torch.cuda.memory_reserved(ranks.device) if ranks.device.type == "cuda" else 0  # ours to use again
    return available_memory(ranks.device, ranks.local_world) + held


def is_done(config: TrainConfig, number: int) -> bool:
    """Whether a stage has its result, and has it by this configuration.

    Raises:
        CheckpointProblem: it was trained by another configuration, or a later stage started from what would change.
        DataError: the shards are not there to be compared.
    """
    stage, folder = config.stages[number - 1], stage_folder(config, number)
    later = [stage_folder(config, each + 1) for each in range(number, len(config.stages))]
    return is_finished(stage, folder, later, partial(settings_like, config, stage, folder), config.model.family)


def prepare(
    config: TrainConfig,
    stage: StageConfig,
    folder: Folder,
    previous: Any,
    ranks: Ranks,
    *,
    stop_asked: Callable[[], bool] = lambda: False,
    reading: bool = False,
    layout: Layout | None = None,
    shrinks: int = 0,
    below: Footprint | None = None,
    attempt: Attempt | None = None,
    before_encoding: Callable[[StageData], None] = lambda data: None,
) -> StageTrainer:
    """Everything a stage needs, checked before the first step. It writes only the run's encoded captions.

    Args:
        previous: what the stage before has left, as `Family.start` takes it.
        reading: a run may be going on in the same folder. No layout is chosen then.
        layout: in place of the one that suits the hardware best.
        shrinks: how often to take the next smaller layout.
        below: a layout with which a real step has run out of memory.
        attempt: of a run; it knows whether the compiler has failed before, and watches for hangs.
        before_encoding: is called on every rank before any caption is written.

    Raises:
        ConfigError: sizes, ranks or memory do not fit.
        DataError: the shards do not.
    """
    check_ranks(config, stage, ranks.world)
    free = _memory_budget(ranks)
    log.info("%s: loading the model", stage.name)
    model = starting_point(config, stage, previous)
    check_trainable(stage, model)
    log.info("%s: opening the shards", stage.name)
    data = checked_data(config, stage, model)
    model.adapt_to(data)
    log.info("%s: %s", stage.name, data.summary)
    for warning in filter(None, [data.advice, *data.warnings]):
        log.warning("%s: %s", stage.name, warning)
    if reading:
        config = replace(config, compute=compute_of(config.compute, stage))
        return StageTrainer(config, stage, folder, model, data, ranks, stop_asked=stop_asked, reading=True)
    layout = layout or checked_layout(config, stage, model, _hardware(config, ranks, free), data.buckets)
    attempt = attempt or Attempt(config, ranks)
    has_compiler_failed = attempt.has_compiler_failed(stage.name)
    if layout.compute.compile and has_compiler_failed:
        log.warning("%s: the compiler has ended an earlier attempt, so it runs uncompiled", stage.name)
        layout = layout.uncompiled()
    if below is not None:
        layout = layout.below(below)
    for _ in range(shrinks):
        layout = layout.smaller() or layout
    log.log(logging.WARNING if below or shrinks else logging.INFO, "%s: layout: %s", stage.name, layout)
    log.info("%s: about %s per rank, %.1f GiB available on %s", stage.name, layout.memory, free / 2**30, ranks.device)
    if ranks.device.type == "cuda":
        attempt.watch.mark(STARTING_NCCL)
        device_mesh(layout.compute, ranks.world, ranks.device)
        attempt.watch.mark("starting")
    if model.cached_text_encoder is not None:
        attempt.watch.mark("encoding captions")
        on_first_rank(partial(check_resumable, config, stage, folder), ranks.control)
        before_encoding(data)
        encode_captions(config, stage, model, data, ranks)
        torch.cuda.empty_cache()
    trainer = StageTrainer(layout.applied_to(config), stage, folder, model, data, ranks, stop_asked=stop_asked)
    if (instead := rehearse(trainer.passes, layout, ranks, attempt.watch.mark)) is None:
        trainer.layout = layout
        return trainer
    del trainer, model
    torch.compiler.reset()  # compiled code holds on to its modules
    gc.collect()
    torch.cuda.empty_cache()
    return prepare(config, stage, folder, previous, ranks, stop_asked=stop_asked, layout=instead, attempt=attempt)


def _hardware(config: TrainConfig, ranks: Ranks, free: int) -> Hardware:
    return Hardware.of(ranks, free, peak_tflops(ranks.device, config.saving.peak_tflops))


def _check_later(config: TrainConfig, number: int, model: Family, ranks: Ranks, free: int) -> None:
    """Refuse now what would stop a stage behind number `number`, after all the training before it.

    Raises:
        ConfigError: the ranks, the model or the memory do not fit.
        DataError: the shards do not.
    """
    model.check(config.stages[number:])
    hardware = _hardware(config, ranks, free)
    for stage in config.stages[number:]:
        check_ranks(config, stage, ranks.world)
        starting_lora(model, stage, stage_folder(config, config.stages.index(stage) + 1))
        buckets = checked_data(config, stage, model).buckets
        checked_layout(config, stage, model, hardware, buckets)  # its network has at most a few more inputs


def _result(config: TrainConfig, number: int) -> Folder:
    """Where a stage leaves its model, or its LoRA."""
    return stage_folder(config, number) / (LORA if config.stages[number - 1].lora is not None else MODEL)


def _quiet(ranks: Ranks) -> None:
    """Only the first rank talks."""
    if not ranks.first:
        log.setLevel(logging.ERROR)

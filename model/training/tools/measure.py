"""`clipmill train validate --measure`: a few real steps of each stage, timed part by part. It keeps nothing.

On a GPU the parts of a step overlap, so they are told apart by leaving them out. The network's time is that of the
same passes without communication. What a real step takes beyond data, encoders and network is communication, which
includes waiting for slower ranks.
"""

import gc
import itertools
import json
import logging
import secrets
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import Any

import torch
import torch.distributed as dist

from model.data.loader import load_batches
from model.training._checks import stage_folder, suited_to_gpus
from model.training._groups import Ranks, backend_for
from model.training._output import file_sizes, output_folder, remove_empty_folders, remove_files, write_file
from model.training.family import Family, starting_point
from model.training.launch.ranks import process_group
from model.training.reports.metrics import peak_memory, sample_cost
from model.training.run import prepare
from model.training.run_file.config import TrainConfig, data_of
from model.training.stage import StageTrainer
from model.training.step.attention_kernels import WITHOUT_CUDNN
from model.training.step.layout import Hardware
from model.training.tools.bottleneck import Links, Measurement, StageTimes, describe_machines
from model.training.tools.compiled_gradients import compare_gradients

log = logging.getLogger("clipmill.train")
REPORT = "report.json"
_WARM_UP, _TIMED = 2, 3  # steps; the first ones make the optimizer's state, and tune kernels
_GPU_MESSAGE, _CPU_MESSAGE = 2**26, 2**20  # numbers in float32, of the order of one unit's gradients


def measure(config: TrainConfig, *, cpu: bool = False) -> dict[str, Any] | None:
    """Measure on the ranks that the launcher has started, which all call this. The first one returns the report.

    Raises:
        ConfigError, DataError, CheckpointProblem: as the run would.
    """
    with process_group(threads=config.compute.threads, cpu=cpu) as ranks:
        if not ranks.first:
            log.setLevel(logging.ERROR)
        config = suited_to_gpus(config, ranks)
        hardware = Hardware.of(ranks, 0, None)
        links = _links(hardware.nodes, ranks)
        names = [secrets.token_hex(4)]
        dist.broadcast_object_list(names, src=0, group=ranks.control)
        stages, previous = [], None
        with scratch_run(config, names[0], removes=ranks.first) as scratch:
            for number, stage in enumerate(config.stages, start=1):
                stages.append(_measure_stage(scratch, number, previous, ranks))
                gc.collect()
                torch.cuda.empty_cache()
                if stage.lora is None and number < len(config.stages):
                    previous = starting_point(config, stage, previous)
        if not ranks.first:
            return None
        return Measurement(describe_machines(hardware, ranks.device), links, stages).report()


def measure_into_output(config: TrainConfig, *, cpu: bool) -> None:
    """Measure, and write the report into the output, where a driver on another machine finds it."""
    if (report := measure(config, cpu=cpu)) is not None:
        write_file(output_folder(config.output) / REPORT, json.dumps(report).encode())


@contextmanager
def scratch_run(config: TrainConfig, name: str, *, removes: bool = True) -> Iterator[TrainConfig]:
    """Yield the run with an output inside its own, so on the same store, which is gone after the block."""
    output = output_folder(config.output)
    was_there, scratch = output.exists(), output / f".measure-{name}"
    try:
        yield replace(config, output=str(scratch))
    finally:
        if removes:
            remove_files(scratch, file_sizes(scratch))
            remove_empty_folders(scratch if was_there else output)


def _measure_stage(config: TrainConfig, number: int, previous: Family | None, ranks: Ranks) -> StageTimes:
    """The slowest rank's times count."""
    stage = config.stages[number - 1]
    trainer = prepare(config, stage, stage_folder(config, number), previous, ranks)
    layout, passes = trainer.layout, trainer.passes
    assert layout is not None
    assert trainer.gradients.exchange is not None
    log.info("%s: timing %d steps and a checkpoint", stage.name, _TIMED)
    step_s, waited_s, batch = _time_steps(trainer)
    memory_gib = _slowest(ranks, peak_memory(ranks.device) / 2**30)  # before an uncompiled pass raises it
    has_fast_kernels = layout.compute.compile or passes.kernels != WITHOUT_CUDNN
    compiled_gradients = compare_gradients(trainer, batch) if has_fast_kernels else None
    optimizer_s = _seconds(ranks, trainer.optimizer.step)
    pause_s = _seconds(ranks, lambda: trainer.checkpoints.save(1, trainer.state(), trainer.settings(), 0))
    save_s = pause_s + _seconds(ranks, trainer.checkpoints.wait)
    encoders_s = _seconds(ranks, lambda: trainer.encoder(batch)) * layout.micro_steps
    with trainer.gradients.exchange.offline():
        passes_s = _seconds(ranks, lambda: passes.run(itertools.repeat(batch)))
    network_s = max(0.0, passes_s - encoders_s) + optimizer_s
    working_s = step_s - waited_s
    # A few steps live on the batches that were decoded ahead, so the decoders' own rate counts too.
    cost = sample_cost(trainer.data.dataset, trainer.encoder)
    cores = max(1, min(layout.workers, layout.planner.hardware.cores - 1))
    sample_s = _slowest(ranks, max(cost.cpu_s / cores, cost.wall_s / max(1, layout.workers)))
    decoding_s = sample_s * layout.micro_steps * layout.compute.micro_batch
    return StageTimes(
        layout=layout,
        data_s=max(waited_s, decoding_s - working_s),
        encoders_s=encoders_s,
        network_s=network_s,
        communication_s=max(0.0, working_s - encoders_s - network_s) if ranks.world > 1 else 0.0,
        saving_s=pause_s / config.saving.every,
        checkpoint_s=save_s,
        sample_cpu_s=cost.cpu_s,
        peak_tflops=trainer.peak,
        memory_gib=memory_gib,
        compiled_gradients=compiled_gradients,
    )


def _time_steps(trainer: StageTrainer) -> tuple[float, float, list[Any]]:
    """Return the median seconds of a step and of its wait for data, and one more micro-batch."""
    ranks, data = trainer.ranks, data_of(trainer.config.data, trainer.stage)
    *timed, spare = itertools.islice(_warm_steps(trainer.data.dataset.plan.bucket_of), _TIMED + 1)
    batches = load_batches(
        trainer.data.dataset, first_step=0, last_step=spare + 1,
        micro_batch=trainer.config.compute.micro_batch, rank=ranks.rank, world=ranks.world, workers=data.workers,
        prefetch=data.prefetch, preparation=trainer.encoder,
    )  # fmt: skip
    waits_s = []

    def take_step() -> None:
        result, _ = trainer.update(batches)
        trainer.step += 1
        waits_s.append(result.waited_s)

    with closing(batches):
        steps_s = [_seconds(ranks, take_step) for _ in range(spare)]
        batch = next(batches)
    return statistics.median(steps_s[step] for step in timed), statistics.median(waits_s[step] for step in timed), batch


def _warm_steps(bucket_of: Callable[[int], int]) -> Iterator[int]:
    """Yield the steps after the warm-up whose shape has run before: the first of each may compile for minutes."""
    seen = set(map(bucket_of, range(_WARM_UP)))
    for step in itertools.count(_WARM_UP):
        if bucket_of(step) in seen:
            yield step
        seen.add(bucket_of(step))


def _links(nodes: tuple[int, ...], ranks: Ranks) -> Links:
    """Time an all-reduce among the ranks of each node, and one among those with the same place on each node."""
    firsts = list(itertools.accumulate(nodes, initial=0))
    within = [list(range(first, end)) for first, end in itertools.pairwise(firsts)]
    between = [[node[place] for node in within if place < len(node)] for place in range(max(nodes))]
    return Links(_rate_gb_s(within, ranks), _rate_gb_s(between, ranks))


def _rate_gb_s(groups: list[list[int]], ranks: Ranks) -> float | None:
    """Return what a rank sends a second while all groups work at once: NCCL's bus bandwidth."""
    size = max(map(len, groups))
    if size == 1:
        return None
    backend = backend_for(ranks.device.type)
    group, _ = dist.new_subgroups_by_enumeration(groups, backend=backend)  # type: ignore[no-untyped-call]
    message = torch.zeros(_GPU_MESSAGE if ranks.device.type == "cuda" else _CPU_MESSAGE, device=ranks.device)
    seconds = min(_seconds(ranks, lambda: dist.all_reduce(message, group=group)) for _ in range(_WARM_UP + _TIMED))
    dist.destroy_process_group(group)  # its buffers take GPU memory
    return 2 * (size - 1) / size * message.nbytes / seconds / 1e9


def _seconds(ranks: Ranks, work: Callable[[], object]) -> float:
    """All ranks begin together. Returns the time of the slowest, with what it has queued on its GPU."""
    _finish(ranks.device)
    dist.barrier(ranks.control)
    began = time.perf_counter()
    work()
    _finish(ranks.device)
    return _slowest(ranks, time.perf_counter() - began)


def _finish(device: torch.device) -> None:
    if device.type == "cuda":
        torch.cuda.synchronize(device)


def _slowest(ranks: Ranks, value: float) -> float:
    largest = torch.tensor(value, dtype=torch.float64)
    dist.all_reduce(largest, op=dist.ReduceOp.MAX, group=ranks.control)
    return float(largest)

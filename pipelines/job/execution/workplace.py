"""Choose where a job's stages run, size their pools, and run them."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Self

import pyarrow as pa

from curation import gpu as _gpu
from curation.cluster import connection
from curation.machine import total_memory, workers_in_memory
from curation.plural import plural
from curation.rules.rules import Rule
from curation.scorers.base import BuiltIn
from curation.scoring.plan import Task, by_stage
from curation.scoring.scorer import INSPECT
from curation.storage.segment_copies import keeping_copies
from curation.storage.storage import TEMPORARY_PREFIX
from curation.watchdog import Limits
from curation.weights.implementations import LOCAL_CAPTIONER
from curation.weights.published import TRANSNETV2
from pipelines.catalog.dataset import Dataset
from pipelines.errors import Refused
from pipelines.job.execution.division import LEAST_GPUS, coordinators_for, coordinators_for_gpus, divided, narrowest
from pipelines.job.execution.executor import Event, Executor, Stage, stream
from pipelines.job.execution.local import LocalExecutor, LocalMeter
from pipelines.job.execution.outage import while_scores_succeed
from pipelines.job.resources.admission import admit, on_one_gpu
from pipelines.job.resources.demands import (
    Pool,
    Pools,
    asks_server,
    followed_servers,
    memory_gb,
    scoring_pools,
    sized_by_cost,
    with_footprints,
    workers_of,
)
from pipelines.job.resources.nodes import largest, nodes_of, total
from pipelines.job.status.live import Progress, waiting
from pipelines.job.status.metrics import Metrics
from pipelines.report.usage import add_usage
from pipelines.spec import Spec
from workers.scoring import ScorerActor
from workers.source import SourceActor
from workers.tasks import Trust, using

if TYPE_CHECKING:
    from pipelines.job.cluster.membership import Membership

StartExecutor = Callable[[Callable[[str, int, float], None]], Executor]
"""Starts an executor, given what observes its stages. It can be pickled."""

FEW_SOURCES = 1000  # more are never a small job
_SMALL_BYTES = 64 << 20  # minutes of video: the job is over before Ray and its actors would have started
_SMALL_FOR_MODELS = 16 << 20
_WITHOUT_RAY_BYTES = 1 << 30  # so little is done locally, on any machine, rather than not at all
_RANGE_BYTES = 16 << 20  # about one range of a long HD video
_FEW_CPUS = 8  # up to so many processes may each hold a text detector
_BUILT_IN_BATCH = 16  # clips: a batch of the captioners, and several of the other models
_GPU_WAIT_S = 10.0  # for a batch to fill. A GPU that waits is free for its other models
_CPU_WAIT_S = 1.0
_ANY_GPUS = 1024  # Ray may be told of GPUs that the driver does not report, so they are counted once it runs
_PREFETCH_THREADS = 4  # of a stage whose model is on a GPU or a server, unless the spec gives it more CPUs


@dataclass(frozen=True)
class Work:
    """What is run. `curate` and `score` differ in reader and writer, each a class with its arguments."""

    reader: tuple[type, tuple[Any, ...]]
    tasks: Sequence[Task]
    gates: Sequence[Rule]
    writer: tuple[type, tuple[Any, ...]]
    crop_limit: float | None = None

    def stages(self, spec: Spec, pools: Pools, threads: int | None = None) -> list[Stage]:
        """`threads`: of each scoring stage; by default as many as its actors have CPUs."""
        balanced = sized_by_cost(spec, self.tasks)
        limits = Limits(spec.resources.timeout, spec.resources.memory)
        weights = _weights([task for task in self.tasks if task.in_reader])
        if spec.cuts.detector == "transnetv2" and issubclass(self.reader[0], SourceActor):
            weights += (TRANSNETV2,)
        stages = [Stage("source", *self.reader, pools.source, "source" in balanced, limits, weights=weights)]
        for name in by_stage(self.tasks):
            pool = scoring_pools(pools)[name]
            stage = replace(self._scoring(spec, name, pool, threads), balanced=name in balanced, limits=limits)
            if pool.footprint and not pool.gpus:
                on_cpus = self._scoring(spec, name, replace(pool, footprint=None), threads)
                stage = replace(stage, on_cpus=replace(on_cpus, balanced=stage.balanced, limits=limits))
            stages.append(stage)
        return [*stages, Stage("writer", *self.writer, pools.writer, "writer" in balanced, limits)]

    def _scoring(self, spec: Spec, name: str, pool: Pool, threads: int | None) -> Stage:
        tasks, has_gpu = by_stage(self.tasks)[name], pool.footprint is not None
        device = "cuda" if pool.gpus else "auto" if has_gpu else "cpu"
        arguments = (tasks, self.gates, self.crop_limit, device, threads or max(1, int(pool.cpus)))
        stage = Stage(name, ScorerActor, arguments, pool, key=workers_of(spec, tasks)[0], weights=_weights(tasks))
        if has_gpu or asks_server(tasks):
            prefetch_threads = max(_PREFETCH_THREADS, math.ceil(pool.cpus))
            stage = replace(stage, asks_server=asks_server(tasks), servers=followed_servers(spec, tasks, pool))
            return replace(stage, batch=_batch(tasks, has_gpu), wait_s=_GPU_WAIT_S, prefetch_threads=prefetch_threads)
        if name in (INSPECT, "text"):  # on a CPU their networks take one frame at a time
            return stage
        return replace(stage, batch=_batch(tasks), wait_s=_CPU_WAIT_S)


def _weights(tasks: Sequence[Task]) -> tuple[Any, ...]:
    return tuple(each for task in tasks for choice in task.choices.values() for each in choice.weights)


def _batch(tasks: Sequence[Task], has_gpu: bool = False) -> int:
    """The clips that a stage gathers. Built-in models divide them further, by their own batch sizes."""
    sizes = []
    for task in tasks:
        follows_memory = has_gpu and any(
            choice.implementation.loads == LOCAL_CAPTIONER and not choice.batch for choice in task.choices.values()
        )
        is_open = isinstance(task.scorer, BuiltIn) and not asks_server([task]) and not follows_memory
        wanted = max([_BUILT_IN_BATCH, *(choice.batch or 0 for choice in task.choices.values())])
        sizes.append(min(task.scorer.batch, wanted) if is_open else task.scorer.batch)
    return max(sizes)


class Workplace(ExitStack):
    """Local processes or Ray. Ray is started when work first needs it, and ends with the `with` block.

    Inside the block, `workers.tasks.each` runs on the job's Ray, if it has one.

    Attributes:
        metrics, membership: the job's, once it runs on Ray.
        inputs: some of its videos, by which nodes are checked.
    """

    def __init__(
        self,
        spec: Spec,
        address: str | None,
        dataset: Dataset,
        progress: Progress,
        show: Callable[[Progress], None] = lambda progress: None,
    ) -> None:
        super().__init__()
        self._show, self._has_failed_to_start = show, False
        self._spec, self._address, self._dataset, self._progress = spec, address, dataset, progress
        self._own_machine = address == "local" or not connection.is_chosen(address)
        self._gpu_problem: list[str | None] = []  # asked once: it takes seconds
        self.metrics: Metrics | None = None
        self.membership: Membership | None = None
        self.inputs: Iterable[str] = ()
        self._local_meters: list[LocalMeter] = []

    def __enter__(self) -> Self:
        self.enter_context(using(self._task_cpus, self._trust))
        if self._own_machine and not self._dataset.storage.is_local:
            self.enter_context(keeping_copies())
        return self

    def check(self, tasks: Sequence[Task]) -> None:
        """Raises Refused for what this machine cannot run, without starting Ray for it."""
        if self._own_machine:
            self._with_gpus(tasks, self._asked(tasks), len(_gpu.memory_bytes()))

    def run(self, work: Work, items: Iterable[tuple[str, pa.Table]], number: int, size: float) -> Iterator[Event]:
        """`stream` for so many items of so many bytes. Raises Refused, JobFailed or ClusterError."""
        self.check(work.tasks)
        with self.metering(), closing(self._executor(work, number, size)) as executor:
            self.callback(executor.close)  # after Ctrl-C nobody may resume this generator
            resources = self._spec.resources
            for event in while_scores_succeed(stream(executor, items, resources.attempts), resources):
                self._progress.warn(event.note.get("warnings", ()))
                yield event

    @contextmanager
    def metering(self) -> Iterator[None]:
        """Add the usage of the pass that runs in this block to the dataset's, also if it is interrupted."""
        try:
            yield
        finally:
            if self.membership is not None:
                self.membership.task_cpus()  # which gives up the stages' claim
            usage = self._progress.usage.end_pass()
            has_worked = usage and any(stage.totals.segments for stage in usage.stages)  # a refused job leaves nothing
            # Of local processes on CPUs, the table of sources has the same times.
            if usage and has_worked and (self.metrics is not None or usage.gpus or usage.tokens_per_s):
                add_usage(self._dataset.storage, usage)

    def local_stages_cpu_s(self) -> float:
        """Return the CPU time of local processes that the table of sources has: that of all stages but the writer."""
        return sum(stage.totals.cpu_s for meter in self._local_meters for stage in meter.read().stages[:-1])

    def shares(self, work: Work, items: int) -> list[StartExecutor]:
        """What each coordinator of a large job runs; nothing where the driver can dispatch so many items alone."""
        if (setting := self._spec.resources.coordinators) != "auto":
            asked = setting
        else:
            asked = coordinators_for(self._most_cpus()) if items > FEW_SOURCES else 1
        if min(asked, items) < 2:
            return []
        from pipelines.job.execution.on_ray import RayExecutor

        stages, cpus = self._stages_on_ray(work), self._most_cpus()
        cards = largest(total(self._resources()))[1]
        has_gpus = any(each.pool.footprint for each in stages)
        by_gpus = max(1, int(cards) // LEAST_GPUS) if has_gpus else asked
        if setting == "auto":
            asked = int(min(asked, coordinators_for_gpus(stages, cards)))
        elif by_gpus < asked:
            self._progress.warn([f"only {by_gpus} of {asked} coordinators run: each needs {LEAST_GPUS} GPUs"])
        asked = min(asked, by_gpus)
        stage, most = min(narrowest(stages), (stages[0].name, max(1, int(cpus))), key=lambda pair: pair[1])
        if most < asked:
            self._progress.warn([f"only {most} of {asked} coordinators run: each needs an actor of stage {stage}"])
        if (number := min(asked, most, items)) < 2:
            return []
        return [partial(RayExecutor, some, items, its, spreads=True) for some, its in divided(stages, cpus, number)]

    @property
    def _cpus(self) -> int:
        return self._spec.resources.cpus or connection.local_cpus()

    def _asked(self, tasks: Sequence[Task]) -> Pools:
        """The pools on this machine. One CPU counts as two: a local process runs the stages in turn."""
        resources = self._spec.resources.model_copy(update={"cpus": None})
        machine = nodes_of([{"CPU": max(2, self._cpus), "GPU": _ANY_GPUS}])
        return admit(self._spec.model_copy(update={"resources": resources}), tasks, machine)

    def _executor(self, work: Work, number: int, size: float) -> Executor:
        spec, tasks = self._spec, work.tasks
        if not connection.is_chosen(self._address) and spec.resources.source_actors is None:
            asked, cards = self._asked(tasks), _gpu.memory_bytes(free=True)
            pools = self._with_gpus(tasks, asked, len(cards))
            large = any(_loads_large_model(task) for task in tasks) or pools != asked
            if pools == asked and any(task.stage == "captions" and memory_gb([task]) for task in tasks):
                size = 0  # a captioner on the CPU outweighs all else, and a local process gives it every core
            is_local = local_suffices(asked, size, large, self._cpus) and (len(cards) < 2 or pools == asked)
            can_be_local = size < _WITHOUT_RAY_BYTES or self._cpus <= _FEW_CPUS
            if is_local or (can_be_local and not self._try_ray()):
                pools, notes = on_one_gpu(spec, tasks, pools, cards[0] / 1e9 if cards else math.inf)
                self._progress.warn(notes)
                # A large video is probably long. Its helpers load their models while the first worker opens it.
                expected = max(number, int(size) // _RANGE_BYTES if math.isfinite(size) else 0)
                most = 1 if large else self._most_processes()
                processes = max(1, min(most, expected))
                spare = work.stages(spec, pools, 1), most - processes  # for a long video's ranges
                threads = self._cpus // processes if large or any(map(_has_slow_model, tasks)) else 1
                uploads = not self._dataset.storage.is_local
                local = LocalExecutor(
                    work.stages(spec, pools, threads), processes, spare, items=number, uploads=uploads
                )
                self._progress.usage.follow(local.meter.read)
                self._local_meters.append(local.meter)
                self._show(self._progress)
                return local
        metrics, membership = self._connect()
        from pipelines.job.execution.on_ray import RayExecutor

        executor = RayExecutor(self._stages_on_ray(work), number, observe=metrics.stage_state)
        executor.negotiate = membership.negotiate
        self._progress.usage.follow(lambda: executor.usage)
        return executor

    def _most_processes(self) -> int:
        """One for each CPU, as far as the memory holds them. A number that the user has set stands."""
        fitting = workers_in_memory()
        if fitting >= self._cpus:
            return self._cpus
        holds = f"{total_memory() / 1e9:.1f} GB of memory hold about {fitting} of {plural(self._cpus, 'worker')}"
        if self._spec.resources.cpus:
            self._progress.warn([f"{holds}; lower resources.cpus if they crash"])
            return self._cpus
        self._progress.warn([f"{holds}, so no more are started; resources.cpus sets their number"])
        return fitting

    def _stages_on_ray(self, work: Work) -> list[Stage]:
        resources = self._resources()
        asked = admit(self._spec, work.tasks, nodes_of(resources))
        return work.stages(self._spec, self._with_gpus(work.tasks, asked, largest(total(resources))[1]))

    def _resources(self) -> list[Mapping[str, float]]:
        """Of each node of the cluster."""
        return [node.resources for node in self._connect()[1].nodes]

    def _try_ray(self) -> bool:
        """Start Ray, once, for work that local processes can do too. Returns whether it runs."""
        if not self._has_failed_to_start:
            try:
                self._connect(attempts=1)
            except connection.ClusterError as error:
                self._has_failed_to_start = True
                self._progress.warn([f"{str(error).partition('; ')[0]}; the job runs on local processes instead"])
                self._show(self._progress)
        return not self._has_failed_to_start

    def _connect(self, attempts: int = connection.START_ATTEMPTS) -> tuple[Metrics, Membership]:
        if self.metrics is None or self.membership is None:
            with waiting(self._progress, "starting Ray" if self._own_machine else "connecting to Ray", self._show):
                self.enter_context(connection.cluster(self._address, self._spec.resources.cpus, attempts))
            from pipelines.job.cluster.membership import Membership

            storage, cpus = None if self._own_machine else self._dataset.storage, self._spec.resources.cpus
            # The next job deletes the marker of one that was killed.
            joined = Membership(storage, lambda line: self._progress.warn([line]), cpus, self.inputs, TEMPORARY_PREFIX)
            self.membership = self.enter_context(joined)
            self.metrics = self.enter_context(Metrics(self._dataset, self._progress))
        return self.metrics, self.membership

    def _has_ray(self) -> bool:
        return self.metrics is not None or connection.is_chosen(self._address)

    def _task_cpus(self) -> float | None:
        return self._connect()[1].task_cpus() if self._has_ray() else None

    def _trust(self) -> Trust:
        return self._connect()[1].trust()

    def _most_cpus(self) -> float:
        """Those that the job would have alone, once the cluster has grown."""
        if not self._has_ray():
            return self._cpus
        return min(largest(total(self._resources()))[0], self._spec.resources.cpus or math.inf)

    def _with_gpus(self, tasks: Sequence[Task], asked: Pools, gpus: float) -> Pools:
        pools, notes = with_footprints(self._spec, tasks, asked, gpus)
        if self._own_machine and _has_gpus(pools) and _gpu.memory_bytes():
            self._gpu_problem = self._gpu_problem or [_gpu.problem()]
            if problem := self._gpu_problem[0]:
                if _has_gpus(asked):
                    raise Refused(f"the spec sets gpus, but {problem}")
                pools, notes = asked, [f"the GPU stays idle: {problem}"]
        self._progress.warn(notes)
        return pools


def local_suffices(pools: Pools, size: float, large_models: bool, cpus: float = math.inf) -> bool:
    """Whether local processes do: no pool is one that Ray must place or resize, and Ray would gain nothing.

    Large models are loaded in one process only, which is enough for little video.
    """
    if pools.elastic or any(pool.gpus or pool.actors > 1 for pool in scoring_pools(pools).values()):
        return False
    return size < _SMALL_FOR_MODELS if large_models else size < _SMALL_BYTES or cpus <= _FEW_CPUS


def _loads_large_model(task: Task) -> bool:
    return getattr(task.scorer, "loads_model", bool(task.choices) and task.stage not in (INSPECT, "text"))


def _has_slow_model(task: Task) -> bool:
    """Whether threads would pay. With one, the fast text detector shares its network with the search for overlays."""
    return any(not choice.implementation.name.startswith("fast") for choice in task.choices.values())


def _has_gpus(pools: Pools) -> bool:
    return any(pool.footprint for pool in scoring_pools(pools).values())

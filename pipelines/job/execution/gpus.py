"""The stages that run on GPUs, what each takes of one, and how many GPUs a job has."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from curation.scoring.plan import Task, by_stage
from curation.weights.implementations import LOCAL_CAPTIONER
from pipelines.job.execution.growth import largest
from pipelines.job.execution.placement import Card, Footprint, Model, Placer
from pipelines.job.execution.pools import Pool, Pools, gpus_for, scoring_pools, with_pools, workers_of
from pipelines.job.spec import Spec

_CONTEXT_GB = 0.5  # of CUDA, in each process


@dataclass(frozen=True)
class GpuShare:
    """The GPUs that an executor may place models on. They follow the cluster, whose nodes come and go.

    Attributes:
        cpus: the job's. Jobs share GPUs as they share CPUs.
        taken: those that Ray gives to the stages whose actors and GPUs the spec both sets.
        least: those that the spec asks for in the other stages, which the job has whatever its share.
        place, coordinators: it is the executor of this one among so many coordinators.
    """

    cpus: float = math.inf
    taken: float = 0.0
    least: float = 0.0
    place: int = 0
    coordinators: int = 1

    @classmethod
    def of_job(cls, cpus: float | None, pools: Sequence[Pool]) -> "GpuShare":
        """The share of a job with these pools."""
        by_ray = [replace(pool, actors=pool.most) for pool in pools if pool.footprint is None]
        return cls(cpus or math.inf, gpus_for(by_ray), gpus_for([pool for pool in pools if pool.footprint]))

    def most(self, resources: Mapping[str, float]) -> float:
        """In a cluster with these resources, once it has grown as far as it may."""
        cpus, gpus = largest(resources)
        of_job = max(self.least, gpus * min(1.0, self.cpus / (cpus or 1)) - self.taken, 0.0)
        if self.coordinators == 1:
            return of_job
        each, rest = divmod(int(of_job + 1e-9), self.coordinators)
        return max(1, each + (self.place < rest))


def memory_gb(tasks: Sequence[Task], card_gb: float = math.inf) -> float:
    """An estimate for one actor: its weights as published, and the largest working memory. 0 if it uses no GPU.

    A captioner whose batch does not fit the card halves it, and so needs the whole card and no more.
    """
    models = [choice for task in tasks for choice in task.choices.values() if choice.implementation.gpu]
    able = [task for task in tasks if any(choice in models for choice in task.choices.values()) or _has_own_model(task)]
    working = max((task.scorer.gpu_memory_gb for task in able), default=0.0)
    if not working:
        return 0.0
    from curation.scorers.captions.local import working_memory_gb  # it imports an HTTP client

    files = {repr(each): each.about_bytes or 0 for choice in models for each in choice.weights}
    least = _CONTEXT_GB + working + sum(files.values()) / 1e9
    captioners = [choice for choice in models if choice.implementation.loads == LOCAL_CAPTIONER]
    whole_batch = least + max(map(working_memory_gb, captioners), default=0.0)
    return max(least, min(whole_batch, card_gb))


def footprint_of(tasks: Sequence[Task], gpus: float) -> Footprint:
    """What an actor of the stage with these tasks takes of a card. `gpus`: those that the spec gives it, or 0."""
    return Footprint(memory_gb(tasks), memory_gb(tasks, 0.0), gpus)


def _has_own_model(task: Task) -> bool:
    return not any(column.role for column in task.scorer.columns)


def on_cards(
    spec: Spec, tasks: Sequence[Task], pools: Pools, resources: Mapping[str, float]
) -> tuple[Pools, list[str]]:
    """The pools with a `footprint` where the balancer is to place them on GPUs, and what the user should know.

    Ray places those whose `actors` and `gpus` the spec both sets, and those that take several GPUs each.
    """
    sized, asked = scoring_pools(pools), {stage: workers_of(spec, some) for stage, some in by_stage(tasks).items()}
    footprints = {stage: footprint_of(some, sized[stage].gpus) for stage, some in by_stage(tasks).items()}
    for stage, (_, workers) in asked.items():
        if workers.actors == "auto" and 0 < sized[stage].gpus <= 1:
            sized[stage] = replace(sized[stage], footprint=footprints[stage])
    free = GpuShare.of_job(spec.resources.cpus, list(sized.values())).most(resources)
    able = [stage for stage in asked if footprints[stage].memory_gb]
    for stage in able:
        if free and asked[stage][1].gpus == "auto":
            sized[stage] = replace(sized[stage], footprint=footprints[stage])
    notes = []
    if int(free) and able and not any(pool.footprint for pool in sized.values()):
        stage = max(able, key=lambda each: footprints[each].memory_gb)
        key = "actors" if sized[stage].gpus else "gpus"
        notes.append(f"{int(free)} of {largest(resources)[1]:g} GPUs will be idle; set {asked[stage][0]}.{key} to auto")
    return with_pools(pools, sized), notes


def on_one_card(spec: Spec, tasks: Sequence[Task], pools: Pools, card_gb: float) -> tuple[Pools, list[str]]:
    """The pools of a process that runs all stages with one GPU. Those that do not fit lose their `footprint`."""
    sized = scoring_pools(pools)
    placer = Placer({stage: Model(pool.footprint) for stage, pool in sized.items() if pool.footprint}, [Card(card_gb)])
    notes = []
    for stage in placer.missing(placer.completed()):
        if footprint := sized[stage].footprint:
            notes.append(does_not_fit(stage, workers_of(spec, by_stage(tasks)[stage])[0], footprint))
        sized[stage] = replace(sized[stage], footprint=None)
    return with_pools(pools, sized), notes


def does_not_fit(stage: str, key: str, footprint: Footprint) -> str:
    """The warning for a stage that stays on the CPU. `key`: its resources in the spec."""
    return (
        f"{stage} runs on the CPU: it needs about {footprint.least_gb:.0f} GB, which no GPU has left; "
        f"to try it there, set {key}.gpus"
    )

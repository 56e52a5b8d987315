"""What each stage of a spec needs: the size of its actors, and how many the spec allows."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

from curation.plural import plural
from curation.scorers.built_in import SCORERS
from curation.scoring.plan import Task, by_stage
from curation.scoring.scorer import INSPECT
from curation.weights.implementations import LOCAL_CAPTIONER
from pipelines.job.resources.placement import Footprint
from pipelines.spec import Spec
from pipelines.spec.sections import Resources, TextStage, Workers

_CONTEXT_GB = 0.5  # of CUDA, in each process


@dataclass(frozen=True)
class Pool:
    """Equal actors."""

    actors: int
    cpus: float
    """Per actor."""
    between: tuple[int, int] | None = None
    """It grows and shrinks within these numbers."""
    footprint: Footprint | None = None
    """What each of its actors takes of a GPU; None on CPUs."""

    @property
    def gpus(self) -> float:
        """Those that the spec gives each actor; 0 for `auto`."""
        return self.footprint.gpus if self.footprint else 0.0

    @property
    def most(self) -> int:
        """The actors that it may have, unless it is sized by its cost."""
        return self.between[1] if self.between else self.actors


@dataclass(frozen=True)
class Pools:
    """The actor pools of a job. `models`: of the scoring stages other than text."""

    source: Pool
    models: dict[str, Pool]
    text: Pool | None
    writer: Pool

    @property
    def elastic(self) -> bool:
        """Whether Ray changes the size of some of them."""
        return any(pool.between for pool in (self.source, *self.models.values(), self.text) if pool)


STAGES = {
    stage: tuple(dict.fromkeys(each.role for scorer in scorers for each in scorer.columns if each.role))
    for stage, scorers in groupby(SCORERS, lambda scorer: str(scorer.stage))
    if stage in Resources.model_fields
}
"""The stages that have a key in the spec's `resources`, in order, and the roles that each plays."""


@dataclass(frozen=True)
class Demand:
    """A stage as the allocator sees it.

    Attributes:
        cpus, memory: of one actor.
        footprint: what an actor takes of a GPU.
        least, most: the number of actors that the spec allows.
        wanted: the number of actors that it has work for now.
        cost: the seconds of an actor, or with a footprint of a GPU, for one unit of work. It is 0 until it is measured.
        spread: of the cost among items. Long ones stall a small pool, so it gets spare actors (square-root staffing).
        cpu_cost: the CPU seconds in which a stage with a footprint prepares one unit of work.
        shares_cpus: its least actors may run on CPUs that are taken, so that a small machine can run every stage.
        beyond: it needs an actor on another node or GPU than these, to try again what has failed on them.
    """

    cpus: float = 1.0
    memory: float = 0.0
    footprint: Footprint | None = None
    least: int = 1
    most: float = math.inf
    wanted: float = math.inf
    cost: float = 0.0
    spread: float = 0.0
    cpu_cost: float = 0.0
    shares_cpus: bool = True
    beyond: frozenset[str] = frozenset()


def demand_of(stage: str, pool: Pool, is_balanced: bool) -> Demand:
    """Return the demand of a stage before anything is measured."""
    least, most = (1, math.inf) if is_balanced else pool.between or (pool.actors, pool.actors)
    is_counted = stage in ("source", INSPECT, "text") and least > 1  # they keep their CPUs busy, and models wait
    shares_cpus = (pool.cpus <= 1 and not is_counted) or (stage == "source" and is_balanced)
    return Demand(pool.cpus, 0.0, pool.footprint, least, most, shares_cpus=shares_cpus)


def demands_of(spec: Spec, tasks: Sequence[Task], pools: Pools) -> dict[str, Demand]:
    """Return the demands of all stages, in their order."""
    balanced, scoring = sized_by_cost(spec, tasks), scoring_pools(pools)
    every = {"source": pools.source, **{stage: scoring[stage] for stage in by_stage(tasks)}, "writer": pools.writer}
    return {stage: demand_of(stage, pool, stage in balanced) for stage, pool in every.items()}


def asked_pools(spec: Spec, tasks: Sequence[Task]) -> Pools:
    """Return the pools as the spec asks for them. `gpus: auto` counts as none: see `with_footprints`."""
    resources = spec.resources
    source = _pool(Workers(cpus=resources.source_cpus, actors=resources.source_actors or "auto"))
    models = {stage: _pool(workers_of(spec, some)[1], some) for stage, some in by_stage(tasks).items()}
    text = models.pop("text", None)
    return Pools(source, models, text, writer=Pool(1, 0.0))  # a writer mostly waits for the storage


def with_footprints(spec: Spec, tasks: Sequence[Task], pools: Pools, gpus: float) -> tuple[Pools, list[str]]:
    """Give a `footprint` to the pools with `gpus: auto`, if the others leave some of so many GPUs, and warn."""
    sized, asked = scoring_pools(pools), {stage: workers_of(spec, some) for stage, some in by_stage(tasks).items()}
    footprints = {stage: footprint_of(some, 0.0) for stage, some in by_stage(tasks).items()}
    free = max(0.0, gpus - sum(pool.most * pool.gpus for pool in sized.values()))
    able = [stage for stage in asked if footprints[stage].memory_gb]
    for stage in able:
        if free and asked[stage][1].gpus == "auto":
            sized[stage] = replace(sized[stage], footprint=footprints[stage])
    grows = any(sized[stage].footprint and "auto" in (each.gpus, each.actors) for stage, (_, each) in asked.items())
    notes = []
    if int(free) and able and not grows:
        stage = max(able, key=lambda each: footprints[each].memory_gb)
        key = "actors" if sized[stage].gpus else "gpus"
        notes.append(f"{int(free)} of {plural(gpus, 'GPU')} will be idle; set {asked[stage][0]}.{key} to auto")
    return with_pools(pools, sized), notes


def sized_by_cost(spec: Spec, tasks: Sequence[Task]) -> set[str]:
    """Return the stages whose number of actors follows their measured cost.

    A stage that asks a server is not among them: its actors mostly wait. See `followed_servers`.
    """
    found = {
        stage
        for stage, some in by_stage(tasks).items()
        if workers_of(spec, some)[1].actors == "auto" and not asks_server(some)
    }
    return found | ({"source", "writer"} if spec.resources.source_actors is None else {"writer"})


def workers_of(spec: Spec, tasks: Sequence[Task]) -> tuple[str, Workers | TextStage]:
    """The spec's key for the resources of the stage that has these tasks, and its value."""
    stage = tasks[0].stage
    if stage == "text":
        return "scores.text", spec.scores.text
    if stage in STAGES:
        return f"resources.{stage}", getattr(spec.resources, stage)
    declared = Workers(cpus=max(task.scorer.cpus for task in tasks))
    return f"resources.scorers.{stage}", spec.resources.scorers.get(stage, declared)


def asks_server(tasks: Sequence[Task]) -> bool:
    """Whether a model of these tasks is behind a chat server."""
    return any(task.asks_server for task in tasks)


def followed_servers(spec: Spec, tasks: Sequence[Task], pool: Pool) -> int:
    """Return the number of addresses that a stage is to fill; 0 if the spec sets its actors or limits its requests."""
    chat, is_auto = spec.models.chat, workers_of(spec, tasks)[1].actors == "auto"
    if chat is None or chat.requests != "auto" or not (is_auto and asks_server(tasks)) or pool.footprint:
        return 0
    return len(chat.urls)


def scoring_pools(pools: Pools) -> dict[str, Pool]:
    """The pools between reader and writer, by stage."""
    return pools.models | ({"text": pools.text} if pools.text else {})


def with_pools(pools: Pools, scoring: Mapping[str, Pool]) -> Pools:
    """The inverse of `scoring_pools`."""
    return replace(pools, models={stage: scoring[stage] for stage in pools.models}, text=scoring.get("text"))


def _pool(asked: Workers | TextStage, tasks: Sequence[Task] = ()) -> Pool:
    actors = 1 if asked.actors == "auto" else asked.actors
    least, most = actors if isinstance(actors, tuple) else (actors, actors)
    footprint = footprint_of(tasks, asked.gpus) if asked.gpus != "auto" and asked.gpus else None
    return Pool(least, asked.cpus, (least, most) if most > least else None, footprint)


def gpus_for(shares: Iterable[float]) -> int:
    """GPUs for actors that take so much each. A share is of one GPU, so two shares of 0.6 need two."""
    free: list[float] = []
    whole = 0
    for share in sorted(shares, reverse=True):
        if share >= 1:
            whole += int(share)
            continue
        room = next((k for k, left in enumerate(free) if left >= share - 1e-9), None)
        if room is None:
            free.append(1.0 - share)
        else:
            free[room] -= share
    return whole + len(free)


def gpus_set_for(pools: Iterable[Pool]) -> int:
    """Return the GPUs that the spec's own numbers need."""
    return gpus_for(pool.gpus for pool in pools if pool.gpus for _ in range(pool.actors))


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


def does_not_fit(stage: str, key: str, footprint: Footprint) -> str:
    """The warning for a stage that stays on the CPU. `key`: its resources in the spec."""
    return (
        f"{stage} runs on the CPU: it needs about {footprint.least_gb:.0f} GB, which no GPU has left; "
        f"to try it there, set {key}.gpus"
    )

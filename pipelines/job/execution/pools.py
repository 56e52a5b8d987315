"""Divide a cluster's CPUs and GPUs among the stages of a job."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

from curation.scorers.built_in import SCORERS
from curation.scoring.plan import Task, by_stage
from curation.weights.registry import Choice
from pipelines.job.errors import Refused
from pipelines.job.execution.placement import Footprint
from pipelines.job.spec import Resources, Spec, TextStage, Workers

_WRITER_CPUS = 0.1


@dataclass(frozen=True)
class Pool:
    """Equal actors."""

    actors: int
    cpus: float
    """Per actor."""
    gpus: float = 0.0
    between: tuple[int, int] | None = None
    """Ray makes it smaller or larger within these; `actors` is how many there are at first."""
    footprint: Footprint | None = None
    """The balancer places its actors on GPUs, and this is what each takes of one."""

    @property
    def most(self) -> int:
        """The actors that it may have, unless it is sized by its cost."""
        return self.between[1] if self.between else self.actors


@dataclass(frozen=True)
class Pools:
    """Actor pools that fit the cluster together. `models`: of the scoring stages other than text."""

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

_SHARED_CPUS = 0.1  # what an actor that shares its CPU with others counts as, at least


def plan_pools(spec: Spec, cpus: float, gpus: float = 0.0, choices: Mapping[str, Choice] | None = None) -> Pools:
    """Divide the cluster's CPUs among the stages, so that every stage can run at the same time.

    A stage that found no CPU would block those before it for ever; so what does not fit is refused here. Source actors
    take what the others leave; on a machine too small for whole CPUs they and the models share what is there (2 CPUs:
    two source actors of 0.95 CPUs and a writer of 0.1).

    `choices`: the models that run, where they are not all of the spec's.

    Raises:
        Refused: too few CPUs or GPUs, with the numbers.
    """
    return pools_for(spec, spec.scoring_tasks(choices), cpus, gpus)


def workers_of(spec: Spec, tasks: Sequence[Task]) -> tuple[str, Workers | TextStage]:
    """The spec's key for the resources of the stage that has these tasks, and its value."""
    stage = tasks[0].stage
    if stage == "text":
        return "scores.text", spec.scores.text
    if stage in STAGES:
        return f"resources.{stage}", getattr(spec.resources, stage)
    declared = Workers(cpus=max(task.scorer.cpus for task in tasks))
    return f"resources.scorers.{stage}", spec.resources.scorers.get(stage, declared)


def balanced_stages(spec: Spec, tasks: Sequence[Task], pools: Pools) -> set[str]:
    """The stages, `source` among them, whose pools are sized by their measured cost.

    Not those that ask a server: more actors would send it more requests than the spec allows.
    """
    found = {
        stage
        for stage, some in by_stage(tasks).items()
        if workers_of(spec, some)[1].actors == "auto"
        and (scoring_pools(pools)[stage].footprint or not scoring_pools(pools)[stage].gpus)
        and not asks_server(some)
    }
    return found | {"source"} if found and spec.resources.source_actors is None else found


def asks_server(tasks: Sequence[Task]) -> bool:
    """Whether a model of these tasks is behind a chat server."""
    return any(choice.named for task in tasks for choice in task.choices.values())


def scoring_pools(pools: Pools) -> dict[str, Pool]:
    """The pools between reader and writer, by stage."""
    return pools.models | ({"text": pools.text} if pools.text else {})


def with_pools(pools: Pools, scoring: Mapping[str, Pool]) -> Pools:
    """The inverse of `scoring_pools`."""
    return replace(pools, models={stage: scoring[stage] for stage in pools.models}, text=scoring.get("text"))


def pools_for(spec: Spec, tasks: Sequence[Task], cpus: float, gpus: float) -> Pools:
    """`plan_pools` for these tasks. `gpus: auto` counts as 0 here: see `gpus.on_cards`."""
    resources = spec.resources
    asked = {stage: workers_of(spec, some) for stage, some in by_stage(tasks).items()}
    models = {stage: _pool(workers) for stage, (_, workers) in asked.items()}
    needed_gpus = {key: models[stage] for stage, (key, _) in asked.items()}
    text = models.pop("text", None)
    if (total := gpus_for(list(needed_gpus.values()))) > gpus:
        named = [f"{name} {p.actors} x {p.gpus:g}" for name, p in needed_gpus.items() if p.gpus]
        raise Refused(
            f"too few GPUs: the stages need {total} ({', '.join(named)}), the cluster has {gpus:g}; lower their gpus"
        )
    writers = max(1, int(cpus) // 16)
    text_cpus, writer_cpus = (text.actors * text.cpus if text else 0.0), writers * _WRITER_CPUS
    least = 0.5 * resources.source_cpus  # a source actor that shares its CPU with the writer and other stages
    if resources.source_actors is not None:
        least = _between(resources.source_actors)[0] * resources.source_cpus
    models = _fitted(models, cpus - text_cpus - writer_cpus - least)
    models_cpus = sum(pool.actors * pool.cpus for pool in models.values())
    left = cpus - text_cpus - writer_cpus - models_cpus
    if left < least - 1e-9:
        parts = [f"sources {least:g}", *[f"{name} {pool.actors * pool.cpus:g}" for name, pool in models.items()]]
        parts += [f"text {text_cpus:g}", f"writer {writer_cpus:g}"]
        raise Refused(
            f"too few CPUs: the stages need {least + text_cpus + writer_cpus + models_cpus:g} ({', '.join(parts)}), "
            f"the cluster has {cpus:g}; set scores.text to off, or lower scores.text.cpus or resources.*.cpus"
        )
    return Pools(_source_pool(resources, left, models, text), models, text, Pool(writers, _WRITER_CPUS))


def _source_pool(resources: Resources, cpus: float, models: dict[str, Pool], text: Pool | None) -> Pool:
    """Source actors on the CPUs that the other stages leave. Where one of those can grow, they make room for it when
    they have nothing to do."""
    if resources.source_actors is not None:
        least, most = _between(resources.source_actors)
        at_first = max(least, min(most, int(cpus / resources.source_cpus + 1e-9)))
        return Pool(at_first, resources.source_cpus, between=(least, most) if most > least else None)
    number = max(1, round(cpus / resources.source_cpus))
    elastic = any(pool.between for pool in (*models.values(), text) if pool)
    each = min(resources.source_cpus, countable(cpus / number))
    return Pool(number, each, between=(1, number) if elastic and number > 1 else None)


def _pool(asked: Workers | TextStage) -> Pool:
    least, most = (1, 1) if asked.actors == "auto" else _between(asked.actors)
    return Pool(least, asked.cpus, 0.0 if asked.gpus == "auto" else asked.gpus, (least, most) if most > least else None)


def _between(actors: int | tuple[int, int]) -> tuple[int, int]:
    return actors if isinstance(actors, tuple) else (actors, actors)


def gpus_for(pools: list[Pool]) -> int:
    """GPUs that these need: an actor's share is of one GPU, so two shares of 0.6 need two."""
    free: list[float] = []
    whole = 0
    for share in sorted((pool.gpus for pool in pools for _ in range(pool.actors) if pool.gpus), reverse=True):
        if share >= 1:
            whole += int(share)
            continue
        room = next((k for k, left in enumerate(free) if left >= share - 1e-9), None)
        if room is None:
            free.append(1.0 - share)
        else:
            free[room] -= share
    return whole + len(free)


def _fitted(pools: dict[str, Pool], cpus: float) -> dict[str, Pool]:
    """These pools, those of one CPU and less made smaller where they do not fit into `cpus` otherwise."""
    if sum(pool.actors * pool.cpus for pool in pools.values()) <= cpus:
        return pools
    shared = _SHARED_CPUS * min(1.0, len(STAGES) / max(1, len(pools)))  # so that any number of scorers fit
    least = {name: pool.cpus if pool.cpus > 1 else min(pool.cpus, shared) for name, pool in pools.items()}
    more = sum(pool.actors * (pool.cpus - least[name]) for name, pool in pools.items())
    over = cpus - sum(pool.actors * least[name] for name, pool in pools.items())
    share = max(0.0, over) / more if more else 0.0
    return {
        name: pool if pool.cpus > 1 else replace(pool, cpus=countable(least[name] + share * (pool.cpus - least[name])))
        for name, pool in pools.items()
    }


def countable(cpus: float) -> float:
    """Rounded down to the four digits that Ray counts in."""
    return int(cpus * 1e4 + 1e-6) / 1e4

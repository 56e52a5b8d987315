"""Give the GPUs that no explicit setting claims to the stages with `gpus: auto`, by the memory that each needs."""

import math
from collections.abc import Sequence
from dataclasses import replace

from curation.scoring.plan import Task, by_stage
from curation.weights.implementations import LOCAL_CAPTIONER
from pipelines.job.execution.pools import Pools, countable, gpus_for, scoring_pools, with_pools, workers_of
from pipelines.job.spec import Spec

_CONTEXT_GB = 0.5  # of CUDA, in each process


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


def _has_own_model(task: Task) -> bool:
    return not any(column.role for column in task.scorer.columns)


def share_gpus(
    spec: Spec, tasks: Sequence[Task], pools: Pools, gpus: float, card_gb: float = math.inf
) -> tuple[Pools, list[str]]:
    """The pools with their GPUs, and what the user should know about that.

    The largest stages get whole GPUs while one is left for the others, which share it. With a single shared GPU
    there is only one way for Ray to pack the fractions.

    Args:
        gpus: that the job may use; below 1 where it shares one with other jobs.
        card_gb: the memory of one, where that is known.
    """
    sized, notes = scoring_pools(pools), list[str]()
    able = {stage: needed for stage, some in by_stage(tasks).items() if (needed := memory_gb(some, card_gb))}
    keys = {stage: workers_of(spec, some)[0] for stage, some in by_stage(tasks).items() if stage in able}
    auto = [stage for stage in able if workers_of(spec, by_stage(tasks)[stage])[1].gpus == "auto"]
    auto.sort(key=lambda stage: -able[stage])
    actors = {stage: (pool.between or (0, pool.actors))[1] for stage, pool in sized.items()}
    free = gpus - gpus_for([replace(pool, actors=actors[stage]) for stage, pool in sized.items()])
    if free <= 0 or not able:
        return pools, notes
    shared: dict[str, float] = {}
    for stage in auto:
        if able[stage] <= card_gb and free - actors[stage] >= (bool(shared) or stage != auto[-1]):
            sized[stage] = replace(sized[stage], gpus=1.0)
            free -= actors[stage]
        elif sum(shared.values()) + actors[stage] * able[stage] > card_gb:
            notes.append(
                f"{stage} runs on the CPU: it needs about {able[stage]:.0f} GB, which the GPU does not have left; "
                f"to try it there, set {keys[stage]}.gpus"
            )
        else:
            shared[stage] = actors[stage] * able[stage]
    for stage in shared:
        sized[stage] = replace(sized[stage], gpus=countable(min(1.0, free) * able[stage] / sum(shared.values())))
    if idle := int(free - bool(shared)):
        stage = auto[0] if auto else next(iter(able))
        way = f"raise {keys[stage]}.actors" if sized[stage].gpus else f"set {keys[stage]}.gpus to auto"
        notes.append(f"{idle} of {gpus:g} GPUs will be idle; {way}")
    return with_pools(pools, sized), notes

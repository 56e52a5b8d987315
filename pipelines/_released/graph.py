"""Run a list of sources or stored clips on Ray, or get the stages as a Ray Data dataset."""

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa
import ray
from ray.data import ActorPoolStrategy, DataContext

from curation.weights.registry import Choice
from pipelines._released.stages import _Messages, _messages, _on_clips
from pipelines.job.execution.on_ray import RayExecutor
from pipelines.job.execution.work import on_sources
from pipelines.job.resources.demands import Pool, Pools
from pipelines.spec import Spec


def run(uris: Sequence[str], spec: Spec, pools: Pools, output: str, ledger: Any) -> _Messages:
    """Curate these sources; yields (kind, uri, note) of receipts, reports and aborts."""
    stages = on_sources(spec, spec.scoring_tasks(), output).stages(spec, pools)
    executor = RayExecutor(stages, len(uris), spec.resources.cpus, ledger=ledger)
    return _messages(executor, [pa.table({"uri": [uri]}) for uri in uris])


def run_on_clips(
    segments: Sequence[pa.Table],
    spec: Spec,
    choices: Mapping[str, Choice],
    columns: Sequence[str],
    pools: Pools,
    dataset: str,
) -> _Messages:
    """The same for stored clips."""
    stages = _on_clips(spec, choices, columns, dataset).stages(spec, pools)
    return _messages(RayExecutor(stages, len(segments), spec.resources.cpus), segments)


def build(uris: Sequence[str], spec: Spec, pools: Pools, output: str, ledger: Any) -> ray.data.Dataset:
    """The stages over these sources; nothing runs yet. A block whose actor dies is left out, not retried for ever."""
    context = DataContext.get_current()
    context.max_errored_blocks = context.execution_no_progress_timeout_s = -1
    context.target_min_block_size, context.target_max_block_size = 0, 1 << 20  # a segment is a block
    graph = ray.data.from_items([{"uri": uri} for uri in uris], override_num_blocks=len(uris))
    for place, stage in enumerate(on_sources(spec, spec.scoring_tasks(), output).stages(spec, pools)):
        graph = graph.map_batches(
            stage.actor,
            fn_constructor_args=stage.arguments if place else (*stage.arguments, ledger),
            compute=strategy(stage.pool, None if place else len(uris)),
            num_cpus=stage.pool.cpus,
            num_gpus=stage.pool.gpus,
            batch_size=1,
            batch_format="pyarrow",
            max_restarts=-1,
            max_task_retries=0,
        )
    return graph


def strategy(pool: Pool, most: int | None = None) -> ActorPoolStrategy:
    """A pool as Ray Data is told of it, of at most so many actors."""
    least, largest = pool.between or (pool.actors, pool.actors)
    largest = min(largest, most or largest)
    return ActorPoolStrategy(
        min_size=min(least, largest),
        max_size=largest,
        initial_size=min(pool.actors, largest),
        max_tasks_in_flight_per_actor=1,
    )

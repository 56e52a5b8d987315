"""Run a list of sources or stored clips in local processes."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from curation.weights.registry import Choice
from pipelines._released.stages import _Messages, _messages, _on_clips
from pipelines.inputs.survey import Survey
from pipelines.job.execution.local import LocalExecutor
from pipelines.job.execution.work import on_sources
from pipelines.job.execution.workplace import Work, local_suffices
from pipelines.job.resources.demands import Pools
from pipelines.spec import Spec

Stages = Sequence[tuple[type, tuple[Any, ...]]]


def suffice(spec: Spec, pools: Pools, work: Survey) -> bool:
    """Whether the sources are few and small enough for local processes."""
    if spec.resources.source_actors is not None or work.pending > 1000:
        return False
    return suffice_for(pools, sum(math.inf if size is None else size for _, size in work.todo()))


def suffice_for(pools: Pools, size: float) -> bool:
    """The same for so many bytes."""
    return local_suffices(pools, size, bool(pools.models))


def run(uris: Sequence[str], spec: Spec, pools: Pools, output: str, cpus: int) -> _Messages:
    """Curate these sources; yields (kind, uri, note) of receipts, reports and aborts."""
    return _run(
        on_sources(spec, spec.scoring_tasks(), output), [pa.table({"uri": [uri]}) for uri in uris], spec, pools, cpus
    )


def run_on_clips(
    segments: Sequence[pa.Table],
    spec: Spec,
    choices: Mapping[str, Choice],
    columns: Sequence[str],
    pools: Pools,
    dataset: str,
    cpus: int,
) -> _Messages:
    """The same for stored clips."""
    return _run(_on_clips(spec, choices, columns, dataset), segments, spec, pools, cpus)


def _run(work: Work, blocks: Sequence[pa.Table], spec: Spec, pools: Pools, cpus: int) -> _Messages:
    number = 1 if pools.models else max(1, min(cpus, len(blocks)))
    return _messages(LocalExecutor(work.stages(spec, pools, cpus // number), number), blocks, spec.resources.timeout)

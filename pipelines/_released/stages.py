"""The stages of a job, for callers who bring their own pools."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Any

import pyarrow as pa

from curation.weights.registry import Choice
from pipelines.errors import JobFailed, Refused
from pipelines.job.execution.executor import Executor, stream
from pipelines.job.execution.work import on_clips, on_sources
from pipelines.job.execution.workplace import Work
from pipelines.job.resources.demands import Pool, Pools
from pipelines.spec import Spec
from workers.source import overdue_row
from workers.stored import ScoreWriterActor

_Messages = Iterator[tuple[str, str, dict[str, Any]]]


def scoring(
    spec: Spec, pools: Pools, choices: Mapping[str, Choice] | None = None
) -> list[tuple[type, tuple[Any, ...], Pool]]:
    """The stages between reader and writer: actor, its arguments before device and threads, and its pool."""
    stages = on_sources(spec, spec.scoring_tasks(choices), "").stages(spec, pools)
    return [(stage.actor, stage.arguments[:-2], stage.pool) for stage in stages[1:-1]]


def _on_clips(spec: Spec, choices: Mapping[str, Choice], columns: Sequence[str], dataset: str) -> Work:
    tasks = spec.scoring_tasks(choices, motion="motion_coarse" in columns)
    return replace(on_clips(spec, tasks, dataset, spec.crop_limit()), writer=(ScoreWriterActor, (dataset, columns)))


def _messages(executor: Executor, blocks: Sequence[pa.Table], timeout_s: float | None = None) -> _Messages:
    """One attempt at each block: an item whose worker dies gives no report. Timeouts do, given `timeout_s`."""
    try:
        with closing(executor):
            for event in stream(executor, {block["uri"][0].as_py(): block for block in blocks}.items(), 1):
                if event.kind in ("receipt", "report"):
                    yield event
                elif event.kind == "timeout" and timeout_s:
                    yield "report", event.item, {"row": overdue_row(event.item, timeout_s), "segments": 0}
    except (JobFailed, Refused) as error:
        yield "abort", "", {"message": str(error)}

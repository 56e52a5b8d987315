"""What a job tells Prometheus, through Ray: every node of the cluster exports these beside Ray's own numbers.

Ray writes `ray_` in front of a name and `_total` behind a counter. `deploy/grafana/clipmill.json` draws them. From Ray
itself comes GPU utilisation (`ray_node_gpus_utilization`). The driver counts, or its coordinators, because they hear
of every source and segment once; a resumed job counts what it does from then on. The tag that tells jobs apart is
called `dataset`, because Prometheus gives every series a `job` of its own.
"""

import threading
from types import TracebackType
from typing import Any, Self

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.sql import COSTS
from pipelines.job.status.live import Progress
from pipelines.report.usage import Usage
from pipelines.store.commit import job_name

_AGAIN_S = 1.0  # Ray forgets a gauge that was not set again within two of its reports, which are 10 s apart


class Metrics:
    """`with Metrics(dataset, progress) as metrics`: the numbers of one job. Ray must be connected.

    A thread says again and again what is left to do: no video may end for an hour.
    """

    def __init__(self, dataset: Dataset, progress: Progress | None) -> None:
        """`progress`: None in a coordinator, which does not know what the whole job has left."""
        from ray.util.metrics import Counter, Gauge

        self._job, self._progress = job_name(dataset.storage.root), progress
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._repeat, daemon=True)

        def counter(name: str, text: str, *tags: str) -> Any:
            return Counter(name, text, ("dataset", *tags)).set_default_tags({"dataset": self._job})

        self._sources = counter("clipmill_sources", "Videos done, by outcome (ok, failed, duplicate)", "outcome")
        self._errors = counter("clipmill_errors", "Videos that failed and clips that have no score", "stage", "reason")
        self._clips = counter("clipmill_clips", "Clips stored")
        self._bytes = counter("clipmill_clip_bytes", "Bytes of clips stored")
        self._video = counter("clipmill_video_seconds", "Seconds of video that are done")
        self._kept = counter("clipmill_kept_seconds", "Seconds of video in clips")
        self._stage = counter("clipmill_stage_seconds", "CPU seconds, by stage", "stage")
        gauge = {"tag_keys": ("dataset",)}
        self._waiting = Gauge("clipmill_waiting_sources", "Videos in the queue or at work", **gauge)
        self._left = Gauge("clipmill_left_seconds", "Estimated wall seconds left", **gauge)
        self._queued = Gauge("clipmill_stage_queue", "Items that wait before a stage", ("dataset", "stage"))
        self._gpus = Gauge("clipmill_stage_gpus", "GPUs of a stage's actors", ("dataset", "stage"))
        by_stage = ("dataset", "stage")
        self._actors = Gauge("clipmill_stage_actors", "Actors of a stage", by_stage)
        self._busy = Gauge("clipmill_stage_busy", "Fraction of the time that a stage's actors work", by_stage)
        self._fill = Gauge("clipmill_stage_batch_fill", "Clips in a stage's batches, as a fraction", by_stage)
        self._bottleneck = Gauge("clipmill_stage_bottleneck", "1 for the stage that the others wait for", by_stage)
        self._on_node = Gauge("clipmill_node_actors", "Actors of a stage on a node", (*by_stage, "node"))
        by_node = ("dataset", "node")
        self._node_failures = Gauge("clipmill_node_failures", "Attempts that have failed on a node", by_node)
        self._set_aside = Gauge(
            "clipmill_node_set_aside", "1 for a node that is set aside, or one of its GPUs", by_node
        )
        self._stalled = Gauge("clipmill_stalled_seconds", "Longest time without progress, from two minutes on", **gauge)
        self._gpu_busy = Gauge("clipmill_gpu_busy", "Fraction of the time that the job's GPUs are used", **gauge)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._over.set()
        self._thread.join()

    def _repeat(self) -> None:
        self._say_left()
        while not self._over.wait(_AGAIN_S):
            self._say_left()
            if self._progress is not None and (usage := self._progress.usage.recent()):
                self._say_usage(usage)

    def _say_usage(self, usage: Usage) -> None:
        bottleneck = usage.bottleneck
        self._gpu_busy.set(usage.gpu_busy, {"dataset": self._job})
        self._stalled.set(max((stall.seconds for stall in usage.stalls), default=0.0), {"dataset": self._job})
        for node in usage.nodes:
            self._node_failures.set(node.failures, {"dataset": self._job, "node": node.name})
            self._set_aside.set(int(bool(node.set_aside)), {"dataset": self._job, "node": node.name})
        for stage in usage.stages:
            tags = {"dataset": self._job, "stage": stage.name}
            self._actors.set(stage.actors, tags)
            self._busy.set(stage.busy, tags)
            if stage.fill is not None:
                self._fill.set(stage.fill, tags)
            self._bottleneck.set(int(stage is bottleneck), tags)
            for node in usage.nodes:
                self._on_node.set(node.actors.get(stage.name, 0), tags | {"node": node.name})

    def _say_left(self) -> None:
        if self._progress is None:
            return
        tags = {"dataset": self._job}
        self._waiting.set(len(self._progress.waiting) + self._progress.later, tags)
        if (left_s := self._progress.left_s) is not None:
            self._left.set(left_s, tags)

    def stage_state(self, stage: str, queued: int, gpus: float) -> None:
        tags = {"dataset": self._job, "stage": stage}
        self._queued.set(queued, tags)
        self._gpus.set(gpus, tags)

    def segment(self, note: dict[str, Any]) -> None:
        """A segment is stored; `note` is its receipt (`workers.writer`)."""
        self._clips.inc(note["clips"])
        self._bytes.inc(note["bytes"])
        for score, number in note.get("errors", {}).items():
            self._errors.inc(number, {"stage": score, "reason": "unscored"})

    def source(self, row: dict[str, Any]) -> None:
        """A source is done; `row` is its row of `sources/`."""
        self._sources.inc(1, {"outcome": row["status"]})
        if row["status"] == "failed" or row.get("reason") == "truncated":
            self._errors.inc(1, {"stage": "sources", "reason": row["reason"]})
        for column, counter in (("duration_s", self._video), ("kept_s", self._kept)):
            if row.get(column):
                counter.inc(row[column])
        for column, stage in COSTS.items():
            if row.get(column):
                self._stage.inc(row[column], {"stage": stage})
        self._say_left()

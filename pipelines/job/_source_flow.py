"""Take sources through the stages, and turn what the workers say into rows of `sources/`.

The driver of a small job does this itself. In a large one, each coordinator does it for the sources that it is given.
"""

import socket
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

import pyarrow as pa

from curation.fetch.member import member_of
from curation.source import failed_row
from pipelines.inputs.survey import Pending
from pipelines.job.execution.executor import Event
from pipelines.job.execution.work import why_failed
from pipelines.job.execution.workplace import FEW_SOURCES
from pipelines.job.status.live import Progress
from pipelines.job.status.metrics import Metrics
from pipelines.spec.sections import Resources
from pipelines.store.commit import Collector

Row = dict[str, Any]
Items = Iterator[tuple[str, pa.Table]]

_LARGE_BYTES = 4 << 20  # a smaller video is over in seconds


class SourceFlow:
    """`items` feed an executor, and `take` gets each of its events."""

    def __init__(self, resources: Resources, output: str, collector: Collector, progress: Progress) -> None:
        self._resources, self._output, self._collector, self._progress = resources, output, collector, progress
        self._running: dict[str, Pending] = {}
        self._clips: Counter[str] = Counter()  # of the running sources, as far as they are counted

    def items(self, sources: Iterable[Pending]) -> Items:
        if 0 < self._progress.later <= FEW_SOURCES:  # else a large video could be left to one core at the end
            sources = sorted(sources, key=_urgency, reverse=True)
        for source in sources:
            self._running[source.uri], self._progress.waiting[source.uri] = source, None
            self._progress.later -= 1
            yield source.uri, source.block(self._output)

    def take(self, event: Event, metrics: Metrics | None) -> Row | None:
        """The source's row, if the event completes it."""
        if event.item not in self._running:
            return None
        if event.kind in ("progress", "position"):
            self._progress.count_part(event.item, self._running[event.item].size, **event.note)
            return None
        if event.kind == "receipt":
            self._progress.clips += event.note["clips"]
            self._clips[event.item] += event.note["clips"]
            if metrics is not None:
                metrics.segment(event.note)
        row = self._row(event, self._running[event.item])
        if row is not None or event.kind == "retry":
            counted = self._clips.pop(event.item, 0)
            self._progress.clips -= 0 if row and row["status"] == "ok" else counted
        if row is not None:
            source = self._running.pop(event.item)
            self._progress.count_video(source.uri, source.size, row["duration_s"], row["status"])
            if metrics is not None:
                metrics.source(row)
        return row

    def _row(self, event: Event, source: Pending) -> Row | None:
        (kind, uri, note), collector, resources = event, self._collector, self._resources
        host = {"host": note.get("host") or socket.gethostname()}
        if kind == "receipt":
            return collector.receipt(uri, note["index"], note.get("timings"))
        if kind == "report":
            row = note["row"] | {"file_version": source.version}
            return collector.report(uri, row | (host if row["status"] == "failed" else {}), note["segments"])
        collector.forget_unfinished(uri)
        if kind == "retry":
            return None
        row = failed_row(uri, kind, why_failed(kind, resources, "this source"))
        return collector.report(uri, row | host | {"size_bytes": source.size, "file_version": source.version}, 0)


def _urgency(source: Pending) -> int:
    """Return a large video's size. Others keep their order, in which an archive is read fastest."""
    size = source.size or 0
    return size if size >= _LARGE_BYTES and member_of(source.uri) is None else 0

"""The executor of `many_sources`, in a module of its own so that a coordinator imports little."""

import hashlib
import random

import pyarrow as pa

from curation.source import failed_row
from pipelines.job.execution.executor import Event

_AT_ONCE = 100


class Instant:
    """Says of every source what workers say of one with a single segment."""

    capacity = 0  # no worker is ever idle

    def __init__(self, *_: object) -> None:
        self._events: list[Event] = []

    def has_room(self) -> bool:
        return len(self._events) < _AT_ONCE

    def submit(self, item: str, block: pa.Table) -> None:
        row = failed_row(item, "", "") | {"status": "ok", "reason": None, "message": None, "clips": 2}
        row |= {"source_id": hashlib.md5(item.encode()).hexdigest(), "container": "mp4", "codec": "h264"}
        row |= {name: random.random() for name in ("duration_s", "kept_s", "probe_s", "cuts_s", "clips_s", "scores_s")}
        self._events += [
            Event("receipt", item, {"index": 0, "clips": 2, "bytes": 10**6}),
            Event("report", item, {"row": row, "segments": 1}),
            Event("done", item, {}),
        ]

    def wait(self) -> list[Event]:
        events, self._events = self._events, []
        return events

    def close(self) -> None:
        pass

"""The actor that takes a source apart: everything that shares the source's decode."""

import faulthandler
import json
import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import cv2
import pyarrow as pa

from curation.dataset.entries import Given, schema_of
from curation.dataset.extra_columns import merged_schema
from curation.dataset.segment import Segment
from curation.dataset.storage import Storage
from curation.dataset.tracing import span
from curation.errors import CannotDecode
from curation.fetch.archives import Archives
from curation.fetch.input_policy import Forbidden, enforce
from curation.fetch.local_file import fetched
from curation.fetch.pace import Pace
from curation.fetch.version import checksum
from curation.source import SourceSettings, SourceStage, failed_row
from workers.wire import message, pack

_TRACED = ("source_id", "status", "reason", "clips", "duration_s", "probe_s", "cuts_s", "clips_s", "scores_s")
OVERDUE = 75
"""Exit code of a process whose source took too long."""
_GRACE_S = 30.0  # for a thread that waits for the interpreter lock; then the process is ended from outside Python


def overdue_row(uri: str, limit_s: float) -> dict[str, Any]:
    """The row of a source that took longer than it may."""
    return failed_row(uri, "timeout", f"not done after {limit_s:g} s of work (resources.timeout)")


class SourceActor:
    """Turns a source's name into segment messages, then one report."""

    def __init__(self, settings: SourceSettings, timeout_s: float, ledger: Any = None) -> None:
        """Load the models.

        Args:
            settings: what is done with each source.
            timeout_s: wall seconds of work on one source after which it counts as hung. A native decoder cannot be
                interrupted, so the process ends itself, after a word to the ledger.
            ledger: handle of a `Ledger`; without one, the exit code is the word.
        """
        cv2.setNumThreads(1)
        self._policy = enforce()
        self._stage = SourceStage(settings)
        self._archives = Archives()
        self._paces: dict[str | None, Pace] = {}
        self._timeout_s = timeout_s
        self._ledger = ledger

    def __call__(self, batch: pa.Table) -> Iterator[pa.Table]:
        """One message per segment as it is finished, and a report for each source of the batch."""
        for item in batch.to_pylist():
            uri = item["uri"]
            with span("source", uri) as said:
                for part in self._within_time(uri, self._messages(uri, item)):
                    if part["kind"][0].as_py() == "report":
                        row = json.loads(part["note"][0].as_py())["row"]
                        said |= {key: row.get(key) for key in _TRACED}
                    yield part

    def _messages(self, uri: str, item: dict[str, Any]) -> Iterator[pa.Table]:
        known = {"input_hash": item.get("input_hash", 0)}
        pace = self._pace(item.get("dataset"))

        def report(row: dict[str, Any], segments: int = 0) -> pa.Table:
            warnings = [f"{host} limits requests, so downloads from it are slowed down" for host in pace.slowed]
            return message("report", uri, {"row": row | known, "segments": segments, "warnings": warnings})

        try:
            if self._policy is not None:
                self._policy.check(uri)
            given = Given.loads(item.get("given"))
            with fetched(uri, given.place, self._archives, pace) as source:
                known["checksum"] = checksum(source.path)
                given = given.with_defaults(source.columns)
                for part in self._stage.run_entries(source.path, uri, given.entries):
                    if isinstance(part, Segment):
                        if given.types:
                            part.schema = merged_schema([part.schema, schema_of(given.types)])
                        yield message("segment", uri, {"source_id": part.source_id, "index": part.index}, pack(part))
                    else:
                        row = part.row | ({} if source.size is None else {"size_bytes": source.size})
                        if row["message"]:  # the user has never seen the temporary copy
                            row["message"] = row["message"].replace(source.path, uri)
                        yield report(row, part.segments)
        except Forbidden as error:
            yield report(failed_row(uri, "forbidden", str(error)))
        except CannotDecode as error:
            yield report(failed_row(uri, error.reason, str(error)))
        except Exception as error:  # else Ray would drop the block and say nothing
            yield report(failed_row(uri, "internal_error", f"{type(error).__name__}: {error}"))

    def _pace(self, dataset: str | None) -> Pace:
        """For the next source. The workers of a job share their pauses through its dataset."""
        if dataset not in self._paces:
            self._paces[dataset] = Pace(Storage(dataset) if dataset else None)
        self._paces[dataset].patience_s = self._timeout_s / 2  # a pause must not end as `timeout`, which is final
        return self._paces[dataset]

    def _within_time(self, uri: str, steps: Iterator[pa.Table]) -> Iterator[pa.Table]:
        """The steps, while their working time (not the time that they wait for a slower writer) is within the limit."""
        left_s = self._timeout_s
        while True:
            began = time.monotonic()
            timer = threading.Timer(max(0.0, left_s), self._give_up, [uri])
            timer.daemon = True
            timer.start()
            faulthandler.dump_traceback_later(max(0.0, left_s) + _GRACE_S, exit=True)
            try:
                step = next(steps, None)
            finally:
                timer.cancel()
                faulthandler.cancel_dump_traceback_later()
            if step is None:
                return
            left_s -= time.monotonic() - began
            yield step

    def _give_up(self, uri: str) -> None:
        if self._ledger is not None:
            import ray

            ray.get(self._ledger.note_overdue.remote(uri), timeout=_GRACE_S)
        os._exit(OVERDUE)


@contextmanager
def local_copy(uri: str) -> Iterator[str]:
    """A local path that holds the source: itself, or a copy on this node's disk while the block runs.

    The path is Unicode, as what is said about it must be; one that is not has a link to it.

    Raises:
        CannotDecode: `missing`, `gone`, `private`, `unreadable` or `fetch_failed`.
    """
    with closing(Archives()) as archives, fetched(uri, {}, archives) as source:
        yield source.path

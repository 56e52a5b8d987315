"""The actor that fetches one video, cuts and inspects it within a time limit, and sends its clips on."""

import json
import os
import threading
import time
from collections.abc import Generator, Iterator
from dataclasses import asdict
from typing import Any

import cv2
import pyarrow as pa

from curation import watchdog
from curation.clips.plan import StoredClip
from curation.dataset.entries import Given, schema_of
from curation.dataset.schema import merged_schema
from curation.dataset.segment import Segment
from curation.dataset.steps import CannotSave, Steps
from curation.dataset.telemetry import span
from curation.errors import CannotDecode
from curation.fetch.failures import RefusedByServer
from curation.fetch.input_policy import Forbidden, enforce
from curation.fetch.local_file import Fetched
from curation.fetch.location import local_path
from curation.fetch.opt_out import SKIP, OptOuts
from curation.fetch.pace import Pace
from curation.source import SourceReport, SourceSettings, SourceStage, StepsFinished, StoredSegment, failed_row
from curation.source.position import reporting_position
from curation.storage.storage import Storage
from workers.child import answer_early
from workers.node_check import container_of
from workers.scoring import Inspector, ScorerActor
from workers.source_files import SourceFiles
from workers.wire import message, pack

_TRACED = ("source_id", "status", "reason", "clips", "duration_s", "probe_s", "cuts_s", "clips_s")
OVERDUE = 75
"""Exit code of a process whose source took too long."""
_LEDGER_S = 30.0
_GRACE_S = 2.0  # for the timer, which waits while native code holds the interpreter lock; then the watchdog steps in


class SourceActor:
    """Turns a source's name into segment messages, then one report."""

    def __init__(
        self, settings: SourceSettings, timeout_s: float, inspector: Inspector | None = None, ledger: Any = None
    ) -> None:
        """Load the models.

        Args:
            settings: what is done with each source.
            timeout_s: wall seconds of work on one source after which it counts as hung. A native decoder cannot be
                interrupted, so the process ends itself, after a word to the ledger.
            inspector: None if the stage `inspect` has actors of its own.
            ledger: the `Ledger` actor that records a timeout; without one, only the exit code reports it.
        """
        cv2.setNumThreads(1)
        self._policy = enforce()
        self._inspect = None if inspector is None else ScorerActor(*inspector)
        self.models = self._inspect.models if self._inspect else {}
        self._stage = SourceStage(settings, is_inspected=bool(self.models))
        self._files = SourceFiles()
        self._paces: dict[str | None, Pace] = {}
        self._timeout_s = timeout_s
        self._ledger = ledger

    def __call__(self, batch: pa.Table) -> Iterator[pa.Table]:
        """One message per segment as it is finished, and a report for each source of the batch."""
        for item in batch.to_pylist():
            uri = item["uri"]
            with span("source", uri) as said:
                name = json.loads(item.get("steps") or "{}").get("item", uri)
                for part in self._within_time(name, self._messages(uri, item)):
                    if part["kind"][0].as_py() == "report":
                        row = json.loads(part["note"][0].as_py())["row"]
                        said |= {key: row.get(key) for key in _TRACED}
                    yield part

    def _messages(self, uri: str, item: dict[str, Any]) -> Iterator[pa.Table]:
        known = {"input_hash": item.get("input_hash", 0)}
        pace = self._pace(item.get("dataset"))
        asked = json.loads(item.get("steps") or "{}")
        address = item.get("address", uri)
        cause: dict[str, bool] = {}  # of a failure, where it is certain
        try:
            if self._policy is not None:
                self._policy.check(address)
            if self._has_wrong_copy(uri):
                cause["is_nodes_fault"] = True
                raise CannotDecode("unreadable", f"{uri}: missing here, or not the file that the job's driver has")
            given = Given.loads(item.get("given"))
            OptOuts(uri, skips=SKIP in given.place).read_inputs(given.opt_outs())
            stored = [StoredClip(*clip) for clip in json.loads(item.get("stored") or "[]")]
            with self._files.opened(address, item, asked, given.place, pace) as (source, steps):
                known["checksum"] = steps.checksum
                with reporting_position(lambda note: answer_early(("position", uri, note))):
                    end = yield from self._parts(uri, source, given.with_defaults(source.columns), steps, stored)
            if end is None:
                return
            row, segments = end.row, end.segments
        except CannotSave as error:
            yield message("abort", uri, {"message": f"cannot write to {item['dataset']}: {error}"})
            return
        except Forbidden as error:
            row, segments = failed_row(uri, "forbidden", str(error)), 0
        except CannotDecode as error:
            row, segments = failed_row(uri, error.reason, str(error)), 0
            if isinstance(error, RefusedByServer):
                cause["is_servers_answer"] = True
        except Exception as error:  # else Ray would drop the block and say nothing
            row, segments = failed_row(uri, "internal_error", f"{type(error).__name__}: {error}"), 0
        if "only" not in asked:  # a step that fails stays missing, so the video's own item meets the error again
            warnings = [f"{host} limits requests, so downloads from it are slowed down" for host in pace.slowed]
            note = {"row": row | known, "segments": segments, "warnings": warnings}
            yield message("report", uri, note | cause)

    def _has_wrong_copy(self, uri: str) -> bool:
        if self._ledger is None:
            return False
        from workers.ledger import differs_from_drivers

        path = local_path(container_of(uri))
        return path is not None and differs_from_drivers(self._ledger, path)

    def _parts(
        self, uri: str, source: Fetched, given: Given, steps: Steps, stored: list[StoredClip]
    ) -> Generator[pa.Table, None, SourceReport | None]:
        """The messages before the report. Returns the report, or None after a handover."""
        for part in self._stage.run_entries(source.path, uri, given.entries, steps, stored):
            if isinstance(part, Segment):
                if given.types:
                    part.schema = merged_schema([part.schema, schema_of(given.types)])
                note: dict[str, Any] = {"source_id": part.source_id, "index": part.index}
                if self._inspect is not None:
                    began = time.process_time()
                    self._inspect.apply(part.clips)
                    note["timings"] = {"scores_s": time.process_time() - began}
                yield message("segment", uri, note | ({"steps": steps.folder} if steps.folder else {}), pack(part))
            elif isinstance(part, StoredSegment):
                yield message("receipt", uri, part.receipt)
            elif isinstance(part, StepsFinished):
                yield message("progress", uri, asdict(part))
            elif isinstance(part, SourceReport):
                row: dict[str, Any] = part.row | ({} if source.size is None else {"size_bytes": source.size})
                if row["message"]:  # the user has never seen the temporary copy
                    row["message"] = row["message"].replace(source.path, uri)
                return SourceReport(row, part.segments)
            elif part.steps:
                yield message("handover", uri, {"steps": part.steps, "source": self._files.share(source, steps)})
        return None

    def _pace(self, dataset: str | None) -> Pace:
        """For the next source. The workers of a job share their pauses through its dataset."""
        if dataset not in self._paces:
            self._paces[dataset] = Pace(Storage(dataset) if dataset else None)
        self._paces[dataset].patience_s = self._timeout_s / 2  # a pause must not end as `timeout`, which is final
        return self._paces[dataset]

    def _within_time(self, uri: str, steps: Iterator[pa.Table]) -> Iterator[pa.Table]:
        """Yield the messages, and end the process if their working time, without waits, exceeds the limit."""
        left_s = self._timeout_s
        while True:
            began = time.monotonic()
            timer = threading.Timer(max(0.0, left_s), self._give_up, [uri])
            timer.daemon = True
            timer.start()
            watchdog.allow(max(0.0, left_s) + _GRACE_S)
            try:
                step = next(steps, None)
            finally:
                timer.cancel()
            if step is None:
                return
            is_progress = step["kind"][0].as_py() == "progress"  # each range of a long video has the whole limit
            left_s = self._timeout_s if is_progress else left_s - (time.monotonic() - began)
            yield step

    def _give_up(self, uri: str) -> None:
        if self._ledger is not None:
            import ray

            ray.get(self._ledger.note_overdue.remote(uri), timeout=_LEDGER_S)
        os._exit(OVERDUE)

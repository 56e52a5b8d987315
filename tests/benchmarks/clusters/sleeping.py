"""The actors of `tests.benchmarks.clusters.cluster`, in a module of their own so that they import little."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa

from workers.wire import message, messages


class Sleeper:
    """Sends the messages of a real stage. A source's name holds its number and its seconds in each stage."""

    def __init__(self, stage: str, folder: str) -> None:
        self._stage = stage
        self._log = (Path(folder) / f"slept-{stage}-{os.getpid()}").open("a", buffering=1)

    def __call__(self, block: pa.Table) -> pa.Table | Iterator[pa.Table]:
        if self._stage == "source":
            return self._read(block["uri"][0].as_py())
        ((_, uri, note, clips),) = messages(block)
        if clips is None:
            return block
        if self._stage == "writer":
            return message("receipt", uri, note | {"clips": 5, "seconds": 40.0, "bytes": 10**7})
        return message("segment", uri, note | {"timings": {"text_s": self._sleep(uri, 2)}}, clips)

    def _read(self, uri: str) -> Iterator[pa.Table]:
        source = f"{int(Path(uri).stem.split('_')[0]):032x}"
        row = {"source_id": source, "source_uri": uri, "status": "ok", "reason": None}
        row |= {"clips": 5, "duration_s": 50.0, "kept_s": 40.0}
        row["cuts_s"] = self._sleep(uri, 1)
        # Above 100 kB, so that it goes through the object store as a real segment does.
        yield message("segment", uri, {"source_id": source, "index": 0}, pa.py_buffer(bytes(110_000)))
        yield message("report", uri, {"row": row, "segments": 1})

    def _sleep(self, uri: str, place: int) -> float:
        seconds, began = float(Path(uri).stem.split("_")[place]), time.time()
        if seconds:
            self._log.write(f"{began} {began + seconds}\n")  # a late wake-up counts as idle
            time.sleep(seconds)
        return seconds

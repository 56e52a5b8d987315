"""The metrics of a stage that are drawn, as arrays that follow `metrics.jsonl` while it grows.

Parsing a million lines takes seconds, so the trainer leaves the arrays in `curves.parquet` now and then. That file is
only a cache: it counts while its last line is still at its place in `metrics.jsonl`.
"""

import json
from contextlib import suppress
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pyarrow import json as arrow_json

from curation.runs.files import CURVES, METRICS
from curation.storage.storage import Storage

DRAWN = (
    *("loss", "held_out/loss", "held_out_ema/loss", "skipped", "grad_norm", "learning_rate"),
    *("samples_per_s", "mfu", "data_wait_share", "memory_gib"),
)
_SCHEMA = pa.schema([("step", pa.int64()), *((name, pa.float32()) for name in DRAWN)])
_BLOCK_BYTES = 32 << 20


class Curves:
    """Those of the stage in `storage`. Its methods raise OSError.

    Attributes:
        columns: `step`, and each of `DRAWN`, which is NaN at the steps that lack it.
    """

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self.columns = _no_steps()
        self._end, self._last_line = 0, b""  # of what has been read

    def refresh(self) -> None:
        """Read the new lines. If a resumed run has taken lines back, read the stage again."""
        size = self._storage.size(METRICS) if self._storage.exists(METRICS) else 0
        if not self._is_still_there(self._end, self._last_line, size):
            self.columns, self._end, self._last_line = _no_steps(), 0, b""
        tables = []
        end, last_line = self._end, self._last_line
        if not end and (cached := self._read_cache(size)) is not None:
            table, end, last_line = cached
            tables.append(table)
        while end < size:
            block = self._storage.read_range(METRICS, end, min(_BLOCK_BYTES, size - end))
            block = block[: block.rfind(b"\n") + 1]  # the last line may be being written
            if not block:
                break
            tables.append(_parse(block))
            end, last_line = end + len(block), block[block.rfind(b"\n", 0, -1) + 1 :]
        if tables:
            new = pa.concat_tables(tables)
            self.columns = {name: np.concatenate([old, new[name].to_numpy()]) for name, old in self.columns.items()}
            self._end, self._last_line = end, last_line

    def write_cache(self) -> None:
        """Store what has been read."""
        table = pa.table(self.columns).replace_schema_metadata({"end": str(self._end), "last_line": self._last_line})
        written = pa.BufferOutputStream()
        pq.write_table(table, written, use_dictionary=False)
        self._storage.write(CURVES, memoryview(written.getvalue()))

    def _is_still_there(self, end: int, line: bytes, size: int) -> bool:
        """A line has its time, so a step that was taken again has another one."""
        if not line:
            return not end
        return len(line) <= end <= size and self._storage.read_range(METRICS, end - len(line), len(line)) == line

    def _read_cache(self, size: int) -> tuple[pa.Table, int, bytes] | None:
        with suppress(OSError, pa.ArrowException, KeyError, ValueError):  # missing, damaged, or of another release
            file = pq.ParquetFile(pa.BufferReader(self._storage.read(CURVES)))
            noted = file.schema_arrow.metadata or {}
            end, last_line = int(noted[b"end"]), noted[b"last_line"]
            if self._is_still_there(end, last_line, size):
                return file.read().select(_SCHEMA.names).cast(_SCHEMA), end, last_line
        return None


def whole_lines(data: bytes) -> list[dict[str, Any]]:
    """Return the lines of a step in these bytes, without any that are cut off or damaged."""
    found = []
    for text in data.splitlines():
        with suppress(ValueError):
            line = json.loads(text)
            if isinstance(line, dict) and isinstance(line.get("step"), int):
                found.append(line)
    return found


def _no_steps() -> dict[str, np.ndarray]:
    return {each.name: pa.array([], each.type).to_numpy() for each in _SCHEMA}


def _parse(block: bytes) -> pa.Table:
    options = arrow_json.ParseOptions(explicit_schema=_SCHEMA, unexpected_field_behavior="ignore")
    with suppress(pa.ArrowInvalid):
        table = arrow_json.read_json(pa.BufferReader(block), parse_options=options)
        if not table["step"].null_count:
            return table
    lines = whole_lines(block)
    numbers = [{key: value for key, value in line.items() if isinstance(value, int | float)} for line in lines]
    return pa.Table.from_pylist(numbers, _SCHEMA)

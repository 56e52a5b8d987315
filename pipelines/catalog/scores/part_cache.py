"""Results of queries on the files of `clips/`, kept so that a dataset that grows or is explored repeats little work.

The most recent ones are in memory. Those of a large dataset are also stored with it:

    cache/decisions/STATE.CODE-CALL
    cache/installs/CODE-DATE            an install with this code has opened the dataset on that day

STATE changes with the file and its corrections, CODE with any of our source, CALL with the function and its arguments.
An entry is JSON or an Arrow file, never a pickle: opening somebody's dataset must not run their code. Any may be
deleted at any time.
"""

import base64
import ctypes
import json
import platform
import zlib
from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import is_dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from curation.dataset.column_reader import FOOTERS
from curation.storage.arrow_memory import arrow_file
from curation.storage.memory_cache import MemoryCache
from curation.storage.storage import Storage
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import Call, Missing, Results, digest_of

_FOLDER = "cache/decisions"
_INSTALLS = "cache/installs"
_UNUSED = timedelta(days=14)  # then the entries of another install go, such as those from before an upgrade
_PACKAGES = ("curation", "pipelines")
_ARRAY = "\0array"  # no label or message has this key
_ARROW = b"ARROW1"  # how an Arrow file begins
_MOST_KEYS = 128  # of an entry that depends on thresholds: those of a few decisions
_OBJECT_BYTES = 100
_M_ARENA_MAX = -8  # of malloc.h

# A pass over many columns would push all small results out of a common cache.
_RESULTS, _COLUMNS = MemoryCache(96 << 20), MemoryCache(128 << 20)
_SERVER_BYTES = {_RESULTS: 640 << 20, _COLUMNS: 512 << 20, FOOTERS: 320 << 20}
_exploring = ContextVar("exploring", default=False)


def use_server_memory() -> None:
    """Let this process keep what repeated queries on 20 million clips need. A command keeps far less."""
    for memory, limit_bytes in _SERVER_BYTES.items():
        memory.limit_bytes = limit_bytes
    if platform.libc_ver()[0] == "glibc":  # its eight heaps a core would each keep the gaps that evictions leave
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


@contextmanager
def exploring(is_on: bool = True) -> Iterator[None]:
    """In this block, results that depend on thresholds stay in memory. Else each one tried would leave its files."""
    token = _exploring.set(is_on)
    try:
        yield
    finally:
        _exploring.reset(token)


def is_exploring() -> bool:
    """Whether the caller is in such a block."""
    return _exploring.get()


class _Entry(NamedTuple):
    result: Any
    is_stored: bool


class PartCache(Results):
    """The results for the clips in one state. It holds none itself, so it can be sent to a task."""

    def __init__(self, root: str, state: str, *, stores: bool) -> None:
        """`stores`: keep results in the dataset too. A small one is faster read than its results are stored."""
        super().__init__()
        self._root, self._state, self._stores = root, state, stores

    def once(self, key: Hashable, compute: Callable[[], Any]) -> Any:
        if (result := _RESULTS.get(self._key(key))) is None:
            result = compute()
            _RESULTS.put(self._key(key), result, _size_of(result))
        return result

    def columns(self, keys: Sequence[Hashable], compute: Missing) -> list[Any]:
        results = [_COLUMNS.get(self._key(key)) for key in keys]
        if missing := [number for number, result in enumerate(results) if result is None]:
            for number, result in zip(missing, compute(missing), strict=True):
                results[number] = result
                _COLUMNS.put(self._key(keys[number]), result, _size_of(result))
        return results

    def reused(self, call: Call, compute: Callable[[], Any], *, is_lasting: bool = False) -> Any:
        name = digest_of(*call)
        entry = self._entry(name)
        if entry is None:
            entry = self._remember(name, _Entry(compute(), is_stored=False))
        return self._stored(name, entry, is_lasting)

    def each(self, call: Call, keys: Sequence[str], compute: Missing, *, is_lasting: bool = False) -> list[Any]:
        if not keys:
            return []
        name = digest_of(*call)
        entry = self._entry(name) or _Entry({}, is_stored=False)
        if missing := [number for number, key in enumerate(keys) if key not in entry.result]:
            wanted = {key: entry.result.get(key) for key in keys}
            wanted.update(zip([keys[number] for number in missing], compute(missing), strict=True))
            others = [(key, result) for key, result in entry.result.items() if key not in wanted]
            if not is_lasting:
                others = others[: max(0, _MOST_KEYS - len(wanted))]
            entry = self._remember(name, _Entry(wanted | dict(others), is_stored=False))
        results = self._stored(name, entry, is_lasting)
        return [results[key] for key in keys]

    def _key(self, key: Hashable) -> Hashable:
        return self._root, self._state, key

    def _file(self, name: str) -> str:
        return f"{_FOLDER}/{self._state}-{name}"

    def _entry(self, name: str) -> _Entry | None:
        entry: _Entry | None = _RESULTS.get(self._key(name)) or _COLUMNS.get(self._key(name))
        if entry is None and self._stores:
            with suppress(OSError, ValueError, zlib.error, pa.ArrowException):
                result = _decoded(Storage(self._root).read(self._file(name)))
                return self._remember(name, _Entry(result, is_stored=True))
        return entry

    def _remember(self, name: str, entry: _Entry) -> _Entry:
        memory = _COLUMNS if isinstance(entry.result, pa.Table) else _RESULTS
        memory.put(self._key(name), entry, _size_of(entry.result))
        return entry

    def _stored(self, name: str, entry: _Entry, is_lasting: bool) -> Any:
        """Store the result if that is due and the dataset can be written to, and return it."""
        if self._stores and not entry.is_stored and (is_lasting or not is_exploring()):
            with suppress(OSError):
                Storage(self._root).write(self._file(name), _encoded(entry.result))
            self._remember(name, entry._replace(is_stored=True))
        return entry.result


def _size_of(value: Any) -> int:
    """Return about how many bytes of memory a result takes."""
    if isinstance(value, np.ndarray | pa.Table | pa.Array | pa.ChunkedArray):
        return _OBJECT_BYTES + int(value.nbytes)
    if isinstance(value, dict):
        return _OBJECT_BYTES * (1 + len(value)) + sum(map(_size_of, value.values()))
    if isinstance(value, list | tuple):
        return _OBJECT_BYTES + sum(map(_size_of, value))
    if is_dataclass(value) or isinstance(value, ClipSet):
        return _size_of(vars(value))
    return _OBJECT_BYTES + (len(value) if isinstance(value, str) else 0)


def state_of(*values: Any) -> str:
    """The STATE.CODE of a file that these values describe."""
    return f"{digest_of(*values)}.{_code()}"


def without_code(state: str) -> str:
    """Return the part of a state that is the same in every install."""
    return state.partition(".")[0]


def sweep(storage: Storage, states: Collection[str] = ()) -> None:
    """Delete the entries of all other states, those of installs that are not used any more, and leftovers."""
    with suppress(OSError):
        codes = _recent_codes(storage) if states else ()
        wanted = {*states, *(f"{without_code(state)}.{code}" for state in states for code in codes)}
        spent = [f"{_FOLDER}/{name}" for name in storage.names(_FOLDER) if name.partition("-")[0] not in wanted]
        if storage.is_local:  # another program's subfolder would stop `remove_all`
            spent = [name for name in spent if not Path(storage.path(name)).is_dir()]
        if spent:
            storage.remove_all(spent)


def _recent_codes(storage: Storage) -> set[str]:
    """Note that this install uses the dataset, and return the codes of all that have lately."""
    today, noted = datetime.now(UTC).date(), storage.list(_INSTALLS)
    if (own := f"{_code()}-{today}") not in noted:
        with suppress(OSError):  # a takedown must sweep a full disk too
            storage.write(f"{_INSTALLS}/{own}", b"")
    codes = set()
    for name in noted:
        code, _, day = name.partition("-")
        if day < str(today - _UNUSED):
            storage.remove(f"{_INSTALLS}/{name}")
        else:
            codes.add(code)
    return codes


@cache
def _code() -> str:
    """Of the stored functions and all that they call: another release may compute something else."""
    root = Path(__file__).parents[3]
    paths = (path for package in _PACKAGES for path in sorted((root / package).rglob("*.py")))
    return digest_of([path.read_bytes() for path in paths])


def _encoded(result: Any) -> bytes | memoryview:
    if not isinstance(result, pa.Table):
        return json.dumps(result, default=_as_data).encode()
    sink = pa.BufferOutputStream()
    with pa.ipc.new_file(sink, result.schema) as writer:  # not compressed: that would take as long as computing it
        writer.write_table(result)
    return memoryview(sink.getvalue())


def _decoded(data: bytes) -> Any:
    if not data.startswith(_ARROW):
        return json.loads(data, object_hook=_as_array)
    table = pa.ipc.open_file(arrow_file(data)).read_all()
    table.validate(full=True)
    return table


def _as_data(array: np.ndarray) -> dict[str, Any]:
    return {_ARRAY: array.dtype.str, "data": base64.b64encode(zlib.compress(array.tobytes(), 1)).decode()}


def _as_array(data: dict[str, Any]) -> Any:
    return np.frombuffer(zlib.decompress(base64.b64decode(data["data"])), data[_ARRAY]) if _ARRAY in data else data

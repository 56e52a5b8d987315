"""Results of `reusable` functions, kept for each file of `clips/`, so that a dataset that grows repeats little work.

    cache/decisions/STATE-CALL.json

STATE changes with the file and its corrections; CALL with the function, its arguments and the code. An entry is plain
data, never a pickle: opening somebody's dataset must not run their code. Any entry may be deleted at any time.
"""

import base64
import hashlib
import io
import json
import pickle
import zlib
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

from curation.dataset.storage import Storage

_FOLDER = "cache/decisions"
_PACKAGES = ("curation/decisions", "pipelines/catalog", "pipelines/report")
_ARRAY = "\0array"  # no label or message has this key


def digest_of(*values: Any) -> str:
    """The same for equal values, in any process."""
    written = io.BytesIO()
    pickler = pickle.Pickler(written)
    pickler.fast = True  # without references between equal objects, which depend on how these were made
    pickler.dump(values)
    return hashlib.sha256(written.getbuffer()).hexdigest()[:32]


def reused(storage: Storage, state: str, call: tuple[Any, ...], compute: Callable[[], Any]) -> Any:
    """The stored result of a call, or else that of `compute`, which is stored if the dataset can be written to."""
    name = f"{_FOLDER}/{state}-{digest_of(_code(), *call)}.json"
    with suppress(OSError, ValueError, zlib.error):
        return json.loads(storage.read(name), object_hook=_as_array)
    result = compute()
    with suppress(OSError):
        storage.write(name, json.dumps(result, default=_as_data).encode())
    return result


def sweep(storage: Storage, states: Collection[str] = ()) -> None:
    """Delete the entries of all other states."""
    with suppress(OSError):
        spent = [name for name in storage.list(_FOLDER) if name.partition("-")[0] not in states]
        storage.each(storage.remove, [f"{_FOLDER}/{name}" for name in spent])
        storage.remove_leftovers(_FOLDER)


@cache
def _code() -> str:
    """Of the packages whose functions are stored: another release may compute something else."""
    root = Path(__file__).parents[2]
    return digest_of([path.read_bytes() for package in _PACKAGES for path in sorted((root / package).glob("*.py"))])


def _as_data(array: np.ndarray) -> dict[str, Any]:
    return {_ARRAY: array.dtype.str, "data": base64.b64encode(zlib.compress(array.tobytes(), 1)).decode()}


def _as_array(data: dict[str, Any]) -> Any:
    return np.frombuffer(zlib.decompress(base64.b64decode(data["data"])), data[_ARRAY]) if _ARRAY in data else data

"""Tensors of torch's files as arrays, for the two formats that torch reads only by letting the file run code.

A file in the older format is a row of pickles (a magic number, a version, facts of the machine, the object, the keys of
its storages) and then the bytes of each storage behind their number of elements. A TorchScript archive is a zip file
with the pickle of a tree of modules, and a member for each storage.
"""

import pickle
import zipfile
from collections import OrderedDict
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

import numpy as np
from numpy.typing import NDArray

_MAGIC = 0x1950A86A20F9469CFC6C
_OF_OTHER_FILES = (pickle.UnpicklingError, KeyError, EOFError, OSError, ValueError, TypeError, AttributeError)
_TYPES = {
    "FloatStorage": "<f4",
    "HalfStorage": "<f2",
    "DoubleStorage": "<f8",
    "LongStorage": "<i8",
    "IntStorage": "<i4",
    "BoolStorage": "?",
}


def read_arrays(path: Path) -> dict[str, NDArray[Any]] | None:
    """A state dict; None where the file is anything else than one in this format."""
    try:
        with open(path, "rb") as file:
            if _Unpickler(file).load() != _MAGIC:
                return None
            _Unpickler(file).load(), _Unpickler(file).load()
            unpickler = _Unpickler(file)
            state = unpickler.load()
            for key in _Unpickler(file).load():
                storage = unpickler.storages[key]
                size = int.from_bytes(file.read(8), "little") * storage.itemsize
                if file.readinto(storage.data.cast("B")) != size:
                    return None
    except _OF_OTHER_FILES:
        return None
    return state if isinstance(state, dict) else None


def read_torchscript(path: Path) -> dict[str, NDArray[Any]] | None:
    """The tensors of a TorchScript archive, named as in a state dict; None where the file is no such archive."""
    try:
        with zipfile.ZipFile(path) as archive:
            (constants,) = [name for name in archive.namelist() if name.endswith("/constants.pkl")]
            folder = constants.removesuffix("constants.pkl")
            unpickler = _Unpickler(archive.open(f"{folder}data.pkl"))
            root = unpickler.load()
            for key, storage in unpickler.storages.items():
                storage[:] = np.frombuffer(archive.read(f"{folder}data/{key}"), storage.dtype)
        return dict(root.tensors())
    except (zipfile.BadZipFile, *_OF_OTHER_FILES):
        return None


class _Module:
    """Stands for every class of a TorchScript archive, whose code is not read."""

    def tensors(self, prefix: str = "") -> Iterator[tuple[str, NDArray[Any]]]:
        for name, value in vars(self).items():
            if isinstance(value, _Module):
                yield from value.tensors(f"{prefix}{name}.")
            elif isinstance(value, np.ndarray):
                yield prefix + name, value


class _Unpickler(pickle.Unpickler):
    """Makes arrays and plain containers, and nothing else: a file cannot run code."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self.storages: dict[str, NDArray[Any]] = {}

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == ("collections", "OrderedDict"):
            return OrderedDict
        if (module, name) == ("torch._utils", "_rebuild_tensor_v2"):
            return _tensor
        if (module, name) == ("torch._utils", "_rebuild_parameter"):
            return lambda tensor, *_: tensor
        if module == "torch" and name in _TYPES:
            return _TYPES[name]
        if module.partition(".")[0] == "__torch__":
            return _Module
        if module == "torch.jit._pickle":  # these only tag a list or a dict with its type
            return lambda value, *_: value
        raise pickle.UnpicklingError(f"{module}.{name}")

    def persistent_load(self, saved: Any) -> NDArray[Any]:
        _, kind, key, _, size, *_ = saved
        if kind not in _TYPES.values():  # in an array of objects, the file's bytes would be pointers
            raise pickle.UnpicklingError(f"a storage of {kind}")
        return self.storages.setdefault(key, np.empty(size, kind))


def _tensor(storage: NDArray[Any], start: int, shape: tuple[int, ...], steps: tuple[int, ...], *_: Any) -> NDArray[Any]:
    """A view of its storage, whose bytes come later in the file."""
    strides = [step * storage.itemsize for step in steps]
    return np.ndarray(shape, storage.dtype, storage, start * storage.itemsize, strides)

"""The finished steps of a long video, saved in its dataset so that other workers and later runs can use them.

A step is the shot detection or the clips of one range. Its result is in `.steps/<hash of the uri>/<key>/` until the
video is committed. The key covers the video, the job's settings and our code, so a stale result is never read.

One worker runs all steps of a video, unless the driver has said that workers are idle. Then it hands the rest over.
"""

import functools
import hashlib
import io
import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

import numpy as np
from pydantic import TypeAdapter, ValidationError

from curation.storage.storage import Storage

FOLDER = ".steps"
_IDLE = f"{FOLDER}/idle"

Arrays = dict[str, np.ndarray]


class CannotSave(Exception):
    """The dataset cannot be read or written, which is no fault of the video."""


@dataclass(frozen=True)
class Handover:
    """The worker stops here. `steps` are for any worker to run, in any order."""

    steps: Sequence[str] = ()


class Steps:
    """One worker's view of a video's steps. Without a storage, results stay in memory.

    Attributes:
        checksum: of the video's file.
        folder: where they are saved, once it is open.
        only: the one step to run; None for all that are missing.
        handed_over: steps that others were asked to run. If one is still missing, it is run here, and so fails here.
    """

    def __init__(self, storage: Storage | None = None, uri: str = "", checksum: int | None = None) -> None:
        self.storage, self.checksum, self._root = storage, checksum, f"{FOLDER}/{_digest(uri)}"
        self.folder: str | None = None
        self.only: str | None = None
        self.handed_over: Sequence[str] = ()
        self._results: dict[str, Any] = {}
        self._arrays: dict[str, Arrays] = {}

    def open(self, *key: object) -> None:
        """Use the results that were saved under this key. A video's first worker deletes those of other keys."""
        if self.storage is None:
            return
        self.folder = f"{self._root}/{_digest(repr((_code_version(), self.checksum, *key)))}"
        with saving():
            for name in () if self.handed_over else self.storage.folders(self._root):
                if f"{self._root}/{name}" != self.folder:
                    self.storage.remove_tree(f"{self._root}/{name}")

    def hands_over(self, missing: Sequence[str]) -> bool:
        """Whether other workers are to run these steps."""
        if self.storage is None or self.only is not None or len(missing) < 2 or missing[0] in self.handed_over:
            return False
        with saving():
            return self.storage.exists(_IDLE)

    def save(self, name: str, result: Any) -> None:
        """`result`: a dataclass."""
        self._results[name] = result
        if self.storage is not None:
            self._write(f"{name}.json", json.dumps(asdict(result), default=lambda number: number.item()).encode())

    def load[T](self, name: str, kind: type[T]) -> T | None:
        """None if it is missing or damaged."""
        if name not in self._results and (data := self._read(f"{name}.json")):
            with suppress(ValidationError):
                self._results[name] = TypeAdapter(kind).validate_json(data)
        return self._results.get(name)

    def save_arrays(self, name: str, arrays: Arrays) -> None:
        self._arrays[name] = arrays
        if self.storage is not None:
            np.savez(file := io.BytesIO(), allow_pickle=False, **arrays)
            self._write(f"{name}.npz", file.getvalue())

    def load_arrays(self, name: str) -> Arrays | None:
        """None if they are missing or damaged."""
        if name not in self._arrays and (data := self._read(f"{name}.npz")):
            with suppress(BadZipFile, ValueError, EOFError):
                self._arrays[name] = dict(np.load(io.BytesIO(data)))
        return self._arrays.get(name)

    def restore_segments(self, segments: Sequence[str]) -> list[dict[str, Any]] | None:
        """The receipts of these segments; None unless all of them are stored.

        Their rows are put back into `clips/`, because a run begins by deleting those of uncommitted videos.
        """
        assert self.storage is not None
        receipts = []
        for name in segments:
            receipt, rows = self._read(f"{name}.json"), self._read(f"{name}.parquet")
            with saving():
                if not (receipt and rows and self.storage.exists(f"media/{name}.tar")):
                    return None
                self.storage.write(f"clips/{name}.parquet", rows)
            receipts.append(json.loads(receipt))
        return receipts

    def _read(self, name: str) -> bytes | None:
        with saving(), suppress(FileNotFoundError):
            return self.storage.read(f"{self.folder}/{name}") if self.storage else None
        return None

    def _write(self, name: str, data: bytes) -> None:
        assert self.storage is not None
        with saving():
            self.storage.write(f"{self.folder}/{name}", data)


@contextmanager
def saving() -> Iterator[None]:
    """A block in which an OSError is the dataset's: it raises CannotSave."""
    try:
        yield
    except OSError as error:
        raise CannotSave(str(error) or type(error).__name__) from error


def save_segment(storage: Storage, folder: str, segment: str, receipt: dict[str, Any]) -> None:
    """Note in a video's `Steps.folder` that one of its segments is stored."""
    storage.write(f"{folder}/{segment}.parquet", storage.read(f"clips/{segment}.parquet"))
    storage.write(f"{folder}/{segment}.json", json.dumps(receipt).encode())


def set_idle(storage: Storage, idle: bool) -> None:
    """Tell the workers whether to hand the steps of long videos over."""
    if idle:
        storage.write(_IDLE, b"")
    elif storage.exists(_IDLE):
        storage.remove(_IDLE)


def discard_steps(storage: Storage, uris: Iterable[str] | None = None) -> None:
    """Delete the saved steps of these videos, or of all."""
    if uris is None:
        storage.remove_tree(FOLDER)
    elif there := set(storage.folders(FOLDER)):
        for name in there.intersection(map(_digest, uris)):
            storage.remove_tree(f"{FOLDER}/{name}")


@functools.cache
def _code_version() -> str:
    """A hash of this package's code and networks: an upgrade may cut otherwise under the same version number."""
    files = sorted(path for path in Path(__file__).parents[1].rglob("*") if path.suffix in (".py", ".npz"))
    return hashlib.blake2b(b"".join(path.read_bytes() for path in files), digest_size=16).hexdigest()


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogateescape"), digest_size=16).hexdigest()

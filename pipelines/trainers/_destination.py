"""The folder that an export writes to, on this machine or in an object store."""

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from curation.storage import locks
from curation.storage.attempts import PREFIX, SPARES, TASKS, is_fenced, revoke_runs
from curation.storage.locks import owned
from curation.storage.storage import DESKTOP_FILES, Storage
from pipelines.catalog.dataset import Busy, DatasetError

BYTE_ORDER_MARK = "\ufeff"
_PARTIAL = ".partial-"  # in the folder itself: trainers take every file beside the clips for a clip
_LOCK = ".clipmill.lock"


class Destination:
    """Files by their names relative to the folder. Text is read once, as every request to a store is slow.

    `str()` and `/` give paths for a trainer's configuration. Trainers read local files, so for a URL these are relative
    paths into a downloaded copy of the same name.
    """

    def __init__(self, folder: Path | str) -> None:
        try:
            self.storage = Storage(folder)
        except (ImportError, ValueError) as error:
            raise DatasetError(f"{folder}: cannot export there ({error})") from None
        base = Path(self.storage.base)
        self.path = base.resolve() if self.storage.is_local else Path(base.name)
        self._texts: dict[str, str | None] = {}

    def __str__(self) -> str:
        return str(self.path)

    def __truediv__(self, name: str) -> Path:
        return self.path / name

    def entries(self) -> list[str]:
        """Files and folders at the top, without the leftovers of a killed export."""
        paths = self.storage.fs.ls(self.storage.path(), detail=False) if self.storage.exists() else []
        ignored = (_PARTIAL, _LOCK, PREFIX, locks.NAME, SPARES, *DESKTOP_FILES)
        return sorted(name for name in map(os.path.basename, paths) if name and not name.startswith(ignored))

    def clips(self, folders: Iterable[str]) -> list[str]:
        """The mp4 files in these folders, without the suffix."""
        ls = self.storage.list
        if self.storage.is_local:  # also symbolic links
            return [f"{each}/{path.stem}" for each in folders for path in sorted((self.path / each).glob("[!.]*.mp4"))]
        return [f"{each}/{name[:-4]}" for each in folders for name in ls(each) if name.endswith(".mp4")]

    def text(self, name: str) -> str | None:
        """A text file; None if there is none."""
        if name not in self._texts:
            try:
                self._texts[name] = self.storage.read(name).decode().replace("\r\n", "\n")
            except FileNotFoundError:
                self._texts[name] = None
            except UnicodeDecodeError:
                raise DatasetError(f"{self.storage.url(name)}: not UTF-8; save it in that encoding") from None
        return self._texts[name]

    def captions(self, clips: list[str]) -> dict[str, str]:
        """The caption of each of these clips that has one."""
        texts = self.storage.each(self.text, [f"{clip}.txt" for clip in clips])
        return {clip: text for clip, text in zip(clips, texts, strict=True) if text is not None}

    def is_locked(self) -> bool:
        """Whether an export is writing to the folder, or was killed while it did."""
        return self.storage.exists(_LOCK) or self.storage.exists(locks.NAME)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Create the folder, keep other exports out of it, and delete the leftovers of a killed one.

        Raises Busy if another export is writing to the folder.
        """
        with ExitStack() as held:
            if self.storage.is_local:
                if not self.path.exists():
                    held.callback(_remove_if_empty, self.path)
                self.path.mkdir(parents=True, exist_ok=True)
            try:
                # With `is_current`, a lost lease fails the next write instead of ending the process.
                held.enter_context(owned(self.storage, _LOCK, is_current=lambda: True))
            except BlockingIOError, locks.Held:
                raise Busy(f"another export is writing to {self}: wait for it, or stop it") from None
            for path in self.path.glob(f"{_PARTIAL}*") if self.storage.is_local else ():
                self.storage.remove(path.name)
            revoke_runs(self.storage, TASKS)
            yield

    def put(self, name: str, data: bytes | str) -> None:
        """Write a file atomically."""
        if isinstance(data, str):
            self._texts[name], data = data, data.encode()
        if not self.storage.is_local or is_fenced(self.storage):  # then no temporary file is beside the clips either
            self.storage.write(name, data)
            return
        path = self / name
        partial = self / f"{_PARTIAL}{path.name}"
        try:
            partial.write_bytes(data)
            path.parent.mkdir(exist_ok=True)
            partial.replace(path)
        except OSError:
            with suppress(OSError):
                partial.unlink()
            raise

    def remove(self, name: str) -> None:
        """Delete a file, and its folder if that is then empty."""
        self.storage.remove(name)
        self._texts[name] = None
        if self.storage.is_local:
            _remove_if_empty((self / name).parent)


def _remove_if_empty(folder: Path) -> None:
    with suppress(OSError):
        folder.rmdir()

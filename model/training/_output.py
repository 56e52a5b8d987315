"""The output of a run: a folder of this machine, or a prefix on an object store.

A store can neither rename nor append, and the libraries that write models, videos and logs want a local folder. They
get a temporary one, which is then uploaded. Ranks share nothing but the store.

Reads and writes are tried again after a passing fault, and only the current attempt of the run can write (attempt.py).
"""

import logging
import os
import socket
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import torch.distributed as dist

from curation.fetch.location import local_path
from curation.storage.storage import Storage
from model.data.input_storage import InputStorage
from model.training.output_lock import confirm_current, guarded
from model.training.run_file.config_file import ConfigError

log = logging.getLogger("clipmill.train")


@dataclass(frozen=True)
class StorePath:
    """A file or folder on an object store, with the methods of `Path` that a run needs."""

    url: str

    def __str__(self) -> str:
        return self.url

    def __truediv__(self, name: str) -> StorePath:
        return StorePath(f"{self.url}/{name}")

    @property
    def name(self) -> str:
        return self.url.rpartition("/")[2]

    @property
    def parent(self) -> StorePath:
        return StorePath(self.url.rpartition("/")[0])

    def exists(self) -> bool:
        return is_there(self)

    def mkdir(self, *, parents: bool, exist_ok: bool) -> None:
        """A store has no folders."""

    def read_text(self) -> str:
        return read_file(self).decode()

    def write_text(self, text: str) -> None:
        write_file(self, text.encode())

    def unlink(self) -> None:
        remove_files(self.parent, [self.name])

    def upload(self, folder: Path) -> None:
        """Copy the files of a local folder here, without waiting for a store that is down."""
        storage = Storage(self.url)
        for name in file_sizes(folder):
            confirm_current()
            storage.upload(name, str(folder / name))

    def download(self, folder: Path) -> None:
        """Copy the files from here into a local folder."""
        storage = InputStorage(self.url, is_checked=False)
        for name in file_sizes(self):
            if ".." in name.split("/"):  # a legal key, which would land outside the folder
                continue
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            storage.download(name, str(folder / name))


Folder = Path | StorePath


def output_folder(output: str) -> Folder:
    """What the key `output` names. Raises ConfigError for a URL that fsspec cannot open."""
    if (path := local_path(output)) is not None:
        return Path(path)
    try:
        Storage(output)
    except (ImportError, ValueError) as error:
        raise ConfigError(f"output: {output} cannot be opened: {error}") from error
    return StorePath(output.rstrip("/"))


def is_there(path: Folder) -> bool:
    """Return whether a file or folder exists."""
    return InputStorage(str(path), is_checked=False).exists()


def read_file(path: Folder) -> bytes:
    """Return the content of a file. Raises FileNotFoundError, or another OSError."""
    return InputStorage(str(path), is_checked=False).read("")


def write_file(path: Folder, data: bytes) -> None:
    """Write or replace a file, atomically."""
    guarded(partial(Storage(str(path.parent)).write, path.name, data), f"writing {path}")


def create_file(path: Folder, data: bytes) -> None:
    """Write a file that nobody else has written, not even since this attempt was last known to be the current one."""
    try:
        guarded(partial(Storage(str(path.parent)).create, path.name, data), f"writing {path}")
    except FileExistsError:
        if read_file(path) != data:  # else the store has kept what it reported as failed
            confirm_current()
            raise


def remove_files(folder: Folder, names: Iterable[str]) -> None:
    """Delete files that were listed before this call, so that a late caller does not find its successor's."""
    guarded(partial(Storage(str(folder)).remove_all, list(names)), f"deleting in {folder}")


def remove_empty_folders(folder: Folder) -> None:
    """Delete a local folder and those in it, as far as they have no files."""
    if isinstance(folder, Path):
        for inside, _, _ in os.walk(folder, topdown=False):
            with suppress(OSError):
                os.rmdir(inside)


def file_sizes(folder: Folder) -> dict[str, int]:
    """Bytes of every file below a folder, by its relative name."""
    storage = InputStorage(str(folder), is_checked=False)
    if isinstance(folder, Path):
        return storage.request(partial(_local_sizes, folder))
    storage.fs.invalidate_cache()  # other ranks write there too
    found = storage.request(partial(storage.fs.find, storage.base, detail=True))
    return {
        path.removeprefix(f"{storage.base}/"): int(entry["size"])
        for path, entry in found.items()
        if entry["type"] == "file" and not path.endswith("/")
    }


def _local_sizes(folder: Path) -> dict[str, int]:
    """Unlike a glob, this does not take a folder that cannot be read for an empty one."""
    sizes: dict[str, int] = {}
    with suppress(FileNotFoundError, NotADirectoryError):
        for path in folder.iterdir():
            if path.is_dir():
                sizes |= {f"{path.name}/{name}": size for name, size in _local_sizes(path).items()}
            else:
                with suppress(FileNotFoundError):  # a running attempt has deleted it
                    sizes[path.name] = path.stat().st_size
    return sizes


@contextmanager
def log_folder(folder: Folder, *appended: str) -> Iterator[Path]:
    """A local folder whose files are in `folder` after the block. `appended`: text files that are fetched first."""
    if isinstance(folder, Path):
        with suppress(OSError):  # on a full disk, whoever writes there says so and continues
            folder.mkdir(parents=True, exist_ok=True)
        yield folder
        return
    with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
        for name in appended:
            if (folder / name).exists():
                Path(scratch, name).parent.mkdir(exist_ok=True)
                Path(scratch, name).write_bytes(read_file(folder / name))
        try:
            yield Path(scratch)
        finally:
            upload_logs(Path(scratch), folder)


def upload_logs(local: Path, folder: Folder) -> bool:
    """Bring a `log_folder` up to date, and return whether it was uploaded. Logs are no reason to stop training."""
    if not isinstance(folder, StorePath):
        return False
    try:
        folder.upload(local)
    except OSError as error:
        log.warning("%s: logs or samples could not be uploaded: %s", folder, error)
        return False
    return True


@contextmanager
def local_copy(folder: Folder) -> Iterator[Path]:
    """Provide the files of a folder on this machine while the block runs."""
    if isinstance(folder, Path):
        yield folder
        return
    log.info("downloading %s", folder)
    with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
        folder.download(Path(scratch))
        yield Path(scratch)


@contextmanager
def node_copy(folder: Folder, group: Any) -> Iterator[Path]:
    """Like `local_copy`, but one rank of each node downloads for all. The ranks of the gloo group enter together."""
    if isinstance(folder, Path):
        yield folder
        return
    hosts: list[Any] = [None] * group.size()
    dist.all_gather_object(hosts, socket.gethostname(), group=group)
    downloader = hosts.index(socket.gethostname())
    with ExitStack() as copies:
        own = copies.enter_context(local_copy(folder)) if group.rank() == downloader else None
        paths: list[Any] = [None] * group.size()
        dist.all_gather_object(paths, own, group=group)
        is_visible = paths[downloader].is_dir()  # containers may share a host name and nothing else
        yield paths[downloader] if is_visible else copies.enter_context(local_copy(folder))
        dist.barrier(group)

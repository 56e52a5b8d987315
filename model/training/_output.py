"""The output of a run: a folder of this machine, or a prefix on an object store.

A store can neither rename nor append, and the libraries that write models, videos and logs want a local folder. They
get a temporary one, which is then uploaded. Ranks share nothing but the store.
"""

from __future__ import annotations

import logging
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from curation.dataset.storage import Storage
from curation.fetch.location import local_path
from model.tasks.video_model import VideoModel
from model.training.run_file.config_file import ConfigError

log = logging.getLogger("clipmill.train")


@dataclass(frozen=True)
class StorePath:
    """A file or folder on an object store, with the methods of `Path` that a run needs. All raise OSError only."""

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
        return Storage(self.url).exists()

    def mkdir(self, *, parents: bool, exist_ok: bool) -> None:
        """A store has no folders."""

    def read_text(self) -> str:
        return Storage(self.url).read("").decode()

    def write_text(self, text: str) -> None:
        Storage(self.url).write("", text.encode())

    def unlink(self) -> None:
        Storage(self.url).remove("")

    def remove_tree(self) -> None:
        storage = Storage(self.url)
        storage.each(storage.remove, file_sizes(self))

    def upload(self, folder: Path) -> None:
        """Copy the files of a local folder here."""
        storage = Storage(self.url)
        for name in file_sizes(folder):
            with storage._faults(name):
                storage._upload(str(folder / name), storage.path(name))

    def download(self, folder: Path) -> None:
        """Copy the files from here into a local folder."""
        storage = Storage(self.url)
        for name in file_sizes(self):
            if ".." in name.split("/"):  # a legal key, which would land outside the folder
                continue
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            with storage._faults(name):
                storage.fs.get_file(storage.path(name), str(folder / name))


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


def file_sizes(folder: Folder) -> dict[str, int]:
    """Bytes of every file below a folder, by its relative name."""
    if isinstance(folder, Path):
        return {str(path.relative_to(folder)): path.stat().st_size for path in folder.rglob("*") if path.is_file()}
    storage = Storage(folder.url)
    storage.fs.invalidate_cache()  # other ranks write there too
    with storage._faults(""):
        found = storage.fs.find(storage.base, detail=True)
    return {
        path.removeprefix(f"{storage.base}/"): int(entry["size"])
        for path, entry in found.items()
        if entry["type"] == "file" and not path.endswith("/")
    }


@contextmanager
def log_folder(folder: Folder, *appended: str) -> Iterator[Path]:
    """A local folder whose files are in `folder` after the block. `appended`: text files that are fetched first."""
    if isinstance(folder, Path):
        folder.mkdir(parents=True, exist_ok=True)
        yield folder
        return
    with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
        for name in appended:
            if (folder / name).exists():
                Path(scratch, name).write_text((folder / name).read_text())
        try:
            yield Path(scratch)
        finally:
            upload_logs(Path(scratch), folder)


def upload_logs(local: Path, folder: Folder) -> None:
    """Bring a `log_folder` up to date. Logs and validation videos are no reason to stop training."""
    if isinstance(folder, StorePath):
        try:
            folder.upload(local)
        except OSError as error:
            log.warning("%s: logs or samples could not be uploaded: %s", folder, error)


def load_result(folder: Folder) -> VideoModel:
    """The model that a stage left."""
    if isinstance(folder, Path):
        return VideoModel.load(folder)
    log.info("downloading %s", folder)
    with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
        folder.download(Path(scratch))
        return VideoModel.load(scratch)

"""Put a finished local folder in its place, on a disk, a mounted bucket or a store, without renaming a folder."""

import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from curation.dataset.storage import Storage
from model.data.faults import retry
from model.training._output import Folder, file_sizes, remove_empty_folders, remove_files
from model.training.output_lock import confirm_current


@contextmanager
def scratch_for(destination: Folder) -> Iterator[Path]:
    """Provide an empty folder: beside `destination` if files can be hard-linked from there, and else in TMPDIR."""
    if not isinstance(destination, Path) or not _has_hard_links(destination.parent):
        with tempfile.TemporaryDirectory(prefix="clipmill-") as scratch:
            yield Path(scratch)
        return
    leftovers = list(destination.parent.glob(f".{destination.name}.partial*"))
    confirm_current()
    for leftover in leftovers:
        shutil.rmtree(leftover, ignore_errors=True)
    beside = destination.with_name(f".{destination.name}.partial-{secrets.token_hex(4)}")
    beside.mkdir()
    try:
        yield beside
    finally:
        shutil.rmtree(beside, ignore_errors=True)


def _has_hard_links(folder: Path) -> bool:
    """A mounted bucket has none, and may not take the renames and random writes by which weights are saved."""
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(prefix=".tmp-", dir=folder) as probe:
        try:
            os.link(probe.name, f"{probe.name}.link")
        except OSError:
            return False
        os.unlink(f"{probe.name}.link")
    return True


def publish(source: Path, destination: Folder, *, last: str) -> None:
    """Replace the files in `destination` by those in `source`.

    Args:
        last: a file without which the folder cannot be loaded. It is removed first and written last.
    """
    storage = Storage(str(destination))

    def replace_all() -> None:
        for name in sorted(file_sizes(destination), key=lambda name: name != last):
            remove_files(destination, [name])
        remove_empty_folders(destination)
        for name in sorted(file_sizes(source), key=lambda name: name == last):
            confirm_current()
            try:
                storage.create_from(name, source / name)  # never over a file of a later attempt
            except FileExistsError as error:
                raise OSError(f"{storage.url(name)} was written by a late request") from error

    retry(replace_all, f"writing {destination}")

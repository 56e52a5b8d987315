"""The files around a video, whether they are on a disk, in an object store or in an archive."""

import os
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Protocol

from curation.fetch.input_policy import Forbidden
from curation.fetch.location import file_system, local_path
from pipelines.inputs.found import Reading

FILE_BYTES = 256 << 20  # what is read here is held in memory; a list that is an input is streamed


class Tree(Protocol):
    def names(self, folder: str) -> Collection[str]:
        """The files and folders in a folder; none if it cannot be read."""

    def read(self, path: str) -> bytes:
        """Raises ValueError with the reason."""


def names_in(folder: str) -> Collection[str]:
    try:
        fs, path = file_system(f"{folder}/")
        return {name.rpartition("/")[2] for name in fs.ls(path, detail=False)}
    except Exception:  # not every server lists its folders
        return ()


def in_any_case(names: Collection[str]) -> dict[str, str]:
    """Return each name by itself, and by its lower case unless that is another one."""
    return {name.lower(): name for name in sorted(names)} | {name: name for name in names}


class Stored:
    """Local paths and URLs, as far as the input policy allows them."""

    def __init__(self, reading: Reading) -> None:
        self._reading = reading

    def names(self, folder: str) -> Collection[str]:
        try:
            self._reading.check(f"{folder}/")
            return names_in(folder) if local_path(folder) is None else os.listdir(folder or "/")
        except OSError, ValueError, Forbidden:
            return ()

    def read(self, path: str) -> bytes:
        try:
            self._reading.check(path)
            if local_path(path) is not None and not os.path.isfile(path):  # to open a pipe would wait for a writer
                raise OSError("it is not a file")
            fs, inside = file_system(path)
            with fs.open(inside, "rb") as file:
                data: bytes = file.read(FILE_BYTES + 1)
        except Forbidden:
            raise ValueError("it is not below the inputs that are allowed here") from None
        except Exception as error:  # HTTP and object stores have their own kinds
            raise ValueError(f"it cannot be read ({error})") from None
        if len(data) > FILE_BYTES:
            raise ValueError(f"it is larger than the limit of {FILE_BYTES >> 20} MiB; name it as an input")
        return data


class InArchive:
    """The members of an archive that were read while it was listed, as paths below the archive's own."""

    def __init__(self, archive: str, members: Mapping[str, bytes | str]) -> None:
        """`members`: by name, the content or why it could not be read."""
        self._archive = archive
        self._files = {self.path(name): data for name, data in members.items()}

    def path(self, member: str) -> str:
        return f"{self._archive}/{member.lstrip('/').removeprefix('./')}"

    def names(self, folder: str) -> Collection[str]:
        return self._folders.get(folder, ())

    def read(self, path: str) -> bytes:
        data = self._files.get(path, "it is not in the archive")
        if isinstance(data, str):
            raise ValueError(data)
        return data

    @cached_property
    def _folders(self) -> dict[str, set[str]]:
        folders: dict[str, set[str]] = {}
        for path in self._files:
            while len(path) > len(self._archive):
                path, _, name = path.rpartition("/")
                folders.setdefault(path, set()).add(name)
        return folders

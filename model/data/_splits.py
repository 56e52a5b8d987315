"""Find the splits that `clipmill export` writes: shards/NAME/train and shards/NAME/validation."""

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from model.data.held import list_held
from model.data.input_storage import InputStorage
from model.data.shards import listing


def held_out_folders(shards: Iterable[str]) -> list[str]:
    """The validation folders of these exports, or beside these train folders, that hold shards. Raises ShardError."""
    found = []
    for url in shards:
        export = re.sub(r"(/train/[^/]*\.tar|/\*\.tar|/train)?/*$", "", url, count=1)
        folder = f"{export}/validation"
        with listing(url), suppress(FileNotFoundError):
            if list_held(folder) or _has_tars(InputStorage(folder)):
                found.append(f"{folder}/*.tar")
    return found


def _has_tars(folder: InputStorage) -> bool:
    if folder.is_local and folder.exists():  # a glob takes a folder that cannot be read for an empty one
        return any(name.endswith(".tar") for name in folder.names(""))
    return bool(folder.request(partial(folder.fs.glob, folder.path("*.tar"))))

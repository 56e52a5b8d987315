"""The datasets that shards were exported from, and the clips that `clipmill remove` has taken out of them."""

import json
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from curation.dataset.copies import LATENTS_NOTE, Kind, note_copy
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from model.data.input_storage import InputStorage
from model.data.shards import DataError, folder_of

_EXPORT = re.compile(r"(.+)/(?:shards|versions/[^/]+)/[^/]+(/train|/validation)?")


def latents_note(folder: str) -> dict[str, Any]:
    """What `precompute` noted in a folder of latents; empty for any other folder. Raises DataError."""
    storage = InputStorage(folder)
    try:
        return parse_record(dict, storage.read(LATENTS_NOTE), storage.url(LATENTS_NOTE))
    except FileNotFoundError:
        return {}
    except DamagedRecord as error:
        raise DataError(f"{error}; delete it and precompute again") from error


def datasets_of(urls: Iterable[str]) -> list[str]:
    """The datasets that hold these shards, or the shards that these latents were made from."""
    found = set[str]()
    for folder in set(map(folder_of, urls)):
        dataset = dataset_in_path(folder)
        if dataset and InputStorage(dataset).exists("decisions"):
            found.add(dataset)
        else:
            found.update(latents_note(folder).get("datasets", ()))
    return sorted(found)


def note_in_datasets(urls: Iterable[str], place: str, kind: Kind) -> list[str]:
    """Tell the datasets of these shards about a file or folder with copies of their clips, for `clipmill remove`.

    Returns those datasets.
    """
    noted = []
    with suppress(PermissionError):  # a user may be allowed to read only the shards
        for dataset in datasets_of(urls):
            if InputStorage(dataset).exists("decisions"):  # a note of latents can name any folder
                note_copy(Storage(dataset), place, kind)
                noted.append(dataset)
    return noted


def dataset_in_path(folder: str) -> str | None:
    """Return the dataset that the path of an export's folder names, without reading anything."""
    export = _EXPORT.fullmatch(folder)
    return export[1] if export else None


def datasets_behind(folder: str) -> set[str]:
    """`datasets_of` one folder, also where only the dataset's `shards/` were copied."""
    dataset = dataset_in_path(folder)
    return {dataset} if dataset else set(latents_note(folder).get("datasets", ()))


def removed_clips(urls: Iterable[str]) -> set[str]:
    """The clip ids of the videos that were removed from the datasets of these shards."""
    found = set[str]()
    for dataset in datasets_of(urls):
        with suppress(FileNotFoundError, ValueError):  # a damaged list explains no loss, which is then refused
            for line in filter(bytes.strip, InputStorage(dataset).read("removed.jsonl").splitlines()):
                found.update(json.loads(line).get("clip_ids", ()))
    return found

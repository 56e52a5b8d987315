"""`uploads/` in a dataset: the videos that were sent to the service. They are the only inputs inside an output."""

import os
from collections.abc import Collection, Iterable

from curation.fetch.identity import source_id
from curation.fetch.location import local_path
from curation.fetch.store_urls import spellings
from curation.storage.storage import Storage
from pipelines.inputs._sidecars import SUFFIXES
from pipelines.inputs._upload_tables import TABLE_SUFFIXES
from pipelines.inputs.upload_captions import FOLDER, UploadedCaptions

CAPTION_SUFFIXES = (*SUFFIXES, *TABLE_SUFFIXES)
"""Of the sidecars and tables that a job reads beside its videos."""


def delete_uploads(storage: Storage, uris: Iterable[str]) -> None:
    """Delete those of these videos that were uploaded to this dataset, with the captions that only they read."""
    if names := {name for uri in uris if (name := upload_name(storage, uri))}:
        UploadedCaptions(storage).delete(names)
        storage.remove_all([f"{FOLDER}/{name}" for name in sorted(names)])


def uploads_with_content(storage: Storage, identities: Collection[str]) -> set[str]:
    """Return the uploads that are one of these videos. Only those whose size a `file_keys` among them has are read."""
    found = set[str]()
    if not storage.exists(FOLDER):
        return found
    sizes = {each.partition("/")[0] for each in identities if "/" in each}
    storage.fs.invalidate_cache()
    for path, entry in storage.fs.find(storage.path(FOLDER), detail=True).items():
        name = path.removeprefix(f"{storage.path(FOLDER)}/")
        if str(entry["size"]) in sizes and upload_name(storage, storage.url(f"{FOLDER}/{name}")) == name:
            with storage.fs.open(path, "rb") as file:
                if source_id(file, entry["size"]) in identities:
                    found.add(name)
    return found


def upload_name(storage: Storage, uri: str) -> str | None:
    """Return the path below `FOLDER`; None for a video that lies elsewhere."""
    if not storage.is_local:
        folders = spellings(f"{storage.url(FOLDER)}/")
    elif (path := local_path(uri)) is not None:
        # A link in place of the folder leads to files that are not the dataset's, so that one is not followed.
        uri, folders = os.path.realpath(path), {f"{os.path.realpath(storage.path())}/{FOLDER}/"}
    else:
        return None
    return next((uri.removeprefix(folder) for folder in folders if uri.startswith(folder)), None)

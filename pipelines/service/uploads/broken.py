"""Uploads that their job could not read, or only in part. A good copy replaces one, and one without clips can go."""

from collections.abc import Iterable
from typing import Any

import pyarrow as pa

from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.transaction import transaction
from pipelines.inputs.upload_captions import FOLDER
from pipelines.inputs.uploads import delete_uploads
from pipelines.service.jobs.store import JobError
from pipelines.service.jobs.tally import BROKEN
from pipelines.store.commit import compact_sources


def broken_uploads(storage: Storage, names: Iterable[str]) -> dict[str, dict[str, Any]]:
    """Return the rows of `sources/` of those of these stored uploads that are broken, by name."""
    by_uri = {storage.url(f"{FOLDER}/{name}"): name for name in names}
    rows = Dataset(storage.root).sources(list(by_uri)).to_pylist() if by_uri else []
    found = {by_uri[row["source_uri"]]: row for row in rows if row["reason"] in BROKEN}
    # Another size: a good copy has come since, and waits for the job.
    return {name: row for name, row in found.items() if row["size_bytes"] == storage.size(f"{FOLDER}/{name}")}


def delete_broken(storage: Storage, names: Iterable[str]) -> None:
    """Delete those of these uploads that are broken and gave no clip. Their names stay free. Raises JobError."""
    dataset = Dataset(storage.root)
    try:
        with transaction(dataset, tables=True):
            uris = [row["source_uri"] for row in broken_uploads(storage, names).values() if row["status"] == "failed"]
            delete_uploads(storage, uris)
            compact_sources(dataset, without=pa.array(uris, pa.string()))
    except DatasetError as error:
        raise JobError(409, str(error)) from None

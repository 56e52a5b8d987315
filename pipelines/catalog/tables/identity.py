"""`dataset.json`: a dataset's own id, which stays when its folder is renamed or moved."""

import json
import uuid

from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.tables.locks import exclusive

_FILE = "dataset.json"


def dataset_id(dataset: Dataset) -> str:
    """Return the id, which is made when it is first needed. A read-only dataset without one goes by its place.

    Raises:
        DatasetError: the file is damaged.
    """
    storage = dataset.storage
    if not storage.exists(_FILE):
        try:
            with exclusive(storage):
                if not storage.exists(_FILE):
                    storage.write(_FILE, (json.dumps({"id": uuid.uuid4().hex}) + "\n").encode())
        except OSError:
            return storage.url()
    try:
        return str(json.loads(storage.read(_FILE))["id"])
    except (ValueError, KeyError, TypeError):
        raise DatasetError(f"{storage.url(_FILE)} is damaged; restore it, or delete it to get a new id") from None

"""`dataset.json`: a dataset's own id, which stays when its folder is renamed or moved. A copy has it too."""

import json
import uuid

from curation.stored_records import parse_record
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.tables.locks import exclusive

ID_FILE = "dataset.json"


def dataset_id(dataset: Dataset) -> str:
    """Return the id, which is made when it is first needed. A read-only dataset without one goes by its place.

    Raises:
        DatasetError: the file is damaged.
    """
    storage = dataset.storage
    if not storage.exists(ID_FILE):
        try:
            with exclusive(storage):
                if not storage.exists(ID_FILE):
                    storage.write(ID_FILE, (json.dumps({"id": uuid.uuid4().hex}) + "\n").encode())
        except OSError:
            return storage.url()
    try:
        return str(parse_record(dict, storage.read(ID_FILE), storage.url(ID_FILE))["id"])
    except ValueError, KeyError, TypeError:
        raise DatasetError(f"{storage.url(ID_FILE)} is damaged; restore it, or delete it to get a new id") from None

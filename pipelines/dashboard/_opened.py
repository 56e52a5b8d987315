"""The dataset that a request names, and its faults as HTTP errors."""

from collections.abc import Iterator
from contextlib import contextmanager

from fastapi import HTTPException

from curation.dataset.column_reader import SchemaError
from curation.decisions.rules import RulesError
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.registry import Registry

FAULTS = (DatasetError, RulesError, SchemaError, OSError)


@contextmanager
def opened_dataset(registry: Registry, name: str) -> Iterator[OpenDataset]:
    """Yield it pinned, so that no other request changes its snapshot."""
    data = registry.get(name)
    if data is None:
        raise HTTPException(404, f"there is no dataset called {name} here")
    try:
        yield data.pinned()
    except FAULTS as error:
        raise HTTPException(400, without_secrets(str(error))) from None

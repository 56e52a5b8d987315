"""Write a set of clips. The core reads it: see `pipelines.catalog.decisions.sets`."""

import re
from collections.abc import Sequence

import pyarrow as pa

from curation.dataset.schema import FOUND
from curation.dataset.segment import parquet_bytes
from curation.decisions.rules import DECISION_NAME, Rule, Rules, RulesError
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.decisions.sets import SET
from pipelines.catalog.transaction import transaction
from pipelines.choices.footage import rule
from pipelines.choices.footage.record import discard


def write_set(dataset: Dataset, name: str, clip_ids: Sequence[str], likeness: Sequence[float]) -> None:
    """Write a set of clips, in the place of one of the same name. Raises RulesError for what is no name."""
    if not re.fullmatch(DECISION_NAME, name):
        raise RulesError(f"{name!r} cannot name a set of clips: use letters, digits, and - _ . after the first letter")
    with transaction(dataset):
        discard(dataset, rule.SET + name)
        dataset.storage.write(f"sets/{name}.parquet", parquet_bytes(pa.table([clip_ids, likeness], SET)))


def save_set(dataset: Dataset, name: str, clip_ids: Sequence[str], likeness: Sequence[float]) -> Rules:
    """Write a set that is to become the decision of the same name. Returns that one's rules. Raises DatasetError."""
    write_set(dataset, check_name(name), clip_ids, likeness)
    return Rules((Rule(FOUND.name, labels=(name,)),))

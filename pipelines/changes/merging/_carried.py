"""`.carried.parquet`: digests of the rules that the parts had at the last merge."""

import hashlib
import json
from collections.abc import Mapping

import pyarrow as pa

from curation.dataset.segment import parquet_bytes
from pipelines.catalog.dataset import Dataset

_FILE = ".carried.parquet"


def digest(value: object) -> bytes:
    return hashlib.blake2b(json.dumps(value).encode(), digest_size=16).digest()


def write_carried(merged: Dataset, values: Mapping[tuple[str, str], str]) -> None:
    """Replace the file by the digests of these values, which are given by kind and name."""
    keys = sorted(values)
    digests = {"key": [digest((*key, "")) for key in keys], "value": [digest(values[key]) for key in keys]}
    merged.storage.write(_FILE, parquet_bytes(pa.table(digests, pa.schema(dict.fromkeys(digests, pa.binary())))))


class Carried:
    """The file as it is now."""

    def __init__(self, merged: Dataset) -> None:
        try:
            table = merged.read_table(_FILE)
            self.digests = dict(zip(table["key"].to_pylist(), table["value"].to_pylist(), strict=True))
        except FileNotFoundError:
            self.digests = {}

    def digest_of(self, kind: str, name: str, of: str = "") -> bytes | None:
        return self.digests.get(digest((kind, name, of)))

"""The summary of a folder of many shards, from which the trainer starts (`curation.dataset.shard_summary`)."""

from collections.abc import Sequence
from typing import Any

import pyarrow.parquet as pq

from curation.dataset import shard_summary
from curation.dataset.arrow_memory import arrow_file
from curation.dataset.storage import Storage
from pipelines.catalog.tables.tasks import over_parts

_READ = (*shard_summary.FACTS.names, "clip_id", "mp4_size", "txt_size", "motion_coarse")


def write_summary(storage: Storage, folder: str, shards: Sequence[dict[str, Any]]) -> None:
    """Of these entries of index.json, if they are many. Raises KeyError for the indexes of an early release."""
    if len(shards) < shard_summary.FROM_SHARDS:
        return
    size = shard_summary.BLOCK_SHARDS
    batches = [shards[start : start + size] for start in range(0, len(shards), size)]
    blocks = over_parts(_block, batches, storage.uri, folder, step="summarizing shards")
    shard_summary.write_summary(storage, f"{folder}/{shard_summary.NAME}", blocks)


def _block(shards: Sequence[dict[str, Any]], root: str, folder: str) -> shard_summary.Block:
    storage = Storage(root)
    indexes = storage.each(storage.read, [f"{folder}/{each['index']}" for each in shards])
    tables = (pq.ParquetFile(arrow_file(each)).read(_READ, use_threads=False) for each in indexes)
    facts = list(map(shard_summary.facts_of_export, tables))
    return shard_summary.summarize([each["url"] for each in shards], [each["filesize"] for each in shards], facts)

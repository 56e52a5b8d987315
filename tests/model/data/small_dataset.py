"""Shards as the trainer reads them: four frames of 32 pixels a side."""

from pathlib import Path

import numpy as np

from model.data.buckets import Bucket
from model.data.dataset import ClipDataset, Source
from model.data.order import BatchPlan, EpochOrder, Streams
from model.data.table import SampleTable


def small_dataset(shards: Path, seed: int = 0, batch: int = 4, **options: object) -> ClipDataset:
    table = SampleTable.open([str(shards)])
    streams = Streams(seed, "test")
    order = order_over(np.arange(len(table)), shard_of_samples(table), streams, window_shards=2)
    plan = BatchPlan([order], batch, streams)
    settings = {"rates_fps": (3.0, 30.0), "random_crop": True, "caption_weights": {"spatial": 0.5, "temporal": 0.5}}
    return ClipDataset([Source(Bucket(4, 32, 32), table)], plan, streams, **settings | options)  # type: ignore[arg-type]


def shard_of_samples(table: SampleTable) -> np.ndarray:
    return np.repeat(np.arange(len(table.urls)), np.diff(table.starts))


def order_over(samples: np.ndarray, shards: np.ndarray, streams: Streams, **options) -> EpochOrder:
    """The order of samples that are all known: their numbers, and the shard of each, non-decreasing."""

    def members(chosen):
        return np.concatenate([samples[slice(*np.searchsorted(shards, [each, each + 1]))] for each in chosen])

    return EpochOrder(np.bincount(shards), members, streams, **options)

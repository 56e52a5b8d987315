"""Shards as the trainer reads them: four frames of 32 pixels a side."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from model.data.buckets import Bucket
from model.data.dataset import ClipDataset, Source
from model.data.order import BatchPlan, EpochOrder
from model.data.randomness import Streams
from model.data.table import SampleTable


def small_dataset(shards: Path, seed: int = 0, batch: int = 4, **options: object) -> ClipDataset:
    table = SampleTable.open([str(shards)])
    streams = Streams(seed, "test")
    order = EpochOrder.over(np.arange(len(table)), table.shard, streams, window_shards=2)
    plan = BatchPlan([order], batch, streams)
    settings = {"rates_fps": (3.0, 30.0), "random_crop": True, "caption_weights": {"spatial": 0.5, "temporal": 0.5}}
    return ClipDataset([Source(Bucket(4, 32, 32), table)], plan, streams, **settings | options)  # type: ignore[arg-type]

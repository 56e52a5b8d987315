"""The samples of one stage: selected, sorted into shapes, ordered."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from functools import partial

from model.conditioning.motion import DEFAULT, MotionBuckets
from model.data.buckets import Bucket, sizes
from model.data.captions import advice
from model.data.dataset import ClipDataset, Source
from model.data.order import BatchPlan, EpochOrder
from model.data.randomness import Streams
from model.data.selection import Selection, Wanted, select
from model.data.table import SampleTable
from model.training.config import DataConfig, StageConfig

log = logging.getLogger("clipmill.train")


@dataclass
class StageData:
    """What a stage reads."""

    dataset: ClipDataset
    table: SampleTable
    streams: Streams
    selection: Selection  # of `table`
    pictures: SampleTable  # where the single images of joint training come from; may be `table`
    fingerprint: str
    summary: str
    advice: str = ""  # about captions that it leaves out

    def fingerprint_like(self, stored: str | None) -> str:
        """The fingerprint to compare a stored one with, see `SampleTable.fingerprint`."""
        return self.fingerprint if stored == self.fingerprint else _fingerprint(self.table, self.pictures, stored)


def stage_data(data: DataConfig, stage: StageConfig, *, seed: int, size_multiple: int) -> StageData:
    """Open the shards and lay out the stage's batches.

    Args:
        size_multiple: height and width in pixels must be multiples of this.

    Raises:
        DataError: a shard cannot be used, or no sample suits the stage.
        ValueError: an impossible size.
    """
    streams = Streams(seed, stage.name)
    table, pictures = _tables(data, stage)
    choices = sizes(stage.height, stage.width, size_multiple, by_aspect=stage.aspect_buckets)
    wanted = wanted_of(stage)
    selection = select(table, wanted, sizes=choices)
    groups = _buckets(selection, stage.frames)
    weights = [float(each.counts[:, size].sum()) for each, size, _ in groups]
    summary = str(selection)
    if stage.frames > 1 and stage.image_share:
        images = select(pictures, wanted, image=True, sizes=choices)
        extra = _buckets(images, 1)
        share = stage.image_share / (1 - stage.image_share) * sum(weights)
        weights += [share * int(images.counts[:, size].sum()) / len(images) for _, size, _ in extra]
        groups += extra
        summary += f" and {images} as images"
    window = data.window_shards
    orders = [
        EpochOrder(each.counts[:, size], partial(each.members, size=size), streams, window_shards=window, stream=i)
        for i, (each, size, _) in enumerate(groups)
    ]
    dataset = ClipDataset(
        [Source(bucket, each.table) for each, _, bucket in groups],
        BatchPlan(orders, stage.global_batch, streams, weights),
        streams,
        rates_fps=stage.fps,
        random_crop=stage.crop == "random",
        caption_weights=stage.caption_weights,
        replace_bad=data.bad_sample == "replace",
        whole_clips=wanted.whole,
    )
    if len(groups) > 1:
        shapes = (f"{source.bucket} ({len(order)})" for source, order in zip(dataset.sources, orders, strict=True))
        summary += " in shapes " + ", ".join(shapes)
    told = advice(table, stage.caption_weights) if wanted.caption else ""
    return StageData(dataset, table, streams, selection, pictures, _fingerprint(table, pictures), summary, told)


def _buckets(selection: Selection, frames: int) -> list[tuple[Selection, int, Bucket]]:
    """The buckets that have samples, each with the number of its size."""
    return [
        (selection, size, Bucket(frames, height, width, image=frames == 1))
        for size, (height, width) in enumerate(selection.sizes)
        if selection.counts[:, size].any()
    ]


def wanted_of(stage: StageConfig) -> Wanted:
    """What a stage needs of a clip."""
    orbit = stage.task == "orbit"
    return Wanted(
        frames=stage.frames,
        rates_fps=stage.fps,
        camera=stage.camera,
        caption=stage.task == "text_to_video",
        motion=not orbit,
        elevation=orbit,
        whole=orbit,
    )


def motion_map(data: StageData, known: MotionBuckets | None) -> MotionBuckets:
    """The map of the model that is started from, else one fitted to the shards (the default one where all scores are
    equal). It is stored with the model, so that a bucket means when sampling what it meant here."""
    if known is not None:
        return known
    try:
        return MotionBuckets.of_quantiles(*data.table.motion_quantiles())
    except ValueError:
        return DEFAULT


def data_fingerprint(data: DataConfig, stage: StageConfig, like: str | None = None) -> str:
    """The same as `StageData.fingerprint_like`. Raises DataError."""
    return _fingerprint(*_tables(data, stage), like)


def _tables(data: DataConfig, stage: StageConfig) -> tuple[SampleTable, SampleTable]:
    """The clips, and where the single images of joint training come from (the same, if from nowhere else)."""
    table = SampleTable.open(data.shards)
    if data.only:
        table = table.only(data.only)
    apart = stage.frames > 1 and stage.image_share and data.images
    return table, SampleTable.open(data.images) if apart else table


def _fingerprint(table: SampleTable, pictures: SampleTable, like: str | None = None) -> str:
    stored = (like or "").partition(" and ")
    return table.fingerprint(stored[0]) + ("" if pictures is table else f" and {pictures.fingerprint(stored[2])}")

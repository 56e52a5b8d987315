"""The samples of one stage: selected, sorted into shapes, ordered."""

import itertools
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, NamedTuple

import numpy as np

from curation.plural import agreeing, plural
from model.data._splits import held_out_folders
from model.data.buckets import Bucket, sizes
from model.data.dataset import ClipDataset, Source
from model.data.order import BatchPlan, EpochOrder, MixedOrder, Streams
from model.data.overlap import second_copies, stale_latents
from model.data.photos import is_photo_folder, photo_notes
from model.data.sample import UNSCORED_BUCKET
from model.data.selection import ONE_FRAME, Selection, Wanted, advice, select
from model.data.shards import DataError, find_shards, folder_of
from model.data.table import SampleTable
from model.training.migrations import ACCURATE_COLORS, RESAMPLES
from model.training.run_file.config import DataConfig, StageConfig, TrainConfig, data_of
from model.training.stage_data.stage_shards import OpenSet, StageShards

_MIX_CYCLE = 100  # steps in which every shape gets its turns, so that the weights of a mix are met to a percent
_STALE = "have stale latents"


class Usage(NamedTuple):
    """What a set has given: its fraction of all samples, and how often each of its clips."""

    name: str
    fraction: float
    epochs: float


class _Chosen(NamedTuple):
    """The usable samples of a set. `first`: the number of its first sample among those of all sets."""

    source: OpenSet
    selection: Selection
    first: int


class _Shape(NamedTuple):
    """The samples of one bucket: from which sets they come, and the weight of each."""

    source: Source
    size: int  # its number among the selections' buckets
    parts: list[_Chosen]
    weights: list[float]


@dataclass
class StageData:
    """What a stage reads."""

    dataset: ClipDataset
    table: SampleTable  # of all sets
    streams: Streams
    selection: Selection  # of the first set
    pictures: SampleTable  # where the single images of joint training come from; may be `table`
    fingerprint: str
    summary: str
    advice: str  # about captions that it leaves out
    shards: StageShards
    selections: list[Selection]  # of each set
    shapes: list[_Shape]
    warnings: list[str]
    held_out: Selection | None  # the held-out clips that suit the stage
    config: DataConfig | None = None  # the stage's, with the versions that it reads
    needs_motion: bool = True

    @property
    def buckets(self) -> list[Bucket]:
        """The shapes of its batches: those that have samples."""
        return [shape.source.bucket for shape in self.shapes]

    @cached_property
    def settings(self) -> dict[str, Any]:
        """What a checkpoint records of the data."""
        settings = self.shards.settings()
        if self.dataset.accurate_colors:
            settings[ACCURATE_COLORS] = True
        if self.dataset.resample:
            settings[RESAMPLES] = True
        return settings

    def usage(self, steps: int) -> list[Usage]:
        """What each set has given after so many steps."""
        plan, taken, clips = self.dataset.plan, Counter[int](), dict[int, int]()
        for shape, order, batches in zip(self.shapes, plan.orders, plan.batches_before(steps), strict=True):
            samples = batches * plan.global_batch
            counts = order.taken(samples) if isinstance(order, MixedOrder) else [samples]
            for part, count in zip(shape.parts, counts, strict=True):
                taken[id(part.source)] += count
                clips.setdefault(id(part.source), len(part.selection))
        total = max(1, steps * plan.global_batch)
        sets = (each for each in (*self.shards.sets, self.shards.images) if each is not None)
        return [Usage(each.name, taken[id(each)] / total, taken[id(each)] / clips[id(each)]) for each in sets]

    def usage_lines(self, steps: int) -> list[str]:
        """The same in words."""
        return [f"{name}: {part:.1%} of the samples, {epochs:.1f} epochs" for name, part, epochs in self.usage(steps)]


def stage_data(
    data: DataConfig,
    stage: StageConfig,
    *,
    seed: int,
    size_multiple: int,
    held_out: Sequence[str] = (),
    accurate_colors: bool = True,
    motion: bool = True,
    resample: bool = False,
) -> StageData:
    """Open the shards and lay out the stage's batches.

    Args:
        data: the run's.
        size_multiple: height and width in pixels must be multiples of this.
        held_out: the shards whose videos are not trained on.
        accurate_colors: see `ACCURATE_COLORS`.
        motion, resample: as for `wanted_of`.

    Raises:
        DataError: a shard cannot be used, or no sample suits the stage.
        ValueError: an impossible size.
    """
    data, streams = data_of(data, stage), Streams(seed, stage.name)
    shards = StageShards.open(data, stage, held_out)
    choices = sizes(stage.height, stage.width, size_multiple, by_aspect=stage.aspect_buckets)
    wanted = wanted_of(stage, motion=motion, resample=resample)
    choose = partial(_chosen, wanted=wanted, choices=choices)
    clips = choose(shards.sets)
    shapes = _shapes(clips, shards.table)
    weights = [sum(shape.weights) for shape in shapes]
    summary = _summary(clips)
    pictures = shards.images.table if shards.images else shards.table
    if stage.frames > 1 and stage.image_share:
        images = choose([shards.images] if shards.images else shards.sets, image=True)
        extra = _shapes(images, pictures)
        share = stage.image_share / (1 - stage.image_share) * sum(weights)
        weights += [share * sum(shape.weights) / sum(len(each.selection) for each in images) for shape in extra]
        shapes += extra
        summary += f" and {_summary(images)} as images"
    orders = _orders(shapes, streams, data.window_shards)
    dataset = ClipDataset(
        [shape.source for shape in shapes],
        BatchPlan(orders, stage.global_batch, streams, weights, shortest_cycle=_MIX_CYCLE if len(clips) > 1 else 1),
        streams,
        rates_fps=stage.fps,
        random_crop=stage.crop == "random",
        caption_weights=stage.caption_weights,
        replace_bad=data.bad_sample == "replace",
        whole_clips=wanted.whole,
        near_keyframes=stage.image_frames == "near_keyframes",
        accurate_colors=accurate_colors,
        resample=resample,
        trigger_word=stage.trigger_word,
        trigger_alone=stage.trigger_alone,
    )
    if len(shapes) > 1 or shapes[0].source.bucket.frames != stage.frames:
        sized = (f"{shape.source.bucket} ({len(order)})" for shape, order in zip(shapes, orders, strict=True))
        summary += " in shapes " + ", ".join(sized)
    warnings = _crop_warning(clips, stage) + _latents_warning(clips) + _motion_warning(clips, wanted)
    warnings += _photo_warnings(shards, clips, shapes, stage) + _unused_warnings(shapes)
    reads_captions = stage.task == "text_to_video" and not stage.trigger_alone
    return StageData(
        dataset=dataset,
        table=shards.table,
        streams=streams,
        selection=clips[0].selection,
        pictures=pictures,
        fingerprint=shards.fingerprint(),
        summary=summary,
        advice=advice(shards.table, stage.caption_weights) if reads_captions else "",
        shards=shards,
        selections=[each.selection for each in clips],
        shapes=shapes,
        warnings=warnings,
        held_out=_held_out_clips(data, wanted, choices, held_out),
        config=data,
        needs_motion=motion,
    )


def _chosen(
    sets: list[OpenSet], wanted: Wanted, choices: list[tuple[int, int]], *, image: bool = False
) -> list[_Chosen]:
    selections = [select(each.table, wanted, image=image, sizes=choices) for each in sets]

    def without(samples: Sequence[np.ndarray], reason: str) -> list[Selection]:
        return [selection.without(some, reason) for selection, some in zip(selections, samples, strict=True)]

    selections = without([np.union1d(each.held_out, each.validation_side) for each in sets], "are of held-out videos")
    selections = without(stale_latents(selections), _STALE)
    selections = without(second_copies(selections), "are also in another set or folder")
    firsts = itertools.accumulate((len(each.table) for each in sets), initial=0)
    return list(map(_Chosen, sets, selections, firsts))


def _summary(chosen: list[_Chosen]) -> str:
    return " + ".join(str(each.selection) for each in chosen)


def _shapes(chosen: list[_Chosen], table: SampleTable) -> list[_Shape]:
    """The buckets that have samples. The weights of all add up to the number of samples."""
    samples = sum(len(each.selection) for each in chosen)
    total_weight = sum(each.source.weight for each in chosen)
    shapes = []
    for size, bucket in enumerate(chosen[0].selection.buckets):
        parts = [each for each in chosen if each.selection.counts[:, size].any()]
        per_sample = [each.source.weight / total_weight * (samples / len(each.selection)) for each in parts]
        counts = [int(each.selection.counts[:, size].sum()) for each in parts]
        if parts:
            shapes.append(_Shape(Source(bucket, table), size, parts, np.multiply(per_sample, counts).tolist()))
    return shapes


def _orders(shapes: list[_Shape], streams: Streams, window_shards: int) -> list[EpochOrder | MixedOrder]:
    orders: list[EpochOrder | MixedOrder] = []
    stream = itertools.count()
    for shape in shapes:
        of_sets = [
            EpochOrder(
                part.selection.counts[:, shape.size],
                partial(_members, part, shape.size),
                streams,
                window_shards=window_shards,
                stream=next(stream),
            )
            for part in shape.parts
        ]
        orders.append(of_sets[0] if len(of_sets) == 1 else MixedOrder(of_sets, shape.weights))
    return orders


def _members(part: _Chosen, size: int, shards: Sequence[int]) -> np.ndarray:
    return part.first + part.selection.members(shards, size)


def _crop_warning(chosen: list[_Chosen], stage: StageConfig) -> list[str]:
    count = sum(each.selection.cropped.clips for each in chosen)
    if not count:
        return []
    least = min(each.selection.cropped.least_kept for each in chosen)
    way_out = "" if stage.aspect_buckets else "; `aspect_buckets: true` gives them shapes of their own"
    clips, have, are = plural(count, "clip"), agreeing(count, "have"), agreeing(count, "are")
    return [f"{clips} {have} another aspect ratio, and {are} cropped to as little as {least:.0%}{way_out}"]


def _latents_warning(chosen: list[_Chosen]) -> list[str]:
    way_out = "`clipmill train precompute` updates them"
    if stale := sum(each.selection.dropped.get(_STALE, 0) for each in chosen):
        clips = plural(stale, "clip")
        return [f"the latents of {clips} are stale, so the changed clips are trained on instead; {way_out}"]
    return []


def _motion_warning(chosen: list[_Chosen], wanted: Wanted) -> list[str]:
    unscored = [each.source.name for each in chosen if wanted.motion and not each.selection.wanted.motion]
    if not unscored or wanted.frames == 1:
        return []
    return [
        f"no clip of {', '.join(unscored)} has a motion score, so all get the motion bucket {UNSCORED_BUCKET}, and the "
        "model does not learn motion control from them. `clipmill curate` reads such shards, and scores their clips"
    ]


def _photo_warnings(shards: StageShards, chosen: list[_Chosen], shapes: list[_Shape], stage: StageConfig) -> list[str]:
    warnings = []
    for table in [shards.table, *([shards.images.table] if shards.images else [])]:
        for shard, url in enumerate(table.urls):
            if is_photo_folder(url):
                warnings += [f"{url}: {note}" for note in photo_notes(table.index(shard))]
    left_out = sum(each.selection.dropped.get(ONE_FRAME, 0) for each in chosen)
    if left_out and (shards.images or not stage.image_share):
        photos = plural(left_out, "photo is", "photos are")
        warnings.append(f"{photos} left out; `frame_buckets: {[*stage.lengths[1:], 1]}` trains on photos too")
    if stage.task == "image_to_video" and any(shape.source.bucket.image for shape in shapes):
        warnings.append("a photo has no next frame, so photos train without a given image, as text to image")
    return warnings


def _unused_warnings(shapes: list[_Shape]) -> list[str]:
    """Name each folder from which the stage takes no sample. Clips that their latents replace do not count."""
    selections = {id(part.selection): part.selection for shape in shapes for part in shape.parts}.values()
    named, used = set[str](), set[str]()
    for selection in selections:
        folders = list(map(folder_of, selection.table.urls))
        named.update(folders)
        used.update(itertools.compress(folders, selection.counts.sum(axis=1).tolist()))
    if named == used or any(each.table.shards_of_latents() for each in selections):
        return []
    return [f"the run file names {folder}, but this stage takes no sample from it" for folder in sorted(named - used)]


def unused_data(config: TrainConfig) -> list[str]:
    """Return a sentence for each key of `data` whose shards or photos no stage opens."""
    trained, as_images, named_images = set[str](), set[str](), set(config.data.images)
    for stage in config.stages:
        data = data_of(config.data, stage)
        trained.update(pattern for each in data.sets for pattern in each.shards)
        named_images.update(data.images)
        if stage.frames > 1 and stage.image_share:
            as_images.update(data.images)
    notes = []
    if unused := {pattern for each in config.data.sets for pattern in each.shards} - trained - as_images:
        notes.append(f"no stage trains on {', '.join(sorted(unused))} of the run's `data`, as each has data of its own")
    if unused := named_images - trained - as_images:
        notes.append(
            f"no stage trains on {', '.join(sorted(unused))} of `data.images`. Set a stage's `image_share`, or move "
            "them to `data.shards` and set `frame_buckets: [1]`"
        )
    return notes


def _held_out_clips(
    data: DataConfig, wanted: Wanted, choices: list[tuple[int, int]], held_out: Sequence[str]
) -> Selection | None:
    """The stage's `validation`; else the splits of its exports; else whatever else the run holds out."""
    if not held_out:
        return None
    own = data.validation or held_out_folders(pattern for each in data.sets for pattern in each.shards)
    for urls in (set(find_shards(own)).intersection(held_out), () if data.validation else held_out):
        if urls:
            table = SampleTable.of(sorted(urls))
            with suppress(DataError):  # a small split may have no clip for a stage that wants one camera motion
                found = select(table, wanted, sizes=choices)
                return found.without(second_copies([found])[0], "are also in another folder")
    return None


def wanted_of(stage: StageConfig, *, motion: bool = True, resample: bool = False) -> Wanted:
    """What a stage needs of a clip. `motion`: its model is told the motion score. `resample`: `Family.resamples`."""
    orbit = stage.task == "orbit"
    return Wanted(
        frames=stage.frames,
        rates_fps=stage.fps,
        camera=stage.camera,
        caption=stage.task == "text_to_video" and stage.uncaptioned == "skip" and not stage.trigger_alone,
        motion=motion and not orbit,
        elevation=orbit,
        whole=orbit,
        shorter=stage.lengths[1:],
        resample=resample,
    )

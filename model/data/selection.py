"""Which samples of the shards a stage can use, and why the others cannot."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.shard_summary import GROUPS, Block
from model.data.buckets import nearest_size
from model.data.shards import MEDIA, DataError
from model.data.table import SampleTable

_USABLE = 255  # among the numbers of reasons


@dataclass(frozen=True)
class Wanted:
    """What a stage needs of a sample."""

    frames: int
    rates_fps: tuple[float, float]
    camera: tuple[str, ...] = ()
    caption: bool = False
    motion: bool = True
    elevation: bool = False
    whole: bool = False  # frames spread over the whole clip, at any rate


@dataclass(frozen=True)
class Selection:
    """Usable samples, and how many fell out for which reason (the first that applies).

    Attributes:
        counts: usable samples by shard and by the nearest of `sizes`, (shards, sizes).
    """

    table: SampleTable
    wanted: Wanted
    image: bool
    sizes: list[tuple[int, int]]
    counts: np.ndarray
    dropped: dict[str, int]

    def __len__(self) -> int:
        return int(self.counts.sum())

    def __str__(self) -> str:
        lost = ", ".join(f"{n} {reason}" for reason, n in self.dropped.items() if n)
        return f"{len(self)} samples" + (f" ({lost})" if lost else "")

    def __getitem__(self, place: int) -> int:
        """`samples[place]`, from one index."""
        ends = np.cumsum(self.counts.sum(axis=1))
        shard = int(np.searchsorted(ends, place, side="right"))
        return int(self.members([shard])[place - ends[shard]])

    @property
    def samples(self) -> np.ndarray:
        """All of them, (M,) int64. This reads every index."""
        return self.members(range(len(self.counts)))

    def members(self, shards: Sequence[int], size: int | None = None) -> np.ndarray:
        """The usable samples of these shards, in their order; with `size`, those nearest to `sizes[size]`.

        Raises:
            ShardError: a shard is not what was counted.
        """
        _, classes = _classified(self.table.block_of(shards), self.wanted, self.image, self.sizes)
        first = len(self.dropped)
        usable = classes >= first if size is None else classes == first + size
        starts, found, at = self.table.starts, [], 0
        for shard in shards:
            count = starts[shard + 1] - starts[shard]
            found.append(starts[shard] + np.flatnonzero(usable[at : at + count]))
            at += count
            if len(found[-1]) != self.counts[shard, slice(None) if size is None else size].sum():
                raise self.table.changed(shard)
        return np.concatenate(found)


def select(
    table: SampleTable, wanted: Wanted, *, image: bool = False, sizes: Sequence[tuple[int, int]] = ((1, 1),)
) -> Selection:
    """The samples of which a stage can take its frames, by the nearest of `sizes` (height, width).

    Raises:
        DataError: none is left; the message says why and what would help.
    """
    counts = np.zeros((len(table.urls), len(sizes)), np.int64)
    dropped: dict[str, int] = {}
    for shards, block in table.blocks(GROUPS):
        reasons, classes = _classified(block, wanted, image, list(sizes))
        width = len(reasons) + len(sizes)
        cells = np.repeat(np.arange(len(shards)) * width, block.shards["samples"].to_numpy())
        cells += classes
        found = np.bincount(cells, minlength=len(shards) * width).reshape(len(shards), width)
        counts[shards] = found[:, len(reasons) :]
        for reason, count in zip(reasons, found.sum(axis=0).tolist(), strict=False):
            dropped[reason] = dropped.get(reason, 0) + count
    if not counts.any():
        raise DataError(f"{table.urls[0]} and {len(table.urls) - 1} more shards: {_why_none(table, dropped, wanted)}")
    return Selection(table, wanted, image, list(sizes), counts, dropped)


def _classified(
    block: Block, wanted: Wanted, image: bool, sizes: list[tuple[int, int]]
) -> tuple[list[str], np.ndarray]:
    """The reasons, and for each sample the number of its first one, or their count plus the number of its size."""
    reasons: list[str] = []
    by_value = {name: np.full(len(coded.values), _USABLE, np.uint8) for name, coded in block.groups.items()}
    for group, where, reason in _tests(block, wanted, image):
        by_value[group][where & (by_value[group] == _USABLE)] = len(reasons)
        reasons.append(reason)
    width, height = (np.nan_to_num(_numbers(block.groups["size"].values, side), nan=1) for side in GROUPS["size"])
    by_value["size"][:] = len(reasons) + nearest_size(width, height, sizes)
    length, size, labels = (by_value[name].take(block.groups[name].codes) for name in GROUPS)
    return reasons, np.minimum(np.minimum(length, labels), size)


def _tests(block: Block, wanted: Wanted, image: bool) -> Iterator[tuple[str, np.ndarray, str]]:
    """For each reason to drop a sample: the group that decides it, the distinct values that have it, and its words."""
    lengths, labels = block.groups["length"].values, block.groups["labels"].values
    if wanted.frames > 1 and not image:
        images = [extension for extension, kind in MEDIA.items() if kind == "image"]
        yield "length", _among(lengths, "media", images), "are single images"
        latents = _among(lengths, "media", ["latents"])
        frames, rate = _numbers(lengths, "frames"), _numbers(lengths, "rate_fps")
        known = np.isfinite(frames) & np.isfinite(rate) & ~latents
        fit = frames >= wanted.frames if wanted.whole else fits(frames, rate, wanted.frames, wanted.rates_fps)
        yield "length", known & ~fit, "are too short for the frames asked"
        yield "length", latents & (frames < wanted.frames), "hold fewer precomputed frames than asked"
        if wanted.motion:
            yield "labels", ~labels["has_motion"].to_numpy(), "have no motion score"
    if wanted.camera:
        yield "labels", ~_among(labels, "camera", wanted.camera), f"are not labelled {' or '.join(wanted.camera)}"
    if wanted.caption:
        yield "labels", _among(labels, "captions", [""]), "have no caption"
    if wanted.elevation:
        yield "labels", ~labels["has_elevation"].to_numpy(), "have no elevation_deg"


def _numbers(values: pa.Table, column: str) -> np.ndarray:
    """A numeric column as float64, NaN where there is none."""
    return np.asarray(pc.cast(values[column], pa.float64()).to_numpy())


def _among(values: pa.Table, column: str, texts: Sequence[str]) -> np.ndarray:
    return np.asarray(pc.is_in(values[column], value_set=pa.array(texts, pa.string())).to_numpy(), dtype=bool)


def fits(frames: np.ndarray, rate: np.ndarray, wanted: int, rates_fps: tuple[float, float]) -> np.ndarray:
    """Whether a clip of constant rate holds `wanted` frames at some rate/k in the range (decode.pick_frames)."""
    # The least stride that is slow enough gives the shortest stretch.
    stride = np.maximum(1, np.ceil(rate / (rates_fps[1] * 1.01) - 1e-9))
    return (rate / stride >= rates_fps[0] * 0.99) & (stride * (wanted - 1) <= frames - 1)


def _why_none(table: SampleTable, dropped: dict[str, int], wanted: Wanted) -> str:
    reasons = ", ".join(f"{count} {reason}" for reason, count in dropped.items() if count)
    message = f"none of {len(table)} samples can be used: {reasons}."
    if dropped.get("are too short for the frames asked"):
        low, high = wanted.rates_fps
        lengths = (block.groups["length"] for _, block in table.blocks(["length"]))
        longest = max(np.nan_to_num(_numbers(values, "frames"))[codes].max(initial=0) for values, codes in lengths)
        message += (
            f" {wanted.frames} frames at {low:g} to {high:g} fps are asked; the longest clip has "
            f"{int(longest)} frames. Ask for fewer frames, or raise the upper end of `fps`."
        )
    if dropped.get("have no caption"):
        message += " Text-to-video needs captions: turn captioning on in the curation job, or train image_to_video."
    if dropped.get("have no motion score"):
        message += " The motion bucket comes from the score motion.coarse: turn it on in the curation job."
    return message

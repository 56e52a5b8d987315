"""Which samples of the shards a stage can use, and why the others cannot."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.shard_summary import CAPTION_COLUMNS, GROUPS, Block
from curation.plural import agreeing, plural
from model.data.buckets import Bucket, nearest_size
from model.data.shards import MEDIA, DataError
from model.data.table import SampleTable

_USABLE = 255  # among the numbers of reasons
_ANY_SIZE = ((1, 1),)
_OTHER_LATENTS = "have latents of another shape"
_OF_CLIPS = "labels of clips"  # the group `labels`, for reasons that hold for no photo
ONE_FRAME = "have only one frame"
MOSTLY_KEPT = 0.6
"""A crop that keeps less of the image is worth a warning. From 4:3 to 16:9 it keeps 0.75, from a square 0.56."""


class Cropped(NamedTuple):
    """How many clips keep less than `MOSTLY_KEPT` of their image, and the least fraction that one keeps."""

    clips: int = 0
    least_kept: float = 1.0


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
    shorter: tuple[int, ...] = ()  # lengths for the clips that are too short for `frames`, descending; 1 takes photos
    resample: bool = False  # see `decode.pick_frames`

    @property
    def lengths(self) -> tuple[int, ...]:
        """All lengths in frames, descending."""
        return (self.frames, *self.shorter)


@dataclass(frozen=True)
class Selection:
    """Usable samples, and how many fell out for which reason (the first that applies).

    Attributes:
        counts: usable samples by shard and by bucket, (shards, buckets).
        excluded: samples that would suit the stage, and were taken out with `without`; ascending.
    """

    table: SampleTable
    wanted: Wanted
    image: bool
    sizes: list[tuple[int, int]]
    counts: np.ndarray
    dropped: dict[str, int]
    cropped: Cropped = field(default_factory=Cropped)
    excluded: np.ndarray = field(default_factory=lambda: np.zeros(0, np.int64))

    def __len__(self) -> int:
        return int(self.counts.sum())

    def __str__(self) -> str:
        lost = _reasons(self.dropped)
        return plural(len(self), "sample") + (f" (left out: {lost})" if lost else "")

    def __getitem__(self, place: int) -> int:
        """`samples[place]`, from one index."""
        ends = np.cumsum(self.counts.sum(axis=1))
        shard = int(np.searchsorted(ends, place, side="right"))
        return int(self.members([shard])[place - ends[shard]])

    @property
    def buckets(self) -> list[Bucket]:
        """Each of its lengths at each of its sizes."""
        return _buckets(self.wanted, self.image, self.sizes)

    @property
    def samples(self) -> np.ndarray:
        """All of them, (M,) int64. This reads every index."""
        return self.members(range(len(self.counts)))

    def members(self, shards: Sequence[int], size: int | None = None) -> np.ndarray:
        """The usable samples of these shards, in their order; with `size`, those of `buckets[size]`.

        Raises:
            ShardError: a shard is not what was counted.
        """
        found = []
        for shard, sizes in zip(shards, self._sizes_by_shard(shards), strict=True):
            found.append(self.table.starts[shard] + np.flatnonzero(sizes >= 0 if size is None else sizes == size))
            if len(found[-1]) != self.counts[shard, slice(None) if size is None else size].sum():
                raise self.table.changed(shard)
        return np.concatenate(found)

    def size_of(self, sample: int) -> tuple[int, int]:
        """The size (height, width) at which a usable sample is taken."""
        row = self.table.row(sample)
        (nearest,) = nearest_size(np.array([row["width"] or 1]), np.array([row["height"] or 1]), self.sizes)
        return self.sizes[int(nearest)]

    def bucket_of(self, sample: int) -> Bucket:
        """Return the shape in which a usable sample is taken."""
        frames = self.buckets[0].frames
        if self.wanted.shorter and not self.image:
            row = self.table.index(shard := self.table.shard_of(sample)).slice(sample - self.table.starts[shard], 1)
            frames = self.wanted.lengths[_length_numbers(row, self.wanted)[0]]
        return Bucket(frames, *self.size_of(sample), image=frames == 1)

    def without(self, samples: np.ndarray, reason: str) -> Selection:
        """All but these samples, of which the usable ones are counted under `reason`.

        Raises:
            DataError: none is left.
        """
        if not len(samples):
            return self
        left = replace(self, counts=self.counts.copy(), excluded=np.union1d(self.excluded, samples))
        for shard in np.unique(np.searchsorted(self.table.starts, samples, side="right") - 1).tolist():
            (sizes,) = left._sizes_by_shard([shard])
            left.counts[shard] = np.bincount(sizes[sizes >= 0], minlength=len(self.buckets))
        dropped = self.dropped | {reason: len(self) - len(left)}
        if not len(left):
            raise _none_usable(self.table, dropped, self.wanted)
        return replace(left, dropped=dropped)

    def _sizes_by_shard(self, shards: Sequence[int]) -> Iterator[np.ndarray]:
        """For each shard, the number of each sample's bucket; negative for a sample that is not usable."""
        reasons, classes = _classified(self.table.block_of(shards), self.wanted, self.image, self.sizes)
        at = 0
        for shard in shards:
            start, end = self.table.starts[shard : shard + 2]
            sizes = classes[at : at + end - start].astype(np.int64) - len(reasons)
            first, last = np.searchsorted(self.excluded, [start, end])
            sizes[self.excluded[first:last] - start] = -1
            at += end - start
            yield sizes


def select(
    table: SampleTable, wanted: Wanted, *, image: bool = False, sizes: Sequence[tuple[int, int]] = _ANY_SIZE
) -> Selection:
    """The samples of which a stage can take its frames, by length and by the nearest of `sizes` (height, width).

    Where no sample has a motion score, as in the shards of other tools, none needs one.

    Raises:
        DataError: none is left; the message says why and what would help.
    """
    labels = (block.groups["labels"] for _, block in table.blocks(["labels"]))
    if wanted.motion and not any(values["has_motion"].to_numpy()[codes].any() for values, codes in labels):
        wanted = replace(wanted, motion=False)
    buckets = len(_buckets(wanted, image, sizes))
    counts = np.zeros((len(table.urls), buckets), np.int64)
    dropped: dict[str, int] = {}
    cropped = Cropped()
    for shards, block in table.blocks(GROUPS):
        reasons, classes = _classified(block, wanted, image, list(sizes))
        width = len(reasons) + buckets
        cells = np.repeat(np.arange(len(shards)) * width, block.shards["samples"].to_numpy())
        cells += classes
        found = np.bincount(cells, minlength=len(shards) * width).reshape(len(shards), width)
        counts[shards] = found[:, len(reasons) :]
        for reason, count in zip(reasons, found.sum(axis=0).tolist(), strict=False):
            dropped[reason] = dropped.get(reason, 0) + count
        kept = _small_crops(block, classes >= len(reasons), list(sizes))
        cropped = Cropped(cropped.clips + len(kept), float(kept.min(initial=cropped.least_kept)))
    if not counts.any():
        raise _none_usable(table, dropped, wanted)
    return Selection(table, wanted, image, list(sizes), counts, dropped, cropped)


def _buckets(wanted: Wanted, image: bool, sizes: Sequence[tuple[int, int]]) -> list[Bucket]:
    lengths = (1,) if image else wanted.lengths
    return [Bucket(frames, *size, image=frames == 1) for frames in lengths for size in sizes]


def _small_crops(block: Block, is_usable: np.ndarray, sizes: list[tuple[int, int]]) -> np.ndarray:
    """The fraction of the image that is kept, of each usable sample that keeps less than `MOSTLY_KEPT`."""
    values, codes = block.groups["size"]
    width, height = (_numbers(values, side) for side in GROUPS["size"])
    nearest = nearest_size(np.nan_to_num(width, nan=1), np.nan_to_num(height, nan=1), sizes)
    ratio = np.maximum(width, 1) / np.maximum(height, 1) / np.array([w / h for h, w in sizes])[nearest]
    kept = np.minimum(ratio, 1 / ratio)
    is_small = kept < MOSTLY_KEPT
    return np.asarray(kept[codes[is_small[codes] & is_usable]] if is_small.any() else kept[:0])


def _classified(
    block: Block, wanted: Wanted, image: bool, sizes: list[tuple[int, int]]
) -> tuple[list[str], np.ndarray]:
    """The reasons, and for each sample the number of its first one, or their count plus the number of its bucket."""
    reasons: list[str] = []
    by_value = {name: np.full(len(coded.values), _USABLE, np.uint8) for name, coded in block.groups.items()}
    labels_of_photos = by_value["labels"].copy()
    for group, where, reason in _tests(block, wanted, image):
        classes = by_value["labels" if group == _OF_CLIPS else group]
        classes[where & (classes == _USABLE)] = len(reasons)
        if group == "labels":
            labels_of_photos[where & (labels_of_photos == _USABLE)] = len(reasons)
        reasons.append(reason)
    reasons.append(_OTHER_LATENTS)
    width, height = (np.nan_to_num(_numbers(block.groups["size"].values, side), nan=1) for side in GROUPS["size"])
    nearest = nearest_size(width, height, sizes)
    by_value["size"][:] = len(reasons) + nearest
    length, size, labels = (by_value[name].take(block.groups[name].codes) for name in GROUPS)
    if wanted.shorter and not image:
        numbers = _length_numbers(block.groups["length"].values, wanted).take(block.groups["length"].codes)
        size += (np.maximum(numbers, 0) * len(sizes)).astype(np.uint8)
        is_photo = np.array(wanted.lengths)[numbers] == 1
        labels[is_photo] = labels_of_photos[block.groups["labels"].codes[is_photo]]
    is_latents = _among(block.groups["length"].values, "media", ["latents"])
    if is_latents.any() and tuple(sizes) != _ANY_SIZE:  # they can be neither scaled nor cropped
        is_other = (np.stack([height, width], axis=1) != np.array(sizes)[nearest]).any(axis=1)
        size[is_latents[block.groups["length"].codes] & is_other[block.groups["size"].codes]] = len(reasons) - 1
    return reasons, np.minimum(np.minimum(length, labels), size)


def _tests(block: Block, wanted: Wanted, image: bool) -> Iterator[tuple[str, np.ndarray, str]]:
    """For each reason to drop a sample: the group that decides it, the distinct values that have it, and its words."""
    lengths, labels = block.groups["length"].values, block.groups["labels"].values
    if wanted.frames > 1 and not image:
        has_no_length, latents = _length_numbers(lengths, wanted) < 0, _among(lengths, "media", ["latents"])
        yield "length", has_no_length & _is_image(lengths), ONE_FRAME
        yield "length", has_no_length & ~latents, "are too short for the frames asked"
        is_shorter = _numbers(lengths, "frames") < wanted.frames
        yield "length", has_no_length & is_shorter, "hold fewer precomputed frames than asked"
        yield "length", has_no_length, "hold more precomputed frames than asked"
        if wanted.motion:
            yield _OF_CLIPS, ~labels["has_motion"].to_numpy(), "have no motion score"
    if wanted.camera:
        yield _OF_CLIPS, ~_among(labels, "camera", wanted.camera), f"are not labelled {' or '.join(wanted.camera)}"
    if wanted.caption:
        yield "labels", _among(labels, "captions", [""]), "have no caption"
    if wanted.elevation:
        yield "labels", ~labels["has_elevation"].to_numpy(), "have no elevation_deg"


def _length_numbers(values: pa.Table, wanted: Wanted) -> np.ndarray:
    """Return, for each row, the number of the longest of `wanted.lengths` that it can give, or -1."""
    frames, rate = _numbers(values, "frames"), _numbers(values, "rate_fps")
    is_image, is_latents = _is_image(values), _among(values, "media", ["latents"])
    is_unknown = ~(np.isfinite(frames) & np.isfinite(rate))  # it is tried when its turn comes
    numbers = np.full(len(values), -1, np.int8)
    for number, length in enumerate(wanted.lengths):
        if length == 1:
            suits = is_image
        elif wanted.whole:
            suits = ~is_image & (is_unknown | (frames >= length))
        else:
            suits = ~is_image & (is_unknown | fits(frames, rate, length, wanted.rates_fps, resample=wanted.resample))
        suits = np.where(is_latents, (frames == length) | np.isnan(frames), suits)
        numbers[suits & (numbers < 0)] = number
    return numbers


def _is_image(values: pa.Table) -> np.ndarray:
    return _among(values, "media", [extension for extension, kind in MEDIA.items() if kind == "image"])


def _numbers(values: pa.Table, column: str) -> np.ndarray:
    """A numeric column as float64, NaN where there is none."""
    return np.asarray(pc.cast(values[column], pa.float64()).to_numpy())


def _among(values: pa.Table, column: str, texts: Sequence[str]) -> np.ndarray:
    return np.asarray(pc.is_in(values[column], value_set=pa.array(texts, pa.string())).to_numpy(), dtype=bool)


def fits(
    frames: np.ndarray, rate: np.ndarray, wanted: int, rates_fps: tuple[float, float], *, resample: bool = False
) -> np.ndarray:
    """Whether a clip of constant rate holds `wanted` frames at a rate in the range, as `decode.pick_frames` asks."""
    # The least stride that is slow enough gives the shortest stretch.
    stride = np.maximum(1, np.ceil(rate / (rates_fps[1] * 1.01) - 1e-9))
    fit = (rate / stride >= rates_fps[0] * 0.99) & (stride * (wanted - 1) <= frames - 1)
    if resample:  # the last time may lie a little behind the last frame, which is still the nearest
        fit |= (rate > 0) & ((wanted - 1) * rate / np.clip(rate, *rates_fps) <= frames - 1 + 0.25)
    return np.asarray(fit)


def _reasons(dropped: dict[str, int]) -> str:
    return ", ".join(f"{count} {agreeing(count, reason)}" for reason, count in dropped.items() if count)


def _none_usable(table: SampleTable, dropped: dict[str, int], wanted: Wanted) -> DataError:
    message = f"none of {plural(len(table), 'sample')} can be used: {_reasons(dropped)}."
    if dropped.get("are too short for the frames asked"):
        low, high = wanted.rates_fps
        lengths = (block.groups["length"] for _, block in table.blocks(["length"]))
        longest = max(np.nan_to_num(_numbers(values, "frames"))[codes].max(initial=0) for values, codes in lengths)
        message += (
            f" {plural(wanted.frames, 'frame')} at {low:g} to {high:g} fps "
            f"{agreeing(wanted.frames, 'are')} asked; the longest clip has "
            f"{plural(int(longest), 'frame')}. Ask for fewer frames, or raise the upper end of `fps`."
        )
    if dropped.get(ONE_FRAME):
        message += " Photos train in a stage with `frame_buckets: [1]`."
    if dropped.get("have no caption"):
        message += " Text-to-video needs captions: turn captioning on in the curation job, or train image_to_video."
        message += " `uncaptioned: train` trains without them."
    if any(count and ("precomputed" in reason or reason == _OTHER_LATENTS) for reason, count in dropped.items()):
        message += " Precompute latents for this stage, or name the shards of clips in its `data`."
    if dropped.get("have no motion score"):
        message += " The motion bucket comes from the score motion.coarse: turn it on in the curation job."
    others = f" and {plural(len(table.urls) - 1, 'more shard')}" if len(table.urls) > 1 else ""
    return DataError(f"{table.urls[0]}{others}: {message}")


# ----------------------------------------------------------------------------------------------------------------------
# Captions that the shards hold and a stage never trains on, because its weights do not name their kind.
#
# A run file that names three kinds goes on meaning these three, whatever kinds there are later. So nothing is added to
# it by itself: the person is told, with the line that would.


def unnamed(table: SampleTable, weights: Mapping[str, float]) -> dict[str, int]:
    """How many clips have a caption of each kind that is not in `weights` and is therefore never drawn. A clip that has
    none of the kinds with a weight gives its others (`ClipDataset`), and does not count."""
    found = Counter[str]()
    for _, block in table.blocks(["labels"]):
        values, codes = block.groups["labels"]
        left_out = [_left_out((captions or "").split(), weights) for captions in values["captions"].to_pylist()]
        for kinds, count in zip(left_out, np.bincount(codes).tolist() if any(left_out) else [], strict=False):
            found.update(dict.fromkeys(kinds, count))
    return {kind: found[kind] for kind in CAPTION_COLUMNS if found[kind]}


def _left_out(there: list[str], weights: Mapping[str, float]) -> list[str]:
    is_drawn = any(weights.get(kind) for kind in there)
    return [kind for kind in there if is_drawn and kind in CAPTION_COLUMNS and kind not in weights]


def advice(table: SampleTable, weights: Mapping[str, float]) -> str:
    """A sentence about such captions, with the line of the run file that uses them; empty where there are none."""
    found = unnamed(table, weights)
    if not found:
        return ""
    least = min(weight for weight in weights.values() if weight)
    line = ", ".join(f"{kind}: {weight:g}" for kind, weight in {**weights, **dict.fromkeys(found, least)}.items())
    held = " and ".join(plural(count, f"{kind} caption") for kind, count in found.items())
    return (
        f"the shards hold {held} that this stage does not train on, because its caption_weights do not name "
        f"them. To train on them too: `caption_weights: {{{line}}}`"
    )

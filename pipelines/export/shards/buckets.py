"""Buckets: all clips of a shard have one size and one number of frames, so that any loader can stack them.

`sizes` and `lengths` choose the buckets, as for a trainer's folder. A clip stays one sample: it is scaled to its size,
and ends after the longest length that it reaches. No clip is left out. `buckets.json` records what was chosen, so
further clips move no earlier one.
"""

import json
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from itertools import batched
from typing import Any, NamedTuple

import pyarrow as pa

from curation.clips.delivery import COLUMNS, Delivery, OutputFormat, Size, plan_delivery
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import DatasetError
from pipelines.export.lengths import Lengths, choose, pack
from pipelines.export.shards.video_format import check_video
from pipelines.export.sizes import Shape, Sizing

BUCKETS = "buckets.json"
LARGEST = (1920, 1080)
_STEP_PX = 16  # what most video autoencoders divide by
_SHAPES_AT_ONCE = 2000  # the planner compares each with the size of every other


class _Allowed(NamedTuple):
    """One frame more than a multiple of eight suits the autoencoders that compress time by four or by eight."""

    lengths: Lengths = (1, 9, 17, 25, 33, 49, 65, 81, 97, 121, 161, 193, 241, 321, 401, 481, 601, 721, 961)


Shapes = Counter[tuple[int, int, int]]
"""How many clips have each width, height and number of frames."""


@dataclass(frozen=True)
class Buckets:
    """What was asked, and what was chosen.

    Attributes:
        largest: no size exceeds its area.
        fps: None leaves each clip at its own rate.
        asked_lengths: in place of those that fit the clips.
        sizes: by a clip's own size, as WIDTHxHEIGHT.
    """

    largest: Size = LARGEST
    fps: int | None = None
    even_motion: bool = False
    asked_lengths: Lengths = ()
    lengths: Lengths = ()
    sizes: dict[str, Size] = field(default_factory=dict, repr=False)

    def format_of(self, row: Mapping[str, object], crop_limit: float | None, video: OutputFormat) -> OutputFormat:
        """Return the format that puts the clip with this row into its bucket."""
        whole = self._whole(row, crop_limit)
        size = self.sizes.get(_name(*whole.size), whole.size)
        (frames,) = _longest(whole.frames, self.lengths) or [whole.frames]
        return OutputFormat("h264", size, self.fps, self.even_motion, quality=video.quality, frames=frames)

    def names(self, rows: pa.Table, crop_limit: float | None) -> pa.Array:
        """Return the bucket of each of these clips."""
        formats = (self.format_of(row, crop_limit, OutputFormat()) for row in _rows(rows))
        return pa.array(map(bucket_name, formats), pa.string())

    def shapes(self, rows: pa.Table, crop_limit: float | None) -> Shapes:
        """Count the shapes that these clips have before they go into a bucket."""
        deliveries = (self._whole(row, crop_limit) for row in _rows(rows))
        return Counter((*each.size, each.frames) for each in deliveries)

    def _whole(self, row: Mapping[str, object], crop_limit: float | None) -> Delivery:
        return plan_delivery(row, crop_limit, OutputFormat("h264", fps=self.fps))

    def fitted(self, shapes: Shapes) -> Buckets:
        """Return these buckets, and the further ones that such clips need."""
        if not shapes:
            return self
        by_frames, by_size = Counter[int](), Counter[Size]()
        for (width, height, frames), clips in shapes.items():
            by_frames[frames] += clips
            by_size[width, height] += clips * frames
        lengths = self.lengths or self.asked_lengths or choose(by_frames, _Allowed(), cut=_longest)
        if min(by_frames) < lengths[0]:
            lengths = (*_longest(min(by_frames), _Allowed().lengths), *lengths)
        sizes = dict(self.sizes)
        new = sorted((size for size in by_size if _name(*size) not in sizes), key=lambda size: (-by_size[size], size))
        for some in batched(new, _SHAPES_AT_ONCE, strict=False):
            sizes |= self._sizes_for({_name(*size): (Shape(size), by_size[size]) for size in some}, sizes)
        return replace(self, lengths=lengths, sizes=sizes)

    def _sizes_for(self, clips: Mapping[str, tuple[Shape, int]], known: Mapping[str, Size]) -> dict[str, Size]:
        assigned = Sizing(self.largest, full_buckets=True, placed=known).assign(clips, _STEP_PX)
        found = {name: size for name, size in assigned.items() if not isinstance(size, str)}
        if not found:  # a side is below one step
            return dict.fromkeys(clips, (_STEP_PX, _STEP_PX))
        tiny = {name: clip for name, clip in clips.items() if name not in found}
        return found | self._sizes_for(tiny, {**known, **found}) if tiny else found


def bucket_name(video: OutputFormat) -> str | None:
    """Return WIDTHxHEIGHTxFRAMES of a format from `format_of`; None for any other."""
    return _name(*video.size, video.frames) if video.size and video.frames else None


def _name(*numbers: int) -> str:
    return "x".join(map(str, numbers))


def _longest(frames: int, lengths: Lengths) -> list[int]:
    return pack(frames, lengths)[:1]


def _rows(rows: pa.Table) -> Iterator[dict[str, object]]:
    for batch in rows.select([name for name in COLUMNS if name in rows.column_names]).to_batches(4096):
        yield from batch.to_pylist()


def recorded_buckets(storage: Storage, folder: str) -> Buckets | None:
    """Return those of an export, if it has any. Raises DatasetError."""
    path = f"{folder}/{BUCKETS}"
    if not storage.exists(path):
        return None
    try:
        return parse_record(Buckets, storage.read(path), storage.url(path))
    except DamagedRecord as error:
        raise DatasetError(f"{error}; delete it, and export with --buckets") from None


def record_buckets(storage: Storage, folder: str, buckets: Buckets | None) -> None:
    if buckets is None:
        storage.remove(f"{folder}/{BUCKETS}")
    else:
        storage.write(f"{folder}/{BUCKETS}", (json.dumps(asdict(buckets)) + "\n").encode())


def ask_for_buckets(storage: Storage, folder: str, changes: Mapping[str, Any], *, renew: bool) -> None:
    """Record these fields of `Buckets`. If any differs, or with `renew`, the buckets are chosen anew.

    Raises:
        DatasetError: there can be no such buckets.
    """
    before = recorded_buckets(storage, folder)
    asked = replace(before or Buckets(), **changes)
    check_video(OutputFormat("h264", asked.largest, asked.fps, asked.even_motion))
    if min(asked.asked_lengths, default=1) < 1:
        raise DatasetError("--frames: a clip has at least one frame")
    if renew or asked != before:
        record_buckets(storage, folder, replace(asked, lengths=(), sizes={}))

"""The samples of an export: each kept clip's row, and the `.json` and `.txt` members made of it."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa

from curation.clips.correction import CORRECTION, MANUAL_CROP
from curation.clips.delivery import (
    AS_STORED,
    CROP_SUBJECT,
    ENCODING_COLUMNS,
    SOURCE_BITS,
    Delivery,
    OutputFormat,
    plan_delivery,
)
from curation.clips.mask import MASK, MaskBox, mask_data
from curation.lists.plain_text import without_controls
from curation.scorers.captions.kinds import clip_caption
from curation.scorers.captions.scorer import ORIGINALS
from curation.url_secrets import without_secrets
from pipelines.catalog.rows.corrected_times import delivered_columns
from pipelines.catalog.tables.media import BLOCK
from pipelines.export.shards.video_format import as_json

POINTERS = ("media_file", "media_offset", "media_size", "thumbnail_offset", "thumbnail_size")
NOT_IN_JSON = (
    *POINTERS,
    *("place", "embedding", "fingerprint", "copy_signature"),
    *(CORRECTION, *MANUAL_CROP, *ORIGINALS, *ENCODING_COLUMNS, CROP_SUBJECT),
)
RELATIVE = ("near_duplicate", "duplicate_of", "nearest_clip", "nearest_match")
"""Columns that change when other clips are added. In appended shards they are null, or no shard would stay."""
ADDED = (
    pa.field("decision", pa.string()),
    pa.field("crop_box", pa.list_(pa.int64())),
    pa.field("header_crop", pa.bool_()),
    pa.field("shard_format", pa.string()),
    pa.field(MASK, pa.list_(pa.struct([(name, pa.float64()) for name in MaskBox._fields]))),
)
"""Keys of a sample's JSON that are no columns of the dataset."""


@dataclass(frozen=True)
class SampleFormat:
    """All that a sample depends on besides its row.

    Attributes:
        texts: columns that are "" where they have no value.
        is_any_cropped: some clip of the export has a manual crop.
        append: the layout, in which the columns `RELATIVE` are null.
        masks: the decision says `overlays: mask`.
    """

    decision: str
    crop_limit: float | None
    video: OutputFormat
    texts: tuple[str, ...]
    is_any_cropped: bool
    append: bool
    masks: bool = False


class EncodedCopy(NamedTuple):
    """Where an existing shard has a sample's mp4. `stem` is the shard's path without an extension."""

    stem: str
    shard_id: str
    offset: int
    size: int
    crc32: int


@dataclass
class Sample:
    """A kept clip: its row as it is delivered, and the two text members made of it."""

    row: dict[str, Any]
    meta: bytes
    caption: bytes
    delivery: Delivery
    shard: int | None = None
    """The shard that has it already, where it is to stay."""
    stored: dict[str, Any] = field(default_factory=dict)
    """The stored values of the columns that the delivery has changed."""
    encoded: EncodedCopy | None = None

    @property
    def tar_bytes(self) -> int:
        sizes = (self.row["media_size"], len(self.meta), len(self.caption))
        return sum(BLOCK + -(-size // BLOCK) * BLOCK for size in sizes)


def samples(con: duckdb.DuckDBPyConnection, format: SampleFormat) -> Iterator[Sample]:
    """The relation `clips` in the order of the shards: those in the relation `placed` first."""
    texts, blank = set(format.texts), RELATIVE if format.append else ()
    con.execute("SET threads = 1")  # each one takes memory for every column
    reader = con.sql(
        "SELECT c.* EXCLUDE (place, embedding, fingerprint, copy_signature), p.shard AS _shard "
        "FROM clips c LEFT JOIN placed p USING (clip_id) ORDER BY p.shard NULLS LAST, c.clip_id"
    ).to_arrow_reader(1024)
    for batch in reader:
        for row in batch.to_pylist():
            shard = row.pop("_shard")
            delivery, stored = delivered(row, format)
            if format.crop_limit is not None or format.video.size or format.is_any_cropped:
                row["crop_box"] = list(delivery.shown)
            if format.video.all_sides:
                row["header_crop"] = delivery.is_cropped and delivery.may_be_copied
            if format.masks:
                row[MASK] = mask_data(delivery.mask)
            video = format.video
            if video.quality == "high" and row[SOURCE_BITS] is None:  # the default before 0.10, whose shards must stay
                video = replace(video, quality=AS_STORED.quality)
            if video != AS_STORED:
                row["shard_format"] = as_json(video)  # shards are rewritten when their JSON changes
            meta = {
                key: None if key in blank else _plain(value, "" if key in texts else None)
                for key, value in row.items()
                if key not in NOT_IN_JSON and not isinstance(value, bytes)
            } | {"decision": format.decision}
            caption = without_secrets(without_controls(clip_caption(row) or ""))
            yield Sample(row, _as_json(meta), caption.encode(), delivery, shard, stored)


def meta_of_file(sample: Sample, mp4: bytes) -> bytes:
    """Return the sample's JSON for this file. A clip that was to be copied may have been encoded after all."""
    delivery = sample.delivery
    if not delivery.may_be_copied:
        return sample.meta
    from curation.clips.render import stream_of  # the codecs, which an export of copies does not need

    meta = json.loads(sample.meta)
    meta["codec"], (width, height) = stream_of(mp4)
    if meta.get("header_crop"):
        meta["header_crop"] = width >= delivery.stored.width and height >= delivery.stored.height
    return _as_json(meta)


def _as_json(meta: dict[str, Any]) -> bytes:
    return json.dumps(meta, ensure_ascii=False, sort_keys=True, allow_nan=False, separators=(",", ":")).encode()


def delivered(row: dict[str, Any], format: SampleFormat) -> tuple[Delivery, dict[str, Any]]:
    """Change a stored row into the delivered one. Returns its delivery, and the values that were replaced."""
    delivery = plan_delivery(row, format.crop_limit, format.video, masks=format.masks)
    changed = delivered_columns(row, delivery)
    stored = {name: row[name] for name in changed}
    row |= changed
    return delivery, stored


def _plain(value: Any, missing: str | None = None) -> Any:
    """What strict JSON can say: a number that is not finite was never a score. URLs lose their secrets."""
    if value is None or (isinstance(value, float) and not math.isfinite(value)):
        return missing
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return without_secrets(value) if isinstance(value, str) else value

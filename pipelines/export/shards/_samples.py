"""The samples of an export: each kept clip's row, and the `.json` and `.txt` members made of it."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import duckdb

from curation.clips.delivery import AS_STORED, FOR_SHARDS, Delivery, OutputFormat, plan_delivery
from curation.clips.mask import MASK, mask_data
from curation.dataset.job_inputs import JobInputs
from curation.lists.text import without_controls
from curation.scorers.captions.kinds import CAPTION, CAPTION_ORDER, EDITED, clip_caption
from curation.scorers.transcript import writing
from curation.storage.tars import member_bytes
from curation.url_secrets import without_secrets
from pipelines.catalog.migrations.outside import format_in_sample
from pipelines.catalog.queries.clip_columns import delivered_values
from pipelines.export.shards.buckets import Buckets, bucket_name
from pipelines.export.shards.keys import Keys
from pipelines.export.shards.video_format import as_json

RELATIVE = ("near_duplicate", "duplicate_of", "nearest_clip", "nearest_match")
"""Columns that change when other clips are added. In appended shards they are null, or no shard would stay."""
_PROSE = frozenset((CAPTION, *CAPTION_ORDER, "transcript", writing.EDITED))  # what looks like a path in these stays


@dataclass(frozen=True)
class SampleFormat:
    """All that a sample depends on besides its row.

    Attributes:
        texts: columns that are "" where they have no value.
        is_any_cropped: some clip of the export has a manual crop.
        append: the layout, in which the columns `RELATIVE` are null.
        inputs: left out of the format's digest, or each new input folder would have all appended groups planned again.
        masks: the decision says `overlays: mask`.
    """

    decision: str
    crop_limit: float | None
    video: OutputFormat
    texts: tuple[str, ...]
    is_any_cropped: bool
    append: bool
    keys: Keys
    inputs: JobInputs = field(repr=False)
    masks: bool = False
    buckets: Buckets | None = None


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
    def bucket(self) -> str | None:
        return bucket_name(self.delivery.format)

    @property
    def tar_bytes(self) -> int:
        sizes = (self.row["media_size"], len(self.meta), len(self.caption))
        return sum(map(member_bytes, sizes))


def samples(con: duckdb.DuckDBPyConnection, format: SampleFormat) -> Iterator[Sample]:
    """The relation `clips` in the order of the shards. The relation `placed` has each clip's `shard` and `bucket`."""
    keys, texts, blank = format.keys.all, set(format.texts), RELATIVE if format.append else ()
    con.execute("SET threads = 1")  # each one takes memory for every column
    reader = con.sql(
        "SELECT c.* EXCLUDE (place, embedding, fingerprint, copy_signature), p.shard AS _shard "
        "FROM clips c LEFT JOIN placed p USING (clip_id) ORDER BY p.shard NULLS LAST, p.bucket, c.clip_id"
    ).to_arrow_reader(1024)
    for batch in reader:
        for row in batch.to_pylist():
            shard = row.pop("_shard")
            delivery, stored = delivered(row, format)
            if format.crop_limit is not None or delivery.format.size or format.is_any_cropped:
                row["crop_box"] = list(delivery.shown)
            if format.video.all_sides:
                row["header_crop"] = delivery.is_cropped and delivery.may_be_copied
            if format.masks:
                row[MASK] = mask_data(delivery.mask)
            video = delivery.format if format.buckets else format_in_sample(format.video, row)
            if video not in (FOR_SHARDS, AS_STORED):
                row["shard_format"] = as_json(video)  # shards are rewritten when their JSON changes
            caption = without_secrets(without_controls(clip_caption(row) or ""))
            joined = row.get(CAPTION, caption)  # up to 0.12, `join` stored a column of this name
            values = row | {CAPTION: caption if row.get(EDITED) else joined, "decision": format.decision}
            meta = {
                key: None if key in blank else _plain(values[key], "" if key in texts else None)
                for key in keys & values.keys()
            }
            if not format.keys.has_whole_paths:
                meta |= _without_folders(meta, format.inputs)
            yield Sample(row, _as_json(meta), caption.encode(), delivery, shard, stored)


def _without_folders(meta: dict[str, Any], inputs: JobInputs) -> dict[str, str]:
    texts = {key: value for key, value in meta.items() if isinstance(value, str) and key not in _PROSE}
    public = {key: inputs.without_folders(text) for key, text in texts.items()}
    return public | {"source_uri": inputs.relative(meta["source_uri"] or "")}


def meta_of_file(sample: Sample, mp4: bytes) -> bytes:
    """Return the sample's JSON for this file. A clip that was to be copied may have been encoded after all."""
    delivery = sample.delivery
    if delivery.is_stored and len(mp4) != sample.row["media_size"]:  # its row did not say that it must be turned
        meta, encoded = json.loads(sample.meta), replace(delivery, is_transformed=True)
        changed = {key: encoded.columns()[key] for key in ("width", "height", "codec", "copied_s")}
        changed["crop_box"] = list(encoded.shown)
        return _as_json(meta | {key: changed[key] for key in changed.keys() & meta.keys()})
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
    video = format.buckets.format_of(row, format.crop_limit, format.video) if format.buckets else format.video
    delivery = plan_delivery(row, format.crop_limit, video, masks=format.masks)
    changed = {name: value for name, value in delivered_values(row, delivery).items() if name in row}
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

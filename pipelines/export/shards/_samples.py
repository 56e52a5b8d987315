"""The samples of an export: each kept clip's row, and the `.json` and `.txt` members made of it."""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any

import duckdb
import pyarrow as pa

from curation.clips.correction import CORRECTION, MANUAL_CROP
from curation.clips.delivery import AS_STORED, Delivery, OutputFormat, plan_delivery
from curation.dataset import schema
from curation.decisions.crop import limit_of
from curation.decisions.score_table import quote
from pipelines.catalog.media import BLOCK
from pipelines.export.shards.video_format import as_json

POINTERS = ("media_file", "media_offset", "media_size", "thumbnail_offset", "thumbnail_size")
NOT_IN_JSON = (*POINTERS, "place", "embedding", "fingerprint", CORRECTION, *MANUAL_CROP)
ADDED = (
    pa.field("decision", pa.string()),
    pa.field("crop_box", pa.list_(pa.int64())),
    pa.field("shard_format", pa.string()),
)
"""Keys of a sample's JSON that are no columns of the dataset."""


@dataclass
class Sample:
    """A kept clip: its row as it is delivered, and the two text members made of it."""

    row: dict[str, Any]
    meta: bytes
    caption: bytes
    delivery: Delivery
    shard: int | None = None
    """The shard that has it already, where it is to stay."""

    @property
    def tar_bytes(self) -> int:
        sizes = (self.row["media_size"], len(self.meta), len(self.caption))
        return sum(BLOCK + -(-size // BLOCK) * BLOCK for size in sizes)


def samples(
    con: duckdb.DuckDBPyConnection,
    decision: dict[str, Any],
    video: OutputFormat,
    texts: Collection[str],
    blank: Collection[str] = (),
) -> Iterator[Sample]:
    """The relation `clips` in the order of the shards: those in the relation `placed` first.

    `texts`: columns that are "" where they have no value. `blank`: columns that are always null.
    """
    limit = limit_of(decision)
    is_any_cropped = bool(con.sql("SELECT 1 FROM clips WHERE manual_left IS NOT NULL LIMIT 1").fetchall())
    reader = con.sql(
        "SELECT c.* EXCLUDE (place, embedding, fingerprint), p.shard AS _shard "
        "FROM clips c LEFT JOIN placed p USING (clip_id) ORDER BY p.shard NULLS LAST, c.clip_id"
    ).to_arrow_reader(4096)
    for batch in reader:
        for row in batch.to_pylist():
            shard = row.pop("_shard")
            delivery = plan_delivery(row, limit, video)
            row |= delivery.columns()
            if limit is not None or video.size or is_any_cropped:
                row["crop_box"] = list(delivery.shown)
            if video != AS_STORED:
                row["shard_format"] = as_json(video)  # shards are rewritten when their JSON changes
            meta = {
                key: None if key in blank else _plain(value, "" if key in texts else None)
                for key, value in row.items()
                if key not in NOT_IN_JSON and not isinstance(value, bytes)
            } | {"decision": decision["name"]}
            data = json.dumps(meta, ensure_ascii=False, sort_keys=True, allow_nan=False, separators=(",", ":"))
            yield Sample(row, data.encode(), (schema.clip_caption(row) or "").encode(), delivery, shard)


def text_columns(con: duckdb.DuckDBPyConnection) -> set[str]:
    """The text columns in which some row of `clips` has a value."""
    clips = con.table("clips")
    names = [name for name, kind in zip(clips.columns, clips.types, strict=True) if str(kind) == "VARCHAR"]
    counts = ", ".join(f"count(c.{quote(name)})" for name in names)
    (found,) = con.execute(f"SELECT {counts} FROM clips c").fetchall()
    return {name for name, number in zip(names, found, strict=True) if number}


def _plain(value: Any, missing: str | None = None) -> Any:
    """What strict JSON can say: a number that is not finite was never a score."""
    if value is None or (isinstance(value, float) and not math.isfinite(value)):
        return missing
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return value

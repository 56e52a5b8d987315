"""The samples of an export: each kept clip's row, and the `.json` and `.txt` members made of it."""

from __future__ import annotations

import json
import math
import tarfile
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from typing import Any

import duckdb

from curation.dataset import schema
from curation.decisions.crop import limit_of
from curation.decisions.score_table import quote, text
from pipelines.export.shards.video_format import VideoFormat

POINTERS = ("media_file", "media_offset", "media_size", "thumbnail_offset", "thumbnail_size")
BLOCK = tarfile.BLOCKSIZE


@dataclass
class Sample:
    """A kept clip: its row, and the two text members made of it."""

    row: dict[str, Any]
    meta: bytes
    caption: bytes
    repair: Callable[[bytes], bytes] | None = None
    """Re-encodes the stored clip."""
    shard: int | None = None
    """The shard that has it already, where it is to stay."""

    @property
    def tar_bytes(self) -> int:
        sizes = (self.row["media_size"], len(self.meta), len(self.caption))
        return sum(BLOCK + -(-size // BLOCK) * BLOCK for size in sizes)


def samples(
    con: duckdb.DuckDBPyConnection,
    kept: str,
    decision: dict[str, Any],
    video: VideoFormat,
    blank: Collection[str] = (),
    split: str = "",
) -> Iterator[Sample]:
    """The kept clips in the order of the shards: those in the relation `placed` first. `blank` columns are null."""
    lacking, limit = _lacking(con, kept), limit_of(decision)
    side = f"AND d.split = {text(split)}" if split else ""
    reader = con.sql(
        f"SELECT c.* EXCLUDE (place, embedding, fingerprint), p.shard AS _shard "
        f"FROM clips c JOIN {kept} d USING (clip_id) "
        f"LEFT JOIN placed p USING (clip_id) WHERE d.keep {side} ORDER BY p.shard NULLS LAST, c.clip_id"
    ).to_arrow_reader(4096)
    for batch in reader:
        for row in batch.to_pylist():
            shard = row.pop("_shard")
            repair = video.apply(row, limit)
            meta = {
                key: None if key in blank else _plain(value, lacking.get(key))
                for key, value in row.items()
                if key not in POINTERS and not isinstance(value, bytes)
            } | {"decision": decision["name"]}
            data = json.dumps(meta, ensure_ascii=False, sort_keys=True, separators=(",", ":"))
            yield Sample(row, data.encode(), (schema.clip_caption(row) or "").encode(), repair, shard)


def _lacking(con: duckdb.DuckDBPyConnection, kept: str) -> dict[str, Any]:
    """What stands for a value that is not there, by column; without those that no kept clip has anything in."""
    clips = con.table("clips").project("* EXCLUDE (embedding)")
    by_type = {"VARCHAR": "", "FLOAT": math.nan, "DOUBLE": math.nan, "FLOAT[]": [math.nan] * 3}  # of three frames
    types = dict(zip(clips.columns, map(str, clips.types), strict=True))
    kinds = {name: by_type[kind] for name, kind in types.items() if kind in by_type}
    counts = ", ".join(f"count(c.{quote(name)})" for name in kinds)
    (found,) = con.execute(f"SELECT {counts} FROM clips c JOIN {kept} d USING (clip_id) WHERE d.keep").fetchall()
    return {name: value for (name, value), number in zip(kinds.items(), found, strict=True) if number}


def _plain(value: Any, lacking: Any = None) -> Any:
    """What JSON can say: a number that is not finite was never a score."""
    if value is None or (isinstance(value, float) and not math.isfinite(value)):
        return lacking
    if isinstance(value, list):
        return [_plain(item, lacking[0] if lacking else None) for item in value]
    return value

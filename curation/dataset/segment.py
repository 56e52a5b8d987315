"""A segment: some consecutive finished clips of one source, the unit that is stored at once.

A segment becomes two files: `media/part-<source_id>-<k>.tar` with the clips' bytes, thumbnails and evidence, and
`clips/part-<source_id>-<k>.parquet` with their rows. Both depend on nothing but the source's content and the job's
settings (names, order, timestamps in the tar are all fixed), so writing a segment again writes the same bytes.
"""

import io
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.schema import CLIPS, MEMBERS
from curation.scoring.finished_clip import FinishedClip
from curation.storage.storage import Storage
from curation.storage.tars import TarWriter

_VECTORS = ("embedding", "fingerprint", "copy_signature")
_BUILT_IN = frozenset(CLIPS.names)
# SQL needs the types of the lists, and `with_free_names` knows a file of today by `manual_left`.
_ALWAYS_STORED = ("manual_left", *(each.name for each in CLIPS if pa.types.is_nested(each.type)))
ADDED_INDEX = 10_000_000
"""Times the number of clips that a source has already, where the segments start that add further clips to it."""
PRUNED = "pruned"
"""The `media_file` of a clip whose media `clipmill prune` has deleted."""


@dataclass
class Segment:
    """Consecutive clips of one source. `index` counts the source's segments from 0."""

    source_id: str
    index: int
    clips: list[FinishedClip]
    schema: pa.Schema = field(default_factory=lambda: CLIPS)
    """Of the rows: with the columns of users' scorers."""

    @property
    def name(self) -> str:
        """The stem of both files."""
        return segment_name(self.source_id, self.index)


def segment_name(source_id: str, index: int) -> str:
    return f"part-{source_id}-{index:04d}"


def write_segment(storage: Storage, segment: Segment) -> int:
    """Store a segment under its two names: first the media, then the rows that point into it. Returns bytes written.

    Raises:
        OSError: nothing was left under a final name that is not complete.
    """
    media, rows = media_file(f"{segment.name}.tar", segment.clips)
    table = pa.Table.from_pylist(rows, schema=_stored_schema(segment.schema, rows))
    storage.write(f"media/{segment.name}.tar", media)
    parquet = parquet_bytes(table)
    storage.write(f"clips/{segment.name}.parquet", parquet)
    return len(media) + len(parquet)


def _stored_schema(schema: pa.Schema, rows: Sequence[Mapping[str, Any]]) -> pa.Schema:
    """Leave out the built-in columns that have no value, and the descriptions of the others.

    They would be most of a segment's bytes and of the time to open it. Readers take both from `CLIPS`.
    """
    needed = {name for row in rows for name, value in row.items() if value is not None}.union(_ALWAYS_STORED)
    fields = []
    for each in schema:
        if each.name not in _BUILT_IN:
            fields.append(each)
        elif each.name in needed:
            fields.append(each.remove_metadata())
    return pa.schema(fields, schema.metadata)


def parquet_bytes(table: pa.Table) -> bytes:
    """The table as a Parquet file; the same table gives the same bytes."""
    buffer = io.BytesIO()
    pq.write_table(table, buffer, **parquet_options(table))
    return buffer.getvalue()


def parquet_options(table: pa.Table) -> dict[str, Any]:
    """Return how a Parquet file with these columns is written."""
    # Dictionaries and statistics make vectors no smaller, and several times as slow to write and to read.
    flat = [name for name in table.column_names if name not in _VECTORS]
    chosen = flat if len(flat) < table.num_columns else True
    # A search takes embeddings straight from pages of this version.
    return {"compression": "zstd", "use_dictionary": chosen, "write_statistics": chosen, "data_page_version": "1.0"}


def media_file(name: str, clips: Iterable[FinishedClip]) -> tuple[memoryview, list[dict[str, Any]]]:
    """The bytes of the tar `name` with these clips, and their rows with where each is in it."""
    buffer = io.BytesIO()
    rows = []
    with TarWriter(buffer) as tar:
        for clip in clips:
            row = dict(clip.row, media_file=name)
            for (member, suffix), data in zip(MEMBERS.items(), (clip.data, clip.thumbnail, clip.evidence), strict=True):
                if data or member == "media":
                    row[f"{member}_offset"] = tar.add(f"{row['clip_id']}.{suffix}", data or b"")
                    row[f"{member}_size"] = len(data or b"")
            rows.append(row)
    return buffer.getbuffer(), rows


# ----------------------------------------------------------------------------------------------------------------------
# The files in which new scores of stored clips wait for a compaction: one for each source of a segment.


def write_scored(
    storage: Storage, name: str, rows: pa.Table, source_ids: Sequence[str], timings: Mapping[str, float]
) -> None:
    """`name`: of the first source's file, with that source's id in it. The timings are divided by number of clips."""
    start = 0
    for source, clips in groupby(source_ids):
        some = rows.slice(start, len(list(clips)))
        spent = {key: seconds * some.num_rows / rows.num_rows for key, seconds in timings.items()}
        some = some.replace_schema_metadata({"timings": json.dumps(spent)})
        storage.write(name.replace(source_ids[0], source, 1) if start else name, parquet_bytes(some))
        start += some.num_rows

"""Which rows are of the same video. A `source_id` also covers the time spans of a list, so it cannot tell."""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CONTENT_ID

VIDEO_COLUMNS = ("source_id", CONTENT_ID)
"""The columns that `video_ids` reads."""
FILE_COLUMNS = ("source_uri", "size_bytes", "checksum", "input_hash")
"""The columns of `sources/` that `file_keys` reads."""
NAMESAKE_SUFFIX = "#[0-9a-f]{8}$"
"""Matches the start of a `source_id`, which is appended to the URI of a video when another one has its path."""


def video_ids(rows: pa.Table | pa.RecordBatch) -> pa.ChunkedArray:
    """Return the video of each clip or source. In rows of earlier releases, the `source_id` stands for it."""
    if CONTENT_ID not in rows.schema.names:
        return rows["source_id"]
    return pc.coalesce(rows[CONTENT_ID], rows["source_id"])


def video_id(row: Mapping[str, Any]) -> str:
    """Return the video of one clip or source, as `video_ids` does."""
    return str(row.get(CONTENT_ID) or row["source_id"])


def file_keys(sources: pa.Table) -> pa.ChunkedArray:
    """Return a text that is equal for sources of one file, also where an earlier release stored no content hash.

    It is the size and the checksum. A list's video without a checksum has its path instead, and any other has null.
    """
    path = pc.replace_substring_regex(sources["source_uri"], NAMESAKE_SUFFIX, "")
    listed_path = pc.if_else(pc.not_equal(sources["input_hash"], 0), path, None)
    content = pc.coalesce(sources["checksum"].cast(pa.string()), listed_path)
    return pc.binary_join_element_wise(sources["size_bytes"].cast(pa.string()), content, "/")


def draws_of(source_ids: pa.Array | pa.ChunkedArray) -> np.ndarray:
    """For each row a number in [0, 1) that only its source decides. Changing this changes every user's split."""
    unique = pc.unique(source_ids)
    digests = b"".join(blake2b(str(each).encode(), digest_size=4).digest() for each in unique.to_pylist())
    return np.asarray(np.frombuffer(digests, "<u4")[np.asarray(pc.index_in(source_ids, unique), np.int64)] / 2**32)

"""Packing small sources from one table a video, as releases up to 0.7 offered it."""

from collections.abc import Collection, Iterable, Iterator

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.storage import Storage
from pipelines.catalog.tables.change import FileContents, media_of
from pipelines.store.small_sources import packing

Piece = tuple[tuple[str, int], pa.Table]
"""Rows of `clips/` of one source, by its id and their first pts."""


def put_together(
    storage: Storage, pieces: Iterable[Piece], new: Collection[str], tars: Collection[str] | None = None
) -> Iterator[pa.Table]:
    """The rows of the pieces, which come in order; those of small sources point into shared files, which are written.

    Args:
        new: ids of the sources that no compaction has seen.
        tars: the files of `media/` that may be packed; by default all.
    """
    tables = [table for _, table in pieces]
    if not tables:
        return
    clips = pa.concat_tables(tables)
    media = media_of(clips) if tars is None else frozenset(tars)
    new_media = media_of(clips.filter(pc.is_in(clips["source_id"], pa.array(new, pa.string()))))
    yield packing(storage).for_file(FileContents(clips["source_id"].unique(), media, new_media))(clips)

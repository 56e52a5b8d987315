"""Write a dataset's tables: take in a job's new rows, apply a change, and commit.

    layout: which rows go into which file -> a task for each file that changes -> one commit

A file is written only if it gains or loses rows, lacks a column, or is touched by the change.
"""

from collections.abc import Sequence

import pyarrow as pa

from curation.storage.store_cache import as_listed
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables._clip_files import OtherColumns, stage_clips
from pipelines.catalog.tables.change import Change, ShowClips
from pipelines.catalog.tables.commit import finish_compaction, replace_tables
from pipelines.catalog.tables.layout import Layout
from pipelines.catalog.tables.source_files import SourceFiles
from pipelines.catalog.tables.spill import enough_room


def write_tables(
    dataset: Dataset,
    change: Change,
    layout: Layout,
    show: ShowClips,
    *,
    spent: Sequence[str] = (),
    without: pa.Array | None = None,
) -> set[str]:
    """Replace the files that change, and return the tars that the rows point to. The caller has locked the tables.

    Args:
        spent: further files of `clips/` that the commit deletes.
        without: the URIs of videos whose rows and clips are deleted.
    """

    @as_listed()
    def write(trusts_schema: bool) -> set[str]:
        finish_compaction(dataset)
        sources = SourceFiles(dataset, without)
        with sources.con:
            clips = stage_clips(dataset, sources.con, change, layout, trusts_schema, show)
            replace_tables(dataset, clips.names, clips.digests, sources.stage(layout), spent)
        return clips.media

    with enough_room():
        try:  # on an object store, reading the columns of each segment first would double the requests
            return write(trusts_schema=change.in_tasks and not dataset.storage.is_local)
        except OtherColumns:
            return write(trusts_schema=False)


def write_sources(dataset: Dataset, layout: Layout, without: pa.Array | None = None) -> None:
    """Do the same for `sources/` alone."""
    finish_compaction(dataset)
    with enough_room():
        replace_tables(dataset, None, {}, SourceFiles(dataset, without).stage(layout))

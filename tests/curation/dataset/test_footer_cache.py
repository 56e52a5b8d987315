"""A job reads thousands of small files, whose parsed footers take most of a megabyte each."""

import gc

import pyarrow.parquet as pq

from curation.dataset.column_reader import open_columns
from curation.dataset.footers import FOOTERS
from curation.dataset.schema import CLIPS
from curation.dataset.segment import parquet_bytes
from curation.storage.storage import Storage


def test_a_footer_that_leaves_the_cache_is_freed_without_the_garbage_collector(tmp_path):
    storage = Storage(tmp_path)
    storage.write("clips", parquet_bytes(CLIPS.empty_table()))

    def footers():
        return sum(type(each) is pq.FileMetaData for each in gc.get_objects())

    gc.disable()
    try:
        FOOTERS.clear()
        before = footers()
        with open_columns(storage, "clips") as file:
            file.read(["clip_id"])
        assert footers() > before
        del file
        FOOTERS.clear()
        assert footers() == before
    finally:
        gc.enable()

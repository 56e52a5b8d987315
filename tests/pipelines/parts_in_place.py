"""Merges that leave the media in their parts, as those of partitions on a store do."""

from contextlib import AbstractContextManager
from unittest.mock import patch

from pipelines.changes import own_media


def parts_in_place() -> AbstractContextManager[object]:
    """In this block, only a merge with `copy` takes its parts' tars."""
    to_take = own_media._tars_to_take
    return patch.object(own_media, "_tars_to_take", lambda merged, copy: to_take(merged, copy) if copy else ())

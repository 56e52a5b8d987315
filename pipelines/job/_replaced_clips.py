"""Before a job changes the clips of videos, their choices are recorded, so that they can follow the footage."""

from collections.abc import Collection

import pyarrow.compute as pc

from curation.dataset.schema import CONTENT_ID
from curation.dataset.video_identity import video_id
from pipelines.catalog.choices.by_clip import videos_with_choices
from pipelines.catalog.choices.clip_changes import hold
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.footage.former_clips import remember_clips
from pipelines.catalog.footage.layouts import joined_columns
from pipelines.catalog.footage.record import File


def hold_replaced(dataset: Dataset, uris: Collection[str]) -> None:
    """Call this before the sources with these uris leave the dataset, to be curated again."""
    sources = dataset.sources(uris).filter(pc.field("status") == "ok").to_pylist() if uris else []
    if not sources:
        return
    remember_clips(dataset, [row["source_id"] for row in sources])
    videos = set(map(video_id, sources))
    if not joined_columns(dataset.clip_schema()):
        videos &= videos_with_choices(dataset)
    hold(dataset, videos)


def hold_described_anew(dataset: Dataset, uris: Collection[str]) -> None:
    """Call this instead for sources whose content is the same, since an earlier release stored no hash of that."""
    if not uris:
        return
    hold_replaced(dataset, uris)
    sources = dataset.sources(uris).filter((pc.field("status") == "ok") & pc.field(CONTENT_ID).is_null())
    if files := {row["source_id"]: File(row["source_uri"], row["size_bytes"]) for row in sources.to_pylist()}:
        hold(dataset, (), files)


def hold_for_new_sources(dataset: Dataset, have_spans: bool) -> None:
    """Call this before sources are added. With time spans, a new source can be a video that the dataset has."""
    sources = dataset.source_parts(["source_id", CONTENT_ID])
    had_spans = (pc.any(pc.not_equal(each["source_id"], each[CONTENT_ID])).as_py() for each in sources)
    may_repeat = have_spans or any(had_spans)
    hold(dataset, videos_with_choices(dataset) if may_repeat else ())

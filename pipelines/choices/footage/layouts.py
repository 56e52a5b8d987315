"""Read the clips of some videos out of a dataset of any size."""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate
from operator import itemgetter
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import PART
from curation.clips.delivery import plan_delivery
from curation.dataset.entries import MARK
from curation.dataset.schema import CLIPS
from curation.dataset.segment import PRUNED
from curation.dataset.video_identity import VIDEO_COLUMNS, video_id
from curation.errors import CannotDecode
from curation.rules.columns import filterable, is_joined
from curation.scorers.transcript import writing
from pipelines.catalog.dataset import Dataset, is_compacted
from pipelines.catalog.rows.corrected_rows import read_footage
from pipelines.catalog.rows.journal import FOOTAGE, Edits
from pipelines.catalog.tables.media import clip_media, frame_times
from pipelines.catalog.tables.read import rows_of_clips, rows_of_videos
from pipelines.choices.footage.cuts import Layout
from pipelines.choices.footage.rule import Row

_COLUMNS = (*VIDEO_COLUMNS, *PART, *writing.COLUMNS, "source_uri", "time_base", "frames", "width", "height")
_BARS = ("picture_area", "crop_left", "crop_top", "crop_right", "crop_bottom")
_SUBJECT_FPS, _SUBJECT_PX = 2, 288  # the frames of the search for overlays


def joined_columns(schema: pa.Schema) -> list[str]:
    """Return the columns that people have joined. Those of a list belong to its spans, and come with the clips."""
    names = (each.name for each in filterable(schema) if is_joined(each))
    return [name for name in names if name in schema.names and MARK not in (schema.field(name).metadata or {})]


def videos_of(edits: Edits, clip_ids: Iterable[str]) -> set[str]:
    """Return the videos of those of these clips that the dataset has."""
    stored_ids = {_first_stored(clip_id, edits.value(FOOTAGE, clip_id)) for clip_id in clip_ids}
    return set(map(video_id, rows_of_clips(edits.dataset, CLIPS, stored_ids, VIDEO_COLUMNS)))


def clips_of_videos(edits: Edits, clip_ids: Iterable[str]) -> list[str]:
    """Return the ids of all clips of these clips' videos."""
    layouts = read_layouts(edits, sorted(videos_of(edits, clip_ids)))
    return [clip.clip_id for layout in layouts.values() for clip in layout.clips()]


def count_pruned(edits: Edits, clip_ids: Iterable[str]) -> int:
    """Return how many of these clips have lost their media to `prune`."""
    stored_ids = [_first_stored(clip_id, edits.value(FOOTAGE, clip_id)) for clip_id in clip_ids]
    rows = rows_of_clips(edits.dataset, CLIPS, set(stored_ids), ["clip_id", "media_file"])
    pruned = {row["clip_id"] for row in rows if row["media_file"] == PRUNED}
    return sum(each in pruned for each in stored_ids)


def read_layouts(edits: Edits, videos: Collection[str]) -> dict[str, Layout]:
    """Return the layout of each of these videos. It is empty for one that has no clip in the dataset."""
    if not videos:
        return {}
    dataset, schema = edits.dataset, edits.dataset.clip_schema()
    rows = _committed(dataset, rows_of_videos(dataset, schema, videos, [*_COLUMNS, *_BARS, *joined_columns(schema)]))
    stored: dict[str, list[Row]] = {video: [] for video in videos}
    video_of = {}
    for row in sorted(rows, key=itemgetter("source_id", "start_pts")):
        if row["clip_id"] not in video_of:  # a running job may have stored a copy of the video
            video_of[row["clip_id"]] = video_id(row)
            stored[video_id(row)].append(row)
    footages: dict[str | None, dict[str, str]] = defaultdict(dict)
    for clip_id, value in edits.values(FOOTAGE)[0].items():
        footages[video_of.get(_first_stored(clip_id, value))][clip_id] = value
    return {video: Layout(rows, footages[video]) for video, rows in stored.items()}


def stored_times(dataset: Dataset, rows: Sequence[Row]) -> list[float]:
    """Return `frame_times`, or evenly spaced times for clips whose media is pruned or damaged."""
    try:
        times = frame_times(dataset, *rows)
    except CannotDecode:
        times = []
    if len(times) - 1 == sum(row["frames"] for row in rows):
        return times
    return list(
        accumulate((row["duration_s"] / row["frames"] for row in rows for _ in range(row["frames"])), initial=0.0)
    )


def stored_subject(dataset: Dataset, row: Row) -> str | None:
    """Decode a stored clip, and return its value of the field `SUBJECT`. None if its media is pruned or damaged."""
    from curation.clips.render import render_frames  # these bring the codecs, which deciding does not need
    from curation.scorers.overlays.marks import measure_subject

    try:
        frames = render_frames(clip_media(dataset, row), plan_delivery(row, None), _SUBJECT_FPS, _SUBJECT_PX)
    except CannotDecode:
        return None
    return json.dumps(measure_subject(frames, row))


def _first_stored(clip_id: str, value: str | None) -> str:
    footage = read_footage(value)
    return next(iter(footage.clips)) if footage else clip_id


def _committed(dataset: Dataset, rows: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Before a job's compaction, `clips/` also has rows of sources that are unfinished or were replaced."""
    if not rows or all(map(is_compacted, [*dataset.part_files("clips"), *dataset.part_files("sources")])):
        return iter(rows)
    sources = dataset.sources({row["source_uri"] for row in rows})
    committed = set(sources.filter(pc.field("status") == "ok")["source_id"].to_pylist())
    return (row for row in rows if row["source_id"] in committed)

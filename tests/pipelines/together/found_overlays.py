"""Stands in for the overlay scorer, which finds nothing in the numbered videos: a title and a logo in known frames."""

import numpy as np
import pyarrow as pa

import clipmill
from curation.clips.clean_range import CleanRange, range_columns
from curation.clips.clip import Stretch
from curation.clips.delivery import plan_delivery
from curation.scorers.overlays.bars import Rect
from curation.scorers.overlays.recurring import Template
from pipelines.catalog.transaction import transaction
from pipelines.choices.review import marks
from pipelines.choices.review.marks import MarkCache, numbers_of, write_cache
from pipelines.store.commit import compact
from tests.pipelines.together.numbered_videos import FPS

TITLE_FRAMES = 3
"""At the start of each stored clip. They are trimmed off."""
LOGO_FRAMES = range(5, 7)
"""Of each stored clip. They are masked."""


def store_overlays(dataset):
    box = {"left": 0.25, "top": 0.25, "right": 0.75, "bottom": 0.5, "probability": 0.9}
    box |= {"start_s": LOGO_FRAMES.start / FPS, "end_s": LOGO_FRAMES.stop / FPS}
    no_bars = {"crop_left": 0.0, "crop_top": 0.0, "crop_right": 1.0, "crop_bottom": 1.0}

    def found(row):
        clean = CleanRange(TITLE_FRAMES, row["frames"], TITLE_FRAMES / FPS, row["duration_s"])
        return row | range_columns(clean) | {"overlay_boxes": [box]} | no_bars

    with transaction(dataset, tables=True):
        compact(dataset, lambda clips: pa.Table.from_pylist(list(map(found, clips.to_pylist())), clips.schema))


def marks_shown_in(dataset, clip_ids):
    """Stands in for the search for recurring marks: these clips show one in the upper right corner."""
    template = Template(np.zeros((10, 10)), Rect(90, 0, 100, 10), (100, 100))
    searched = numbers_of(clip.clip_id for clip in clipmill.open(dataset.storage.uri))
    write_cache(dataset, MarkCache(searched, searched, [template], [numbers_of(clip_ids)]))
    return marks.find_marks(dataset)


def repaired(row):
    """The video's frames that `crop: auto` with `overlays: mask` delivers of a clip, and those of them with a mask."""
    delivery = plan_delivery(row, 1.0, masks=True)
    span = delivery.trim.span if delivery.trim else Stretch(0, row["frames"])
    start = row["start_frame"] + span.start
    masked = {
        start + frame for box in delivery.overlays for frame in range(round(box.start_s * FPS), round(box.end_s * FPS))
    }
    return range(start, start + span.frames), masked


def expected_repair(clip, stored):
    """The same from the frames alone. `stored`: the stored clips that the clip has frames of."""
    after_title = max(clip.start, stored[0].start + TITLE_FRAMES)
    frames = range(after_title if after_title < clip.end else clip.start, clip.end)
    return frames, {each.start + frame for each in stored for frame in LOGO_FRAMES}.intersection(frames)

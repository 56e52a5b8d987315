"""One video's way from its file to scored clips. `SourceStage` runs the steps."""

from curation.source._clips import SharedFrameScorers, damage_in
from curation.source._settings import (
    KEY_SHORT_SIDE_PX,
    MOTION_FPS,
    SMALL_SHORT_SIDE_PX,
    THUMBNAIL_SHORT_SIDE_PX,
    SourceSettings,
)
from curation.source._stage import SourceReport, SourceStage, StepsFinished, StoredSegment, failed_row

__all__ = [
    "KEY_SHORT_SIDE_PX",
    "MOTION_FPS",
    "SMALL_SHORT_SIDE_PX",
    "THUMBNAIL_SHORT_SIDE_PX",
    "SharedFrameScorers",
    "SourceReport",
    "SourceSettings",
    "SourceStage",
    "StepsFinished",
    "StoredSegment",
    "damage_in",
    "failed_row",
]

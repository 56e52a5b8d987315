"""One video's way from its file to its clips. `SourceStage` runs the steps."""

from curation.source._settings import SourceSettings
from curation.source._stage import SourceReport, SourceStage, StepsFinished, StoredSegment, failed_row

__all__ = ["SourceReport", "SourceSettings", "SourceStage", "StepsFinished", "StoredSegment", "failed_row"]

"""What every place is told about a takedown, and what it answers."""

from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from pipelines.catalog.dataset import Dataset
from pipelines.changes.removal._noted import Noted, find_noted
from pipelines.changes.removal.media import Show
from pipelines.inputs.removed import Removed


class Trace(NamedTuple):
    """A file or folder that holds something of a video, and what that is.

    Attributes:
        remains: a takedown leaves it there.
        fails: that is, or may be, a copy of the footage, so the takedown is incomplete.
    """

    place: str
    what: str
    remains: bool = False
    fails: bool = False


@dataclass
class Takedown:
    """The removal of videos from one dataset.

    Attributes:
        seconds: the duration of each of their clips that the dataset still knows.
        media: the files of `media/` that hold these.
        exports: the names of the exports whose shards do.
        report: the decision that report.html shows.
        failures: why places outside the dataset's own files could not be changed.
    """

    dataset: Dataset
    videos: list[Removed]
    seconds: dict[str, float]
    media: list[str] = field(default_factory=list)
    exports: list[str] = field(default_factory=list)
    report: str | None = None
    show: Show = lambda step: None
    failures: list[str] = field(default_factory=list)

    @cached_property
    def noted(self) -> Noted:
        return find_noted(self.dataset.storage)

    @cached_property
    def clip_ids(self) -> set[str]:
        """Every id that their clips have had, also those that an earlier takedown has recorded."""
        return set(self.seconds).union(*(video.clip_ids for video in self.videos))

"""What an export for a trainer starts from: the clips that a saved decision keeps."""

from functools import partial
from typing import Any, NamedTuple

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import check_name, splits_of
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.statistics.flawed_captions import CHECKED_COLUMNS, count_unrepaired, unrepaired_warning
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.stale import stale_warnings
from pipelines.export.kept import check_none_gone
from pipelines.selection.clips import Clips, open_clips


class Kept(NamedTuple):
    """A decision's clips, and its record as it was when they were opened."""

    clips: Clips
    record: dict[str, Any]

    def splits(self) -> dict[str, Clips]:
        """The clips of each split; nothing for a decision without splits."""
        return {name: self.clips.split(name) for name in splits_of(self.record)}

    def warnings(self) -> list[str]:
        """Of scores that saw another crop than the exported one, and of flawed captions."""
        clips, dataset, name = self.clips, self.clips.dataset, self.record["name"]
        stored = partial(clips.parts, stored=True)
        stale = stale_warnings(stored, dataset.clip_schema(), clips.crop_limit, str(dataset), name)
        edited = open_catalog(dataset).edits.refresh().captions()["clip_id"]
        flawed = sum(count_unrepaired(part, edited) for part in stored(["clip_id", *CHECKED_COLUMNS]))
        return stale + unrepaired_warning(flawed, str(dataset), name)


def open_kept(dataset: str | Dataset, name: str) -> Kept:
    """Raises DatasetError if there is no such dataset or decision, or if some of its clips are gone."""
    open_for_reading(open_catalog(dataset).dataset, settled=True)
    clips = open_clips(dataset, check_name(name))
    record = clips.record
    assert record is not None
    check_none_gone(dataset, record, len(clips))
    return Kept(clips, record)

"""What both kinds of export start from: the clips that a saved decision keeps."""

from typing import Any, NamedTuple

from curation.decisions.flawed_captions import CHECKED_COLUMNS, count_unrepaired, unrepaired_warning
from curation.decisions.stale import stale_warnings
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.decisions.splits import splits_of
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.transaction import open_for_reading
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
        stale = stale_warnings(clips.parts, dataset.clip_schema(), clips.crop_limit, str(dataset), name)
        edited = open_catalog(dataset).edits.refresh().captions()["clip_id"]
        flawed = sum(count_unrepaired(part, edited) for part in clips.parts(["clip_id", *CHECKED_COLUMNS]))
        return stale + unrepaired_warning(flawed, str(dataset), name)


def open_kept(dataset: str | Dataset, name: str) -> Kept:
    """Raises DatasetError if there is no such dataset or decision, or if some of its clips are gone."""
    open_for_reading(open_catalog(dataset).dataset, settled=True)
    clips = open_clips(dataset, check_name(name))
    record = clips.record
    assert record is not None
    check_none_gone(dataset, record, len(clips))
    return Kept(clips, record)


def check_none_gone(dataset: str | Dataset, record: dict[str, Any], found: int) -> None:
    """Raises DatasetError if a decision keeps more clips than were `found` in the dataset."""
    if gone := record["clips"]["kept"] - found:
        raise DatasetError(
            f"{dataset}: decision {record['name']!r} keeps {gone} clips that the dataset no longer has: decide again"
        )


def secrets_warning(clips: int) -> list[str]:
    """Return what to say of an export in which so many clips have a URL with secrets."""
    if not clips:
        return []
    return [
        f"the URLs of {clips} clips have a password, signature or token, which this export leaves out. The dataset's "
        "tables still hold them, and so do earlier exports and reports by Clipmill 0.6 or older: if you have shared "
        "one, replace it and revoke those credentials"
    ]

"""What shards and trainers' folders both check of the clips that a saved decision keeps."""

from typing import Any

from curation.plural import plural
from pipelines.catalog.dataset import Dataset, DatasetError


def check_none_gone(dataset: str | Dataset, record: dict[str, Any], found: int) -> None:
    """Raises DatasetError if a decision keeps more clips than were `found` in the dataset."""
    if gone := record["clips"]["kept"] - found:
        raise DatasetError(
            f"{dataset}: decision {record['name']!r} keeps {plural(gone, 'clip')} that the dataset no longer has: "
            "decide again"
        )


def secrets_warning(clips: int) -> list[str]:
    """Return what to say of an export in which so many clips have a URL with secrets."""
    if not clips:
        return []
    return [
        f"the URLs of {plural(clips, 'clip')} have a password, signature or token, which this export leaves out. "
        "The dataset's tables still hold them, and so do earlier exports and reports by Clipmill 0.6 or older: if you "
        "have shared one, replace it and revoke those credentials"
    ]

"""What every export takes of a dataset: the clips that a decision keeps, and some columns."""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from typing import Any

import pyarrow as pa

from curation.dataset.entries import types_of
from curation.dataset.job_inputs import JobInputs
from curation.fetch.opt_out import COLUMN as OPT_OUT
from curation.plural import plural
from pipelines.catalog.dataset import Dataset, DatasetError

# ----------------------------------------------------------------------------------------------------------------------
# What shards and trainers' folders both check of the clips that a saved decision keeps.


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


# ----------------------------------------------------------------------------------------------------------------------
# Which of a dataset's columns an export has: those that need no naming, and those that a user names.

# The trainer conditions orbits on the elevation.
_ALWAYS = ("license", "licence", "license_name", "license_url", "licence_url", OPT_OUT, "elevation_deg")


def sidecar_columns(clips: pa.Schema, inputs: JobInputs) -> list[str]:
    """Return the columns that came from files which nobody has named. They can hold an address or a position."""
    return [name for name in types_of(clips) if name not in (*inputs.columns, *_ALWAYS)]


def named_columns(patterns: Iterable[str], known: Sequence[str]) -> tuple[str, ...]:
    """Return the columns that names or patterns such as `flow_*` stand for. Raises DatasetError."""
    found = set[str]()
    for pattern in [patterns] if isinstance(patterns, str) else patterns:
        matches = [name for name in known if fnmatchcase(name, pattern.replace(".", "_"))]
        if not matches:
            raise DatasetError(f"columns: the dataset has no column {pattern!r} that can be exported")
        found.update(matches)
    return tuple(sorted(found))

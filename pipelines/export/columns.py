"""Which of a dataset's columns an export has: those that need no naming, and those that a user names."""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

import pyarrow as pa

from curation.dataset.entries import types_of
from curation.dataset.job_inputs import JobInputs
from curation.fetch.opt_out import COLUMN as OPT_OUT
from pipelines.catalog.dataset import DatasetError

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

"""Each export of a dataset with its versions, and whether it is behind its decision."""

from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

import pyarrow as pa

from curation.dataset.column_reader import SchemaError
from curation.dataset.made_from import UNFINISHED, digest, made_from, why_export_is_stale
from curation.dataset.versions import Versions
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision
from pipelines.catalog.words.formatting import clip_count
from pipelines.export.shards.keys import recorded_keys
from pipelines.export.shards.named_versions import VersionUse, list_versions
from pipelines.export.shards.update import why_shards_differ
from pipelines.export.shards.video_format import has_header_crops

_COMPARED_UP_TO = 10_000  # clips of a dataset; beyond that, the page would wait for seconds, so the record decides


@dataclass
class ExportRow:
    """An export, or a decision that has none yet.

    Attributes:
        record: of its decision, unless that was deleted.
        state: `current`, `behind`, `unfinished`, `not written`, `no decision` or `damaged`.
        why: a sentence about the state.
    """

    name: str
    record: dict[str, Any] | None = None
    state: str = "damaged"
    why: str = ""
    versions: list[VersionUse] = field(default_factory=list)
    header_crop: bool = False
    has_whole_paths: bool = False

    @property
    def is_complete(self) -> bool:
        return any(version.is_newest for version in self.versions)

    @property
    def is_usable(self) -> bool:
        """Whether its newest shards may be handed out."""
        return self.is_complete and self.state in ("current", "no decision")


def export_rows(dataset: Dataset) -> list[ExportRow]:
    """Return those with shards first. Raises OSError."""
    decided, rows = names(dataset), []
    exported = {versions.name for versions in Versions.all_of(dataset.storage)}
    for name in sorted({*decided, *exported}, key=lambda name: (name not in exported, name != "default", name)):
        row, versions = ExportRow(name), Versions(dataset.storage, name)
        try:
            row.record = read_decision(dataset, name) if name in decided else None
            row.versions, row.header_crop = list_versions(versions), has_header_crops(dataset.storage, name)
            row.has_whole_paths = recorded_keys(dataset.storage, name).has_whole_paths
            row.state, row.why = _state(dataset, versions, row.record)
        except (DatasetError, SchemaError, OSError, pa.ArrowException) as error:
            row.why = str(error)
        if row.record or row.versions or row.state == "damaged":
            rows.append(row)
    return rows


def _state(dataset: Dataset, versions: Versions, record: dict[str, Any] | None) -> tuple[str, str]:
    if record is None:
        return "no decision", "Its decision was deleted."
    if not dataset.storage.names(versions.export):
        return "not written", ""
    why = why_export_is_stale(versions)
    if why == UNFINISHED:
        return "unfinished", "It is being written, or was interrupted. Writing it again resumes it."
    if why and record["clips"]["candidates"] <= _COMPARED_UP_TO:
        state = digest(made_from(dataset.storage, versions.name), versions.newest())
        with suppress(DatasetError):  # some of the decision's clips are gone, which its notice says
            why = _why_shards_differ(dataset.storage.uri, versions.name, state)
    if why:
        return "behind", f"{why[0].upper()}{why[1:]}."
    failed = sum(index.get("errors", 0) for index in versions.listing().values())
    return "current", f"{clip_count(failed)} could not be exported; see errors.parquet there." if failed else ""


@lru_cache(maxsize=64)
def _why_shards_differ(dataset: str, name: str, state: str) -> str:
    """The samples are compared once in each `state`."""
    return why_shards_differ(Dataset(dataset), name)

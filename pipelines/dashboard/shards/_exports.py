"""Each export of a dataset with its versions, and whether it is behind its decision."""

from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.column_reader import SchemaError
from curation.dataset.shard_listing import FILE, Listing, entries, inside
from curation.dataset.versions import Versions
from curation.rules.repairs import repairs_of
from curation.rules.rules import read_share
from curation.rules.sampling_rules import SPLIT
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision, read_rows, splits_of
from pipelines.catalog.rows.journal import Change
from pipelines.catalog.verdicts.split import VALIDATION
from pipelines.catalog.words.formatting import clip_count, count
from pipelines.export.shards.named_versions import VersionUse, list_versions
from pipelines.export.shards.video_format import has_header_crops

_COMPARED_UP_TO = 100_000  # clips of a dataset; beyond that, the ids in its shards are not read


@dataclass
class ExportRow:
    """An export, or a decision that has none yet.

    Attributes:
        record: of its decision, unless that was deleted.
        state: `current`, `behind`, `maybe behind`, `unfinished`, `not written`, `no decision` or `damaged`.
        why: a sentence about the state.
    """

    name: str
    record: dict[str, Any] | None = None
    state: str = "damaged"
    why: str = ""
    versions: list[VersionUse] = field(default_factory=list)
    header_crop: bool = False

    @property
    def is_complete(self) -> bool:
        return any(version.is_newest for version in self.versions)


def export_rows(dataset: Dataset, changes: list[Change]) -> list[ExportRow]:
    """Return those with shards first. `changes` are the dataset's edits. Raises OSError."""
    decided, rows = names(dataset), []
    exported = {versions.name for versions in Versions.all_of(dataset.storage)}
    for name in sorted({*decided, *exported}, key=lambda name: (name not in exported, name != "default", name)):
        row, versions = ExportRow(name), Versions(dataset.storage, name)
        try:
            row.record = read_decision(dataset, name) if name in decided else None
            row.versions, row.header_crop = list_versions(versions), has_header_crops(dataset.storage, name)
            row.state, row.why = _state(dataset, versions, row.record, changes)
        except (DatasetError, SchemaError, OSError, pa.ArrowException) as error:
            row.why = str(error)
        if row.record or row.versions or row.state == "damaged":
            rows.append(row)
    return rows


def _state(
    dataset: Dataset, versions: Versions, record: dict[str, Any] | None, changes: list[Change]
) -> tuple[str, str]:
    if record is None:
        return "no decision", "Its decision was deleted."
    listing = versions.listing()
    if not listing and dataset.storage.names(versions.export):
        return "unfinished", "It is being written, or was interrupted. Writing it again resumes it."
    if not listing:
        return "not written", ""
    if why := _difference(dataset, versions, listing, record):
        return "behind", why
    written_at = dataset.storage.modified_at(inside(versions.export, next(iter(listing)), FILE))
    if changes and dataset.storage.modified_at(f"edits/{changes[-1].number:08d}.parquet") > written_at:
        return "maybe behind", "Clips were edited since, so captions, trims or crops may differ."
    is_large = record["clips"]["candidates"] > _COMPARED_UP_TO
    if not is_large and _scored_at(dataset) > written_at:
        return "maybe behind", "The clips were scored since, so captions or scores may differ."
    if is_large and dataset.storage.modified_at(f"decisions/{versions.name}.parquet") > written_at:
        return "maybe behind", "The decision was saved again since, and keeps as many clips."
    failed = sum(index.get("errors", 0) for index in listing.values())
    return "current", f"{clip_count(failed)} could not be exported; see errors.parquet there." if failed else ""


def _scored_at(dataset: Dataset) -> float:
    return max((dataset.storage.modified_at(f"clips/{name}") for name in dataset.storage.list("clips")), default=0.0)


def _difference(dataset: Dataset, versions: Versions, listing: Listing, record: dict[str, Any]) -> str:
    """Return what the decision has that the shards lack. Older releases recorded less about an export."""
    kept, first = record["clips"]["kept"], next(iter(listing.values()))
    planned = sum(index["clips"] + index.get("errors", 0) for index in listing.values())
    if planned != kept:
        return f"The decision keeps {clip_count(kept)} now, and kept {count(planned)} when it was written."
    if set(listing) - {""} != set(splits_of(record)) or _is_split_otherwise(listing, record):
        return "The decision's validation split has changed."
    if first.get("repairs", repairs_of(record)) != repairs_of(record):
        return "The decision crops or masks the clips in another way now."
    if record["clips"]["candidates"] <= _COMPARED_UP_TO and (gone := _no_longer_kept(dataset, versions, listing)):
        return f"The decision has replaced {clip_count(gone)} of these shards by others."
    return ""


def _is_split_otherwise(listing: Listing, record: dict[str, Any]) -> bool:
    then = listing.get(VALIDATION, {}).get("validation_fraction")
    return then is not None and then != float(read_share(record["rules"][SPLIT]["rule"]["fraction"], SPLIT))


def _no_longer_kept(dataset: Dataset, versions: Versions, listing: Listing) -> int:
    def ids_in(shard: str) -> list[str]:
        with dataset.storage.open(f"{versions.export}/{shard}.index.parquet") as file:
            return list(pq.read_table(file, columns=["clip_id"])["clip_id"].to_pylist())

    rows = read_rows(dataset, versions.name, ["clip_id", "keep"])
    kept = set(rows.filter(pc.field("keep"))["clip_id"].to_pylist())
    in_shards = dataset.storage.each(ids_in, [entry["shard"] for entry in entries(listing)])
    return len(set().union(*in_shards) - kept)

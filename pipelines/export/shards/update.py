"""Keep the shards of a decision current, without changing any that are right.

An export's record answers at once while the dataset is as it was. Otherwise the samples are planned and compared with
the shards, because many changes do not reach them.
"""

import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import pyarrow.parquet as pq

from curation.dataset.made_from import (
    UNFINISHED,
    UNRECORDED,
    export_record,
    made_from,
    record_export,
    why_export_is_stale,
)
from curation.dataset.shard_listing import INDEX, TAR, Listing
from curation.dataset.versions import Versions
from curation.plural import plural
from curation.rules.repairs import repairs_of
from curation.rules.rules import validation_fraction
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.storage.store_cache import as_listed, forget_listings
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision, splits_of
from pipelines.catalog.outputs import as_owner_of_export
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.split import VALIDATION
from pipelines.export.shards._kept_files import KeptPart
from pipelines.export.shards._plans import Plans
from pipelines.export.shards._samples import Sample
from pipelines.export.shards._shard import has_same_samples
from pipelines.export.shards.buckets import recorded_buckets
from pipelines.export.shards.layout import ShardLimits
from pipelines.export.shards.video_format import recorded_format
from pipelines.export.shards.write import Exported, _export


@as_listed()
def why_shards_differ(dataset: Dataset, name: str) -> str:
    """Return why the shards are not what their decision gives now, or "". It writes nothing.

    Raises:
        DatasetError: there is no such decision, or some of its clips are gone.
    """
    open_for_reading(dataset, settled=True)
    versions = Versions(dataset.storage, name)
    why = why_export_is_stale(versions)
    if why in ("", UNFINISHED):
        return why
    if _has_its_samples(dataset, name, versions.listing()):
        return ""
    return "its samples are not those of the decision" if why == UNRECORDED else why


def update(dataset: Dataset, name: str, show: Callable[[Exported], None] = lambda done: None) -> dict[str, Any] | None:
    """Export again if the shards differ, as they were last exported. Returns what `export` does, or else None.

    Raises:
        DatasetError: as `export`, or it would lose something that only the shards have.
        OSError: they differ, and cannot be written.
    """
    versions = Versions(dataset.storage, name)
    read_decision(dataset, name)
    open_for_reading(dataset, settled=True)
    if not why_export_is_stale(versions):
        return None
    state, version = made_from(dataset.storage, name), versions.newest()
    limits = recorded_limits(dataset, name)
    if not why_shards_differ(dataset, name):
        if version and made_from(dataset.storage, name) == state:
            with suppress(OSError):  # it only saves the next comparison
                record_export(versions, state, version, limits._asdict())
        return None

    def write() -> dict[str, Any] | None:
        forget_listings()
        if not why_export_is_stale(versions):  # another process was first
            return None
        _check_nothing_is_lost(dataset, versions)
        return _export(dataset, name, limits, "auto", lambda: recorded_format(dataset.storage, name), False, show)

    with as_listed():
        return as_owner_of_export(dataset.storage, name, write, wait=True)


def recorded_limits(dataset: Dataset, name: str) -> ShardLimits:
    """Return the limits with which the shards were last written, or the defaults."""
    return ShardLimits(**export_record(Versions(dataset.storage, name)).get("limits", {}))


def _has_its_samples(dataset: Dataset, name: str, listing: Listing) -> bool:
    decision = read_decision(dataset, name)
    if list(listing) != list(splits_of(decision) or [""]):
        return False
    if sum(index["clips"] for index in listing.values()) != decision["clips"]["kept"]:
        return False
    first, repairs, fraction = next(iter(listing.values())), repairs_of(decision), validation_fraction(decision)
    if first.get("repairs", repairs) != repairs:
        return False
    if listing.get(VALIDATION, {}).get("validation_fraction", fraction) != fraction:
        return False
    plans, video = Plans(dataset, name), recorded_format(dataset.storage, name)
    append = first.get("order") == "append"
    buckets = recorded_buckets(dataset.storage, f"shards/{name}")
    formats = {split: plans.sample_format(split, video, append, buckets) for split in plans.splits}
    return all(plan.is_in_shards(formats[split], _is_stored) for split, plan in plans.splits.items())


def _is_stored(storage: Storage, stem: str, samples: Sequence[Sample]) -> bool:
    with suppress(FileNotFoundError):  # an export has begun meanwhile
        index = pq.ParquetFile(arrow_file(storage.read(stem + INDEX))).read(use_threads=False)
        return has_same_samples(storage, stem + TAR, index, samples)
    return False


def _check_nothing_is_lost(dataset: Dataset, versions: Versions) -> None:
    """Nobody has asked for this export, so it must not delete a clip's last copy, or a person's own files."""
    shards = dataset.storage.url(versions.export)
    command = shlex.join(["clipmill", "export", str(dataset), "--decision", versions.name])
    if not versions.has_only_listed_tars():
        way_out = f"Replace them with `{command}`, or copy them out of the dataset to use them as they are"
        raise DatasetError(f"{shards} is outdated, and has tars that were added, deleted or changed. {way_out}")
    tars = sum(over_parts(KeptPart.tars, Plans(dataset, versions.name).parts, step="looking for media"), Counter[str]())
    missing = sum(tars[tar] for tar in tars.keys() - dataset.media.names())
    if missing > sum(index.get("errors", 0) for index in versions.listing().values()):
        way_out = f"Restore it, or export without them: {command}"
        raise DatasetError(f"{shards} is outdated, and the media of {plural(missing, 'clip')} is missing. {way_out}")

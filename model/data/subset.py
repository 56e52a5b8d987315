"""The clips of one decision, read from the shards of another: `only: DATASET/decisions/NAME.parquet`.

The subset's index is a folder like that of a held version (`curation.dataset.versions`): the export's shards, each with
a bit for every row, divided into the decision's splits, and with summaries of its own. Making it reads every index of
the export once. It is kept until the export changes.
"""

import hashlib
import logging
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.data_files import read_yaml
from curation.dataset.shard_listing import INDEX, SPLITS, TAR, Entry, Listing, inside, totals, with_rows, write_listing
from curation.dataset.shard_summary import BLOCK_SHARDS
from curation.dataset.versions import Hold, Versions
from curation.plural import plural
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from model.data.faults import is_passing
from model.data.shards import DataError

log = logging.getLogger("clipmill.train")
DECISION_FILE = re.compile(r"(?:(.*)/)?decisions/([^/]+)\.(?:parquet|yaml)")
"""What `only` names for a decision. The groups are its dataset and its name."""
_VALIDATION = SPLITS[1]


class _Decision(NamedTuple):
    """A saved decision. `file` has its rows, or lists the files that do; `digest` is of its bytes."""

    file: pq.ParquetFile
    record: dict[str, Any]
    digest: str


def subset_version(storage: Storage, export_version: str, decision: str) -> str:
    """Return the version of a decision's clips in one version of an export. Raises DataError."""
    return f"{export_version}-{decision}-{_open_decision(storage, decision).digest}"


def decision_of_subset(hold: str) -> str:
    """Return the decision that a hold of this name is the index of; "" for any other hold."""
    named = re.fullmatch(r"subset-[^-]+-(.+)-[^-]+", hold)
    return named[1] if named else ""


def subset_index(versions: Versions, source: str, name: str) -> Hold:
    """Return the index of decision `name` in the hold `source`, or for "" in the newest export; make it if need be.

    Raises:
        DataError: the shards lack some of its clips or deliver them differently, or the index cannot be written.
    """
    storage, listing = versions.storage, versions.listing(source)
    shards = storage.url(versions.folder(source))
    if not listing:
        raise DataError(f"{shards} is no complete export, so decision {name} cannot be read from it")
    decision, stated = _open_decision(storage, name), next(iter(listing.values()))
    version = f"{stated['version']}-{name}-{decision.digest}"
    hold = Hold(f"subset-{version}", version, "cache")
    if made := versions.hold(hold.name):
        return made
    from curation.rules.repairs import is_delivered_alike  # imports DuckDB, which most runs do not need

    export = shlex.join(["clipmill", "export", storage.root, "--decision"])
    own_shards = f"or give {name} shards of its own: {export} {name}"
    if "repairs" not in stated:
        raise DataError(f"{shards} does not say how it was cropped. Run `{export} {versions.name}`, {own_shards}")
    if not is_delivered_alike(decision.record, stated["repairs"]):
        raise DataError(f"{shards} has other crops or masks than decision {name}. Use the same, {own_shards}")
    log.info("finding the clips of decision %s in %s", name, shards)
    subset, missing = _subset(versions, listing, decision)
    if missing:
        way_out = f"Export {versions.name} again if it keeps them too, {own_shards}"
        raise DataError(f"{shards} lacks {plural(missing, 'clip')} of decision {name}. {way_out}")
    try:
        write_listing(storage, versions.folder(hold.name), subset)
        versions.write_summaries(hold.name)
        return versions.record(hold, subset)
    except OSError as error:
        if is_passing(error):
            raise
        raise DataError(
            f"the index of decision {name} cannot be written ({error}). Somebody who may write to the dataset can run "
            f"`clipmill train validate` on this run, {own_shards}"
        ) from error


def _open_decision(storage: Storage, name: str) -> _Decision:
    path = f"decisions/{name}.parquet"
    data = b""
    try:
        data = storage.read(path)
        file = pq.ParquetFile(arrow_file(data))
        record = read_yaml(file.schema_arrow.metadata[b"clipmill_decision"])
    except (OSError, ValueError, KeyError, TypeError) as error:
        if is_passing(error) and not data:
            raise
        raise DataError(f"data.only: {storage.url(path)} is no decision ({error}); see `clipmill decide`") from error
    return _Decision(file, record, hashlib.sha256(data).hexdigest()[:8])


def _subset(versions: Versions, listing: Listing, decision: _Decision) -> tuple[Listing, int]:
    """Return the subset's listing, and how many clips are missing. What the export holds out stays held out."""
    from curation.rules.rules import column_split, validation_fraction
    from curation.rules.sampling_rules import SPLIT

    kept, held_out = _kept_clips(versions.storage, decision)
    fraction = max(validation_fraction(decision.record), listing.get(_VALIDATION, {}).get("validation_fraction", 0.0))
    has_split = SPLIT in decision.record["rules"] or _VALIDATION in listing
    shards: dict[str, list[Entry]] = {split: [] for split in (SPLITS if has_split else [""])}
    missing = len(kept)
    for split, exported in listing.items():
        with suppress(FileNotFoundError):  # an export of its own would lack these too
            errors = arrow_file(versions.storage.read(inside(versions.export, split, "errors.parquet")))
            missing -= int(_among(pq.ParquetFile(errors).read(["clip_id"]), kept).sum())
        for entry, index in _indexes(versions, exported["shardlist"]):
            is_kept, is_held_out = _among(index, kept), _among(index, held_out) | (split == _VALIDATION)
            missing -= int(is_kept.sum())
            stem = entry["shard"].replace("/", "-")
            renamed = entry | {"url": stem + TAR, "index": stem + INDEX}
            for side, its_shards in shards.items():
                chosen = is_kept & (is_held_out if side == _VALIDATION else ~is_held_out)
                if chosen.any():
                    its_shards.append(with_rows(renamed, chosen, index["duration_s"].to_numpy()))
    subset = {side: totals(its_shards) for side, its_shards in shards.items()}
    if has_split:
        subset[_VALIDATION]["validation_fraction"] = fraction
        subset[_VALIDATION] |= column_split(decision.record)
    return subset, max(0, missing)


def _indexes(versions: Versions, shards: list[Entry]) -> Iterator[tuple[Entry, pa.Table]]:
    for start in range(0, len(shards), BLOCK_SHARDS):
        some = shards[start : start + BLOCK_SHARDS]
        indexes = versions.storage.each(lambda entry: versions.index_of(entry["shard"], entry["id"]), some)
        yield from zip(some, indexes, strict=True)


def _kept_clips(storage: Storage, decision: _Decision) -> tuple[np.ndarray, np.ndarray]:
    """Return the sorted ids of the kept clips, and of those among them that are held out."""
    files: Iterator[pq.ParquetFile] = iter([decision.file])
    if "file" in decision.file.schema_arrow.names:  # of a large dataset
        parts = decision.file.read(["file"])["file"].to_pylist()
        files = (pq.ParquetFile(arrow_file(storage.read(part))) for part in parts)
    kept, held_out = [np.zeros(0, "S")], [np.zeros(0, "S")]
    for file in files:
        rows = file.read(["clip_id", "keep", "split"]).filter(pc.field("keep"))
        kept.append(_ids(rows))
        if "split" in rows.column_names:
            held_out.append(_ids(rows.filter(pc.field("split") == _VALIDATION)))
    return np.sort(np.concatenate(kept)), np.sort(np.concatenate(held_out))


def _ids(rows: pa.Table) -> np.ndarray:
    return np.array(rows["clip_id"].to_pylist(), "S")


def _among(rows: pa.Table, sorted_ids: np.ndarray) -> np.ndarray:
    ids = _ids(rows)
    return np.asarray(np.searchsorted(sorted_ids, ids, "right") > np.searchsorted(sorted_ids, ids, "left"))

"""`clipmill verify`: name what a dataset or an export lacks, and how to get it back."""

import shlex
import sys
from typing import Any

import click

from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import Dataset, DatasetError, check_is_dataset
from pipelines.catalog.tables.unfinished import check_finished
from pipelines.catalog.words.formatting import clip_count, count, counted, some_of
from pipelines.commands._on_cluster import in_parts, on_address
from pipelines.commands.curate import refuse
from pipelines.commands.decide import plainly
from pipelines.errors import Refused
from pipelines.job.verify import forget_damaged, verify

_SHARDS_INDEX, _TRAINER_RECORD = "index.json", ".clipmill.json"


@click.command("verify")
@click.argument("dataset", metavar="DATASET|EXPORT")
@click.option("--repair", is_flag=True, help="Mark damaged videos as failed, so that the job repeats them.")
@on_address
@plainly
def command(dataset: str, repair: bool, address: str | None) -> None:
    """Check that a dataset with its shards, or an export, has every clip that it reports, once.

    Rows are counted and the sizes of files compared; no clip is decoded. `clipmill export --verify` also compares the
    checksums of the shards. Exit code: 0 if nothing is wrong or unfinished, else 1.
    """
    opened = Dataset(dataset)
    storage = opened.storage
    if storage.exists(_TRAINER_RECORD):
        is_whole = _check_trainer_folder(storage)
    elif storage.exists(_SHARDS_INDEX) or storage.exists(f"train/{_SHARDS_INDEX}"):
        is_whole = _check_shards(storage, "run its `clipmill export` again, or copy it again")
    else:
        check_is_dataset(opened)
        with in_parts(address):
            is_whole = _check_dataset(opened, repair)
        is_whole &= _check_finished(opened)
        for name in storage.folders("shards"):
            again = shlex.join(["clipmill", "export", dataset, "--decision", name])
            is_whole &= _check_shards(Storage(storage.url(f"shards/{name}")), f"run: {again}")
    sys.exit(0 if is_whole else 1)


def _check_dataset(dataset: Dataset, repair: bool) -> bool:
    is_merged = dataset.storage.exists("parts.json")
    if repair and is_merged:
        refuse(f"{dataset} is a merged dataset; repair its parts, and run `clipmill merge` again")
    try:
        verdict = forget_damaged(dataset) if repair else verify(dataset)
    except Refused as error:
        refuse(str(error))
    again = shlex.join(["clipmill", "curate", dataset.storage.url("job.yaml")])
    if is_merged:
        way_out = "verify the parts that parts.json names, and run `clipmill merge` again"
    elif verdict.unreadable:
        way_out = "restore these tables from a backup; or delete them, and verify again"
    elif verdict.damaged and not repair:
        way_out = f"restore the files from a backup; or add --repair, and then run: {again}"
    else:
        way_out = f"run `{again}`, or `clipmill resume` for a job of the service"
    contents = f"{clip_count(verdict.clips)} of {counted(verdict.videos, 'video')}"
    return _report(str(dataset), contents, verdict.problems, way_out)


def _check_finished(dataset: Dataset) -> bool:
    try:
        check_finished(dataset)
    except DatasetError as error:
        click.echo(str(error))
        return False
    return True


def _check_shards(storage: Storage, way_out: str) -> bool:
    splits = [name for name in storage.folders("") if name in ("train", "validation")]
    if splits and not storage.exists(_SHARDS_INDEX):
        return all([_check_shards(Storage(storage.url(split)), way_out) for split in splits])  # noqa: C419
    if not storage.exists(_SHARDS_INDEX):
        return _report(storage.url(), "", ["the export was not finished: it has no index.json"], way_out)
    index, files = _read_json(storage, _SHARDS_INDEX), storage.stamps("")
    problems = []
    for shard in index["shardlist"]:
        size, *_ = files.get(shard["url"], (None,))
        if size is None:
            problems.append(f"{shard['url']} is missing, with {clip_count(shard['nsamples'])}")
        elif size != shard["filesize"]:
            problems.append(f"{shard['url']} has {counted(size, 'byte')} instead of {count(shard['filesize'])}")
        if shard["index"] not in files:
            problems.append(f"{shard['index']} is missing")
    if index.get("errors"):
        problems.append(f"{clip_count(index['errors'])} could not be exported; errors.parquet says why")
    return _report(storage.url(), clip_count(index["clips"]), problems, way_out)


def _check_trainer_folder(storage: Storage) -> bool:
    names = [f"{name}.mp4" for name in _read_json(storage, _TRAINER_RECORD, key="version")["files"]]
    missing = [name for name, exists in zip(names, storage.each(storage.exists, names), strict=True) if not exists]
    problems = [f"deleted or never written: {some_of(missing)}"] if missing else []
    way_out = "export into a new folder; here, an export finishes what is missing, but takes a deleted video as dropped"
    return _report(storage.url(), clip_count(len(names)), problems, way_out)


def _read_json(storage: Storage, name: str, key: str = "format") -> dict[str, Any]:
    try:
        return parse_record(dict, storage.read(name), storage.url(name), key=key)
    except DamagedRecord:
        raise DatasetError(f"{storage.url(name)} is damaged; export again") from None


def _report(name: str, contents: str, problems: list[str], way_out: str) -> bool:
    """Print the result for one folder, and return whether it is whole."""
    click.echo(f"{name}: NOT WHOLE" if problems else f"{name}: whole, {contents}")
    for problem in problems:
        click.echo(f"  {problem}")
    if problems:
        click.echo(f"  To repair it: {way_out}")
    return not problems

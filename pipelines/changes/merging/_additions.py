"""Whether a large merged dataset can keep its files of `clips/`, because its parts have only gained files.

`.merged-files.json` has a digest of each file that the last merge read. It leaves out the columns of deduplication,
which change when a part grows and which a merge does not take.
"""

import hashlib
import json
from collections.abc import Sequence
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.footers import checked_chunks
from curation.stored_records import DamagedRecord, parse_record
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.parts import SMALL_FILES
from pipelines.catalog.tables.tasks import over_parts
from pipelines.changes.merging._columns import NEAR_COLUMNS, scores_in
from pipelines.changes.merging._members import Member, reading

NAME = ".merged-files.json"
_HASHED_BYTES = 16 << 20  # at once

Models = dict[str, list[str]]
"""By column, the models that its scores came from."""


class File(NamedTuple):
    """What is known of a file of `clips/` without its rows."""

    digest: str
    rows: int
    models: Models


Files = list[dict[str, File]]
"""Of each member, by name."""


def described(source: pa.NativeFile) -> File:
    file, digest = pq.ParquetFile(source), hashlib.blake2b(digest_size=16)
    for chunks in checked_chunks(source, file.metadata, range(file.metadata.num_columns)):
        for chunk in chunks:
            if chunk.path_in_schema not in NEAR_COLUMNS:
                start = chunk.dictionary_page_offset or chunk.data_page_offset
                digest.update(chunk.path_in_schema.encode())
                end = start + chunk.total_compressed_size
                for offset in range(start, end, _HASHED_BYTES):
                    digest.update(source.read_at(min(_HASHED_BYTES, end - offset), offset))
    columns = scores_in(file.schema_arrow)
    table = file.read([f"{column}_model" for column in columns], use_threads=False)
    models = {column: sorted(pc.unique(table[f"{column}_model"]).drop_null().to_pylist()) for column in columns}
    return File(
        digest.hexdigest(), file.metadata.num_rows, {column: names for column, names in models.items() if names}
    )


def models_of(files: Sequence[File]) -> Models:
    columns = dict.fromkeys(column for file in files for column in file.models)
    return {column: sorted({name for file in files for name in file.models.get(column, ())}) for column in columns}


def remember(merged: Dataset, members: Sequence[Member], files: Files) -> None:
    """After the tables are replaced. A small dataset is always written anew, and needs no record."""
    if len(merged.part_files("clips")) > SMALL_FILES:
        digests = {
            f"{member.part.key}/{name}": its[name].digest
            for member, its in zip(members, files, strict=True)
            for name in its
        }
        merged.storage.write(NAME, json.dumps(digests, indent=0).encode())


def additions(members: Sequence[Member], merged: Dataset, schema: pa.Schema) -> tuple[Files, Files] | None:
    """The members' files that the last merge has read, and their new ones.

    None unless all of the former are as they were, and the latter have the columns and models of the merged dataset.
    """
    try:
        digests = parse_record(dict, merged.storage.read(NAME), merged.storage.url(NAME))
    except (FileNotFoundError, DamagedRecord):
        return None
    if schema != merged.clip_schema():
        return None
    old: Files = []
    new: Files = []
    for member, files in zip(members, _files_of([each.dataset for each in members]), strict=True):
        was = {name: digests.pop(f"{member.part.key}/{name}", None) for name in files}
        if any(was[name] not in (None, files[name].digest) for name in files):
            return None
        old.append({name: files[name] for name in files if was[name]})
        new.append({name: files[name] for name in files if not was[name]})
    models = models_of(list(_files_of([merged])[0].values()))
    scored = (models_of(list(files.values())) for files in new if any(file.rows for file in files.values()))
    return None if digests or any(each != models for each in scored) else (old, new)


def _files_of(datasets: Sequence[Dataset]) -> Files:
    names = [dataset.part_files("clips") for dataset in datasets]
    places = [(dataset.storage.uri, name) for dataset, some in zip(datasets, names, strict=True) for name in some]
    found = iter(list(over_parts(_describe, places, step="comparing tables")))
    return [{name: next(found) for name in some} for some in names]


def _describe(place: tuple[str, str]) -> File:
    root, name = place
    with reading(f"{root}/clips/{name}"), Dataset(root).local_clip_file(name) as path, pa.OSFile(path) as source:
        return described(source)

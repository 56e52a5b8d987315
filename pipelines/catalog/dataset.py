"""A dataset directory: where its files are, and its tables as a reader may see them at any time.

    job.yaml                  the resolved spec
    sources/part-*.parquet    one row per source; a source is part of the dataset once its row is here
    clips/part-*.parquet      one row per clip; rows of sources that are not committed do not count
    media/*.tar               the clips' bytes; a clip's row says in which, and where

While a job runs, `sources/` grows by small files (`part-live-*.parquet`), `clips/` and `media/` by one file per segment
(`part-<source_id>-<k>`). At the end `pipelines.store.commit.compact` gives all three their canonical form.
"""

import json
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.column_reader import naming_damage, open_columns, read_footer
from curation.dataset.large_columns import reordered
from curation.dataset.media import Media
from curation.dataset.migrations import with_free_names
from curation.dataset.schema import CLIPS, SOURCES, merged_schema
from curation.scratch import ScratchFolder
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.stored_records import parse_record
from curation.url_secrets import PublicError
from workers.tasks import each

COMPACTION = "clips/.compaction.json"
NEXT = ".next-"
"""The plan of a compaction, and the prefix of its new files until it is done: see `pipelines.catalog.tables.commit`."""
NEW_FILES = {"clips": "rename", "sources": "sources"}
"""By folder, the key of the plan that lists its new files."""
SCORED = ".scored-"
"""Scores that `clipmill score` has measured and that are not yet among the clips' rows: see `pipelines.job.score`."""


class DatasetError(PublicError, ValueError):
    """A dataset or a decision that cannot be used. The message is one plain sentence with the way out."""


class Busy(DatasetError):
    """Another run has locked the tables, or an export's folder."""


def is_compacted(name: str) -> bool:
    """Whether a file of `clips/` or `sources/` is one that a compaction wrote, and none of a running job."""
    return re.fullmatch(r"part-\d{5}\.parquet", name) is not None


def is_segment(name: str) -> bool:
    """Whether it is a job's small file. A compacted one has a prefix until its compaction is finished."""
    return not is_compacted(name.removeprefix(NEXT))


class Dataset:
    """One dataset, at a local path or an fsspec URL."""

    def __init__(self, root: str | Path) -> None:
        self.storage = Storage(root)
        self.media = Media(self.storage)

    def __str__(self) -> str:
        return self.storage.root

    def sources(self, uris: Collection[str] | None = None) -> pa.Table:
        """One row per source (`schema.SOURCES`), sorted by uri. Of two rows for a uri the one written last counts.

        `uris`: only those of these sources, so that memory does not grow with the dataset.
        """
        tables = self.source_parts(SOURCES.names)
        if uris is not None:
            wanted = pc.field("source_uri").isin(pa.array(uris, pa.string()))
            tables = (table.filter(wanted) for table in tables)
        return latest_sources(tables)

    def source_parts(self, columns: list[str]) -> Iterator[pa.Table]:
        """These columns of the files of `sources/`, one after the other as they were written: where there are two rows
        for a uri, the later one counts. Columns that an older file lacks are empty."""
        return (self.source_part(name, columns) for name in self.source_files())

    def source_files(self) -> list[str]:
        """Names of the files of `sources/`, in the order in which they were written."""
        return sorted(self.part_files("sources"), key=lambda name: (name.startswith("part-live-"), name))

    def source_part(self, name: str, columns: list[str]) -> pa.Table:
        """These columns of one of them."""
        return self._read(f"sources/{name}", SOURCES, columns)

    def clip_schema(self, files: Iterable[str] | None = None) -> pa.Schema:
        """`schema.CLIPS` and the extra columns of any file of `clips/`: users' scores and joined columns. Where files
        describe a column differently, the newer ones count. Reads the footer of every file, or of `files`."""
        files = self.part_files("clips") if files is None else files
        names = sorted(files, key=len)  # compacted files, which are older, have the short names
        calls = ((self.storage.uri, names[start : start + 256]) for start in range(0, len(names), 256))
        return merged_schema(each(_schema_of, calls))

    def part_schema(self, name: str) -> pa.Schema:
        path = self.storage.path(f"clips/{name}")
        if self.storage.is_local:
            with naming_damage(path):
                return with_free_names(read_footer(path).schema)
        with open_columns(self.storage, f"clips/{name}", download=is_segment(name)) as file:
            return file.stored

    def clips(self, columns: list[str] | None = None) -> pa.Table:
        """One row per clip of the committed sources (`clip_schema`), sorted by source and time."""
        names = None if columns is None else list(dict.fromkeys([*columns, "source_id", "start_pts"]))
        whole = CLIPS if names and set(names) <= set(CLIPS.names) else self.clip_schema()
        tables = [self.clip_part(name, names, whole) for name in self.part_files("clips")]
        if not tables:
            return whole.empty_table().select(names or whole.names)
        table = pa.concat_tables(tables)
        table = table.filter(pc.is_in(table["source_id"], pa.array(sorted(self.committed_ids()), pa.string())))
        order = pc.sort_indices(table, [("source_id", "ascending"), ("start_pts", "ascending")])
        return reordered(table, np.asarray(order, np.int64))

    def clip_part(
        self,
        name: str,
        columns: list[str] | None = None,
        schema: pa.Schema | None = None,
        *,
        encoded: Collection[str] = (),
    ) -> pa.Table:
        """These columns, by default all, of one file of `clips/`. Columns of `schema` that the file lacks are empty.

        `schema`: by default `schema.CLIPS` and the file's own extra columns.
        `encoded`: text columns with few values, which may be given as dictionaries.
        """
        return self._read(f"clips/{name}", schema, columns, encoded)

    @contextmanager
    def local_clip_file(self, name: str) -> Iterator[str]:
        """The path of a file of `clips/`, or on an object store that of a copy."""
        if self.storage.is_local:
            yield self.storage.path(f"clips/{name}")
            return
        with ScratchFolder() as folder:
            self.storage.download(f"clips/{name}", f"{folder}/{name}")
            yield f"{folder}/{name}"

    def clip_bytes(self, row: dict[str, Any]) -> bytes:
        """The mp4 of a clip, given its row."""
        return self.media.read(row["media_file"], row["media_offset"], row["media_size"])

    def committed_ids(self) -> set[str]:
        """Ids of the sources whose clips count."""
        table = self.sources()
        return set(table.filter(pc.equal(table["status"], "ok"))["source_id"].to_pylist())

    def part_files(self, folder: str) -> list[str]:
        """Names of the folder's Parquet parts: every row once, also while a compaction is under way."""
        if planned := (self.compaction() or {}).get(NEW_FILES.get(folder, "")):
            there = set(self.storage.list(folder))
            return [NEXT + name if NEXT + name in there else name for name in planned]
        return [name for name in self.storage.list(folder) if name.startswith("part-") and name.endswith(".parquet")]

    def compaction(self) -> dict[str, list[str]] | None:
        """The compaction of `clips/` that has been decided on and not been finished, if there is one."""
        try:
            return self.read_record(COMPACTION, "delete it after a backup of clips/, and run `clipmill verify`")
        except FileNotFoundError:
            return None

    def read_record(self, name: str, way_out: str, kind: type = dict) -> Any:
        """Return a JSON file of this kind. Raises FileNotFoundError, or DatasetError with the way out."""
        data = self.storage.read(name)
        with suppress(ValueError):
            if kind is not list:
                return parse_record(kind, data, self.storage.url(name))
            if isinstance(record := json.loads(data), list):
                return record
        raise DatasetError(f"{self.storage.url(name)} is damaged; restore it, or {way_out}")

    def read_table(self, name: str, columns: list[str] | None = None) -> pa.Table:
        """One Parquet file of the dataset."""
        return pq.read_table(arrow_file(self.storage.read(name)), columns=columns)

    def _read(
        self, name: str, whole: pa.Schema | None, columns: list[str] | None, encoded: Collection[str] = ()
    ) -> pa.Table:
        """Columns of `whole` from a Parquet file, which may be older than some of them."""
        with open_columns(self.storage, name, download=is_segment(name.rpartition("/")[2])) as file:
            return file.read(columns, whole, encoded)


def is_dataset(dataset: Dataset) -> bool:
    """Return whether a job or a merge has begun to write there."""
    return any(map(dataset.storage.exists, ("job.yaml", "sources", "clips")))


def check_is_dataset(dataset: Dataset) -> None:
    """Raises DatasetError if there is nothing, or a folder of anything else."""
    if is_dataset(dataset):
        return
    if not dataset.storage.exists():
        raise DatasetError(f"{dataset} does not exist")
    raise DatasetError(f"{dataset} is not a Clipmill dataset: it has neither job.yaml nor sources/ nor clips/")


def latest_sources(tables: Iterable[pa.Table]) -> pa.Table:
    """Of rows of `sources/` in the order in which they were written, the last one of each uri, sorted by uri."""
    table = pa.concat_tables([SOURCES.empty_table(), *tables])
    uris = pa.table({"source_uri": table["source_uri"].cast(pa.large_string()), "row": np.arange(len(table))})
    last = uris.group_by("source_uri", use_threads=False).aggregate([("row", "max")])
    return reordered(table, last.sort_by("source_uri")["row_max"].to_numpy())


def _schema_of(root: str, names: list[str]) -> pa.Schema:
    dataset = Dataset(root)
    return merged_schema(dataset.storage.each(dataset.part_schema, names))

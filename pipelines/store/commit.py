"""Commits finished videos to the dataset, and compacts a job's many small files into its tables.

The driver alone commits: a source's row goes into `sources/` when its report and a receipt for each of its segments
are in. `compact` then merges the many small files of a run. Its result depends on which sources are committed and on
nothing else, neither the order in which they finished nor how often the job was killed, except for the processor
times in `sources/` (the columns `*_s` of `TIMINGS`), which are measurements. How the rows are divided into
files also depends on the runs in which their sources came (`pipelines.catalog.tables.layout`).

The clips' tars are written before the tables (`pipelines.store.small_sources`), and deleted after them, when no
row points there any more.
"""

import logging
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.schema import CONTENT_ID, SOURCES, add_timings
from curation.dataset.segment import parquet_bytes
from curation.dataset.steps import discard_steps
from curation.dataset.video_identity import VIDEO_COLUMNS
from curation.source import failed_row
from curation.storage.store_cache import as_listed
from pipelines import hooks
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows import parts
from pipelines.catalog.tables.change import Change, Complete, ShowClips, unchanged
from pipelines.catalog.tables.commit import delete_files
from pipelines.catalog.tables.files import is_written_by_job, source_of
from pipelines.catalog.tables.layout import Layout
from pipelines.catalog.tables.write import write_sources, write_tables
from pipelines.inputs.contents import Contents
from pipelines.inputs.removed import Blocklist
from pipelines.store.dependents import is_part, pinned_media
from pipelines.store.small_sources import PACK, packing

log = logging.getLogger("clipmill.job")
TIMINGS = (
    "probe_s",
    "cuts_s",
    "clips_s",
    "scores_s",
    "flow_s",
    "captions_s",
    "images_s",
    "text_s",
    "speech_s",
    "scorers_s",
)
_SMALL_FILES = 64
ROWS_PER_FILE = 122_880  # so that a query over millions of clips reads few large pieces


def job_name(output: str) -> str:
    """What a job with this output is called in its log and its metrics."""
    return os.environ.get("CLIPMILL_JOB") or output.rstrip("/").rpartition("/")[2]


@dataclass
class _Pending:
    """A source on its way: which segments are stored, and the report once it is in."""

    stored: dict[int, dict[str, float]] = field(default_factory=dict)  # segment -> processor seconds of its stages
    report: dict[str, Any] | None = None


class Collector:
    """Collects the workers' reports and the writer's receipts, and gives a video's row once all have arrived."""

    def __init__(self) -> None:
        self._pending: dict[str, _Pending] = {}

    def receipt(self, uri: str, index: int, timings: dict[str, float] | None = None) -> dict[str, Any] | None:
        """A segment is stored; `timings`: its processor seconds by column. Returns the source's row if that completes
        it."""
        self._pending.setdefault(uri, _Pending()).stored[index] = timings or {}
        return self._settle(uri)

    def report(self, uri: str, row: dict[str, Any], segments: int) -> dict[str, Any] | None:
        """A source is through. Returns its row if its segments are stored too."""
        self._pending.setdefault(uri, _Pending()).report = {"row": row, "segments": segments}
        return self._settle(uri)

    def forget_unfinished(self, uri: str | None = None) -> None:
        """Drop what is known of this source, or of all that did not complete; they start again from nothing."""
        for name in list(self._pending) if uri is None else [uri]:
            self._pending.pop(name, None)

    def _settle(self, uri: str) -> dict[str, Any] | None:
        pending = self._pending[uri]
        if pending.report is None or len(pending.stored) < pending.report["segments"]:
            return None
        del self._pending[uri]
        row: dict[str, Any] = pending.report["row"]
        for spent in pending.stored.values():
            add_timings(row, spent)
        return row


class Committer(Collector):
    """Commits the sources that are complete. It holds the manual choices first, and the transaction lets them follow.

    Attributes:
        late_copies: how many sources turned out to be copies only after they were read.
    """

    @as_listed()
    def __init__(self, dataset: Dataset, *, flush_rows: int = 256, flush_s: float = 5.0) -> None:
        super().__init__()
        self._dataset, self._job = dataset, job_name(dataset.storage.root)
        self._flush_rows, self._flush_s = flush_rows, flush_s
        self._rows: list[dict[str, Any]] = []
        self._batches: list[pa.Table] = []
        self._began = self._flushed_at = time.monotonic()
        self._contents, self._removed = Contents(dataset), Blocklist(dataset.storage)
        live = [name for name in dataset.part_files("sources") if name.startswith("part-live-")]
        self._small: list[str] = []  # files of this run that are to be merged
        self._merged: list[str] = []  # files whose rows are in a later one too
        self._next_part = 1 + max((int(name[len("part-live-") : -len(".parquet")]) for name in live), default=-1)
        self.late_copies = 0
        _remove_unfinished(dataset)
        self._has_spans = any(map(_have_spans, dataset.source_parts(list(VIDEO_COLUMNS))))
        hooks.call("before_adding", dataset, self._has_spans)

    def add(self, row: dict[str, Any]) -> None:
        """Commit a row that needs no segment: a failure or a duplicate."""
        self._pending.pop(row["source_uri"], None)
        if self._removed.blocks(row):  # without a row, its clips go with the next compaction
            return
        self._rows.append(row)
        self._log(row)
        if len(self._rows) >= self._flush_rows or self._is_due():
            self.flush()

    def add_all(self, rows: pa.Table) -> pa.Table:
        """Commit the rows that a `Collector` in another process has given. Returns them as they are committed."""
        ids, uris, statuses = rows.select(["source_id", "source_uri", "status"]).to_pydict().values()
        is_removed = self._removed.among(rows).to_pylist()
        is_usual = [
            not removed and (status != "ok" or self._contents.first(source_id, uri) == uri)
            for source_id, uri, status, removed in zip(ids, uris, statuses, is_removed, strict=True)
        ]
        usual = rows.filter(pa.array(is_usual, pa.bool_()))
        self._batches.append(usual)
        for row in usual.to_pylist() if log.isEnabledFor(logging.INFO) else ():
            self._log(row)
        others = [self._commit(row) for row in rows.filter(pc.invert(pa.array(is_usual, pa.bool_()))).to_pylist()]
        if self._is_due():
            self.flush()
        return pa.concat_tables([usual, pa.Table.from_pylist(others, SOURCES)]) if others else usual

    def flush(self) -> None:
        """Write the rows that are complete: from now on those sources are part of the dataset."""
        self._flushed_at = time.monotonic()
        if not self._rows and not self._batches:
            return
        table = pa.concat_tables([*self._batches, pa.Table.from_pylist(self._rows, schema=SOURCES)])
        if not self._has_spans and _have_spans(table):
            hooks.call("before_adding", self._dataset, True)
            self._has_spans = True
        self._small.append(self._write(table))
        self._rows, self._batches = [], []
        self._contents.stored()
        discard_steps(self._dataset.storage, table["source_uri"].to_pylist())
        if len(self._small) >= _SMALL_FILES:
            self._merge()

    def _is_due(self) -> bool:
        return time.monotonic() - self._flushed_at >= self._dataset.storage.pause_s(self._flush_s, self._began)

    def _log(self, row: dict[str, Any]) -> None:
        ids = {key: row.get(key) for key in ("source_id", "source_uri", "status", "reason", "clips")}
        log.info("source done", extra={"ids": {"job": self._job} | ids})

    def _write(self, rows: pa.Table) -> str:
        name = f"part-live-{self._next_part:06d}.parquet"
        self._dataset.storage.write(f"sources/{name}", parquet_bytes(rows))
        self._next_part += 1
        return name

    def _merge(self) -> None:
        """One file of many small ones, so that a job of millions of sources does not have tens of thousands to read.

        The small ones stay until the next merge: somebody may be reading them. Rows twice do not matter.
        """
        for name in self._merged:
            self._dataset.storage.remove(f"sources/{name}")
        self._merged, rows = (
            self._small,
            pa.concat_tables(self._dataset.read_table(f"sources/{n}") for n in self._small),
        )
        name = self._write(rows)
        self._small = [name] if rows.num_rows < ROWS_PER_FILE else []

    def _settle(self, uri: str) -> dict[str, Any] | None:
        row = super()._settle(uri)
        return None if row is None else self._commit(row)

    def _commit(self, row: dict[str, Any]) -> dict[str, Any]:
        uri = row["source_uri"]
        first = self._contents.first(row["source_id"], uri) if row["status"] == "ok" else uri
        if first != uri:  # sources whose size was not known could not be compared before
            as_read = {name: row.get(name) for name in ("file_version", "checksum")}
            row = duplicate_row(uri, first, row.get("size_bytes")) | as_read
            self.late_copies += 1
        self.add(row)
        return row


def _have_spans(sources: pa.Table) -> bool:
    """Whether any source takes time spans of its video. Then a new source can be a video that the dataset has."""
    return bool(pc.any(pc.not_equal(sources["source_id"], sources[CONTENT_ID])).as_py())


def replace_sources(dataset: Dataset, rows: Sequence[dict[str, Any]], *, same_content: bool = False) -> None:
    """Commit new rows for sources that the dataset has. A source that is no longer `ok` loses its clips.

    Args:
        same_content: the files are unchanged, so their choices stay even if an earlier release stored no content hash.
    """
    uris = [row["source_uri"] for row in rows if row["status"] != "ok"]
    if uris and (leaving := dataset.sources(uris).filter(pc.field("status") == "ok").to_pylist()):
        hooks.call("before_replacing", dataset, leaving, same_content)
    committer = Committer(dataset)
    for row in rows:
        committer.add(row)
    committer.flush()
    if any(row.get("file_version") is None for row in rows):  # not only new versions of the same content
        compact(dataset)  # their new clips must not meet the old ones


def duplicate_row(uri: str, original: str, size: int | None) -> dict[str, Any]:
    """The row of a source whose content another one has that is curated."""
    row = failed_row(uri, "duplicate", f"has the content of {original}", size_bytes=size, duplicate_of=original)
    return row | {"status": "duplicate"}


def compact(
    dataset: Dataset,
    complete: Complete = unchanged,
    spent: Sequence[str] = (),
    *,
    without: pa.Array | None = None,
    joins_files: bool | None = None,
    show: ShowClips = lambda done, clips: None,
) -> None:
    """Take the committed segments into the tables, apply a change, and delete the media that belongs to no clip.

    Args:
        complete: a `Change`, or a function that is applied to every batch of clips.
        spent: files of `clips/` that `complete` has taken its columns from; they go when the new rows are there.
        without: the URIs of videos whose rows and clips are deleted.
        joins_files: as in `Layout`.
    """
    change = packing(dataset.storage).then(Change.of(complete))
    if is_part(dataset.storage):
        joins_files = False  # the next merge reads only a part's new files, as long as the others stay
    layout = table_layout(joins_files)
    _remove_orphans(dataset, write_tables(dataset, change, layout, show, spent=spent, without=without))


def compact_sources(dataset: Dataset, without: pa.Array | None = None) -> None:
    """The same for `sources/` alone, which then has one row for each uri. `without`: uris whose rows are deleted."""
    write_sources(dataset, table_layout(), without)


def table_layout(joins_files: bool | None = None) -> Layout:
    """Return how a dataset's tables are divided into files."""
    return Layout(ROWS_PER_FILE, parts.SMALL_FILES, joins_files)


def _remove_unfinished(dataset: Dataset) -> None:
    """Delete the rows of sources that an earlier run left unfinished. Another version may split such a source into
    fewer segments, and the surplus ones would count as its clips."""
    live = [name for name in dataset.part_files("clips") if is_written_by_job(name)]
    unfinished = set(map(source_of, live))
    for table in dataset.source_parts(["source_id", "status"]) if live else ():
        unfinished.difference_update(table.filter(pc.field("status") == "ok")["source_id"].to_pylist())
    delete_files(dataset.storage, [f"clips/{name}" for name in live if source_of(name) in unfinished])


@as_listed()
def _remove_orphans(dataset: Dataset, media: set[str]) -> None:
    """Delete the tars that neither `media` nor a merged dataset needs, and temporary files of killed writers."""
    storage = dataset.storage
    tars = [name for name in storage.list("media") if name.endswith(".tar")]  # one that a person has renamed stays
    spent = [name for name in tars if name.startswith(("part-", PACK)) and name not in media]
    spent = sorted(set(spent) - pinned_media(storage)) if spent else []
    delete_files(storage, [f"media/{name}" for name in spent])
    for folder in ("clips", "media", "sources"):
        storage.remove_leftovers(folder)

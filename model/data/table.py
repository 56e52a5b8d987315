"""All samples of some shards, numbered in order of shard and place.

Where a folder has a summary (`curation.dataset.shard_summary`), the index of a shard is read when one of its samples is
first needed. All other shards are opened at the start, and their indexes are held.
"""

import hashlib
import logging
import os
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache, partial
from itertools import filterfalse, groupby
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset import shard_summary
from curation.dataset.shard_summary import BLOCK_SHARDS, FROM_SHARDS, Block, Quantiles
from curation.plural import agreeing, plural
from curation.storage.storage import Storage
from model.data.faults import is_passing
from model.data.held import list_held
from model.data.input_storage import InputStorage, RetryingFile
from model.data.origins import removed_clips
from model.data.photos import is_photo_folder
from model.data.shards import SCHEMA, DataError, ShardError, find_shards, folder_of, open_shard

log = logging.getLogger("clipmill.train")
_AT_ONCE = 8  # indexes
_INDEXES_KEPT = 512  # of 150 kB each: the shuffle windows of all buckets, twice
_BY_SHARD = "by shard"


@dataclass(frozen=True)
class _Summary:
    """A folder's summary, and for each of its `shards` the number in the table; -1 for one that is not used."""

    url: str
    shards: pa.Table
    numbers: np.ndarray


class SampleTable:
    """Made by `open`.

    Attributes:
        starts: the first sample of each shard, and the number of samples.
    """

    def __init__(self, urls: Sequence[str], held: Mapping[int, pa.Table], summaries: Sequence[_Summary] = ()) -> None:
        self.urls, self._held, self._summaries = tuple(urls), held, summaries
        counts, self._digests = np.zeros((2, len(urls)), np.int64)
        counts[list(held)] = [len(each) for each in held.values()]
        for summary in summaries:
            used = summary.numbers >= 0
            counts[summary.numbers[used]] = summary.shards["samples"].to_numpy()[used]
            self._digests[summary.numbers[used]] = summary.shards["digest"].to_numpy()[used]
        self.starts = np.cumsum(np.r_[0, counts])
        self._opened = lru_cache(maxsize=_INDEXES_KEPT)(self._open_index)

    @classmethod
    def open(cls, patterns: Sequence[str]) -> SampleTable:
        """Read the summaries of the shards' folders, and read (or make) the indexes of the shards that are in none.

        Raises:
            ShardError: a shard is missing, truncated, changed or not a tar.
        """
        return cls.of(find_shards(patterns))

    @classmethod
    def of(cls, urls: Sequence[str]) -> SampleTable:
        """The same for what `find_shards` has found."""
        folders: dict[str, dict[str, int]] = {}
        for number, url in enumerate(urls):
            folder, _, name = url.rpartition("/")
            folders.setdefault(folder, {})[name] = number
        summaries = [found for folder, numbers in folders.items() if (found := _open_summary(folder, numbers))]
        others = np.setdiff1d(np.arange(len(urls)), np.concatenate([[], *(each.numbers for each in summaries)]))
        if len(others) >= FROM_SHARDS:
            folder = shlex.quote(urls[others[0]].rpartition("/")[0])
            log.warning("reading %d indexes; `clipmill train index --summary %s` avoids that", len(others), folder)
        with ThreadPoolExecutor(_AT_ONCE) as pool:
            tables = pool.map(lambda number: open_shard(urls[number]).table, others)
            return cls(urls, dict(zip(others.tolist(), tables, strict=True)), summaries)

    @classmethod
    def joined(cls, tables: Sequence[SampleTable]) -> SampleTable:
        """The samples of these tables, one after the other."""
        if len(tables) == 1:
            return tables[0]
        urls: list[str] = []
        held: dict[int, pa.Table] = {}
        summaries = []
        for table in tables:
            held |= {len(urls) + number: index for number, index in table._held.items()}
            for each in table._summaries:
                summaries.append(replace(each, numbers=np.where(each.numbers < 0, -1, each.numbers + len(urls))))
            urls += table.urls
        return cls(urls, held, summaries)

    @property
    def holds_indexes(self) -> bool:
        """Whether all indexes are in memory."""
        return not self._summaries

    def __len__(self) -> int:
        return int(self.starts[-1])

    def index(self, shard: int) -> pa.Table:
        """The index of one shard (`shards.SCHEMA`). Raises ShardError."""
        return self._held[shard] if shard in self._held else self._opened(shard)

    def indexes(self, shards: Sequence[int]) -> Iterator[pa.Table]:
        """`index` of each, with several requests at once."""
        if not self._summaries:
            yield from map(self.index, shards)
            return
        with ThreadPoolExecutor(_AT_ONCE) as pool:
            for start in range(0, len(shards), BLOCK_SHARDS):
                yield from pool.map(self.index, shards[start : start + BLOCK_SHARDS])

    def _open_index(self, shard: int) -> pa.Table:
        index = open_shard(self.urls[shard]).table
        if shard_summary.digest(index) != self._digests[shard]:
            raise self.changed(shard)
        return index

    def changed(self, shard: int) -> ShardError:
        """The error for a shard that is not what its summary says."""
        folder = self.urls[shard].rpartition("/")[0]
        return ShardError(
            f"{self.urls[shard]}: changed since {shard_summary.NAME} was written. Restore the shard, or run "
            f"`clipmill train index --summary {shlex.quote(folder)}` if the new content is meant"
        )

    def shard_of(self, sample: int) -> int:
        """The number of the shard that has a sample."""
        return int(np.searchsorted(self.starts, sample, side="right")) - 1

    def row(self, sample: int) -> dict[str, Any]:
        """One sample's index row."""
        shard = self.shard_of(sample)
        return dict(self.index(shard).slice(sample - self.starts[shard], 1).to_pylist()[0])

    @cached_property
    def table(self) -> pa.Table:
        """The index rows of all samples. This reads and holds every index."""
        indexes = self.indexes(range(len(self.urls)))
        return pa.concat_tables(index.select(SCHEMA.names) for index in indexes).combine_chunks()

    def blocks(self, parts: Collection[str]) -> Iterator[tuple[np.ndarray, Block]]:
        """Every shard once, in no order: numbers of shards, and their block with at least these parts."""
        yield from self._held_blocks
        for summary in self._summaries:
            with _summary_file(summary.url) as file:
                start = 0
                for block in shard_summary.read_blocks(file, parts):
                    if not block.shards.equals(summary.shards.slice(start, len(block.shards))):
                        raise ShardError(f"{summary.url} was replaced while the trainer started; run it again")
                    numbers = summary.numbers[start : start + len(block.shards)]
                    start += len(numbers)
                    yield numbers[numbers >= 0], block.only(numbers >= 0)

    @cached_property
    def _held_blocks(self) -> list[tuple[np.ndarray, Block]]:
        numbers = np.array(list(self._held), np.int64)
        batches = [numbers[start : start + BLOCK_SHARDS] for start in range(0, len(numbers), BLOCK_SHARDS)]
        return [(some, self.block_of(some.tolist())) for some in batches]

    def block_of(self, shards: Sequence[int]) -> Block:
        """These shards summarized from their indexes."""
        return shard_summary.summarize([self.urls[n] for n in shards], [0] * len(shards), list(self.indexes(shards)))

    def shards_of_latents(self) -> list[int]:
        """The numbers of the shards that hold precomputed latents."""
        found = set[int]()
        for shards, block in self.blocks(["length"]):
            values, codes = block.groups["length"]
            is_latents = values["media"].to_numpy() == "latents"
            if is_latents.any():
                found.update(np.repeat(shards, block.shards["samples"].to_numpy())[is_latents[codes]].tolist())
        return sorted(found)

    def motion_quantiles(self) -> Quantiles:
        """Of the samples that have a motion score."""
        if not self._held and len(self._summaries) == 1 and (self._summaries[0].numbers >= 0).all():
            with _summary_file(self._summaries[0].url) as file:
                return shard_summary.read_quantiles(file)
        return shard_summary.quantiles(lambda: (block.motion for _, block in self.blocks(["motion"])))

    def only(self, path: str) -> SampleTable:
        """The samples whose keys a file lists, one a line. This reads every index.

        Raises:
            DataError: it cannot be read, or lists a key that no shard has and that was not removed.
        """
        try:
            keys = set(InputStorage(path).read("").decode().split())
        except (OSError, UnicodeDecodeError) as error:
            if is_passing(error):
                raise
            raise DataError(f"data.only: {path} cannot be read ({error})") from error
        held, there = {}, set[str]()
        for number, index in enumerate(self.indexes(range(len(self.urls)))):
            held[number] = index.filter(pa.array([key in keys for key in index["key"].to_pylist()], pa.bool_()))
            there.update(held[number]["key"].to_pylist())
        if keys != there and (missing := len(keys - there - removed_clips(self.urls))):
            listed, are = plural(len(keys), "clip"), agreeing(missing, "are")
            raise DataError(f"data.only: {path} lists {listed}, of which {missing} {are} not in the shards")
        if not keys:
            raise DataError(f"data.only: {path} lists no clip")
        return SampleTable(self.urls, held)

    def fingerprint(self, like: str | None = None) -> str:
        """What the order is over: keys and sizes of all samples, and which of them share a shard (whole shards are
        permuted, and each gives one file of precomputed latents).

        One hash of all keys needs every index, so with a summary it is a hash of the shards' digests instead.
        `like`: a stored fingerprint, to get one of the same kind.
        """
        size = f"{len(self)} samples in {len(self.urls)} shards"
        is_by_shard = _BY_SHARD in like if like and size in like else bool(self._summaries)
        if is_by_shard:
            digests = self._digests.copy()
            digests[list(self._held)] = [shard_summary.digest(each) for each in self._held.values()]
            return f"{size}, {_BY_SHARD} {hashlib.sha256(digests.astype('<i8').tobytes()).hexdigest()[:16]}"
        digest = hashlib.sha256(repr(np.trim_zeros(np.diff(self.starts), "b").tolist()).encode())
        for column in ("key", "media_size"):
            lists = (repr(each[column].to_pylist())[1:-1] for each in self.indexes(range(len(self.urls))) if len(each))
            for i, piece in enumerate(lists):
                digest.update(f"{', ' if i else '['}{piece}".encode())
            digest.update(b"]")
        return f"{size}, {digest.hexdigest()[:16]}"


def write_summaries(urls: Sequence[str]) -> Iterator[tuple[str, int]]:
    """Summarize the folders of these shards from their indexes. Yields each summary's URL and number of shards.

    Raises:
        ShardError: a shard cannot be used, or a summary cannot be written.
    """

    def blocks(shards: list[str]) -> Iterator[Block]:
        with ThreadPoolExecutor(_AT_ONCE) as pool:
            for start in range(0, len(shards), BLOCK_SHARDS):
                opened = list(pool.map(open_shard, shards[start : start + BLOCK_SHARDS]))
                names = [each.url.rpartition("/")[2] for each in opened]
                yield shard_summary.summarize(names, [each.size for each in opened], [each.table for each in opened])

    for folder, inside in groupby(sorted(filterfalse(is_photo_folder, urls), key=folder_of), folder_of):
        shards, url = list(inside), f"{folder}/{shard_summary.NAME}"
        try:
            shard_summary.write_summary(Storage(folder), shard_summary.NAME, blocks(shards))
        except OSError as error:
            raise ShardError(f"{url}: cannot be written ({error})") from error
        yield url, len(shards)


def _open_summary(folder: str, numbers: Mapping[str, int]) -> _Summary | None:
    """`numbers`: of the folder's shards that are used, by name. One whose size has changed is left to its index."""
    url = f"{folder}/{shard_summary.NAME}"
    storage = InputStorage(folder)
    if not storage.exists(shard_summary.NAME):
        return None
    with _summary_file(url) as file:
        shards = shard_summary.read_shards(file)
    if held := list_held(folder):
        sizes = {name: shard.size for name, shard in held.items()}
    elif storage.is_local:
        sizes = storage.request(lambda: {name: os.stat(storage.path(name)).st_size for name in numbers})
    else:
        listed = storage.request(partial(storage.fs.ls, storage.base, detail=True))
        sizes = {each["name"].rpartition("/")[2]: each["size"] for each in listed}
    recorded = zip(shards["name"].to_numpy(), shards["size"].to_numpy().tolist(), strict=True)
    used = np.array([numbers.get(name, -1) if sizes.get(name) == size else -1 for name, size in recorded], np.int64)
    return _Summary(url, shards, used) if (used >= 0).any() else None


@contextmanager
def _summary_file(url: str) -> Iterator[pq.ParquetFile]:
    """Raises ShardError, also for damage that is found while it is read; and OSError if reading keeps failing."""
    file = None
    try:
        file = RetryingFile(InputStorage(url))
        yield pq.ParquetFile(file)
    except (OSError, ValueError, KeyError) as error:
        if is_passing(error) and (file is None or file.has_failed):  # Arrow reports damage as an OSError too
            raise
        raise ShardError(f"{url}: not a readable summary ({error}); delete it to use the shards' indexes") from error

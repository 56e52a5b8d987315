"""The merged `clips/`, written by tasks that each hold some thousand rows at a time.

    scatter: each file of each part, into buckets by source_id -> gather: each bucket, into one file

The files come out in the order of a single job's, so every later step finds the layout that it knows. Where the
parts of a large dataset have only gained files (`_additions`), those alone are read, and their videos are appended.
"""

import hashlib
import json
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import islice, pairwise
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.column_reader import ColumnReader, check_version, checked_chunks, naming_damage
from curation.dataset.schema import CONTENT_ID, conformed
from curation.dataset.segment import PRUNED
from curation.storage.storage import TEMPORARY_PREFIX, Storage
from curation.stored_records import DamagedRecord, parse_record
from curation.weights.registry import full_version
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.parts import SMALL_FILES
from pipelines.catalog.tables.commit import finish_compaction, stage_file
from pipelines.catalog.tables.files import names_after
from pipelines.catalog.tables.tasks import Show, over_parts, wide_tasks
from pipelines.changes.merging._columns import NEAR_COLUMNS, Combiner, common_schema, replaced, scores_in
from pipelines.changes.merging._members import Member, reading
from pipelines.changes.merging._sources import MergedSources
from pipelines.choices.joined_columns import columns_joined_here

# ----------------------------------------------------------------------------------------------------------------------
# Whether a large merged dataset can keep its files of `clips/`, because its parts have only gained files.
#
# `.merged-files.json` has a digest of each file that the last merge read. It leaves out the columns of deduplication,
# which change when a part grows and which a merge does not take.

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
    except FileNotFoundError, DamagedRecord:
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


# ----------------------------------------------------------------------------------------------------------------------

_EARLIER = -1  # stands among the numbers of the members for the merged dataset's own rows
_ROWS = 4096  # that a task combines at once; it holds several copies of them
_PIECES_AT_ONCE = 256
_MEMBER = pa.field(".member", pa.int64())  # of the dataset that a row is from
_PIECE = np.dtype(
    [("bucket", np.int32), ("file", np.int32), ("member", np.int32), ("offset", np.int64), ("size", np.uint32)]
)
"""Some rows of one file in one bucket, as an Arrow stream inside that file's temporary one."""


@dataclass
class StagedClips:
    """Files that no reader sees yet. Members go by their numbers.

    Attributes:
        files: of each member, those that it has.
        names: of all files of the merged dataset.
        digests: a hash of each staged one.
        rows: how many the staged ones have.
        giving: the members that these have clips of.
        scored: by column and model, the members whose clips have such a score in them.
    """

    files: Files
    names: list[str] = field(default_factory=list)
    digests: dict[str, str] = field(default_factory=dict)
    rows: int = 0
    giving: set[int] = field(default_factory=set)
    scored: dict[str, dict[str, set[int]]] = field(default_factory=dict)


def stage_clips(members: Sequence[Member], merged: Dataset, sources: MergedSources, show: Show) -> StagedClips:
    """Raises Refused."""
    models = [member.part.models for member in members]
    combiner = Combiner(common_schema(members, merged), models, columns_joined_here(merged))
    shuffle, stored = _Shuffle(members, merged, sources, combiner, show), merged.part_files("clips")
    if sources.keeps_all() and (found := additions(members, merged, combiner.schema)):
        old, new = found
        starts, clips = sources.divide(only_new=True)
        staged = StagedClips([some | more for some, more in zip(old, new, strict=True)], list(stored))
        if clips:
            shuffle.run(staged, [(number, name) for number, names in enumerate(new) for name in names], starts)
        if staged.rows == clips:  # else an old file has clips that were left out so far, those of a removed video
            return staged
        finish_compaction(merged)  # deletes what is staged
    staged = StagedClips([{} for _ in members])
    files = [(number, name) for number, member in enumerate(members) for name in member.dataset.part_files("clips")]
    shuffle.run(staged, [*((_EARLIER, name) for name in stored), *files], sources.divide(only_new=False)[0])
    return staged


@dataclass(frozen=True)
class _Shuffle:
    members: Sequence[Member]
    merged: Dataset
    sources: MergedSources
    combiner: Combiner
    show: Show

    def run(self, staged: StagedClips, files: Sequence[tuple[int, str]], starts: list[str]) -> None:
        """Stage a file for each bucket, of these files of members. `starts`: see `MergedSources.divide`."""
        try:
            self._gather(staged, self._scatter(staged, files, starts))
        finally:
            self.merged.storage.remove_leftovers("clips")

    def _scatter(self, staged: StagedClips, files: Sequence[tuple[int, str]], starts: list[str]) -> list[np.ndarray]:
        """Return the pieces of each bucket."""
        root, pieces = self.merged.storage.uri, [np.zeros(0, _PIECE)]
        places = {number: (each.dataset.storage.uri, f"{each.part.key}/") for number, each in enumerate(self.members)}
        places[_EARLIER] = root, ""
        calls = ((root, place, *places[number], name, starts) for place, (number, name) in enumerate(files))
        for place, ((number, name), (found, file)) in enumerate(zip(files, wide_tasks(_scatter, calls), strict=True)):
            self.show("reading tables", place + 1, len(files))
            found["member"] = number
            pieces.append(found)
            if number != _EARLIER:
                staged.files[number][name] = file
        ordered = np.sort(np.concatenate(pieces))
        return np.split(ordered, np.searchsorted(ordered["bucket"], np.arange(len(starts)) + 1))

    def _gather(self, staged: StagedClips, pieces: list[np.ndarray]) -> None:
        names = list(islice(names_after(staged.names), len(pieces)))
        buckets = zip(names, self.sources.buckets(), pieces, strict=True)
        calls = ((self.merged.storage.uri, *bucket, self.combiner) for bucket in buckets)
        for done, (digest, rows, giving, scored) in enumerate(wide_tasks(_gather, calls), start=1):
            self.show("writing tables", done, len(names))
            staged.digests[names[done - 1]] = digest
            staged.rows += rows
            staged.giving.update(giving)
            for column, model, number in scored:
                staged.scored.setdefault(column, {}).setdefault(full_version(model), set()).add(number)
        staged.names += names


def _temporary(place: int) -> str:
    return f"clips/{TEMPORARY_PREFIX}merge-{place}"


def _scatter(root: str, place: int, part: str, prefix: str, name: str, starts: list[str]) -> tuple[np.ndarray, File]:
    """Write a file's rows by bucket, and return the pieces. `prefix` goes before each `media_file`."""
    pieces, bounds = [], np.array(starts, str)
    path = f"{part}/clips/{name}"
    with ExitStack() as stack:
        with reading(part), naming_damage(path):
            source = stack.enter_context(pa.OSFile(stack.enter_context(Dataset(part).local_clip_file(name))))
            description = described(source)
        file = stack.enter_context(Storage(root).new_file(_temporary(place)))
        for table in _batches(source, part, path):
            media = table["media_file"]
            in_part = pc.binary_join_element_wise(prefix, media, "")
            table = replaced(table, "media_file", pc.if_else(pc.equal(media, PRUNED), media, in_part))
            for bucket, rows in _divided(table, bounds):
                data = _serialized(rows)
                pieces.append((bucket, place, 0, file.tell(), len(data)))
                file.write(data)
    return np.array(pieces, _PIECE), description


def _batches(source: pa.NativeFile, part: str, path: str) -> Iterator[pa.Table]:
    with reading(part), naming_damage(path):
        file = ColumnReader(source)
        check_version(file.stored.metadata, path)
        yield from file.batches((), file.stored, _ROWS)


def _divided(clips: pa.Table, starts: np.ndarray) -> Iterator[tuple[int, pa.Table]]:
    """Yield the number and the rows of each range of `source_id`. `starts` begin all ranges but the first."""
    ranges = np.searchsorted(starts, clips["source_id"].to_numpy().astype(str), side="right")
    edges = np.flatnonzero(np.diff(ranges, prepend=-1, append=-1)).tolist()
    for start, end in pairwise(edges):
        yield int(ranges[start]), clips.slice(start, end - start)


def _serialized(rows: pa.Table) -> pa.Buffer:
    sink = pa.BufferOutputStream()
    options = pa.ipc.IpcWriteOptions(compression="lz4", use_threads=False)
    with pa.ipc.new_stream(sink, rows.schema, options=options) as writer:
        writer.write_table(rows)
    return sink.getvalue()


def _deserialized(data: bytes) -> pa.Table:
    return pa.ipc.open_stream(data, options=pa.ipc.IpcReadOptions(use_threads=False)).read_all()


def _gather(
    root: str, name: str, videos: pa.Table, pieces: np.ndarray, combiner: Combiner
) -> tuple[str, int, list[int], list[tuple[str, str, int]]]:
    """Write one bucket. Returns its hash, its number of rows, the members that gave them, and each combination of
    column, model and member."""
    storage, given, scored = Storage(root), Counter[int](), dict[tuple[str, str, int], None]()

    def batches() -> Iterator[pa.Table]:
        for some_videos, rows in _in_ranges(storage, videos, pieces, combiner):
            clips, members = _combined(rows, some_videos, combiner)
            given.update(members.to_pylist())
            for column in scores_in(clips.schema):
                pairs = pa.table({"model": clips[f"{column}_model"], "member": members}).drop_null()
                for row in pairs.group_by(pairs.column_names).aggregate([]).to_pylist():
                    scored[column, row["model"], row["member"]] = None
            yield clips

    digest = stage_file(storage, "clips", name, batches())
    return digest, given.total(), list(given), list(scored)


def _in_ranges(
    storage: Storage, videos: pa.Table, pieces: np.ndarray, combiner: Combiner
) -> Iterator[tuple[pa.Table, pa.Table]]:
    """Divide a bucket through a local file. Yield the videos of each range, and their rows from all datasets."""
    videos = videos.sort_by("source_id")
    numbers = np.cumsum(videos["clips"].fill_null(0).to_numpy()) // _ROWS
    edges = np.flatnonzero(np.diff(numbers)) + 1
    starts = np.array(videos["source_id"].take(edges).to_pylist(), str)
    spilled: dict[int, list[tuple[int, int]]] = defaultdict(list)  # offsets and sizes, by range
    with tempfile.TemporaryFile(prefix="clipmill-") as file:
        for table in _read_pieces(storage, pieces, combiner):
            for number, rows in _divided(table, starts):
                spilled[number].append((file.tell(), file.write(_serialized(rows))))
        for number, (start, end) in enumerate(pairwise([0, *edges.tolist(), len(videos)])):
            tables = [combiner.schema.append(_MEMBER).empty_table()]
            for offset, size in spilled[number]:
                file.seek(offset)
                tables.append(_deserialized(file.read(size)))
            yield videos.slice(start, end - start), pa.concat_tables(tables)


def _read_pieces(storage: Storage, pieces: np.ndarray, combiner: Combiner) -> Iterator[pa.Table]:
    """Yield sorted rows with the common columns and `_MEMBER`. The small pieces of many parts are joined."""
    held: list[pa.Table] = []
    for done, (_, place, member, offset, size) in enumerate(pieces.tolist(), start=1):
        table = _deserialized(storage.read_range(_temporary(place), offset, size))
        table = conformed(table, combiner.schema) if member == _EARLIER else combiner.widened(table)
        held.append(table.append_column(_MEMBER, pa.repeat(member, len(table))))
        if done == len(pieces) or len(held) >= _PIECES_AT_ONCE or sum(map(len, held)) >= _ROWS:
            yield pa.concat_tables(held).sort_by("source_id")
            held = []


def _combined(rows: pa.Table, videos: pa.Table, combiner: Combiner) -> tuple[pa.Table, pa.ChunkedArray]:
    """Return one row for each clip of these videos, and the members that gave them."""
    member, rows = rows[_MEMBER.name], rows.drop_columns(_MEMBER.name)
    about, is_earlier = _about(rows, videos), pc.equal(member, _EARLIER)
    earlier = rows.filter(pc.and_(is_earlier, about["is_unchanged"]))
    # For a video that is removed, `member` is null: it passes neither filter.
    copies = rows.filter(pc.and_not(pc.not_equal(about["member"], member), is_earlier))
    clips = rows.filter(pc.equal(about["member"], member))
    clips = clips.sort_by([("source_id", "ascending"), ("start_pts", "ascending")])
    about = _about(clips, videos)
    clips = replaced(clips, "source_uri", about["uri"])
    clips = replaced(clips, CONTENT_ID, pc.coalesce(clips[CONTENT_ID], about["content_id"]))
    return combiner.combined(clips, about["member"], copies, earlier), about["member"]


def _about(clips: pa.Table, videos: pa.Table) -> pa.Table:
    """For each clip, the row of its video."""
    return videos.take(pc.index_in(clips["source_id"], videos["source_id"].combine_chunks()))

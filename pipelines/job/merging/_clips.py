"""The merged `clips/`, written by tasks that each hold one file's rows.

    scatter: each file of each part, into buckets by source_id -> gather: each bucket, into one file

The files come out in the order of a single job's, so every later step finds the layout that it knows.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from curation.dataset.arrow_memory import arrow_file
from curation.dataset.extra_columns import conformed
from curation.dataset.segment import PRUNED, parquet_bytes
from curation.dataset.storage import TEMPORARY_PREFIX, Storage
from curation.decisions.score_table import check_version
from pipelines.catalog.dataset import NEXT, Dataset
from pipelines.job.merging._columns import Combiner, common_schema, replaced, scores_in
from pipelines.job.merging._members import Member, reading
from pipelines.job.merging._sources import MergedSources
from workers.tasks import each

_EARLIER = -1  # stands among the numbers of the members for the merged dataset's own rows

Models = dict[str, list[str]]
"""By column, the models that its scores came from."""


class _Piece(NamedTuple):
    """The rows of one file in one bucket, as Parquet inside a temporary file."""

    member: int
    file: str
    offset: int
    size: int


@dataclass
class StagedClips:
    """Files that no reader sees yet. Members go by their numbers.

    Attributes:
        rows, models: of each member, as it is.
        giving: the members that the merged dataset has clips of.
        scored: by column and model, the members whose clips have such a score in the merged dataset.
    """

    rows: list[int]
    models: list[Models]
    names: list[str] = field(default_factory=list)
    giving: set[int] = field(default_factory=set)
    scored: dict[str, dict[str, set[int]]] = field(default_factory=dict)


def stage_clips(
    members: Sequence[Member],
    merged: Dataset,
    sources: MergedSources,
    copied: bool,
    show: Callable[[str, int, int], None],
) -> StagedClips:
    """`copied`: the merged dataset has its own media. Raises Refused."""
    root, schema = merged.storage.uri, common_schema(members, merged)
    staged = StagedClips([0] * len(members), [{} for _ in members])
    datasets = {_EARLIER: merged} | {number: member.dataset for number, member in enumerate(members)}
    files = [(number, name) for number, dataset in datasets.items() for name in dataset.part_files("clips")]
    pieces: dict[int, list[_Piece]] = defaultdict(list)

    def scatters() -> Iterator[tuple[object, ...]]:
        for place, (number, name) in enumerate(files):
            prefix = "" if number == _EARLIER else f"{members[number].part.key}/"
            temporary = _Piece(number, f"clips/{TEMPORARY_PREFIX}merge-{place}", 0, 0)
            yield root, temporary, datasets[number].storage.uri, name, prefix, sources.starts

    try:
        for done, ((number, _), (found, rows, models)) in enumerate(
            zip(files, each(_scatter, scatters()), strict=True)
        ):
            show("reading tables", done + 1, len(files))
            for bucket, piece in found.items():
                pieces[bucket].append(piece)
            if number != _EARLIER:
                staged.rows[number] += rows
                known = staged.models[number]
                known |= {column: sorted({*known.get(column, ()), *names}) for column, names in models.items()}
        combiner = Combiner(schema, [member.part.models for member in members], copied)
        staged.names = [f"part-{number:05d}.parquet" for number in range(len(sources.starts) + 1)]
        gathers = (
            (root, staged.names[bucket], videos, pieces[bucket], combiner)
            for bucket, videos in enumerate(sources.buckets())
        )
        for done, (giving, scored) in enumerate(each(_gather, gathers), start=1):
            show("writing tables", done, len(staged.names))
            staged.giving.update(giving)
            for column, model, number in scored:
                staged.scored.setdefault(column, {}).setdefault(model, set()).add(number)
    finally:
        merged.storage.remove_leftovers("clips")
    return staged


def _scatter(
    root: str, temporary: _Piece, part: str, name: str, prefix: str, starts: list[str]
) -> tuple[dict[int, _Piece], int, Models]:
    """The pieces by bucket, the number of rows, and their models. `prefix` goes before each `media_file`."""
    with reading(f"{part}/clips/{name}"):
        table = Dataset(part).read_table(f"clips/{name}")
        check_version(table.schema.metadata, "it")
    media = table["media_file"]
    in_part = pc.binary_join_element_wise(prefix, media, "")
    table = replaced(table, "media_file", pc.if_else(pc.equal(media, PRUNED), media, in_part))
    buckets = np.searchsorted(np.array(starts, str), table["source_id"].to_numpy().astype(str), side="right")
    pieces = {}
    with Storage(root).new_file(temporary.file) as file:
        for bucket in np.unique(buckets).tolist():
            data = parquet_bytes(table.filter(buckets == bucket))
            pieces[bucket] = temporary._replace(offset=file.tell(), size=len(data))
            file.write(data)
    models = {column: pc.unique(table[f"{column}_model"]).drop_null().to_pylist() for column in scores_in(table.schema)}
    return pieces, len(table), {column: names for column, names in models.items() if names}


def _gather(
    root: str, name: str, videos: pa.Table, pieces: Sequence[_Piece], combiner: Combiner
) -> tuple[list[int], list[tuple[str, str, int]]]:
    """Write one bucket. Returns the members that gave clips, and each combination of column, model and member."""
    storage, empty = Storage(root), combiner.schema.empty_table()
    chosen, copies, earlier = [empty], [empty], [empty]
    for piece in pieces:
        table = pq.read_table(arrow_file(storage.read_range(piece.file, piece.offset, piece.size)))
        table = conformed(table, combiner.schema) if piece.member == _EARLIER else combiner.widened(table)
        about = _about(table, videos)
        if piece.member == _EARLIER:
            earlier.append(table.filter(about["is_unchanged"]))
        else:  # for a video that is removed, `member` is null: it passes neither filter
            chosen.append(table.filter(pc.equal(about["member"], piece.member)))
            copies.append(table.filter(pc.not_equal(about["member"], piece.member)))
    clips = pa.concat_tables(chosen).sort_by([("source_id", "ascending"), ("start_pts", "ascending")])
    about = _about(clips, videos)
    clips = replaced(clips, "source_uri", about["uri"])
    clips = combiner.combined(clips, about["member"], pa.concat_tables(copies), pa.concat_tables(earlier))
    storage.write(f"clips/{NEXT}{name}", parquet_bytes(clips.combine_chunks()))
    scored = []
    for column in scores_in(clips.schema):
        pairs = pa.table({"model": clips[f"{column}_model"], "member": about["member"]}).drop_null()
        scored += [(column, *row.values()) for row in pairs.group_by(pairs.column_names).aggregate([]).to_pylist()]
    return pc.unique(about["member"]).to_pylist(), scored


def _about(clips: pa.Table, videos: pa.Table) -> pa.Table:
    """For each clip, the row of its video."""
    return videos.take(pc.index_in(clips["source_id"], videos["source_id"].combine_chunks()))

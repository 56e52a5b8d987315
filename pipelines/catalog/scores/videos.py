"""Counts by source video. A video's clips may be in several parts, so parts count runs, and DuckDB adds these up."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.video_identity import VIDEO_COLUMNS, draws_of, video_ids
from pipelines.catalog.scores.by_part import select_clips
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.scores.trims import delivered_us

PER_VIDEO = (
    "(SELECT hash(source_id) AS source, sum(clips)::BIGINT AS n, sum(us)::BIGINT AS all_us, "
    "sum(chosen)::BIGINT AS m, sum(chosen_us)::BIGINT AS chosen_us FROM runs GROUP BY 1)"
)
"""A row for each video with clips: `n` of them, and `m` chosen ones."""


@contextmanager
def counted_runs(
    scores: Snapshot, chosen: ClipSet, *, draws: bool = False, by: str | None = None, is_trimmed: bool = False
) -> Iterator[None]:
    """The relation `runs`, with a row for each run of clips of one source: `source_id`, `video`, `start` (a place),
    `clips`, `us`, the same of the chosen clips as `chosen` and `chosen_us`, and if asked for, `run_draws` as `draw`.
    With `is_trimmed`, `chosen_us` is what `crop: auto` delivers."""
    with scores.gathered("runs", _counted, chosen, draws, by, is_trimmed, step="counting videos"):
        yield


def _counted(part: PartScores, chosen: ClipSet, draws: bool, by: str | None, is_trimmed: bool) -> pa.Table:
    ids, edges = runs_of(part)

    def sums(values: np.ndarray) -> np.ndarray:
        return np.add.reduceat(values, edges[:-1]).astype(np.int64)

    us, delivered = part.durations_us, delivered_us(part, is_trimmed)
    columns = {"source_id": ids, "video": run_videos(part), "start": part.start + edges[:-1]}
    columns |= {"clips": np.diff(edges), "us": sums(us)}
    columns |= {"chosen": sums(chosen.where), "chosen_us": sums(delivered * chosen.where)}
    return pa.table(columns | ({"draw": run_draws(part, by)} if draws else {}))


def runs_of(part: PartScores) -> tuple[pa.Array, np.ndarray]:
    """The `source_id` of each run of clips of one video; and the row where each begins, and the number of rows."""

    def find() -> tuple[pa.Array, np.ndarray]:
        runs = part.shared(_runs)
        return runs["source_id"].combine_chunks(), np.append(0, runs["end"]).astype(np.int64)

    found: tuple[pa.Array, np.ndarray] = part.once("runs", find)
    return found


def _runs(part: PartScores) -> pa.Table:
    clips = part.stored(VIDEO_COLUMNS)
    runs = pc.run_end_encode(clips["source_id"].combine_chunks())
    videos = video_ids(clips).take(pc.subtract(runs.run_ends, 1))
    return pa.table({"source_id": runs.values, "video": videos, "end": runs.run_ends})


def clips_of_sources(scores: Snapshot, source_ids: Sequence[str]) -> ClipSet:
    """Return the clips that have one of these values of `source_id`."""
    return select_clips(scores, _is_of_sources, pa.array(source_ids, pa.string()), step="finding videos")


def _is_of_sources(part: PartScores, source_ids: pa.Array) -> np.ndarray:
    ids, edges = runs_of(part)
    return np.repeat(np.asarray(pc.is_in(ids, source_ids), bool), np.diff(edges))


def video_numbers(part: PartScores) -> np.ndarray:
    """Return for each clip the number of its `source_id` in the part, from 0: (clips,)."""
    ids, edges = runs_of(part)
    return np.repeat(np.asarray(ids.dictionary_encode().indices, np.int64), np.diff(edges))


def run_videos(part: PartScores) -> pa.Array:
    """Return the video of each run. Sources that are different time spans of one file have the same."""
    return part.once("videos", lambda: part.shared(_runs)["video"].combine_chunks())


def run_draws(part: PartScores, by: str | None = None) -> np.ndarray:
    """`draws_of` each run: of its value in the column `by`, and of its video if it has none."""

    def find() -> np.ndarray:
        videos = run_videos(part)
        return draws_of(videos if by is None else pc.coalesce(run_values(part, by), videos))

    return np.asarray(part.once(("draws", by), find))


def run_values(part: PartScores, column: str) -> pa.ChunkedArray:
    """Return each run's value in a column, as text. Where its clips differ, the lowest counts, so it stays whole."""
    _, edges = runs_of(part)
    texts = part.stored([column])[column].cast(pa.string())
    runs = np.repeat(np.arange(len(edges) - 1), np.diff(edges))
    clips = pa.table({"run": runs, "value": pc.if_else(pc.equal(texts, ""), None, texts)})
    return clips.group_by("run").aggregate([("value", "min")]).sort_by("run")["value_min"]


def videos_without_clips(scores: Snapshot) -> int:
    """How many videos failed, are duplicates, or have no usable shot."""
    sql = "SELECT count(*) FROM sources WHERE coalesce(clips, 0) = 0"
    return int(scores.lasting(sql, lambda: scores.con.execute(sql).fetchall()[0][0]))

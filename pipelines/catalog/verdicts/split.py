"""Train and validation by source video.

A video's side follows from its content and the fraction alone, so no clip changes sides when videos come or go, and a
larger fraction only adds videos to validation. Joining the videos that share a near-duplicate would move them, and one
intro would join a whole channel. So near-duplicates are kept on the training side, and dropped from validation.
"""

from fractions import Fraction

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.dataset.video_identity import draws_of
from pipelines.catalog.scores.by_part import Scores, clips_where
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.videos import counted_runs, run_draws, runs_of
from pipelines.catalog.verdicts.copies import chains, links, without_takes

TRAIN, VALIDATION = SPLITS = ("train", "validation")
COLUMN = pa.field("split", pa.string(), metadata={"doc": "train or validation: the side of the clip's video"})
_COPY = 0.5  # of a video's clips; deduplication misses some shots of a re-encoded copy, and those must not leak


def sides(source_ids: pa.Array, fraction: Fraction) -> pa.Array:
    """The column `split` for clips of these sources."""
    return pc.if_else(pa.array(draws_of(source_ids) < float(fraction)), VALIDATION, TRAIN)


def held_out(scores: PartScores, fraction: Fraction) -> np.ndarray:
    """Which clips are of validation videos: bool (clips,)."""
    return np.repeat(run_draws(scores) < float(fraction), np.diff(runs_of(scores)[1]))


def _validation(scores: Scores, fraction: Fraction) -> ClipSet:
    return clips_where(scores, held_out, fraction, step="splitting")


def fraction_for(scores: Scores, videos: int, keeps: ClipSet) -> Fraction:
    """A short fraction that leaves validation so many of the videos with a kept clip, and training at least one."""
    with counted_runs(scores, keeps, draws=True):
        draws = scores.con.execute("SELECT DISTINCT draw FROM runs WHERE chosen > 0 ORDER BY 1").fetchnumpy()["draw"]
    fraction, number = Fraction(0), min(videos, len(draws) - 1)
    while 0 < number < len(draws):
        fraction = _shortest_between(draws[number - 1], draws[number])
        held = counts(scores, fraction, keeps - leaking(scores, fraction))[VALIDATION]
        lacking = videos - int(held["sources"])  # copies of training videos are dropped
        if lacking <= 0:
            break
        number += lacking
    return fraction


def _shortest_between(low: float, high: float) -> Fraction:
    """Above `low` and at most `high`, with the fewest decimals of a percentage."""
    steps = 100
    while (found := Fraction(int(Fraction(low) * steps) + 1, steps)) > high:
        steps *= 10
    return found


def leaking(scores: Scores, fraction: Fraction) -> ClipSet:
    """Validation clips with a near-duplicate in a training video, and all clips of a video that is mostly such."""

    def find() -> np.ndarray:
        return _with_mostly_copied(scores, _leaks(scores, fraction)).bits

    return ClipSet(scores.clips, scores.lasting(f"leaking {fraction}", find))


def _leaks(scores: Scores, fraction: Fraction) -> ClipSet:
    places, groups = scores.once("near-duplicates", lambda: _near_duplicates(scores))
    if not len(places):
        return ClipSet(scores.clips)
    is_validation = _validation(scores, fraction).has(places)
    return ClipSet.at(scores.clips, [places[is_validation & np.isin(groups, groups[~is_validation])]])


def _near_duplicates(scores: Scores) -> tuple[np.ndarray, np.ndarray]:
    """Return their `chains`. Takes from one fixed camera have nearly the same embedding, but leak nothing."""
    matched = clips_where(scores, _has_value, "nearest_match", step="finding duplicates")
    similar = clips_where(scores, _has_value, "duplicate_of", step="finding duplicates") - matched
    pairs = without_takes(scores, links(scores, similar, "duplicate_of"))
    return chains(np.hstack([links(scores, matched, "nearest_clip"), pairs]))


def _has_value(part: PartScores, column: str) -> np.ndarray:
    return np.asarray(part.stored([column])[column].is_valid(), bool)


def _with_mostly_copied(scores: Scores, leaks: ClipSet) -> ClipSet:
    if not leaks:
        return leaks
    copied = f"SELECT hash(video) FROM runs GROUP BY 1 HAVING sum(chosen) >= {_COPY} * sum(clips)"
    sql = f"SELECT unnest(range(start, start + clips)) AS place FROM runs WHERE hash(video) IN ({copied})"
    with counted_runs(scores, leaks):
        batches = scores.con.sql(sql).to_arrow_reader()
        return leaks | ClipSet.at(scores.clips, (batch["place"].to_numpy() for batch in batches))


def counts(scores: Scores, fraction: Fraction, keeps: ClipSet, is_trimmed: bool = False) -> dict[str, dict[str, float]]:
    """Clips, seconds and sources that a decision keeps on each side."""
    sums = "coalesce(sum(chosen), 0), coalesce(sum(chosen_us), 0), count(DISTINCT hash(video))"
    sql = f"SELECT {sums} FROM runs WHERE chosen > 0 AND (draw < ?) = ?"
    with counted_runs(scores, keeps, draws=True, is_trimmed=is_trimmed):
        rows = [scores.con.execute(sql, [float(fraction), name == VALIDATION]).fetchall()[0] for name in SPLITS]
    return {
        name: {"clips": clips, "seconds": us / 1e6, "sources": sources}
        for name, (clips, us, sources) in zip(SPLITS, rows, strict=True)
    }

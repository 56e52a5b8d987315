"""Train and validation by source video.

A video's side follows from its content and the fraction alone, so no clip changes sides when videos come or go, and a
larger fraction only adds videos to validation. Joining the videos that share a near-duplicate would move them, and one
intro would join a whole channel. So near-duplicates are kept on the training side, and dropped from validation.
With `split_by`, the video's value in that column takes the place of its content.
A clip is dropped only for a training clip that passes the filters, so the split loses no footage.

If at least half of a video's clips match one training video, its other clips count as copies where both videos are cut
at the same times.

With `duplicates: all`, every training clip counts, and such a video is dropped whole. Validation then does not depend
on the filters, at the price of some footage.
"""

from collections.abc import Iterable
from fractions import Fraction
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from curation.rules.rules import Rule
from pipelines.catalog.scores.by_part import clips_where
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot, stored_rows
from pipelines.catalog.scores.videos import clips_of_sources, counted_runs, run_draws, run_values, runs_of
from pipelines.catalog.tables.sql import connect
from pipelines.catalog.verdicts.copies import chains, links, without_takes

TRAIN, VALIDATION = SPLITS = ("train", "validation")
COLUMN = pa.field("split", pa.string(), metadata={"doc": "train or validation: the side of the clip's video"})
_COPY = 0.5  # of a video's clips; deduplication misses some shots of a re-encoded copy, and those must not leak
_SAME_TIME_S = 0.2  # a copy at another frame rate is cut a frame or two apart
_MISSED = f"""
    WITH matched AS (
        SELECT held.source_id AS held, trained.source_id AS trained, trained.start_s - held.start_s AS shift_s
        FROM pairs JOIN clips held ON held.place = pairs.held JOIN clips trained ON trained.place = pairs.trained
    ), sizes AS (
        SELECT source_id AS held, count(*) AS clips FROM clips GROUP BY 1
    ), copies AS (
        SELECT held, trained, median(shift_s) AS shift_s FROM matched JOIN sizes USING (held)
        GROUP BY held, trained, clips HAVING count(*) >= {_COPY} * clips
    ), shifted AS (
        SELECT place, trained AS source_id, start_s + shift_s AS start_s, duration_s
        FROM copies JOIN clips ON source_id = held ANTI JOIN pairs ON place = pairs.held
    )
    SELECT shifted.place AS held, clips.place AS trained FROM shifted ASOF JOIN clips
    ON shifted.source_id = clips.source_id AND shifted.start_s + {_SAME_TIME_S} >= clips.start_s
    WHERE clips.start_s >= shifted.start_s - {_SAME_TIME_S}
    AND abs(clips.duration_s - shifted.duration_s) <= 2 * {_SAME_TIME_S} ORDER BY ALL
"""


class Split(NamedTuple):
    """All that decides a video's side."""

    fraction: Fraction
    by: str | None = None


def split_of(rules: Iterable[Rule]) -> Split | None:
    """Return the split among these rules, once it is resolved to a fraction."""
    return next((Split(rule.fraction, rule.split_by) for rule in rules if rule.fraction is not None), None)


def held_out(scores: PartScores, split: Split) -> np.ndarray:
    """Which clips are of validation videos: bool (clips,)."""
    return np.repeat(run_draws(scores, split.by) < float(split.fraction), np.diff(runs_of(scores)[1]))


def _validation(scores: Snapshot, split: Split) -> ClipSet:
    return clips_where(scores, held_out, split, step="splitting")


def fraction_for(scores: Snapshot, wanted: int, by: str | None, keeps: ClipSet, eligible: ClipSet | None) -> Fraction:
    """A short fraction that holds out so many videos, or values of `by`, with a kept clip. One stays for training."""

    def draws_among(clips: ClipSet) -> np.ndarray:
        with counted_runs(scores, clips, draws=True, by=by):
            sql = "SELECT DISTINCT draw FROM runs WHERE chosen > 0 ORDER BY 1"
            return np.asarray(scores.con.execute(sql).fetchnumpy()["draw"])

    draws = draws_among(keeps)
    fraction, number = Fraction(0), min(wanted, len(draws) - 1)
    while 0 < number < len(draws):
        fraction = _shortest_between(draws[number - 1], draws[number])
        staying = draws_among(keeps - leaking(scores, Split(fraction, by), eligible))  # copies are dropped
        lacking = wanted - int(np.count_nonzero(staying < float(fraction)))
        if lacking <= 0:
            break
        number += lacking
    return fraction


def without_value(scores: Snapshot, by: str) -> ClipSet:
    """Return the clips whose video has no value in this column."""
    return clips_where(scores, _lacks_value, by, step="splitting")


def _lacks_value(part: PartScores, by: str) -> np.ndarray:
    return np.repeat(np.asarray(run_values(part, by).is_null(), bool), np.diff(runs_of(part)[1]))


def _shortest_between(low: float, high: float) -> Fraction:
    """Above `low` and at most `high`, with the fewest decimals of a percentage."""
    steps = 100
    while (found := Fraction(int(Fraction(low) * steps) + 1, steps)) > high:
        steps *= 10
    return found


def leaking(scores: Snapshot, split: Split, eligible: ClipSet | None) -> ClipSet:
    """Return the validation clips that have a near-duplicate among the eligible clips of training videos.

    `eligible` is None for `duplicates: all`.
    """
    if eligible is None:
        return ClipSet(scores.clips, scores.lasting(f"leaking {split}", lambda: _all_leaks(scores, split).bits))
    shared = scores.lasting(f"on both sides of {split}", lambda: _on_both_sides(scores, split))
    places, groups = shared["place"].to_numpy(), shared["group"].to_numpy()
    is_held_out = np.asarray(shared["is_held_out"], bool)
    trained = groups[~is_held_out & eligible.has(places)]
    return ClipSet.at(scores.clips, [places[is_held_out & np.isin(groups, trained)]])


def _all_leaks(scores: Snapshot, split: Split) -> ClipSet:
    """Return the validation clips with a near-duplicate in a training video, and the videos that are mostly such."""
    places, _, is_held_out = _divided_groups(scores, split)
    leaks = ClipSet.at(scores.clips, [places[is_held_out]])
    copied = f"SELECT hash(video) FROM runs GROUP BY 1 HAVING sum(chosen) >= {_COPY} * sum(clips)"
    sql = f"SELECT unnest(range(start, start + clips)) AS place FROM runs WHERE hash(video) IN ({copied})"
    with counted_runs(scores, leaks):
        batches = scores.con.sql(sql).to_arrow_reader()
        return leaks | ClipSet.at(scores.clips, (batch["place"].to_numpy() for batch in batches))


def _divided_groups(scores: Snapshot, split: Split) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return `place`, `group` and `is_held_out` of the near-duplicates in groups that the split divides."""
    places, groups = scores.once("near-duplicates", lambda: _near_duplicates(scores))
    is_held_out = _validation(scores, split).has(places) if len(places) else np.zeros(0, bool)
    is_divided = np.isin(groups, groups[is_held_out]) & np.isin(groups, groups[~is_held_out])
    return places[is_divided], groups[is_divided], is_held_out[is_divided]


def _on_both_sides(scores: Snapshot, split: Split) -> pa.Table:
    """Return `_divided_groups`, with a further group for each copy that deduplication has missed."""
    places, groups, is_held_out = _divided_groups(scores, split)
    found = [pa.table({"place": places, "group": groups, "is_held_out": is_held_out})]
    if len(places):
        numbers, first = np.unique(groups[~is_held_out], return_index=True)
        trained = places[~is_held_out][first][np.searchsorted(numbers, groups[is_held_out])]
        missed = _missed_copies(scores, pa.table({"held": places[is_held_out], "trained": trained}))
        own_groups = groups.max() + 1 + np.arange(len(missed))
        for side in ("held", "trained"):
            sides = np.full(len(missed), side == "held")
            found.append(pa.table([missed[side], own_groups, sides], found[0].schema))
    return pa.concat_tables(found)


def _missed_copies(scores: Snapshot, pairs: pa.Table) -> pa.Table:
    """Return further pairs of places: in a video that is mostly a copy, a clip and the one that is cut like it."""
    paired = ClipSet.at(scores.clips, [pairs[side].to_numpy() for side in ("held", "trained")])
    sources = pa.concat_tables(stored_rows(scores, paired, ["source_id"]))["source_id"].unique().to_pylist()
    clips = stored_rows(scores, clips_of_sources(scores, sources), ["source_id", "start_s", "duration_s"])
    with connect() as con:
        con.register("pairs", pairs)
        con.register("clips", pa.concat_tables(clips))
        return con.sql(_MISSED).to_arrow_table()


def _near_duplicates(scores: Snapshot) -> tuple[np.ndarray, np.ndarray]:
    """Return their `chains`. Takes from one fixed camera have nearly the same embedding, but leak nothing."""
    matched = clips_where(scores, _has_value, "nearest_match", step="finding duplicates")
    similar = clips_where(scores, _has_value, "duplicate_of", step="finding duplicates") - matched
    pairs = without_takes(scores, links(scores, similar, "duplicate_of"))
    return chains(np.hstack([links(scores, matched, "nearest_clip"), pairs]))


def _has_value(part: PartScores, column: str) -> np.ndarray:
    return np.asarray(part.stored([column])[column].is_valid(), bool)


def counts(scores: Snapshot, split: Split, keeps: ClipSet, is_trimmed: bool = False) -> dict[str, dict[str, float]]:
    """Clips, seconds and sources that a decision keeps on each side."""
    sums = "coalesce(sum(chosen), 0), coalesce(sum(chosen_us), 0), count(DISTINCT hash(video))"
    sql = f"SELECT {sums} FROM runs WHERE chosen > 0 AND (draw < ?) = ?"
    with counted_runs(scores, keeps, draws=True, by=split.by, is_trimmed=is_trimmed):
        rows = [scores.con.execute(sql, [float(split.fraction), name == VALIDATION]).fetchall()[0] for name in SPLITS]
    return {
        name: {"clips": clips, "seconds": us / 1e6, "sources": sources}
        for name, (clips, us, sources) in zip(SPLITS, rows, strict=True)
    }

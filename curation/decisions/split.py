"""Train and validation by source video.

A video's side follows from its id and the fraction alone, so no clip ever changes sides when videos come or go, and a
larger fraction only adds videos to validation. Joining the videos that share a near-duplicate would move them, and one
intro would join a whole channel. So near-duplicates are kept on the training side, and dropped from validation.
"""

from fractions import Fraction
from hashlib import blake2b

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.score_table import ScoreTable

TRAIN, VALIDATION = SPLITS = ("train", "validation")
COLUMN = pa.field("split", pa.string(), metadata={"doc": "train or validation: the side of the clip's video"})
_COPY = 0.5  # of a video's clips; deduplication misses some shots of a re-encoded copy, and those must not leak


def _draws(source_ids: pa.Array | pa.ChunkedArray) -> np.ndarray:
    """For each row a number in [0, 1) that only its source decides. Changing this changes every user's split."""
    unique = pc.unique(source_ids)
    digests = b"".join(blake2b(str(each).encode(), digest_size=4).digest() for each in unique.to_pylist())
    return np.asarray(np.frombuffer(digests, "<u4")[np.asarray(pc.index_in(source_ids, unique), np.int64)] / 2**32)


def sides(source_ids: pa.Array, fraction: Fraction) -> pa.Array:
    """The column `split` for clips of these sources."""
    return pc.if_else(pa.array(_draws(source_ids) < float(fraction)), VALIDATION, TRAIN)


def held_out(scores: ScoreTable, fraction: Fraction) -> np.ndarray:
    """Which clips are of validation videos: bool (clips,)."""
    return np.asarray(_clip_draws(scores) < float(fraction))


def _clip_draws(scores: ScoreTable) -> np.ndarray:
    def draws() -> np.ndarray:
        return np.concatenate([_draws(table["source_id"]) for _, table in scores.stream(["source_id"])])

    return np.asarray(scores.once("split draws", draws))


def fraction_for(scores: ScoreTable, videos: int, keeps: np.ndarray) -> Fraction:
    """A short fraction that leaves validation so many of the videos with a kept clip, and training at least one."""
    draws = np.unique(_clip_draws(scores)[keeps])
    fraction, number = Fraction(0), min(videos, len(draws) - 1)
    while 0 < number < len(draws):
        fraction = _shortest_between(draws[number - 1], draws[number])
        held = keeps & held_out(scores, fraction) & ~leaking(scores, fraction)
        lacking = videos - len(np.unique(scores.source[held]))  # copies of training videos are dropped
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


def leaking(scores: ScoreTable, fraction: Fraction) -> np.ndarray:
    """Validation clips with a near-duplicate in a training video, and all clips of a video that is mostly such."""

    def originals() -> np.ndarray:
        found = np.arange(scores.clips)
        sql = "SELECT a.place AS copy, b.place AS original FROM clips a JOIN clips b ON a.duplicate_of = b.clip_id"
        pairs = scores.con.execute(sql).fetchnumpy()
        found[np.asarray(pairs["copy"], np.int64)] = pairs["original"]
        return found

    def find() -> np.ndarray:
        validation, group = held_out(scores, fraction), scores.once("originals", originals)
        trained = np.zeros(scores.clips, bool)
        trained[group[~validation]] = True
        leaks = validation & trained[group]
        _, video = np.unique(scores.source[validation], return_inverse=True)
        leaks[validation] |= (np.bincount(video, leaks[validation]) >= _COPY * np.bincount(video))[video]
        return np.asarray(leaks)

    return np.asarray(scores.once(("leaking", fraction), find))


def counts(scores: ScoreTable, fraction: Fraction, keeps: np.ndarray) -> dict[str, dict[str, float]]:
    """Clips, seconds and sources that a decision keeps on each side."""
    validation = held_out(scores, fraction)
    return {
        name: {
            "clips": int(where.sum()),
            "seconds": float(scores.columns.us[where].sum()) / 1e6,
            "sources": len(np.unique(scores.source[where])),
        }
        for name, where in zip(SPLITS, (keeps & ~validation, keeps & validation), strict=True)
    }

"""The rule `copies`: of clips that are certainly the same footage, keep the best one that passes the other rules.

`near_duplicate` is also high for clips that only look alike, such as two takes from one fixed camera. So a clip and its
`nearest_clip` count as copies only if they are from different videos, are equally long, and their fingerprints agree
both in the image and in how it changes.
"""

import numpy as np
import pyarrow as pa

from curation.decisions.score_table import ScoreTable
from curation.scorers.duplicates.fingerprint_format import COPY, SIZE, STILL

_SAME_IMAGE = 0.98
_SAME_CHANGE = 0.9
"""Cosines of the whole fingerprints, and of their parts for change. Chosen on training videos, between their rescaled
copies and their other stretches: with a fixed camera, those reach 1.0 in the first cosine and 0.78 in the second."""
_SAME_LENGTH_S = 0.2  # a copy at another frame rate is cut a frame or two apart


def was_compared(scores: ScoreTable) -> bool:
    """Whether deduplication has looked at any clip."""
    measured = scores.measured[scores.score("near_duplicate").name]
    return bool(measured.scored or measured.failed)


def worse_copies(scores: ScoreTable, competing: np.ndarray, crop: bool) -> np.ndarray:
    """Which of the competing clips, bool (clips,), have a better copy among these: more pixels, then more bytes.

    A clip that a person has corrected is better than any other, and stays.
    """
    places, groups = scores.once("copies", lambda: _groups(scores))
    places, groups = places[competing[places]], groups[competing[places]]
    worse = np.zeros(scores.clips, bool)
    if len(places):
        sides = ("width.cropped", "height.cropped") if crop else ("width", "height")
        width, height, size = (scores.column(scores.score(name).name)[places] for name in (*sides, "media_size"))
        is_plain = ~np.isin(places, scores.once("corrected", lambda: _corrected(scores)))
        order = np.lexsort((places, -size, -width * height, is_plain, groups))
        is_best = np.append(True, np.diff(groups[order]) != 0)
        worse[places[order[~is_best & is_plain[order]]]] = True
    copy, joined = scores.once("copies of joined parts", lambda: _copies_of_joined_parts(scores))
    worse[copy[competing[copy] & competing[joined]]] = True
    return worse


def copies_of(scores: ScoreTable, clip_ids: list[str]) -> list[str]:
    """The clips for which `worse_copies` depends on these."""
    found = scores.con.execute("SELECT place FROM clips WHERE clip_id IN (SELECT unnest(?))", [clip_ids])
    own = found.fetchnumpy()["place"]
    places, groups = scores.once("copies", lambda: _groups(scores))
    copy, joined = scores.once("copies of joined parts", lambda: _copies_of_joined_parts(scores))
    in_same_group = np.isin(groups, groups[np.isin(places, own)])
    related = [*places[in_same_group].tolist(), *copy[np.isin(joined, own)].tolist()]
    found = scores.con.execute("SELECT clip_id FROM clips WHERE place IN (SELECT unnest(?::BIGINT[]))", [related])
    return [clip_id for (clip_id,) in found.fetchall()]


def _copies_of_joined_parts(scores: ScoreTable) -> np.ndarray:
    """Places (2, N) of uncorrected clips and of the joined clips that have their footage in a later part."""
    pairs: list[tuple[int, int]] = []
    for clip_id, part in scores.joined_parts:
        found = scores.con.execute(
            """SELECT a.place, b.place, a.fingerprint FROM clips a, clips b
            WHERE b.clip_id = ? AND (a.nearest_clip = ? OR a.clip_id = ?) AND a.fingerprint_model = ?
            AND a.source_id != b.source_id AND a.correction IS NULL AND a.fingerprint IS NOT NULL""",
            [clip_id, part["clip_id"], part["nearest_clip"], part["fingerprint_model"]],
        ).fetchall()
        for copy, joined, fingerprint in found if part["fingerprint"] else ():
            both = np.array([fingerprint, part["fingerprint"]], np.float32)
            if _are_certain(both, np.array([0]), np.array([1])).all():
                pairs.append((copy, joined))
    return np.array(pairs, np.int64).reshape(-1, 2).T


def _corrected(scores: ScoreTable) -> np.ndarray:
    return np.asarray(scores.con.execute("SELECT place FROM clips WHERE correction IS NOT NULL").fetchnumpy()["place"])


def _groups(scores: ScoreTable) -> tuple[np.ndarray, np.ndarray]:
    """The places of the clips that have a copy, and for each a number that its copies have too."""
    pairs = _candidates(scores)
    places = np.unique(pairs)
    first, second = np.searchsorted(places, pairs)
    certain = _are_certain(_fingerprints(scores, places), first, second)
    groups = np.arange(len(places))
    groups[first[certain]] = second[certain]
    for _ in range(len(places).bit_length()):  # the nearest clip may have a nearest one itself
        groups = groups[groups]
    return places, groups


def _candidates(scores: ScoreTable) -> np.ndarray:
    """Places (2, N) of clips and of their nearest ones, which are as long as they are stored.

    A joined clip has the fingerprint of its first part, so its length says nothing.
    """
    found = scores.con.execute(
        f"""WITH stored AS (
            SELECT place, clip_id, source_id, nearest_clip, near_duplicate, fingerprint_model,
            coalesce((correction ->> 'stored_s')::DOUBLE, duration_s) AS stored_s,
            coalesce(json_array_length(correction, 'parts') > 1, false) AS is_joined FROM clips
        )
        SELECT a.place AS copy, b.place AS nearest FROM stored a JOIN stored b ON a.nearest_clip = b.clip_id
        WHERE a.near_duplicate >= {COPY}::FLOAT AND a.source_id != b.source_id
        AND a.fingerprint_model = b.fingerprint_model
        AND (abs(a.stored_s - b.stored_s) <= {_SAME_LENGTH_S} OR a.is_joined OR b.is_joined)"""
    ).fetchnumpy()
    return np.array([found["copy"], found["nearest"]], np.int64)


def _fingerprints(scores: ScoreTable, places: np.ndarray) -> np.ndarray:
    """(N, SIZE) of clips in ascending places; zeros, which match nothing, where a clip has none."""
    found = np.zeros((len(places), SIZE), np.float32)
    edges = np.searchsorted(places, scores.starts)
    for number in np.flatnonzero(np.diff(edges)).tolist():
        rows = np.arange(edges[number], edges[number + 1])
        column = scores.part(number, ["fingerprint"])["fingerprint"].take(places[rows] - scores.starts[number])
        values = column.combine_chunks().flatten().cast(pa.float32())
        found[rows[np.asarray(column.is_valid())]] = np.asarray(values).reshape(-1, SIZE)
    return found


def _are_certain(fingerprints: np.ndarray, first: np.ndarray, second: np.ndarray) -> np.ndarray:
    same_image = _cosines(fingerprints, first, second) >= _SAME_IMAGE
    return np.asarray(same_image & (_cosines(fingerprints[:, STILL:], first, second) >= _SAME_CHANGE))


def _cosines(vectors: np.ndarray, first: np.ndarray, second: np.ndarray) -> np.ndarray:
    lengths = np.maximum(np.linalg.norm(vectors, axis=1), 1e-12)
    return np.asarray(np.vecdot(vectors[first], vectors[second]) / (lengths[first] * lengths[second]))

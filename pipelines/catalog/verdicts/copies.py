"""The rule `copies`: of clips that are certainly the same footage, keep the best one that passes the other rules.

`near_duplicate` is also high for clips that only look alike, so a clip and its `nearest_clip` count as copies only if
`nearest_match` says so. Where one is from a release without signatures, they must be from different videos and equally
long, and their fingerprints must agree both in the image and in how it changes.
"""

import json
import tempfile
from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.rules.sampling_rules import COPIES, SPLIT
from curation.scorers.duplicates.groups import COPY, COPY_MATCH, SAME, SIZE, STILL
from pipelines.catalog.scores.by_part import clips_where
from pipelines.catalog.scores.clip_ids import places_of_ids, with_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot, stored_rows

# ----------------------------------------------------------------------------------------------------------------------
# What makes one copy of a clip better than another.

Merits = dict[str, np.ndarray]
"""For each clip, values of which more is better, by the words for having more."""

CORRECTED, _WHOLE, _AUDIBLE = "a manual correction", "the whole shot", "audible audio"
_IMAGE, _PIXELS, _BYTES = "a better image", "more pixels", "a larger file"
ORDER = (CORRECTED, _WHOLE, _AUDIBLE, _IMAGE, _PIXELS, _BYTES)
"""The first merit in which two copies differ decides."""
_EXCERPT = 0.6  # of its longest copy. Below the 0.7 at which clips were always copies, so their winners stay


class _Factor(NamedTuple):
    """A part of the image's merit, which is the product of them all."""

    words: str
    score: str
    of: Callable[[np.ndarray], np.ndarray]


# Chosen on the tuning part of tests/benchmarks/similarity/copies.py.
_FACTORS = (
    _Factor("more detail", "fine_detail", lambda detail: detail),
    _Factor("a less enlarged image", "real_scale", lambda scale: scale**0.1),
    _Factor("less compression damage", "block_damage", lambda damage: 1 - 0.4 * damage),
    _Factor("fewer blended frames", "blended_frames", lambda blended: 1 - 0.4 * blended**2),
    _Factor("more contrast and color", "flat_color", lambda flat: 1 - flat),
    _Factor("more of the shot", "duration_s", np.sqrt),
)
_CROP_FACTORS = (
    _Factor("less to crop off", "crop_loss", lambda loss: 1 - np.nan_to_num(loss)),
    _Factor("less to trim off", "trim_loss", lambda loss: np.sqrt(1 - loss)),
)


def merits_of(scores: Snapshot, places: np.ndarray, groups: np.ndarray, crop: bool) -> Merits:
    """Return the merits of the clips in these ascending places. Copies have the same number in `groups`."""
    wanted = ClipSet.at(scores.clips, [places])
    parts = list(scores.map(_merits_in, wanted, crop, step="comparing copies", only=wanted))
    merits = {name: np.concatenate([part[name] for part in parts], dtype=np.float64) for name in parts[0]}
    merits[_IMAGE][np.isin(groups, groups[np.isnan(merits[_IMAGE])])] = 0  # it counts only if all copies have it
    _, numbers = np.unique(groups, return_inverse=True)
    longest_s = np.zeros(len(numbers))
    np.maximum.at(longest_s, numbers, merits[_WHOLE])
    merits[_WHOLE] = np.asarray(merits[_WHOLE] >= _EXCERPT * longest_s[numbers], np.float64)
    return merits


def advantage(merits: Merits, winner: int, loser: int) -> str:
    """Return the words for what most puts the clip in one row of the merits before that in another."""
    deciding = next((name for name in ORDER if merits[name][winner] != merits[name][loser]), None)
    if deciding != _IMAGE:
        return deciding or "the same quality, and comes first"
    return max((name for name in merits if name not in ORDER), key=lambda name: _ratio(*merits[name][[winner, loser]]))


def is_mute(clips: pa.Table) -> np.ndarray:
    """Whether each has no audio track, or a silent one. A track whose `silence` was not measured counts as audible."""
    has_audio = np.asarray(clips["has_audio"].fill_null(False), bool)
    return np.asarray(~has_audio | (np.asarray(clips["silence"].fill_null(0)) >= 1))


def _ratio(first: float, second: float) -> float:
    return first / second if second else np.inf


def _merits_in(part: PartScores, wanted: ClipSet, crop: bool) -> Merits:
    def values(name: str) -> np.ndarray:
        return np.asarray(part.column(part.score(name).name)[wanted.where])

    part.read_ahead(part.by_name[each.score] for each in _FACTORS)
    clips = part.stored(["correction", "has_audio", "silence", "copy_signature_model"]).filter(wanted.where)
    factors = {each.words: each.of(values(each.score)) for each in (_FACTORS + _CROP_FACTORS if crop else _FACTORS)}
    # Clips of releases without signatures keep their winner, also once they have the scores for damage.
    has_signature = np.asarray(clips["copy_signature_model"].is_valid(), bool)
    width, height = map(values, ("width.cropped", "height.cropped") if crop else ("width", "height"))
    return factors | {
        CORRECTED: np.asarray(clips["correction"].is_valid(), bool),
        _WHOLE: values("duration_s"),
        _AUDIBLE: ~is_mute(clips),
        _IMAGE: np.where(has_signature, np.prod(list(factors.values()), axis=0), np.nan),
        _PIXELS: width * height,
        _BYTES: values("media_size"),
    }


# ----------------------------------------------------------------------------------------------------------------------

COPY_OF_REMOVED = "copy-of-removed"
"""The tag of the dropped copies of a removed video. They are worse copies wherever a rule is `DEDUPLICATING`."""
DEDUPLICATING = frozenset({COPIES, SPLIT, "near_duplicate"})
_SAME_IMAGE = 0.98
_SAME_CHANGE = 0.9
"""Cosines of the whole fingerprints, and of their parts for change. Chosen on training videos, between their rescaled
copies and their other stretches: with a fixed camera, those reach 1.0 in the first cosine and 0.78 in the second."""
_SAME_LENGTH_S = 0.2  # a copy at another frame rate is cut a frame or two apart
_PAIRS_AT_ONCE = 1 << 16


class Contest(NamedTuple):
    """The places of two copies, and the words for what the winner has, such as "more detail"."""

    winner: int
    loser: int
    advantage: str


def was_compared(scores: Snapshot) -> bool:
    """Whether deduplication has looked at any clip."""
    measured = scores.measured[scores.score("near_duplicate").name]
    return bool(measured.scored or measured.failed)


def worse_copies(scores: Snapshot, competing: ClipSet, crop: bool) -> ClipSet:
    """Which of the competing clips have a better copy among these, by `copy_merits.ORDER`.

    A clip that a person has corrected is better than any other, and stays.
    """
    ranked = _best_first(scores, crop)
    places, groups, is_corrected = (ranked[name].to_numpy() for name in ("place", "group", "is_corrected"))
    competes = np.flatnonzero(competing.has(places))
    losers = competes[1:][np.diff(groups[competes]) == 0]
    copy, joined = scores.once("copies of joined parts", lambda: _copies_of_joined_parts(scores))
    worse = places[losers[~is_corrected[losers]]]
    return ClipSet.at(scores.clips, [worse, copy[competing.has(copy) & competing.has(joined)]])


def contest_of(scores: Snapshot, competing: ClipSet, crop: bool, place: int) -> Contest | None:
    """Compare a clip with its best competing copy. Return None if it has none, or if neither drops the other."""
    ranked = _best_first(scores, crop)
    places, groups = ranked["place"].to_numpy(), ranked["group"].to_numpy()
    copies = places[np.isin(groups, groups[places == place])]
    rivals = copies[competing.has(copies)].tolist()
    if len(rivals) < 2 or place not in rivals:
        return None
    winner = rivals[0]
    loser = rivals[1] if winner == place else place
    copies = np.sort(copies)
    merits = merits_of(scores, copies, np.zeros(len(copies)), crop)
    winner_row, loser_row = np.searchsorted(copies, [winner, loser])
    if merits[CORRECTED][loser_row]:
        return None
    return Contest(winner, loser, advantage(merits, winner_row, loser_row))


def _best_first(scores: Snapshot, crop: bool) -> pa.Table:
    """Return `place`, `group` and `is_corrected` of the clips that have a copy, with the best of each group first."""

    def rank() -> pa.Table:
        places, groups = scores.once("copies", lambda: _groups(scores))
        if not len(places):
            return pa.table({"place": places, "group": groups, "is_corrected": np.zeros(0, bool)})
        merits = merits_of(scores, places, groups, crop)
        order = np.lexsort((places, *(-merits[name] for name in reversed(ORDER)), groups))
        return pa.table({"place": places, "group": groups, "is_corrected": merits[CORRECTED] > 0}).take(order)

    return scores.lasting(f"best copies, crop {crop}", rank)


def without_takes(scores: Snapshot, pairs: np.ndarray) -> np.ndarray:
    """Of the places (2, N) of similar clips that no signature has matched, leave out takes from one fixed camera."""
    is_take = _have_signatures(scores, pairs)
    is_take[is_take] = _judged(scores, pairs[:, is_take], lambda *given: _cosines(*given) >= SAME)
    return pairs[:, ~is_take]


def _have_signatures(scores: Snapshot, pairs: np.ndarray) -> np.ndarray:
    signed = clips_where(scores, _has_signature, step="finding copies")
    return np.asarray(signed.has(pairs[0]) & signed.has(pairs[1]))


def _has_signature(part: PartScores) -> np.ndarray:
    clips = part.stored(["copy_signature_model", "copy_signature_error"])
    return np.asarray(pc.and_(clips["copy_signature_model"].is_valid(), clips["copy_signature_error"].is_null()), bool)


def copies_of(scores: Snapshot, clip_ids: list[str]) -> list[str]:
    """The clips for which `worse_copies` depends on these."""
    own = with_ids(scores, clip_ids)
    places, groups = scores.once("copies", lambda: _groups(scores))
    copy, joined = scores.once("copies of joined parts", lambda: _copies_of_joined_parts(scores))
    related = ClipSet.at(scores.clips, [places[np.isin(groups, groups[own.has(places)])], copy[own.has(joined)]])
    return [each for table in stored_rows(scores, related, ["clip_id"]) for each in table["clip_id"].to_pylist()]


def _copies_of_joined_parts(scores: Snapshot) -> np.ndarray:
    """Places (2, N) of uncorrected clips and of the joined clips that have their footage in a later part."""
    parts = [(clip_id, part) for clip_id, part in scores.joined_parts if part["fingerprint"]]
    if not parts:
        return np.empty((2, 0), np.int64)
    near = with_ids(scores, [each for clip_id, part in parts for each in (clip_id, part["nearest_clip"]) if each])
    near |= clips_where(scores, _is_nearest_to, [part["clip_id"] for _, part in parts], step="comparing copies")
    names = ["clip_id", "source_id", "nearest_clip", "correction", "fingerprint", "fingerprint_model"]
    names += ["nearest_match", "copy_signature_model"]
    rows = {row["clip_id"]: row for table in stored_rows(scores, near, names) for row in table.to_pylist()}
    plain = [row for row in rows.values() if row["correction"] is None and row["fingerprint"] is not None]
    pairs: list[tuple[int, int]] = []
    for joined, part in ((rows[clip_id], part) for clip_id, part in parts if clip_id in rows):
        for row in plain:
            is_near = row["nearest_clip"] == part["clip_id"] or row["clip_id"] == part["nearest_clip"]
            is_comparable = row["fingerprint_model"] == part["fingerprint_model"] is not None
            if is_near and row["copy_signature_model"] and part["copy_signature_model"]:
                naming = row if row["nearest_clip"] == part["clip_id"] else part
                if naming["nearest_match"] == COPY_MATCH:
                    pairs.append((row["place"], joined["place"]))
            elif is_near and is_comparable and row["source_id"] != joined["source_id"]:
                both = np.array([row["fingerprint"], part["fingerprint"]], np.float32)
                if _are_certain(both, np.array([0]), np.array([1])).all():
                    pairs.append((row["place"], joined["place"]))
    return np.array(pairs, np.int64).reshape(-1, 2).T


def _is_nearest_to(part: PartScores, clip_ids: list[str]) -> np.ndarray:
    return np.asarray(pc.is_in(part.stored(["nearest_clip"])["nearest_clip"], pa.array(clip_ids)), bool)


def _groups(scores: Snapshot) -> tuple[np.ndarray, np.ndarray]:
    """The places of the clips that have a copy, and for each a number that its copies have too."""
    matched = links(scores, clips_where(scores, _is_copy, step="finding copies"), "nearest_clip")
    pairs = _candidates(scores)
    return chains(np.hstack([matched, pairs[:, _judged(scores, pairs, _are_certain)]]))


def _is_copy(part: PartScores) -> np.ndarray:
    return np.asarray(pc.equal(part.stored(["nearest_match"])["nearest_match"], COPY_MATCH).fill_null(False), bool)


def _judged(scores: Snapshot, pairs: np.ndarray, test: Callable[..., np.ndarray]) -> np.ndarray:
    """Return what a test like `_are_certain` says of the fingerprints of the clips in these places (2, N)."""
    places, passed = np.unique(pairs), np.zeros(pairs.shape[1], bool)
    if not len(places):
        return passed
    fingerprints = _fingerprints(scores, places)
    for start in range(0, pairs.shape[1], _PAIRS_AT_ONCE):
        some = np.searchsorted(places, pairs[:, start : start + _PAIRS_AT_ONCE])
        passed[start : start + _PAIRS_AT_ONCE] = test(fingerprints[some.ravel()], *np.arange(some.size).reshape(2, -1))
    return passed


def _candidates(scores: Snapshot) -> np.ndarray:
    """Places (2, N) of clips and of their nearest ones, which are as long as they are stored and lack a signature.

    A joined clip has the fingerprint of its first part, so its length says nothing.
    """
    pairs = links(scores, clips_where(scores, _may_be_copy, step="finding copies"), "nearest_clip")
    pairs = pairs[:, ~_have_signatures(scores, pairs)]
    if not pairs.size:
        return pairs
    names = ["source_id", "fingerprint_model", "duration_s", "correction"]
    clips = pa.concat_tables(stored_rows(scores, ClipSet.at(scores.clips, pairs), names))
    first, second = np.searchsorted(clips["place"].to_numpy(), pairs)
    stored_s, is_joined = clips["duration_s"].to_numpy().copy(), np.zeros(len(clips), bool)
    for row in np.flatnonzero(clips["correction"].is_valid()).tolist():
        correction = json.loads(clips["correction"][row].as_py())
        stored_s[row], is_joined[row] = correction["stored_s"], len(correction["parts"]) > 1
    sources, models = (_codes(clips[name]) for name in ("source_id", "fingerprint_model"))
    is_comparable = (sources[first] != sources[second]) & (models[first] == models[second]) & (models[first] >= 0)
    is_as_long = (np.abs(stored_s[first] - stored_s[second]) <= _SAME_LENGTH_S) | is_joined[first] | is_joined[second]
    return pairs[:, is_comparable & is_as_long]


def _may_be_copy(part: PartScores) -> np.ndarray:
    clips = part.stored(["near_duplicate", "nearest_clip"])
    is_near = np.asarray(clips["near_duplicate"]) >= np.float32(COPY)
    return np.asarray(is_near & np.asarray(clips["nearest_clip"].is_valid(), bool))


def _codes(texts: pa.ChunkedArray) -> np.ndarray:
    """Equal for equal texts, and -1 for null."""
    return np.asarray(pc.index_in(texts, pc.unique(texts).drop_null()).fill_null(-1))


def _fingerprints(scores: Snapshot, places: np.ndarray) -> np.ndarray:
    """(N, SIZE) of clips in ascending places, mapped from a file; zeros, which match nothing, where a clip has none."""
    with tempfile.TemporaryFile() as file:
        found = np.memmap(file, np.float32, "w+", shape=(len(places), SIZE))
    for table in stored_rows(scores, ClipSet.at(scores.clips, [places]), ["fingerprint"]):
        rows = np.searchsorted(places, table["place"].filter(table["fingerprint"].is_valid()).to_numpy())
        found[rows] = np.asarray(pc.list_flatten(table["fingerprint"]).cast(pa.float32())).reshape(-1, SIZE)
    return found


def _are_certain(fingerprints: np.ndarray, first: np.ndarray, second: np.ndarray) -> np.ndarray:
    same_image = _cosines(fingerprints, first, second) >= _SAME_IMAGE
    return np.asarray(same_image & (_cosines(fingerprints[:, STILL:], first, second) >= _SAME_CHANGE))


def _cosines(vectors: np.ndarray, first: np.ndarray, second: np.ndarray) -> np.ndarray:
    lengths = np.maximum(np.linalg.norm(vectors, axis=1), 1e-12)
    return np.asarray(np.vecdot(vectors[first], vectors[second]) / (lengths[first] * lengths[second]))


# ----------------------------------------------------------------------------------------------------------------------
# Columns that name another clip, such as `nearest_clip`, followed across parts. Memory grows with the links only.


def links(scores: Snapshot, naming: ClipSet, column: str) -> np.ndarray:
    """Places (2, N) of the `naming` clips, which have a value in the column, and of the clips that it names.

    A link to a clip that is gone is left out.
    """
    if not naming:
        return np.empty((2, 0), np.int64)
    named = pa.concat_tables(stored_rows(scores, naming, [column]))
    pairs = np.array([named["place"].to_numpy(), places_of_ids(scores, named[column])], np.int64)
    return pairs[:, pairs[1] >= 0]


def chains(pairs: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the ascending places in some `links`, and for each a number that all clips of its chain have."""
    places = np.unique(pairs)
    groups = np.arange(len(places))
    naming, named = np.searchsorted(places, pairs)
    groups[naming] = named
    for _ in range(len(places).bit_length()):
        groups = groups[groups]
    return places, groups

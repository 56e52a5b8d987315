"""The rule `copies`: of clips that are certainly the same footage, keep the best one that passes the other rules.

`near_duplicate` is also high for clips that only look alike, such as two takes from one fixed camera. So a clip and its
`nearest_clip` count as copies only if they are from different videos, are equally long, and their fingerprints agree
both in the image and in how it changes.
"""

import json
import tempfile

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.decisions.by_part import ClipSet, Scores, clips_where, stored_rows, with_ids
from curation.decisions.links import links
from curation.decisions.part_scores import PartScores
from curation.scorers.duplicates.fingerprint_format import COPY, SIZE, STILL

_SAME_IMAGE = 0.98
_SAME_CHANGE = 0.9
"""Cosines of the whole fingerprints, and of their parts for change. Chosen on training videos, between their rescaled
copies and their other stretches: with a fixed camera, those reach 1.0 in the first cosine and 0.78 in the second."""
_SAME_LENGTH_S = 0.2  # a copy at another frame rate is cut a frame or two apart
_PAIRS_AT_ONCE = 1 << 16


def was_compared(scores: Scores) -> bool:
    """Whether deduplication has looked at any clip."""
    measured = scores.measured[scores.score("near_duplicate").name]
    return bool(measured.scored or measured.failed)


def worse_copies(scores: Scores, competing: ClipSet, crop: bool) -> ClipSet:
    """Which of the competing clips have a better copy among these: audible audio, more pixels, then more bytes.

    A clip that a person has corrected is better than any other, and stays.
    """
    places, groups = scores.once("copies", lambda: _groups(scores))
    worse = []
    if (competes := competing.has(places)).any():
        quality = scores.once(("quality of copies", crop), lambda: _quality(scores, places, crop))
        pixels, size, is_plain, lacks_audio = quality
        order = np.lexsort((places, -size, -pixels, lacks_audio, is_plain, groups))
        order = order[competes[order]]
        is_best = np.append(True, np.diff(groups[order]) != 0)
        worse.append(places[order[~is_best & (is_plain[order] != 0)]])
    copy, joined = scores.once("copies of joined parts", lambda: _copies_of_joined_parts(scores))
    return ClipSet.at(scores.clips, [*worse, copy[competing.has(copy) & competing.has(joined)]])


def _quality(scores: Scores, places: np.ndarray, crop: bool) -> np.ndarray:
    """(4, N): pixels, bytes, 1 for a clip without a correction, and 1 for one without audible audio."""
    wanted = ClipSet.at(scores.clips, [places])
    return np.concatenate(list(scores.map(_quality_in, wanted, crop, step="comparing copies", only=wanted)), axis=1)


def _quality_in(part: PartScores, wanted: ClipSet, crop: bool) -> np.ndarray:
    sides = ("width.cropped", "height.cropped") if crop else ("width", "height")
    width, height, size = (part.column(part.score(name).name)[wanted.where] for name in (*sides, "media_size"))
    is_plain = part.once("uncorrected", lambda: np.asarray(part.stored(["correction"])["correction"].is_null(), bool))
    lacks_audio = is_mute(part.stored(["has_audio", "silence"]))
    return np.array([width * height, size, is_plain[wanted.where], lacks_audio[wanted.where]], np.float64)


def is_mute(clips: pa.Table) -> np.ndarray:
    """Whether each has no audio track, or a silent one. A track whose `silence` was not measured counts as audible."""
    has_audio = np.asarray(clips["has_audio"].fill_null(False), bool)
    return np.asarray(~has_audio | (np.asarray(clips["silence"].fill_null(0)) >= 1))


def copies_of(scores: Scores, clip_ids: list[str]) -> list[str]:
    """The clips for which `worse_copies` depends on these."""
    own = with_ids(scores, clip_ids)
    places, groups = scores.once("copies", lambda: _groups(scores))
    copy, joined = scores.once("copies of joined parts", lambda: _copies_of_joined_parts(scores))
    related = ClipSet.at(scores.clips, [places[np.isin(groups, groups[own.has(places)])], copy[own.has(joined)]])
    return [each for table in stored_rows(scores, related, ["clip_id"]) for each in table["clip_id"].to_pylist()]


def _copies_of_joined_parts(scores: Scores) -> np.ndarray:
    """Places (2, N) of uncorrected clips and of the joined clips that have their footage in a later part."""
    parts = [(clip_id, part) for clip_id, part in scores.joined_parts if part["fingerprint"]]
    if not parts:
        return np.empty((2, 0), np.int64)
    near = with_ids(scores, [each for clip_id, part in parts for each in (clip_id, part["nearest_clip"]) if each])
    near |= clips_where(scores, _is_nearest_to, [part["clip_id"] for _, part in parts], step="comparing copies")
    names = ["clip_id", "source_id", "nearest_clip", "correction", "fingerprint", "fingerprint_model"]
    rows = {row["clip_id"]: row for table in stored_rows(scores, near, names) for row in table.to_pylist()}
    plain = [row for row in rows.values() if row["correction"] is None and row["fingerprint"] is not None]
    pairs: list[tuple[int, int]] = []
    for joined, part in ((rows[clip_id], part) for clip_id, part in parts if clip_id in rows):
        for row in plain:
            is_near = row["nearest_clip"] == part["clip_id"] or row["clip_id"] == part["nearest_clip"]
            is_comparable = row["fingerprint_model"] == part["fingerprint_model"] is not None
            if is_near and is_comparable and row["source_id"] != joined["source_id"]:
                both = np.array([row["fingerprint"], part["fingerprint"]], np.float32)
                if _are_certain(both, np.array([0]), np.array([1])).all():
                    pairs.append((row["place"], joined["place"]))
    return np.array(pairs, np.int64).reshape(-1, 2).T


def _is_nearest_to(part: PartScores, clip_ids: list[str]) -> np.ndarray:
    return np.asarray(pc.is_in(part.stored(["nearest_clip"])["nearest_clip"], pa.array(clip_ids)), bool)


def _groups(scores: Scores) -> tuple[np.ndarray, np.ndarray]:
    """The places of the clips that have a copy, and for each a number that its copies have too."""
    pairs = _candidates(scores)
    places = np.unique(pairs)
    groups = np.arange(len(places))
    if not len(places):
        return places, groups
    fingerprints = _fingerprints(scores, places)
    for start in range(0, pairs.shape[1], _PAIRS_AT_ONCE):
        first, second = some = np.searchsorted(places, pairs[:, start : start + _PAIRS_AT_ONCE])
        certain = _are_certain(fingerprints[some.ravel()], *np.arange(some.size).reshape(2, -1))
        groups[first[certain]] = second[certain]
    for _ in range(len(places).bit_length()):  # the nearest clip may have a nearest one itself
        groups = groups[groups]
    return places, groups


def _candidates(scores: Scores) -> np.ndarray:
    """Places (2, N) of clips and of their nearest ones, which are as long as they are stored.

    A joined clip has the fingerprint of its first part, so its length says nothing.
    """
    pairs = links(scores, clips_where(scores, _may_be_copy, step="finding copies"), "nearest_clip")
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


def _fingerprints(scores: Scores, places: np.ndarray) -> np.ndarray:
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

"""What makes one copy of a clip better than another."""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from curation.decisions.by_part import Scores
from curation.decisions.clip_set import ClipSet
from curation.decisions.part_scores import PartScores

Merits = dict[str, np.ndarray]
"""For each clip, values of which more is better, by the words for having more."""

CORRECTED, _AUDIBLE = "a manual correction", "audible audio"
_IMAGE, _PIXELS, _BYTES = "a better image", "more pixels", "a larger file"
ORDER = (CORRECTED, _AUDIBLE, _IMAGE, _PIXELS, _BYTES)
"""The first merit in which two copies differ decides."""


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


def merits_of(scores: Scores, places: np.ndarray, groups: np.ndarray, crop: bool) -> Merits:
    """Return the merits of the clips in these ascending places. Copies have the same number in `groups`."""
    wanted = ClipSet.at(scores.clips, [places])
    parts = list(scores.map(_merits_in, wanted, crop, step="comparing copies", only=wanted))
    merits = {name: np.concatenate([part[name] for part in parts], dtype=np.float64) for name in parts[0]}
    merits[_IMAGE][np.isin(groups, groups[np.isnan(merits[_IMAGE])])] = 0  # it counts only if all copies have it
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
        _AUDIBLE: ~is_mute(clips),
        _IMAGE: np.where(has_signature, np.prod(list(factors.values()), axis=0), np.nan),
        _PIXELS: width * height,
        _BYTES: values("media_size"),
    }

"""A rule with its absolute bounds, which values of a clip it reads, and the answers that are kept for a set of them."""

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from curation.clips.correction import MANUAL_CROP
from curation.clips.mask import MASKED_FROM
from curation.dataset.schema import FOUND, Score
from curation.rules.columns import UNCROPPED
from curation.rules.repairs import MAX_OF_FACE, OVERLAYS
from curation.rules.rules import Rule, Rules
from pipelines.catalog.scores.by_part import clips_where
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores, digest_of
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.verdicts.copies import COPY_OF_REMOVED

_REMEMBERED = 4  # answers to one question, as several people may be looking at different bounds


@dataclass(frozen=True)
class Bound:
    """A rule with its shares resolved: inclusive absolute bounds, exactly as they are compared (float32)."""

    rule: Rule
    low: float | None
    high: float | None
    scored: int
    unscored: int
    crop: bool = False  # of a decision with `crop: auto`
    within: ClipSet | np.ndarray | None = field(default=None, compare=False, repr=False)  # see `resolve`
    among: Rules | None = None  # the decision's `Rules.among`
    ranked: int | None = field(default=None, compare=False)  # with `among`, the clips that its percentages are of

    def resolved(self) -> dict[str, Any]:
        """The absolute rule, in the form in which it could be written by hand."""
        data: dict[str, Any] = {}
        if self.low is not None:
            data["min"] = self.low
        if self.high is not None:
            data["max"] = self.high
        return data | {key: listed for key, listed in self.rule.as_data().items() if isinstance(listed, list)}


def judged_score(scores: Snapshot, name: str, crop: bool) -> Score:
    """What a rule on `name` reads: with `crop: auto` its value inside the clean rectangle, where that is measured."""
    plain, twin = scores.score(name), f"{name}.cropped"
    if crop and any(each.name == twin for each in scores.filterable):
        score = scores.score(twin)
        if scores.measured[twin].scored:
            return score
    return plain


def read_for(scores: Snapshot, names: Sequence[str], crop: bool) -> None:
    """Announce what rules on these names will ask `scores` for."""
    scores.read([*names, *(f"{name}.cropped" for name in names if crop)])


def crop_limit(bounds: Sequence[Bound]) -> float | None:
    """The largest `crop_loss` that these bounds allow; None without `crop: auto`."""
    bound = next((each for each in bounds if each.crop and each.rule.score == "crop_loss"), None)
    return None if bound is None else 1.0 if bound.high is None else bound.high


def has_masks(bounds: Sequence[Bound]) -> bool:
    """Whether these bounds say `overlays: mask`."""
    return any(bound.rule.score == OVERLAYS for bound in bounds)


class Masked(NamedTuple):
    """The clips that rules judge by what is outside their masks, and those of them that lose only their bars."""

    clips: ClipSet
    uncropped: ClipSet

    def judged_by(self, twin: Score) -> ClipSet:
        """The clips of which a rule reads this `masked_score`."""
        return self.uncropped if twin in UNCROPPED else self.clips


def masked_score(scores: Snapshot, name: str) -> Score | None:
    """What a rule on `name` reads of a masked clip; None if that is what it reads of the others."""
    return scores.score(f"{name}.masked") if f"{name}.masked" in scores.by_name else None


def masked_clips(scores: Snapshot, bounds: Sequence[Bound]) -> Masked | None:
    """None without `overlays: mask`."""
    area, limit = next((each.rule.mask for each in bounds if each.rule.score == OVERLAYS), None), crop_limit(bounds)
    if area is None or limit is None:
        return None

    def find() -> Masked:
        columns = ["crop_loss.cropped", "overlay_left", MANUAL_CROP[0], "mask_area", "mask_on_face"]
        scores.read(columns)
        where = partial(clips_where, scores, step="finding clips to mask", columns=columns)
        clips = where(_is_masked, limit, float(area))
        return Masked(clips, clips & where(_is_over, limit))

    return latest_answer(scores, OVERLAYS, (limit, float(area)), find)


def _values(part: PartScores, name: str) -> np.ndarray:
    return part.column(part.score(name).name)


def _is_over(part: PartScores, limit: float) -> np.ndarray:
    return np.asarray(_values(part, "crop_loss.cropped") > np.float32(limit))


def _is_masked(part: PartScores, limit: float, max_area: float) -> np.ndarray:
    is_left = _is_over(part, limit) | (_values(part, "overlay_left") >= MASKED_FROM)
    is_left |= ~np.isnan(_values(part, MANUAL_CROP[0]))  # then `mask_area` is that inside the crop
    area, on_face = _values(part, "mask_area"), _values(part, "mask_on_face")
    return np.asarray(is_left & (area > 0) & (area <= max_area) & (on_face <= MAX_OF_FACE))


def choices(bounds: Sequence[Bound]) -> dict[str, str]:
    """What a person has chosen, `keep` or `drop`, by clip id."""
    found: dict[str, str] = {}
    for bound in bounds:
        found |= dict.fromkeys(bound.rule.keep, "keep") | dict.fromkeys(bound.rule.drop, "drop")
    return found


def remembered[T](scores: Snapshot, question: str, bounds: Sequence[Bound], answer: Callable[[], T]) -> T:
    """The answer, kept for the latest bounds: a page or a report asks several questions about the same ones."""
    if any(bound.within is not None or bound.rule.score == FOUND.name for bound in bounds):
        return answer()  # a set of clips can change under its name
    return latest_answer(scores, question, (*bounds, digest_of(scores.edits.tagged(COPY_OF_REMOVED))), answer)


def latest_answer[T](scores: Snapshot, question: Hashable, key: Hashable, answer: Callable[[], T]) -> T:
    """Return the answer, which is kept for the latest few keys."""
    memo: dict[Hashable, T] = scores.once(question, dict)
    with suppress(KeyError):
        return memo[key]
    found = memo[key] = answer()
    for oldest in list(memo)[:-_REMEMBERED]:
        memo.pop(oldest, None)
    return found

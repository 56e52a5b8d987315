"""The filters of a decision, each with the one name, position, colour and count that every page and summary shows.

The filter that drops the most clips comes first. `statistics/NAME.json` has the same filters in the order of the rules.
"""

import zlib
from collections.abc import Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

import numpy as np

from curation.dataset.schema import BY_HAND, Score
from curation.rules.columns import WITHOUT_COLUMN
from curation.rules.sampling_rules import BALANCE, COPIES, SPLIT
from pipelines.catalog.verdicts.holders import Reason
from pipelines.catalog.verdicts.outcome import Outcome
from pipelines.catalog.verdicts.reasons import DROPPED_BY_HAND
from pipelines.catalog.words.reasons import filter_name, reason_words

ANY_OF, ALL_OF = "|", "&"
"""These join the reasons of a verdict. `a|b&c` selects the clips that have `a` or `b`, and also `c`."""
FIRST, ONLY = "first:", "only:"
"""Before a filter's verdict, these leave out the clips that an earlier filter drops, or that any other one drops."""
COLORS = (
    *("#e08a2e", "#4e79c7", "#d1495b", "#7fae3e", "#8a6fc9", "#e3c235", "#e37fb8"),
    *("#96603a", "#6cb8e8", "#a8348a", "#f4b183", "#6b7a1e", "#3b4fa8", "#c5b0e8"),
    *("#5d4a7e", "#1f8fd6", "#ff6f4d", "#2e7d32", "#b5a642", "#d44fd0", "#9ccc9c"),
    *("#8c2f39", "#a6b8f0", "#f7a1a8", "#c9a27e", "#c6d94a", "#2f62b5", "#b85c00"),
    *("#7a5c00", "#ff3d8b"),
)
"""They show on light and on dark pages. Teal is left to the kept clips, and grey to footage that is in no clip."""
_BY_COLOR = (
    *("motion.coarse", "text_area", "crop_loss", "slideshow", "title_card", "exposure", "sharpness"),
    *("graphics", "continuity", COPIES, "lettering", "aesthetic", "similarity", "overlay_left"),
    *("black", "screen_recording", "inset", "split_screen", "block_damage", "shake", "stutter"),
    *("true_fps", "replayed", "flicker", "scan", BALANCE, BY_HAND.name, "motion.flow"),
    *("composed", "sideways"),
)
"""The filters that have the `COLORS`. Those that drop clips most often have the first, which differ most."""
_TEAL_HUES = range(150, 200)
_FIXED_REASON = {BY_HAND.name: DROPPED_BY_HAND, COPIES: f"{COPIES} worse", SPLIT: f"{SPLIT} duplicate"}


class Count(NamedTuple):
    """Some clips, and the verdict by which Browse lists them."""

    clips: int
    seconds: float
    verdict: str


class Filter(NamedTuple):
    """A rule or a gate. The clips that a rule drops for lack of a score are a filter of their own.

    Attributes:
        score: as the rule names it.
        alone: all clips that it drops. This is the filter's count.
        first: those of them that no filter before it drops.
        only: those of them that no other filter drops.
        sides: by their words, the reasons of a filter that has several, such as too little and too much motion.
        color: for CSS; empty if it drops nothing.
    """

    name: str
    score: str
    is_unscored: bool
    reasons: list[Reason]
    alone: Count
    first: Count
    only: Count
    sides: dict[str, Count]
    color: str


class Drop(NamedTuple):
    """A filter's name, its stored reasons, and its count."""

    words: str
    reasons: list[Reason]
    clips: int


def filters_of(outcome: Outcome, known: Sequence[Score] = ()) -> list[Filter]:
    """Return all filters of an outcome, also those that drop nothing."""

    def counted(where: np.ndarray, verdict: str) -> Count:
        return Count(*outcome.total(where), verdict)

    hits = {step: outcome.has(outcome.of(step)) for step in outcome.steps}
    names = {step: filter_name([each.text for each in outcome.of(step)], known) for step in hits}
    is_alone = np.sum(list(hits.values()), axis=0) == 1
    is_left, found = np.ones(len(outcome.masks), bool), []
    for step in sorted(hits, key=lambda step: _position(names[step], outcome.total(hits[step])[0])):
        hit, reasons = hits[step], outcome.of(step)
        verdict = ANY_OF.join(each.text for each in reasons)
        sides = {reason_words(each.text, known): counted(outcome.has([each]), each.text) for each in reasons}
        found.append(
            Filter(
                name=names[step],
                score=step[0],
                is_unscored=step[1],
                reasons=reasons,
                alone=counted(hit, verdict),
                first=counted(hit & is_left, FIRST + verdict),
                only=counted(hit & is_alone, ONLY + verdict),
                sides={words: side for words, side in sides.items() if side.clips and words != names[step]},
                color=filter_color(*step) if hit.any() else "",
            )
        )
        is_left &= ~hit
    return found


def dropping_filters(outcome: Outcome, known: Sequence[Score] = ()) -> list[Filter]:
    """Return the filters that drop at least one clip."""
    return [each for each in filters_of(outcome, known) if each.alone.clips]


def idle_filters(ruled: Iterable[str], filters: Sequence[Filter]) -> dict[str, str]:
    """Return by score the names of the rules on scores that drop no clip. A rule on a label that no clip has is among
    them, though it is none of `filters`."""
    dropping = {each.score for each in filters if each.alone.clips}
    names = {each.score: each.name for each in filters if not each.is_unscored}
    idle = [score for score in ruled if score not in dropping and score not in WITHOUT_COLUMN]
    found = {score: names.get(score) or filter_name([f"{score} label"]) for score in idle}
    return dict(sorted(found.items(), key=itemgetter(1)))


def drops(outcome: Outcome, known: Sequence[Score] = ()) -> list[Drop]:
    """Return `dropping_filters` in short, for a summary."""
    return [Drop(each.name, each.reasons, each.alone.clips) for each in dropping_filters(outcome, known)]


def overlaps(outcome: Outcome, filters: Sequence[Filter]) -> list[list[Count]]:
    """Return for each pair of filters the clips that both drop."""
    hits = [(outcome.has(each.reasons), each.alone.verdict) for each in filters]
    return [
        [Count(*outcome.total(hit & other), ALL_OF.join(dict.fromkeys((verdict, theirs)))) for other, theirs in hits]
        for hit, verdict in hits
    ]


def verdict_words(verdict: str, known: Sequence[Score] = ()) -> str:
    """Return what a `Count`'s verdict selects."""
    for prefix, words in ((FIRST, "earlier"), (ONLY, "other")):
        if verdict.startswith(prefix):
            return f"{verdict_words(verdict.removeprefix(prefix), known)}, and no {words} filter"
    return " and ".join(filter_name(part.split(ANY_OF), known) for part in verdict.split(ALL_OF))


def recorded_filters(decision: Mapping[str, Any], known: Sequence[Score] = ()) -> dict[str, str]:
    """Return the name of each rule of a saved decision by its score, in the order of `filters_of`."""
    rules = decision["rules"]
    names = {score: _recorded_name(score, entry["resolved"], known) for score, entry in rules.items()}
    order = sorted(names, key=lambda score: _position(names[score], rules[score]["clips"]["dropped_alone"]))
    return {score: names[score] for score in order}


def _recorded_name(score: str, resolved: Mapping[str, Any], known: Sequence[Score]) -> str:
    if score in _FIXED_REASON:
        return filter_name([_FIXED_REASON[score]])
    if score == BALANCE:
        return filter_name([f"{BALANCE} budget"])
    sides = [side for key, side in (("min", "below"), ("max", "above")) if key in resolved]
    return filter_name([f"{score} {side}" for side in sides or ["label"]], known)


def _position(name: str, clips: int) -> tuple[int, str]:
    return -clips, name


def reason_color(reason: str) -> str:
    """Return the colour of the filter that has this stored reason."""
    if reason == DROPPED_BY_HAND:
        return filter_color(BY_HAND.name)
    score, _, side = reason.rpartition(" ")
    return filter_color(score or reason, side == "unscored")


def filter_color(score: str, is_unscored: bool = False) -> str:
    """Return a filter's colour for CSS. It follows from the name alone, so it is the same in every decision."""
    if is_unscored:
        return f"color-mix(in srgb, {filter_color(score)} 40%, #bbb)"
    if score not in _BY_COLOR:
        hue = (_TEAL_HUES.stop + zlib.crc32(score.encode()) % (360 - len(_TEAL_HUES))) % 360
        return f"hsl({hue} 70% 62%)"
    return COLORS[_BY_COLOR.index(score)]

"""A source's timeline: its clips, the cuts between them, and the footage that is in no clip.

Cut positions are not stored. They follow from the clips' shot numbers, so a cut inside lost footage is counted, but
not placed. So do short shots: a gap that skips shot numbers holds so many shots that gave no clip.
"""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

_TOUCHING_S = 0.002  # less than any frame; start and duration are rounded separately


class Lost(NamedTuple):
    start_s: float
    duration_s: float
    why: str


class Totals(NamedTuple):
    """What a source's row records."""

    hard_cuts: int
    gradual_cuts: int
    lost_transition_s: float
    lost_short_s: float
    lost_keyframe_s: float
    lost_error_s: float


class Timeline(NamedTuple):
    duration_s: float
    cuts_s: list[float]
    lost: list[Lost]


def timeline(clips: Sequence[Mapping[str, Any]], duration_s: float) -> Timeline:
    """`clips`: those of one source in order, with `start_s`, `duration_s`, `shot` and `mode`."""
    ends = [clip["start_s"] + clip["duration_s"] for clip in clips]
    duration_s = max([duration_s, *ends])
    cuts, lost = [], []
    if not clips:
        return Timeline(duration_s, [], [Lost(0.0, duration_s, "no clips")])
    first = clips[0]
    if first["start_s"] > _TOUCHING_S:
        lost.append(Lost(0.0, first["start_s"], _why(first["shot"] or 0, "before the first clip")))
        cuts += [first["start_s"]] * (bool(first["shot"]) and first["mode"] != "keyframe")
    for end, (before, after) in zip(ends, pairwise(clips), strict=False):
        gap, shots = after["start_s"] - end, (after["shot"] or 0) - (before["shot"] or 0)
        if gap <= _TOUCHING_S:
            cuts += [after["start_s"]] * bool(shots)
            continue
        snapped = after["mode"] == "keyframe"  # its edges are key frames, not the cuts
        otherwise = "within one shot" if not shots else "around a cut" if snapped else "transition"
        lost.append(Lost(end, gap, _why(shots - 1, otherwise)))
        cuts += [end, after["start_s"]] * (bool(shots) and not snapped)
    if duration_s - ends[-1] > _TOUCHING_S:
        lost.append(Lost(ends[-1], duration_s - ends[-1], "after the last clip"))
    return Timeline(duration_s, cuts, lost)


def short_shots(clips: Sequence[Mapping[str, Any]], drawn: Timeline, totals: Totals) -> list[Lost]:
    """Those gaps of a timeline that hold shots below the minimum length. Where in a gap its transitions lie is not
    known, and a gap that the totals cannot explain, as between the spans of a list, is left out."""
    if not totals.lost_short_s:
        return []
    most_s = totals.lost_short_s + totals.lost_transition_s + totals.lost_keyframe_s + _TOUCHING_S
    others = {"transitions": totals.lost_transition_s, "errors": totals.lost_error_s}
    besides = "".join(f", and any {name}" for name, seconds in others.items() if seconds)
    found: list[Lost] = []
    for gap in drawn.lost:
        middle_s = gap.start_s + gap.duration_s / 2
        before = max((clip["shot"] or 0 for clip in clips if clip["start_s"] < middle_s), default=-1)
        after = min((clip["shot"] or 0 for clip in clips if clip["start_s"] > middle_s), default=None)
        if after is not None:
            shots = after - before - 1
            words = f"{shots} short shot{'s' * (shots > 1)}" if shots > 0 else ""
        else:  # the last cut may be a fade that ends the video, so the shots are not counted
            later_cuts = totals.hard_cuts + totals.gradual_cuts - before
            is_unexplained = totals.lost_short_s > sum(each.duration_s for each in found) + _TOUCHING_S
            words = "short shots" if is_unexplained or later_cuts > totals.gradual_cuts else ""
        if words and gap.duration_s <= most_s:
            found.append(gap._replace(why=words + besides))
    return found


def _why(shots: int, otherwise: str) -> str:
    return f"{shots} shot{'s' * (shots > 1)} without a clip" if shots > 0 else otherwise

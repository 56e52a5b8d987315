"""The clips of a plan that a video does not have yet, after `clips.min` was lowered."""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import replace
from itertools import accumulate
from typing import NamedTuple

from curation.clips.plan import Plan


class StoredClip(NamedTuple):
    """Where a clip of the dataset lies in its video."""

    start_pts: int
    end_pts: int
    shot: int


def remaining(planned: Plan, stored: Sequence[StoredClip]) -> Plan:
    """Return the plan without the clips that share a frame with a stored one.

    A lower minimum can split a shot at a doubtful cut, which shifts the numbers of all later shots. So each clip's
    number continues from the stored clip before it.
    """
    stored = sorted(stored)
    furthest = list(accumulate(stored, _ending_later))  # spans may overlap
    clips, shift = [], 0
    for clip in planned.spans:
        started = bisect_left(stored, clip.end_pts, key=lambda each: each.start_pts)
        if started and furthest[started - 1].end_pts > clip.start_pts:
            shift = furthest[started - 1].shot - clip.shot
        else:
            clips.append(replace(clip, shot=clip.shot + shift))
    return replace(planned, spans=clips)


def _ending_later(first: StoredClip, second: StoredClip) -> StoredClip:
    return second if second.end_pts > first.end_pts else first

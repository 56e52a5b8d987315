"""A manual correction, as the row of a corrected clip has it in the column `correction`.

Stored clips never change. A trimmed, split or joined clip is a range of frames in one stored clip, or in several
neighbours end to end. A manual crop is in the columns `MANUAL_CROP`.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

CORRECTION = "correction"
MANUAL_CROP = ("manual_left", "manual_top", "manual_right", "manual_bottom")
WHOLE_FRAME = [0.0, 0.0, 1.0, 1.0]
PART = ("clip_id", "start_pts", "end_pts", "media_file", "media_offset", "media_size")
"""The columns that say where a stored clip is, in its source and in `media/`."""
JOB_FINDINGS = "job_findings"
"""The key under which scorers get the bars and overlays that the job found in a corrected clip's frames."""


class Footage(NamedTuple):
    """The frames `[start, end)` of consecutive stored clips.

    Attributes:
        clips: the number of frames of each stored clip, by id, in order.
        start_s, end_s: the times of `start` and `end`, from the first frame of the first stored clip.
    """

    clips: dict[str, int]
    start: int
    end: int
    start_s: float
    end_s: float

    @property
    def frames(self) -> int:
        return self.end - self.start

    @property
    def stored_frames(self) -> int:
        return sum(self.clips.values())

    def ranges(self) -> Iterator[tuple[str, int, int]]:
        """Each stored clip that it has frames of, with the first of these and their end, counted in that clip."""
        offset = 0
        for clip_id, frames in self.clips.items():
            first, end = max(0, self.start - offset), min(frames, self.end - offset)
            if first < end:
                yield clip_id, first, end
            offset += frames

    @property
    def is_joined(self) -> bool:
        """Whether it has frames of more than one stored clip."""
        return len(list(self.ranges())) > 1


class Correction(NamedTuple):
    """What a reader needs to know of a corrected clip.

    Attributes:
        footage: None for a clip that is only cropped.
        parts: of each stored clip that it is made of, the columns `PART`.
        stored_s: their duration together.
        key: changes with the footage and the manual crop.
        stale: the scores that were measured before the correction.
    """

    footage: Footage | None
    parts: list[dict[str, Any]]
    stored_s: float
    key: str
    stale: list[str]

    def as_json(self) -> str:
        return json.dumps(self._asdict() | {"footage": self.footage and self.footage._asdict()})


def correction_of(row: Mapping[str, Any]) -> Correction | None:
    """None for a clip without one."""
    if not row.get(CORRECTION):
        return None
    given = json.loads(row[CORRECTION])
    return Correction(**given | {"footage": given["footage"] and Footage(**given["footage"])})


def stored_parts(row: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """The columns `PART` of the stored clips that a clip is made of, in order."""
    correction = correction_of(row)
    return [*correction.parts] if correction else [row]

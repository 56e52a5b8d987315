"""The columns that describe a source and its clips, and the CPU time that they took."""

import os
import stat
import time
from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

from curation.clips.clip import ClipFailure, EncodedClip, Mode
from curation.clips.delivery import DISPLAY_TRANSFORM, SOURCE_BITS
from curation.clips.mp4 import has_display_transform
from curation.clips.plan import Plan
from curation.clips.quantizer import bits_per_pixel
from curation.errors import CannotDecode
from curation.fetch.identity import clip_id, source_id
from curation.plural import plural
from curation.video.color import Color
from curation.video.fields import JUDGE
from curation.video.info import VideoInfo


class _Clock:
    """Processor seconds of this process by stage: `with clock("cuts_s"): ...`."""

    def __init__(self) -> None:
        self.seconds: dict[str, float] = {}
        self._stage = ""
        self._since = 0.0
        self._lapped: dict[str, float] = {}

    def lap(self) -> dict[str, float]:
        """The seconds since the last lap."""
        before, self._lapped = self._lapped, dict(self.seconds)
        return {stage: seconds - before.get(stage, 0.0) for stage, seconds in self.seconds.items()}

    def __call__(self, stage: str) -> _Clock:
        self._stage = stage
        return self

    def __enter__(self) -> None:
        self._since = time.process_time()

    def __exit__(self, *_: object) -> None:
        self.seconds[self._stage] = self.seconds.get(self._stage, 0.0) + time.process_time() - self._since


def _identify(path: str | Path) -> dict[str, Any]:
    """Size and content hash. Raises CannotDecode in the words of `probe` when the file cannot be read."""
    try:
        kind = os.stat(path).st_mode
        if not stat.S_ISREG(kind):  # to open a pipe would wait for whoever writes to it
            what = "a folder" if stat.S_ISDIR(kind) else "a pipe, a socket or a device"
            raise CannotDecode("not_a_file", f"{path}: is {what}")
        with open(path, "rb") as file:
            size = file.seek(0, 2)
            known: dict[str, Any] = {"size_bytes": size}
            if size:
                known["source_id"] = source_id(file, size)
            return known
    except FileNotFoundError as error:
        raise CannotDecode("missing", f"{path}: no such file") from error
    except OSError as error:
        raise CannotDecode("unreadable", f"{path}: {error.strerror or error}") from error


def _properties(info: VideoInfo) -> dict[str, Any]:
    width, height = info.display_size
    return {
        "container": info.container,
        "codec": info.codec,
        "width": width,
        "height": height,
        "rate_fps": float(info.nominal_rate),
        "frames": info.frames,
        "duration_s": info.footage_s,
    }


def _about_fields(scans: Set[str]) -> tuple[str | None, str | None]:
    """(reason, message) of a film whose clips are all that `scans` says; nothing of progressive film."""
    if "detelecined" in scans:
        others = ", the others are deinterlaced" if "deinterlaced" in scans else ""
        return "telecined", f"its clips have the original frames at 24 fps{others}"
    if "interlaced" in scans:
        return "interlaced", "its clips are copied, and so combed"
    return ("interlaced", "its clips are deinterlaced") if "deinterlaced" in scans else (None, None)


@dataclass
class _Made:
    """What has become of the planned clips of a range.

    Attributes:
        segments: the indices of its segments.
        seconds: CPU time by column.
    """

    segments: list[int] = field(default_factory=list)
    clips: int = 0
    kept_pts: int = 0
    scans: list[str] = field(default_factory=list)
    failures: list[ClipFailure] = field(default_factory=list)
    seconds: dict[str, float] = field(default_factory=dict)
    rounding_s: float = 0.0  # by which the clips last longer than the container's times say

    def add(self, row: dict[str, Any]) -> None:
        self.clips += 1
        self.kept_pts += row["end_pts"] - row["start_pts"]
        self.rounding_s += row["duration_s"] - (row["end_pts"] - row["start_pts"]) * row["time_base"]
        self.scans = sorted({*self.scans, row["scan"]})


def _outcome(
    info: VideoInfo, planned: Plan, made: Sequence[_Made], note: tuple[str | None, str | None], why_none: str
) -> dict[str, Any]:
    """The columns that say what has become of a source. `note`: (reason, message) unless clips were lost."""
    clips, kept_pts = sum(each.clips for each in made), sum(each.kept_pts for each in made)
    failures = [failure for each in made for failure in each.failures]
    rounding_s = round(sum(each.rounding_s for each in made), 9)  # the same in any order
    status, (reason, message) = "ok", note
    if failures:
        reason, message = failures[0].reason, f"{plural(len(failures), 'clip')} lost: {failures[0].message}"
        status = "ok" if clips else "failed"
    elif not clips and reason is None:
        reason, message = "no_clips", why_none
    elif reason is None:
        reason, message = _about_fields({scan for each in made for scan in each.scans})
    notes = [(reason, message), *info.notes] if reason else info.notes  # the first names the reason
    return {
        "status": status,
        "reason": notes[0][0] if notes else None,
        "message": "; ".join(str(message) for _, message in notes) or None,
        "duration_s": planned.seconds_in + rounding_s,
        "clips": clips,
        "kept_s": float(kept_pts * info.time_base) + rounding_s,
        "lost_transition_s": planned.lost_transition_s,
        "lost_short_s": planned.lost_short_s,
        "lost_keyframe_s": planned.lost_keyframe_s,
        "lost_error_s": float((planned.kept_pts - kept_pts) * info.time_base),
    }


def _clip_row(uri: str, info: VideoInfo, source: str, mode: Mode, clip: EncodedClip) -> dict[str, Any]:
    span = clip.span
    return {
        "clip_id": clip_id(source, span.start_pts, span.end_pts, mode),
        "source_id": source,
        "source_uri": uri,
        "start_pts": span.start_pts,
        "end_pts": span.end_pts,
        "time_base": float(info.time_base),
        "start_s": float(info.times_s[span.start_frame]),
        "duration_s": span.seconds(info),
        "start_frame": span.start_frame,
        "frames": clip.frames,
        "rate_fps": float(np.float32(clip.rate_fps)),  # as it is stored, for the scorers in this process
        "width": clip.width,
        "height": clip.height,
        "codec": clip.codec,
        "tone_mapping": (info.color or Color()).tone_mapping,
        DISPLAY_TRANSFORM: has_display_transform(clip.data),
        "has_audio": clip.has_audio,
        "mode": mode,
        "shot": span.shot,
        "copied_s": clip.copied_s,
        SOURCE_BITS: bits_per_pixel(info),
        "scan": clip.scan,
        "scan_model": JUDGE,
    }

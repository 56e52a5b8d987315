"""What `clipmill cuts` prints of one film. Imported where films are worked on, not by the command itself."""

import dataclasses
import functools
import json

from curation.cuts import detector
from curation.cuts.cascade.detector import LearnedDetector
from curation.cuts.cut import Cut, CutDetector, Seen
from curation.cuts.margins import cuts_for_job
from curation.errors import CannotDecode
from curation.plural import plural
from curation.video.info import VideoInfo
from curation.video.probe import probe

_MIN_S = 2.0  # a job's default `clips.min`


def lines(name: str, as_json: bool, file: str, seen: Seen, min_confidence: float = 0.5) -> tuple[str, bool, str]:
    """Find the cuts of a file by the detector called `name`, those that are at least so probable.

    Returns:
        (text, failed, warning). A failed film's text is the error. Plain, so that the process that prints it need not
        load what found it.
    """
    try:
        info = probe(file)
        found, doubtful = _search(_detector(name, min_confidence), info, seen)
    except CannotDecode as error:
        return f"error: {error} [{error.reason}]", True, ""
    text = json.dumps(_as_object(file, info, found, doubtful)) if as_json else _as_table(file, info, found, doubtful)
    return text, False, f"warning: {file}: {info.note}" if info.note else ""


@functools.cache
def _detector(name: str, min_confidence: float) -> CutDetector:
    return detector(name, min_confidence)


def _search(finder: CutDetector, info: VideoInfo, seen: Seen) -> tuple[list[Cut], list[Cut]]:
    """Return the cuts, and the rejected candidates at which a job would split a shot."""
    if not isinstance(finder, LearnedDetector):
        return finder.detect(info, seen=seen), []
    found, rejected = finder.cuts_and_candidates(info, seen=seen)
    in_job = cuts_for_job(info, found, rejected, _MIN_S, finder.min_confidence)
    return found, sorted(in_job[len(found) :], key=lambda each: each.start_frame)


def _as_object(file: str, info: VideoInfo, found: list[Cut], doubtful: list[Cut]) -> dict[str, object]:
    return {
        "file": file,
        "fps": round(float(info.nominal_rate), 6),
        "frames": info.frames,
        "duration_s": round(info.duration_s, 6),
        "cuts": [
            {
                key: round(value, 6) if isinstance(value, float) else value
                for key, value in dataclasses.asdict(cut).items()
            }
            for cut in found
        ],
        "doubtful": [
            {"start_frame": each.start_frame, "end_frame": each.end_frame, "confidence": round(each.confidence, 6)}
            for each in doubtful
        ],
    }


def _as_table(file: str, info: VideoInfo, found: list[Cut], doubtful: list[Cut]) -> str:
    rate = f"{float(info.nominal_rate):.3f}".rstrip("0").rstrip(".")
    lines = [
        f"{file}: {plural(info.frames, 'frame')}, {rate} fps, {info.duration_s:.2f} s, {plural(len(found), 'cut')}"
    ]
    if found:
        lines.append(f"  {'time':>10}  {'frame':>7}  {'kind':<7}  {'mixed frames':<15}  sure")
    for cut in found:
        mixed = f"{cut.start_frame}-{cut.end_frame - 1}" if cut.kind == "gradual" else ""
        minutes, ms = divmod(round(1000 * cut.time_s), 60_000)
        clock = f"{minutes}:{ms / 1000:06.3f}"
        lines.append(f"  {clock:>10}  {cut.frame:>7}  {cut.kind:<7}  {mixed:<15}  {cut.confidence:4.0%}")
    for each in doubtful:
        start, end = each.start_frame, each.end_frame
        action = f"leaves out frames {start}-{end - 1}" if start < end else f"splits before frame {start}"
        lines.append(f"  a job also {action} (at {info.times_s[start]:.2f} s, {each.confidence:.0%} sure)")
    return "\n".join(lines)

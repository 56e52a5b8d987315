"""The validation videos of a stage."""

import re
from contextlib import suppress
from typing import Any, NamedTuple

from curation.runs.files import SAMPLES
from pipelines.dashboard.run_page.folder import RunError, RunFolder, Stage

VIDEO_NAME = re.compile(r"step-(?P<step>\d+)-(?P<clip>[^/]*)-(?P<place>\d+)\.mp4")
_MOST_SHOWN = 24  # of a step; each rank makes at least one


class Video(NamedTuple):
    """`prompt` is None for a task without one, and before 0.9. `is_beside_clip`: the left half is the real clip."""

    file: str
    clip: str
    prompt: str | None
    is_beside_clip: bool


def sampled_steps(run: RunFolder, stage: Stage) -> list[int]:
    """Return the steps that have videos, in order. Raises OSError."""
    return sorted({int(match["step"]) for match in _listed(run, stage)})


def videos_of(run: RunFolder, stage: Stage, step: int) -> list[Video]:
    """Return those of a step, in the same order at every step. Raises OSError."""
    matches = [match for match in _listed(run, stage) if int(match["step"]) == step]
    found = []
    for match in sorted(matches, key=lambda match: int(match["place"]))[:_MOST_SHOWN]:
        about: dict[str, Any] = {}
        with suppress(RunError):
            about = run.record(f"{stage.folder}/{SAMPLES}/{match[0].removesuffix('.mp4')}.json")
        clip = str(about.get("clip", match["clip"]))
        found.append(Video(match[0], clip, about.get("prompt"), about.get("is_beside_clip", False)))
    return found


def _listed(run: RunFolder, stage: Stage) -> list[re.Match[str]]:
    return list(filter(None, map(VIDEO_NAME.fullmatch, run.storage.names(f"{stage.folder}/{SAMPLES}"))))

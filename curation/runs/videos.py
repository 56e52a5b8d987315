"""The validation videos of a stage, whose folder is `storage`. All functions raise OSError."""

import json
import re
from contextlib import suppress
from typing import Any, NamedTuple

from curation.dataset.storage import Storage
from curation.runs.files import SAMPLES

VIDEO_NAME = re.compile(r"step-(?P<step>\d+)-(?P<clip>[^/]*)-(?P<place>\d+)\.mp4")


class Video(NamedTuple):
    """`prompt` is None for a task without one, and before 0.9. `is_beside_clip`: the left half is the real clip."""

    file: str
    clip: str
    prompt: str | None
    is_beside_clip: bool


def sampled_steps(storage: Storage) -> list[int]:
    """Return the steps that have videos, in order."""
    return sorted({int(match["step"]) for match in _listed(storage)})


def videos_of(storage: Storage, step: int, most: int) -> list[Video]:
    """Return the first ones of a step, in the same order at every step. Each rank makes at least one."""
    matches = [match for match in _listed(storage) if int(match["step"]) == step]
    found = []
    for match in sorted(matches, key=lambda match: int(match["place"]))[:most]:
        about: dict[str, Any] = {}
        with suppress(FileNotFoundError, ValueError, TypeError):
            about = dict(json.loads(storage.read(f"{SAMPLES}/{match[0].removesuffix('.mp4')}.json")))
        clip = str(about.get("clip", match["clip"]))
        found.append(Video(match[0], clip, about.get("prompt"), about.get("is_beside_clip", False)))
    return found


def _listed(storage: Storage) -> list[re.Match[str]]:
    return list(filter(None, map(VIDEO_NAME.fullmatch, storage.names(SAMPLES))))

"""The validation videos of a stage, whose folder is `storage`. All functions raise OSError."""

import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from curation.runs.files import SAMPLES
from curation.storage.storage import Storage
from curation.stored_records import DamagedRecord, NewerFormat, parse_record

VIDEO_NAME = re.compile(r"step-(?P<step>\d+)-(?P<clip>[^/]*)-(?P<place>\d+)\.mp4")
_ANY_FILE = re.compile(r"\.?step-\d+-(?P<clip>[^/]*)-\d+\.(mp4|json|png)(\.\w+)?")
_NAMED_CHARACTERS = 24  # the end of a clip's key that is in a file's name


class Video(NamedTuple):
    """`prompt` is None for a task without one, and before 0.9. `is_beside_clip`: the left half is the real clip."""

    file: str
    clip: str
    prompt: str | None
    is_beside_clip: bool
    seed: int | None = None


def files_by_step(storage: Storage) -> dict[int, list[re.Match[str]]]:
    """Return the parsed names of each step's videos, in the same order at every step. Each rank makes at least one."""
    matches = filter(None, map(VIDEO_NAME.fullmatch, storage.names(SAMPLES)))
    found: dict[int, list[re.Match[str]]] = {}
    for match in sorted(matches, key=lambda match: int(match["place"])):
        found.setdefault(int(match["step"]), []).append(match)
    return found


def read_videos(storage: Storage, files: Sequence[re.Match[str]]) -> list[Video]:
    """Return what is recorded beside these videos."""
    found = []
    for match in files:
        about: dict[str, Any] = {}
        name = f"{SAMPLES}/{match[0].removesuffix('.mp4')}.json"
        with suppress(FileNotFoundError, DamagedRecord, NewerFormat):  # it is only shown
            about = parse_record(dict, storage.read(name), storage.url(name))
        clip = str(about.get("clip", match["clip"]))
        found.append(Video(match[0], clip, about.get("prompt"), about.get("is_beside_clip", False), about.get("seed")))
    return found


def files_showing(storage: Storage, clip_ids: Collection[str]) -> list[str]:
    """Return the videos that were sampled for these clips, their prompts, and what a killed writer has left of them."""
    ends = {clip_id[-_NAMED_CHARACTERS:] for clip_id in clip_ids}
    matches = filter(None, map(_ANY_FILE.fullmatch, storage.names(SAMPLES)))
    return sorted(f"{SAMPLES}/{match[0]}" for match in matches if match["clip"] in ends)


def delete_files_showing(storage: Storage, clip_ids: Collection[str]) -> None:
    """Delete the `files_showing` these clips."""
    for name in files_showing(storage, clip_ids):
        if name.endswith((".mp4", ".json", ".png")):
            storage.remove(name)
        else:
            storage.remove_tree(name)

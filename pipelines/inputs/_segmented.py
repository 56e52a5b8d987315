"""The sources that are many local files: see `curation.fetch.segmented`."""

import os
from collections.abc import Iterable
from contextlib import suppress

from curation.fetch.identity import combined
from curation.fetch.input_policy import Forbidden
from curation.fetch.location import local_path, local_uri
from curation.fetch.member import Member
from curation.fetch.segmented import KIND, Segmented, candidates, is_playlist, segmented
from pipelines.inputs.found import Found, Reading, local_file


class Segments:
    """One search of folders. A folder must come before those inside it, which may hold its streams' segments."""

    def __init__(self, reading: Reading) -> None:
        self._reading = reading
        self._taken: set[str] = set()

    def __contains__(self, uri: str) -> bool:
        """Whether a file is part of a source that `among` has returned."""
        return bool(self._taken) and local_path(uri) in self._taken

    def among(self, folder: str, names: Iterable[str]) -> list[Found]:
        """The segmented videos that these files of a folder begin."""
        if (local := local_path(folder)) is None:
            return []
        paths = (os.path.join(local, name) for name in candidates(names))
        videos = {path: video for path in paths if path not in self._taken and (video := _read(path))}
        sources = []
        for path in sorted(videos, key=lambda path: -len(videos[path].belonging)):  # a master before its variants
            if videos[path].video[-1] not in self._taken:
                sources.append(_source(path, videos[path], self._reading))
            self._taken.update([path], videos[path].belonging)
        return sources


def named(uri: str, reading: Reading) -> Found | None:
    """The source that a local playlist or a title's pattern stands for; None if its segments are not there."""
    path = local_path(uri)
    video = _read(path) if path is not None else None
    return _source(path, video, reading) if path and video else None


def of_playlist(uri: str, reading: Reading) -> Found | None:
    """As `named`, for a file of any kind."""
    return named(uri, reading) if is_playlist(uri) else None


def _read(path: str) -> Segmented | None:
    with suppress(OSError, Forbidden):
        return segmented(path)
    return None


def _source(path: str, video: Segmented, reading: Reading) -> Found:
    if video.missing:
        reading.say(f"{path}: {video.missing} of its segments are not in its folder; the others are curated")
    folder, name = os.path.split(path)
    files = [local_file(each) for each in (*video.video, *video.audio)]
    sizes = [each.size for each in files if each.size is not None]
    size = sum(sizes) if len(sizes) == len(files) else None
    version = combined(*(each.version for each in files))
    part = {"files": sorted(map(local_uri, video.belonging))}
    return Found(Member(KIND, name, local_uri(folder)).uri, size, part, version)

"""The films in a folder of this machine, and in all below it."""

import errno
import os
from collections import Counter
from collections.abc import Iterator
from typing import IO

from curation.fetch.input_policy import Forbidden, from_environment
from curation.fetch.signature import HEAD_BYTES, VIDEO_SUFFIXES, is_animated_webp, is_film
from curation.images import open_image

_KINDS = 6


class Others:
    """Files that are no films: counted by suffix, each kind with an example. Hidden ones are nobody's films."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._examples: dict[str, str] = {}

    def __bool__(self) -> bool:
        return bool(self._counts)

    def add(self, path: str) -> None:
        name = os.path.basename(path)
        if not name.startswith("."):
            suffix = os.path.splitext(name)[1].lower() or "without a suffix"
            self._counts[suffix] += 1
            self._examples.setdefault(suffix, name)

    def __str__(self) -> str:
        most = sorted(self._counts, key=lambda suffix: (-self._counts[suffix], suffix))[:_KINDS]
        kinds = [f"{self._counts[suffix]} {suffix} ({self._examples[suffix]})" for suffix in most]
        more = ["others"] if len(self._counts) > _KINDS else []
        number = self._counts.total()
        files = "1 file that is not a video" if number == 1 else f"{number} files that are not videos"
        return f"{files}: {', '.join([*kinds, *more])}"


def has_films_name(name: str) -> bool:
    """Whether the suffix is a film's."""
    return name.rpartition(".")[2].lower() in VIDEO_SUFFIXES


def _contents(path: str, skip: str | None) -> Iterator[tuple[str, list[str], list[str] | None]]:
    """Each folder with the names of its videos and of its other files; None for these if it cannot be read."""
    closed: list[OSError] = []
    for folder, names in _walk(path, closed):
        if not (skip and f"{folder}/".startswith(skip)):
            videos = dict.fromkeys(name for name in sorted(names) if _is_film(folder, name))
            yield folder, list(videos), sorted(name for name in names if name not in videos)
    for error in closed:
        if error.filename == path:
            raise error
        if not isinstance(error, FileNotFoundError):  # deleted meanwhile
            yield error.filename, [], None


def _has_videos_name(name: str) -> bool:
    """For files that cannot be looked into cheaply: on a server, or in an archive."""
    return (has_films_name(name) or name.lower().endswith((".gif", ".apng"))) and "/._" not in f"/{name}"


def _is_film(folder: str, name: str) -> bool:
    if has_films_name(name) and not name.startswith("._"):  # Macs put such a file beside each on other systems' disks
        return True
    path = os.path.join(folder, name)
    try:
        if (policy := from_environment()) is not None:
            policy.check(path)
        if not os.path.isfile(path):  # to open a pipe would wait for whoever writes to it
            return False
        with open(path, "rb") as file:
            head = file.read(HEAD_BYTES)
            return is_film(head) or is_animated_webp(head) or _is_animation(head, file)
    except OSError, Forbidden:
        return False


def _is_animation(head: bytes, file: IO[bytes]) -> bool:
    """A GIF or PNG with more than one frame."""
    if not head.startswith(b"GIF8") and not (head.startswith(b"\x89PNG") and (b"acTL" in head or b"IDAT" not in head)):
        return False
    try:
        with open_image(file, ["GIF", "PNG"], may_be_thin=True) as image:
            return bool(getattr(image, "is_animated", False))
    except Exception:  # Pillow's errors for damaged images are of many kinds
        return False


def _walk(path: str, closed: list[OSError]) -> Iterator[tuple[str, list[str]]]:
    """A folder and all below it, each with the names of its files; links to folders are followed.

    Each folder comes once, however many links lead to it, round in a circle too. Links come after everything that needs
    none, so that a film has the same name in every run. What cannot be read, or is forbidden, is added to `closed`.
    """
    seen: set[tuple[int, int]] = set()
    policy, waiting = from_environment(), [path]
    while waiting:
        links: list[str] = []
        for top in waiting:
            for folder, below, names in os.walk(top, onerror=closed.append):  # fsspec leaves out what it cannot read
                try:
                    there = os.stat(folder)
                except OSError as error:
                    closed.append(error)
                    continue
                if (there.st_dev, there.st_ino) in seen:
                    below.clear()
                    continue
                seen.add((there.st_dev, there.st_ino))
                yield folder, names
                links += [link for name in below if os.path.islink(link := os.path.join(folder, name))]
        waiting = []
        for link in sorted(links):
            try:
                if policy is not None:
                    policy.check(link)
                waiting.append(link)
            except Forbidden:
                closed.append(PermissionError(errno.EACCES, "not below the inputs that are allowed here", link))

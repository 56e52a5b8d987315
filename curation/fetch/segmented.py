"""One video in many local files: a saved HLS or DASH stream, or the VOB parts of a DVD title."""

import os
import re
import shutil
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count, takewhile

import av

from curation.errors import CannotDecode
from curation.fetch._join_streams import joined
from curation.fetch._playlists import Track, read_playlist
from curation.fetch.failures import failure_of
from curation.fetch.input_policy import from_environment
from curation.fetch.location import local_path
from curation.fetch.member import Member

KIND = "segments"
"""Of the `Member` that names such a video: by its playlist, or as `VTS_01_*.VOB`."""
_PLAYLISTS = (".m3u8", ".m3u", ".mpd")
_VOB_PART = re.compile(r"(VTS_\d\d_)[1-9](\.VOB)", re.I)  # part 0 is the menu


@dataclass(frozen=True)
class Segmented:
    """The files of one video, by their paths."""

    video: list[str]
    audio: list[str]
    """Empty where the video's files hold it."""
    belonging: frozenset[str]
    """Also those of its other renditions, and their playlists."""
    missing: int = 0
    problem: str = ""
    """Why it cannot be read."""


def is_playlist(name: str) -> bool:
    return name.lower().endswith(_PLAYLISTS) and not os.path.basename(name).startswith("._")


def candidates(names: Iterable[str]) -> list[str]:
    """What may name a segmented video, given the names of a folder's files."""
    names = sorted(names)
    titles = Counter(f"{part[1]}*{part[2]}" for name in names if (part := _VOB_PART.fullmatch(name)))
    return [*filter(is_playlist, names), *(title for title, parts in titles.items() if parts > 1)]


def segmented(path: str) -> Segmented | None:
    """The best rendition that was saved; None if there is none. Raises OSError, Forbidden."""
    if not is_playlist(path):
        before, _, after = path.rpartition("*")
        parts = list(takewhile(os.path.isfile, (f"{before}{number}{after}" for number in count(1))))
        return Segmented(parts, [], frozenset(parts)) if len(parts) > 1 else None
    offered = read_playlist(path)
    videos, audios = ([each for each in tracks if _saved(each)] for tracks in (offered.videos, offered.audios))
    if not videos:
        return None
    pictures = [each for each in videos if all(each.files != other.files for other in audios)] or videos
    video = max(pictures, key=lambda each: (len(_saved(each)) / len(each.files), each.bandwidth))
    audio = audios[0] if audios else Track([])
    belonging = frozenset(offered.playlists).union(*(each.files for each in (*videos, *audios)))
    missing = len(video.files) - len(_saved(video))
    return Segmented(_saved(video), _saved(audio), belonging, missing, video.problem or audio.problem)


def _saved(track: Track) -> list[str]:
    return list(filter(os.path.isfile, track.files))


def write_joined(member: Member, folder: str) -> tuple[str, int]:
    """Join the video into a new file in the folder, without re-encoding. Returns its path and its segments' bytes.

    Raises:
        CannotDecode: the segments are missing, encrypted or unreadable.
        curation.fetch.input_policy.Forbidden: one of them is a link to a file that may not be read.
    """
    source = local_path(member.archive)
    try:
        found = segmented(os.path.join(source, member.name)) if source and "/" not in member.name else None
        if found is None:
            raise CannotDecode("missing", f"{member.uri}: no such segments on this machine")
        if found.problem:
            raise CannotDecode("playlist", f"{member.uri}: the stream {found.problem}; save it as one file first")
        video, audio = f"{folder}/video", f"{folder}/audio"
        size = _concatenate(found.video, video) + _concatenate(found.audio, audio)
        if not found.audio:
            return video, size
        path = joined([video, audio], f"{folder}/joined")
        os.remove(video)
        return path, size
    except (av.FFmpegError, ValueError) as error:
        raise CannotDecode("not_a_video", f"{member.uri}: its video and audio cannot be joined ({error})") from error
    except OSError as error:
        raise failure_of(member.uri, error) from error


def _concatenate(files: list[str], path: str) -> int:
    policy = from_environment()
    with open(path, "wb") as whole:
        for name in files:
            if policy is not None:
                policy.check(name)
            with open(name, "rb") as part:
                shutil.copyfileobj(part, whole)
        return whole.tell()

"""One video in many local files: a saved HLS or DASH stream, or the VOB parts of a DVD title."""

import os
import re
import shutil
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import count, takewhile, zip_longest

import av

from curation.errors import CannotDecode
from curation.fetch._join_streams import joined_runs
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
    runs: Sequence[tuple[list[str], list[str]]] = ()
    """Unless it is just concatenated, the files of video and audio between one discontinuity and the next."""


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
    videos = [each for each in offered.videos if _saved_s(each)]
    audios = [each for each in offered.audios if _saved_s(each) or each.is_inside]
    if not videos:
        return None
    pictures = [each for each in videos if all(each.files != other.files for other in audios)] or videos
    video = max(_most_complete(pictures), key=lambda each: each.bandwidth)
    audio = _audio_for(video, audios)
    belonging = frozenset(offered.playlists).union(*(each.files for each in (*offered.videos, *offered.audios)))
    missing = sum(each.headers + each.segments - len(_saved(each)) for each in (video, audio) if each.files)
    runs = []
    if audio.files or (video.headers and video.breaks):  # libav skips fragments of MP4 whose times it has seen
        runs = list(zip_longest(_runs(video), _runs(audio if audio.files else video), fillvalue=list[str]()))
    return Segmented(_saved(video), _saved(audio), belonging, missing, video.problem or audio.problem, runs)


def _saved(track: Track) -> list[str]:
    return list(filter(os.path.isfile, track.files))


def _saved_s(track: Track) -> float:
    return track.duration_s * sum(map(os.path.isfile, track.files[track.headers :])) / track.segments


def _most_complete(tracks: list[Track]) -> list[Track]:
    """Those with as much as any, but for a fraction of a segment. Without its header, a rendition is of no use."""
    tracks = [each for each in tracks if all(map(os.path.isfile, each.files[: each.headers]))] or tracks
    saved_s = list(map(_saved_s, tracks))
    least_s = max(saved_s) - min(each.duration_s / each.segments for each in tracks) / 2
    return [track for track, seconds in zip(tracks, saved_s, strict=True) if seconds >= least_s]


def _audio_for(video: Track, audios: list[Track]) -> Track:
    """The default one of the video's group; of its bit rates, a complete one."""
    audios = [each for each in audios if each.group == video.group] or audios
    best = min(audios, key=lambda each: (each.rank, not each.is_inside), default=Track([]))
    if best.group is not None or not best.files:
        return best
    return _most_complete([each for each in audios if (each.rank, each.language) == (best.rank, best.language)])[0]


def _runs(track: Track) -> list[list[str]]:
    """The saved files between its discontinuities, each time after the header."""
    header, runs = track.files[: track.headers], [list[str]()]
    for number, file in enumerate(track.files[track.headers :]):
        if number and file in track.breaks:
            runs.append([])
        if os.path.isfile(file):
            runs[-1].append(file)
    return [[*filter(os.path.isfile, header), *run] if run else [] for run in runs]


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
        size = sum(map(os.path.getsize, (*found.video, *found.audio)))
        if not found.runs:
            return _concatenated(found.video, f"{folder}/video"), size
        runs = [
            [_concatenated(files, f"{folder}/{number}-{kind}") for kind, files in enumerate(run) if files]
            for number, run in enumerate(found.runs)
            if run[0]
        ]
        path = joined_runs(runs, f"{folder}/joined")
        for video, *_ in runs:
            os.remove(video)
        return path, size
    except (av.FFmpegError, ValueError) as error:
        raise CannotDecode("not_a_video", f"{member.uri}: its video and audio cannot be joined ({error})") from error
    except OSError as error:
        raise failure_of(member.uri, error) from error


def _concatenated(files: list[str], path: str) -> str:
    policy = from_environment()
    with open(path, "wb") as whole:
        for name in files:
            if policy is not None:
                policy.check(name)
            with open(name, "rb") as part:
                shutil.copyfileobj(part, whole)
    return path

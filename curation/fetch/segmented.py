"""One video in many local files: a saved HLS or DASH stream, or the VOB parts of a DVD title."""

import os
import posixpath
import re
import shutil
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import count, takewhile, zip_longest
from operator import mul
from urllib.parse import unquote
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

import av

from curation.errors import CannotDecode
from curation.fetch._join_streams import joined_runs
from curation.fetch.failures import failure_of
from curation.fetch.input_policy import from_environment
from curation.fetch.location import local_path
from curation.fetch.member import Member

# ----------------------------------------------------------------------------------------------------------------------
# Which local files hold a saved HLS (RFC 8216) or DASH (ISO/IEC 23009-1) stream.
#
# A playlist is untrusted: it can name only files in or below its own folder. Of a URL, or a path that leads elsewhere,
# only the last part counts, since downloaders put the segments beside the playlist.

_MOST_BYTES = 16 << 20
_DEFAULT, _OTHER, _COMMENTARY = range(3)
_COMMENTARY_ROLES = {"commentary", "description"}
_ATTRIBUTE = re.compile(r'([A-Z0-9-]+)=(?:"([^"]*)"|([^,]*))')
_COUNTER = re.compile(r"\$(?:Number|Time)(?:%0\d+d)?\$")


@dataclass
class Track:
    """One rendition: the paths of the files that give it when they are concatenated. Some may not be there."""

    files: list[str]
    bandwidth: int = 0
    problem: str = ""
    """Why it cannot be read."""
    headers: int = 0
    """How many of the first files are no segments."""
    segments: int = 1
    """How many it should have. A DASH template names only those that are there."""
    duration_s: float = 1.0
    breaks: frozenset[str] = frozenset()
    """The segments at which its timestamps start anew."""
    group: str | None = None
    """Of audio in HLS: the one that it is in, or that a video plays with."""
    language: str | None = None
    rank: int = _OTHER
    """Of audio; the lowest is preferred."""
    is_inside: bool = False
    """Audio that the video's files hold."""


@dataclass
class Renditions:
    """What a playlist offers."""

    videos: list[Track] = field(default_factory=list)
    audios: list[Track] = field(default_factory=list)
    playlists: list[str] = field(default_factory=list)
    """Those that it refers to."""


def read_playlist(path: str) -> Renditions:
    """No renditions for a file that is no stream's playlist. Raises OSError, Forbidden."""
    try:
        return _dash(path) if path.lower().endswith(".mpd") else _hls(path)
    except ValueError, ElementTree.ParseError, LookupError, OverflowError:
        return Renditions()


def _read(path: str) -> bytes:
    if (policy := from_environment()) is not None:
        policy.check(path)
    if not os.path.isfile(path) or os.path.getsize(path) > _MOST_BYTES:  # to open a pipe would wait for its writer
        return b""
    with open(path, "rb") as file:
        return file.read()


def _beside(playlist: str, reference: str) -> str:
    name = posixpath.normpath(unquote(reference.strip().partition("?")[0]).replace("\\", "/").replace("\0", ""))
    if ":/" in name or name.startswith(("/", "../")):
        name = posixpath.basename(name)
    return os.path.join(os.path.dirname(playlist), name)


def _lines(path: str) -> list[str]:
    return [line.strip() for line in os.fsdecode(_read(path)).removeprefix("\ufeff").splitlines() if line.strip()]


def _attributes(line: str) -> dict[str, str]:
    return {name: quoted or plain for name, quoted, plain in _ATTRIBUTE.findall(line.partition(":")[2])}


def _hls(path: str) -> Renditions:
    lines, found = _lines(path), Renditions()
    for line, following in zip(lines, [*lines[1:], ""], strict=False):
        about = _attributes(line)
        if line.startswith("#EXT-X-STREAM-INF:"):
            found.playlists.append(variant := _beside(path, following))
            bandwidth = int(about.get("BANDWIDTH", 0))
            found.videos.append(replace(_hls_track(variant), bandwidth=bandwidth, group=about.get("AUDIO")))
        elif line.startswith("#EXT-X-MEDIA:"):
            if "URI" in about:
                found.playlists.append(_beside(path, about["URI"]))
            if about.get("TYPE") == "AUDIO":
                track = _hls_track(found.playlists[-1]) if "URI" in about else Track([], is_inside=True)
                rank = _COMMENTARY if "describes-video" in about.get("CHARACTERISTICS", "") else _OTHER
                track.rank = _DEFAULT if about.get("DEFAULT") == "YES" else rank
                found.audios.append(replace(track, group=about.get("GROUP-ID")))
    if not found.videos and any(line.startswith("#EXT-X-") for line in lines):  # else it is a player's list of videos
        found.videos.append(_hls_track(path))
    return found


def _hls_track(path: str) -> Track:
    lines, problem, duration_s, sequence = _lines(path), "", 0.0, 0
    files, headers, breaks = list[str](), list[str](), set[int]()
    for line in lines:
        tag, _, value = line.partition(":")
        if tag == "#EXT-X-STREAM-INF":  # the variant's URL has the name of the playlist that lists it
            return Track([])
        if tag == "#EXT-X-MAP":
            headers.append(_beside(path, _attributes(line)["URI"]))
        elif tag == "#EXT-X-KEY" and _attributes(line).get("METHOD") != "NONE":
            problem = "is encrypted"
        elif tag == "#EXT-X-DISCONTINUITY":
            breaks.add(len(files))
        elif tag == "#EXTINF" and (number := re.match(r"\d+(\.\d+)?", value)):
            duration_s += float(number[0])
        elif tag == "#EXT-X-MEDIA-SEQUENCE" and value.isdecimal():
            sequence = int(value)
        elif not line.startswith("#"):
            files.append(_beside(path, line))
    if len(set(map(_read, set(headers)))) > 1:  # a recorder that reconnects writes the same header anew
        problem = "changes its format midway"
    listed = list(dict.fromkeys(files))  # byte ranges name one file many times
    if not listed:
        return Track([])
    segments = _with_unlisted(path, listed, sequence, is_live="#EXT-X-ENDLIST" not in lines)
    headers = [each for each in dict.fromkeys(headers) if each not in segments]
    return Track(
        [*headers, *segments],
        problem=problem,
        headers=len(headers),
        segments=len(segments),
        duration_s=(duration_s or len(listed)) * len(segments) / len(listed),
        breaks=frozenset(files[at] for at in breaks if at < len(files)) if listed == files else frozenset(),
    )


def _with_unlisted(playlist: str, listed: list[str], earlier: int, is_live: bool) -> list[str]:
    """Add up to `earlier` segments that have left a playlist, and those that a live one has yet to list."""
    stem = os.path.splitext(playlist)[0]  # ffmpeg numbers the segments of `v1.m3u8` from `v10.ts`
    own = stem if re.match(rf"{re.escape(stem)}\d", listed[0]) else ""
    shared_end = os.path.commonprefix([listed[0][::-1], listed[-1][::-1]])[::-1].lstrip("0123456789")  # noqa: RUF071
    end = re.escape(shared_end) if listed[1:] and "/" not in shared_end else r"[^\d/]*\.\w+"  # as in seg-7-v1-a1.ts
    found = re.fullmatch(rf"({re.escape(own)}.*?)\d+({end})", listed[0])
    if found is None or not (earlier or is_live):
        return listed
    numbered = _numbered(f"{found[1]}$Number${found[2]}")
    number_of = {path: number for number, path in numbered}
    if listed[0] not in number_of or listed[-1] not in number_of:
        return listed
    first, last, by_number = number_of[listed[0]], number_of[listed[-1]], dict(numbered)
    before = [path for number, path in numbered if number < first][-earlier:] if earlier else []
    after = takewhile(bool, (by_number.get(number, "") for number in count(last + 1))) if is_live else ()
    return list(dict.fromkeys([*before, *listed, *after]))


def _dash(path: str) -> Renditions:
    root, found = ElementTree.fromstring(_read(path)), Renditions()
    periods = root.findall("{*}Period")
    for period in periods:
        for group in period.iterfind("{*}AdaptationSet"):
            for representation in group.iterfind("{*}Representation"):
                described = group.attrib | representation.attrib
                kind = described.get("contentType") or described.get("mimeType", "").partition("/")[0]
                track = _dash_track(path, [root, period, group, representation])
                track.bandwidth = int(described.get("bandwidth", 0))
                roles = {each.get("value") for each in group.iterfind("{*}Role")}
                track.rank = _DEFAULT if "main" in roles else _COMMENTARY if roles & _COMMENTARY_ROLES else _OTHER
                track.language = described.get("lang")
                if group.find(".//{*}ContentProtection") is not None:
                    track.problem = "is encrypted"
                elif len(periods) > 1:
                    track.problem = "has several periods"
                if kind in ("video", "audio"):
                    (found.videos if kind == "video" else found.audios).append(track)
    return found


def _dash_track(path: str, levels: list[Element]) -> Track:
    """`levels`: from the root down to the representation, which inherits their base URLs and templates."""
    representation, base, template, timeline = levels[-1], "", dict[str, str](), list[Element]()
    for level in levels:
        own = (level.findtext("{*}BaseURL") or "").strip()
        base = base + own if "://" not in own else own.rpartition("/")[2]
        for each in level.iterfind("{*}SegmentTemplate"):
            template |= each.attrib
            timeline = each.findall("{*}SegmentTimeline/{*}S") or timeline
    total_s = _seconds(levels[1].get("duration") or levels[0].get("mediaPresentationDuration") or "")

    def located(name: str) -> str:
        name = name.replace("$RepresentationID$", representation.get("id", ""))
        return _beside(path, base + name.replace("$Bandwidth$", representation.get("bandwidth", "")))

    if "media" not in template:
        listed = [each for each in representation.findall("{*}SegmentList/*") if len(each) == 0]
        names = [each.get("sourceURL") or each.get("media") or "" for each in listed] or [""]
        files = list(dict.fromkeys(map(located, names)))
        headers = int(len(files) > 1 and "sourceURL" in listed[0].attrib)
        return Track(files, headers=headers, segments=len(files) - headers, duration_s=total_s or 1.0)
    header = [located(template["initialization"])] if "initialization" in template else []
    media = located(_COUNTER.sub("$Number$", template["media"]))  # `%05` is no escape
    saved = [file for _, file in _numbered(media) if file not in header]
    promised, segment_s = _promised(template, timeline, total_s)
    segments = max(promised, len(saved), 1)  # a live manifest lists only the latest
    duration_s = total_s if total_s and segments == promised else segments * segment_s
    return Track([*header, *saved], headers=len(header), segments=segments, duration_s=duration_s)


def _promised(template: dict[str, str], timeline: list[Element], total_s: float) -> tuple[int, float]:
    """How many segments a template stands for, or 0 if it does not say; and the seconds of one."""
    timescale = float(template.get("timescale", 1)) or 1.0
    lengths_s = [float(each.get("d", 0)) / timescale for each in timeline]
    counts = [int(each.get("r", 0)) + 1 for each in timeline]
    if counts and min(counts) > 0:  # else one repeats until the end
        return sum(counts), sum(map(mul, counts, lengths_s)) / sum(counts)
    segment_s = max(lengths_s, default=float(template.get("duration", 0)) / timescale)
    return (round(total_s / segment_s), segment_s) if segment_s else (0, 1.0)


def _seconds(duration: str) -> float:
    """Of an ISO 8601 duration without years and months; 0 for any other text."""
    found = re.fullmatch(r"P(?:0Y)?(?:0M)?(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?", duration)
    return sum(map(mul, map(float, found.groups("0")), (86400, 3600, 60, 1))) if found else 0.0


def _numbered(template: str) -> list[tuple[int, str]]:
    """The files that fit a template with a segment's number or time, each after that, in its order."""
    folder, name = os.path.split(template)
    before, after = _COUNTER.split(name)
    pattern = re.compile(rf"{re.escape(before)}(\d+){re.escape(after)}")
    matches = filter(None, map(pattern.fullmatch, os.listdir(folder) if os.path.isdir(folder) else ()))
    return sorted((int(each[1]), os.path.join(folder, each[0])) for each in matches)


# ----------------------------------------------------------------------------------------------------------------------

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

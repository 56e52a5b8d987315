"""Which local files hold a saved HLS (RFC 8216) or DASH (ISO/IEC 23009-1) stream.

A playlist is untrusted: it can name only files in or below its own folder. Of a URL, or a path that leads elsewhere,
only the last part counts, since downloaders put the segments beside the playlist.
"""

import os
import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from urllib.parse import unquote
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from curation.fetch.input_policy import from_environment

_MOST_BYTES = 16 << 20
_ATTRIBUTE = re.compile(r'([A-Z0-9-]+)=(?:"([^"]*)"|([^,]*))')
_COUNTER = re.compile(r"\$(?:Number|Time)(?:%0\d+d)?\$")


@dataclass
class Track:
    """One rendition: the paths of the files that give it when they are concatenated. Some may not be there."""

    files: list[str]
    bandwidth: int = 0
    problem: str = ""
    """Why it cannot be read."""


@dataclass
class Renditions:
    """What a playlist offers. The preferred audio comes first."""

    videos: list[Track] = field(default_factory=list)
    audios: list[Track] = field(default_factory=list)
    playlists: list[str] = field(default_factory=list)
    """Those that it refers to."""


def read_playlist(path: str) -> Renditions:
    """No renditions for a file that is no stream's playlist. Raises OSError, Forbidden."""
    try:
        return _dash(path) if path.lower().endswith(".mpd") else _hls(path)
    except (ValueError, ElementTree.ParseError, LookupError):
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
        if line.startswith("#EXT-X-STREAM-INF:"):
            found.playlists.append(variant := _beside(path, following))
            found.videos.append(_hls_track(variant, int(_attributes(line).get("BANDWIDTH", 0))))
        elif line.startswith("#EXT-X-MEDIA:") and "URI" in (media := _attributes(line)):
            found.playlists.append(rendition := _beside(path, media["URI"]))
            if media.get("TYPE") == "AUDIO":
                found.audios.insert(0 if media.get("DEFAULT") == "YES" else len(found.audios), _hls_track(rendition))
    if not found.videos and any(line.startswith("#EXT-X-") for line in lines):  # else it is a player's list of videos
        found.videos.append(_hls_track(path))
    return found


def _hls_track(path: str, bandwidth: int = 0) -> Track:
    files, headers, problem = [], set(), ""
    for line in _lines(path):
        if line.startswith("#EXT-X-STREAM-INF:"):  # the variant's URL has the name of the playlist that lists it
            return Track([])
        if line.startswith("#EXT-X-MAP:"):
            files.append(_beside(path, _attributes(line)["URI"]))
            headers.add(files[-1])
        elif line.startswith("#EXT-X-KEY:") and _attributes(line).get("METHOD") != "NONE":
            problem = "is encrypted"
        elif not line.startswith("#"):
            files.append(_beside(path, line))
    if len(headers) > 1:
        problem = "changes its format midway"
    return Track(list(dict.fromkeys(files)), bandwidth, problem)  # byte ranges name one file many times


def _dash(path: str) -> Renditions:
    root, found = ElementTree.fromstring(_read(path)), Renditions()
    periods = root.findall("{*}Period")
    for period in periods:
        for group in period.iterfind("{*}AdaptationSet"):
            for representation in group.iterfind("{*}Representation"):
                described = group.attrib | representation.attrib
                kind = described.get("contentType") or described.get("mimeType", "").partition("/")[0]
                files = list(dict.fromkeys(_dash_files(path, [root, period, group, representation])))
                track = Track(files, int(described.get("bandwidth", 0)))
                if group.find(".//{*}ContentProtection") is not None:
                    track.problem = "is encrypted"
                elif len(periods) > 1:
                    track.problem = "has several periods"
                if kind in ("video", "audio"):
                    (found.videos if kind == "video" else found.audios).append(track)
    return found


def _dash_files(path: str, levels: list[Element]) -> Iterator[str]:
    """`levels`: from the root down to the representation, which inherits their base URLs and templates."""
    representation, base, template = levels[-1], "", dict[str, str]()
    for level in levels:
        own = (level.findtext("{*}BaseURL") or "").strip()
        base = base + own if "://" not in own else own.rpartition("/")[2]
        for each in level.iterfind("{*}SegmentTemplate"):
            template |= each.attrib

    def located(name: str) -> str:
        name = name.replace("$RepresentationID$", representation.get("id", ""))
        return _beside(path, base + name.replace("$Bandwidth$", representation.get("bandwidth", "")))

    if "media" in template:
        if "initialization" in template:
            yield located(template["initialization"])
        yield from _numbered(located(_COUNTER.sub("$Number$", template["media"])))  # `%05` is no escape
    elif listed := representation.findall("{*}SegmentList/*"):
        yield from (located(each.get("sourceURL") or each.get("media") or "") for each in listed if len(each) == 0)
    else:
        yield located("")


def _numbered(template: str) -> list[str]:
    """The files that fit a template with a segment's number or time, in that order."""
    folder, name = os.path.split(template)
    before, after = _COUNTER.split(name)
    pattern = re.compile(rf"{re.escape(before)}(\d+){re.escape(after)}")
    matches = filter(None, map(pattern.fullmatch, os.listdir(folder) if os.path.isdir(folder) else ()))
    return [os.path.join(folder, each[0]) for each in sorted(matches, key=lambda each: int(each[1]))]

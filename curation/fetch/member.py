"""The names of sources that are part of something else."""

import re
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from curation.url_secrets import without_secrets

# ----------------------------------------------------------------------------------------------------------------------
# The name of a source that is part of something else, in the form of fsspec's chained URLs.
#
#     zip://clips/a.mp4::/data/part0.zip
#     tar://000.mp4::s3://bucket/00000.tar
#     parquet://mp4/000017::/data/train.parquet      column and row
#     frames://shot_*.png::/data/renders             numbered frames in a folder
#     segments://index.m3u8::/data/stream            a saved stream, or the parts of a DVD title
#
# A member's name is only ever looked up in its archive. It never becomes a path.

_URI = re.compile(r"(zip|tar|parquet|frames|segments)://(.*?)::(.+)", re.S)
_UNSAFE = re.compile(r"[%\x00-\x1f\x7f\udc80-\udcff]|:(?=:|$)")
_TARS = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tar.xz")


class Member(NamedTuple):
    kind: str
    name: str
    archive: str

    @property
    def uri(self) -> str:
        return f"{self.kind}://{escaped(self.name)}::{self.archive}"


def member_of(uri: str) -> Member | None:
    found = _URI.fullmatch(uri)
    return Member(found[1], unquote(found[2], errors="surrogateescape"), found[3]) if found else None


def file_name(uri: str) -> str:
    """The short name of a source: for a video in a zip or tar its own, not the archive's."""
    uri = without_secrets(uri)
    member = member_of(uri)
    named = member and member.kind in ("zip", "tar") and member.name != "*"  # `*`: an archive that cannot be listed
    return (uri.partition("::")[0] if named else uri).rpartition("/")[2]


def escaped(name: str) -> str:
    """A member's name as text that cannot be mistaken for the rest of a URI."""
    return _UNSAFE.sub(lambda found: quote(found[0], errors="surrogateescape"), name)


def archive_kind(name: str) -> str | None:
    """`zip` or `tar`, by the suffix. A web URL may have a signature after it."""
    name = name.partition("?")[0] if name.startswith(("http://", "https://")) else name
    return "zip" if name.lower().endswith(".zip") else "tar" if name.lower().endswith(_TARS) else None


# ----------------------------------------------------------------------------------------------------------------------
# A part of a source video that the inputs name.

Time = float | str
"""Seconds as a player shows them, or a text that counts frames from the first: a timecode (`00:00:04:12`), a frame
number (`108f`), or a sum of these and seconds (`108f+2.5`)."""
Span = tuple[Time, Time | None]
"""Start and end; None: the video's end."""

TIMECODE = re.compile(r"(\d+)[:;]([0-5]\d)[:;]([0-5]\d)([:;])(\d\d?)")
"""SMPTE's `H:MM:SS:FF`; a semicolon before the frames means drop-frame counting."""


class Entry(NamedTuple):
    """One row of a list, or one of the clips that the row names."""

    span: Span | None
    row: dict[str, Any]
    """What its clips carry."""


def is_timecode(time: str) -> bool:
    return bool(TIMECODE.match(time))


def seconds_at(time: Time, rate_fps: float) -> float:
    """Raises ValueError as `frame_at` does."""
    return frame_at(time, rate_fps) / rate_fps if isinstance(time, str) else time


def frame_at(time: str, rate_fps: float) -> int:
    """The number of frames before a time. Raises ValueError for a timecode that this frame rate does not have."""
    return sum(_frames(term, rate_fps) for term in time.split("+"))


def _frames(term: str, rate_fps: float) -> int:
    if not (found := TIMECODE.fullmatch(term)):
        return int(term[:-1]) if term.endswith("f") else round(float(term) * rate_fps)
    hours, minutes, seconds, frames = map(int, found.group(1, 2, 3, 5))
    per_second = round(rate_fps)  # at 29.97 fps, a timecode's second has 30 frames
    if frames >= per_second:
        raise ValueError(f"the timecode {term} is not one of {rate_fps:.4g} fps")
    minutes += 60 * hours
    count = (60 * minutes + seconds) * per_second + frames
    if found[4] == ";" and per_second % 30 == 0 and per_second != rate_fps:
        count -= per_second // 15 * (minutes - minutes // 10)  # the numbers skipped in nine minutes out of ten
    return count

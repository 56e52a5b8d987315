"""The name of a source that is part of something else, in the form of fsspec's chained URLs.

    zip://clips/a.mp4::/data/part0.zip
    tar://000.mp4::s3://bucket/00000.tar
    parquet://mp4/000017::/data/train.parquet      column and row
    frames://shot_*.png::/data/renders             numbered frames in a folder
    segments://index.m3u8::/data/stream            a saved stream, or the parts of a DVD title

A member's name is only ever looked up in its archive. It never becomes a path.
"""

import re
from typing import NamedTuple
from urllib.parse import quote, unquote

from curation.url_secrets import without_secrets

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

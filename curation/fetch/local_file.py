"""Make a local video file of any source: a file, a URL, a member of an archive, frames, segments or a web page."""

import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from fsspec.implementations.local import LocalFileSystem

from curation.errors import CannotDecode
from curation.fetch import segmented
from curation.fetch import web_page as _web_page
from curation.fetch.archives import Archives
from curation.fetch.content_credentials import SOURCE_TYPE, UNKNOWN
from curation.fetch.failures import check_redirect, failure_of
from curation.fetch.frame_folder import write_video
from curation.fetch.input_policy import check_allowed
from curation.fetch.location import file_system, is_unicode, is_web, without_query
from curation.fetch.member import member_of
from curation.fetch.opt_out import SKIP, OptOuts
from curation.fetch.pace import Pace
from curation.scratch import ScratchFolder

_REWRITTEN = {SOURCE_TYPE: UNKNOWN}  # a file that was put together here may have lost a manifest


@dataclass(frozen=True)
class Fetched:
    path: str
    """Unicode, as messages about it must be."""
    size: int | None = None
    """Of the source, where that is not the file's."""
    columns: Mapping[str, Any] = field(default_factory=dict)
    """What a web page or a server says about the video."""
    in_place: bool = False
    """It is the source itself, and no temporary copy."""


@contextmanager
def fetched(
    uri: str, place: Mapping[str, Any], archives: Archives, pace: Pace | None = None, downloaded: str | None = None
) -> Iterator[Fetched]:
    """The source itself, or a copy on this node's disk while the block runs. Raises CannotDecode, Forbidden.

    `downloaded`: the path of a file with its bytes, for an object that has been fetched already.
    """
    if not is_web(uri):  # a `Guard` checks each connection
        check_allowed(uri)
    member = member_of(uri)
    if member is None:
        fs, path = file_system(uri)
        if isinstance(fs, LocalFileSystem) and os.path.isdir(path):
            _check_readable(uri, path)
        if isinstance(fs, LocalFileSystem) and is_unicode(path):
            yield Fetched(path, in_place=True)
            return
    with ScratchFolder() as folder:
        if member is None:
            yield _copied(uri, folder, pace or Pace(), OptOuts(uri, skips=SKIP in place), downloaded)
        elif member.kind == "frames":
            if "fps" not in place:
                raise CannotDecode("no_timestamps", f"{uri}: numbered frames need a frame rate; set input.fps")
            yield Fetched(path := f"{folder}/frames.mov", write_video(member, place["fps"], path), _REWRITTEN)
        elif member.kind == segmented.KIND:
            yield Fetched(*segmented.write_joined(member, folder), _REWRITTEN)
        else:
            suffix = re.search(r"\.[A-Za-z0-9]{1,5}\Z", member.name)
            archives.copy(member, place, path := f"{folder}/member{suffix[0] if suffix else ''}")
            yield Fetched(path)


def _check_readable(uri: str, folder: str) -> None:
    """A search gives a folder as a source if it could not look into it."""
    try:
        os.scandir(folder).close()
    except OSError as error:
        why = f"this folder cannot be read ({error.strerror.lower() if error.strerror else error})"
        raise CannotDecode("unreadable", f"{uri}: {why}, so its videos are left out") from None


def _copied(uri: str, folder: str, pace: Pace, opt_outs: OptOuts, downloaded: str | None) -> Fetched:
    fs, path = file_system(uri)
    is_local = isinstance(fs, LocalFileSystem)
    name = os.path.basename(uri if is_local else without_query(path)) or "source"
    copy = os.path.join(folder, name[-60:])  # a signed address, or an object's key, can be too long for a file
    if is_local:
        os.symlink(path, copy)
        return Fetched(copy)
    if not _web_page.is_known_page(uri):
        try:
            if downloaded is not None:
                shutil.copyfile(downloaded, copy)
                return Fetched(copy)
            if not is_web(path):
                fs.get_file(path, copy)
                return Fetched(copy)
            from curation.fetch.download import download

            answered = download(fs, path, copy, pace, opt_outs.read_headers)
            is_page = _web_page.is_html(copy)
            check_redirect(path, answered, is_page)
        except Exception as error:  # HTTP and object stores have their own kinds
            raise failure_of(uri, error) from error
        if not is_page:
            return Fetched(copy, columns=opt_outs.columns())
        opt_outs.read_page(copy)
        os.remove(copy)
    video, columns = _web_page.fetch_page(uri, folder, pace, opt_outs.read_headers)
    return Fetched(video, columns=columns | opt_outs.columns() | _REWRITTEN)

"""Download a video over HTTP, however long it takes, as long as bytes arrive.

A download that breaks off resumes where it stopped if the server can, and starts again otherwise. A server that fails
(5xx) is asked again after a pause that doubles each time; one that limits requests, when `Pace` allows it.
"""

import re
import time
from collections.abc import Mapping
from typing import IO, Any, NamedTuple

import aiohttp
from fsspec.asyn import sync
from fsspec.implementations.http import HTTPFileSystem

from curation.fetch.failures import BadAnswer, Gone, Private
from curation.fetch.opt_out import OnHeaders
from curation.fetch.pace import Pace, Paused, asks_to_slow_down, retry_after
from curation.plural import plural

TRIES = 5
"""In a row that bring nothing new."""
_PAUSE_S = 1.0
_CHUNK_BYTES = 1 << 20
_TRY_AGAIN = (202, 408, 425)  # besides 5xx: not ready yet, request timeout, too early
_CONTENT_RANGE = re.compile(r"bytes[ =]\s*(\d+)-(\d+)/(\d+)", re.I)


class _Failed(Exception):
    """An answer that another try may not get."""


class _Limited(_Failed):
    """Too many requests."""

    def __init__(self, message: str, pause_s: float | None) -> None:
        super().__init__(message)
        self.pause_s = pause_s


class ByteRange(NamedTuple):
    """The bytes from `start` up to, but without, `end` of a file of `total` bytes."""

    start: int
    end: int
    total: int


def byte_range(headers: Mapping[str, str]) -> ByteRange | None:
    """None for a `Content-Range` that is missing, impossible, or does not say where the file ends."""
    if not (found := _CONTENT_RANGE.fullmatch(headers.get("Content-Range", "").strip())):
        return None
    start, last, total = map(int, found.groups())
    return ByteRange(start, last + 1, total) if start <= last < total else None


def download(
    fs: HTTPFileSystem, url: str, path: str, pace: Pace | None = None, on_headers: OnHeaders = lambda headers: None
) -> str:
    """Write what `url` holds to `path`, and return the URL that has answered after all redirects.

    `on_headers` gets those of each successful answer before its body is read.

    Raises:
        FileNotFoundError: 404; `Gone` for 410 and 451.
        Private: 401 or 403.
        OSError: anything else, in words for a person.
    """
    pace = pace or Pace()
    most, tries, why = 0, 0, ""
    with open(path, "wb") as file:
        part = _Part(file, dict(fs.kwargs), on_headers)
        while tries < TRIES:
            try:
                pace.wait(url)
            except Paused as error:
                raise Paused(f"{why}; {error}" if why else str(error)) from None
            failure: Exception | None = None
            try:
                if sync(fs.loop, part.fetch, fs, url):
                    pace.answered(url)
                    return part.url
            except aiohttp.ClientConnectorError as error:
                if not most:  # it never answered: a wrong name, a closed port, an address that is forbidden
                    raise OSError(str(error)) from error
                failure = error
            except aiohttp.TooManyRedirects:
                raise BadAnswer("the server redirects again and again") from None
            except (_Failed, aiohttp.ClientError, TimeoutError, ConnectionError) as error:
                failure = error
            if part.size > most:
                most, tries = part.size, 0
                pace.answered(url)
            tries += 1
            said = "the server sent only a part" if failure is None else str(failure) or type(failure).__name__
            why = f"{said} (after {plural(part.size, 'byte')})"
            if isinstance(failure, _Limited):
                pace.refused(url, failure.pause_s)
            elif failure is not None and tries < TRIES:
                time.sleep(_PAUSE_S * 2 ** (tries - 1))
    kind = BadAnswer if isinstance(failure, _Failed) else OSError
    raise kind(f"{why}; tried {plural(tries, 'time')}")


class _Part:
    """The beginning of a file that a server has sent so far."""

    def __init__(self, file: IO[bytes], options: dict[str, Any], on_headers: OnHeaders) -> None:
        self.size, self.url = 0, ""
        self._file, self._on_headers = file, on_headers
        self._headers = {**options.pop("headers", {}), "Accept-Encoding": "identity"}
        self._options = options
        self._version: str | None = None  # what the server calls the content; None: it cannot be resumed
        self._total: int | None = None

    async def fetch(self, fs: HTTPFileSystem, url: str) -> bool:
        """Ask for the rest, or for all of it if the file may have changed. Returns whether it is complete now."""
        resumes = bool(self.size and self._version)
        headers = self._headers | ({"Range": f"bytes={self.size}-", "If-Range": self._version} if resumes else {})
        session = await fs.set_session()
        async with session.get(fs.encode_url(url), headers=headers, **self._options) as answer:
            if resumes and answer.status == 416:
                raise self._discard("the server does not have the rest of the file")
            _check_status(answer)
            self._on_headers(answer.headers.items())
            self.url = str(answer.url)
            if answer.status == 206 or "Content-Range" in answer.headers:
                end: int | None = self._place_range(answer, resumes)
            else:
                end = self._place_whole(answer, resumes)
            async for chunk in answer.content.iter_chunked(_CHUNK_BYTES):
                self._file.write(chunk)
                self.size += len(chunk)
        if end is not None and self.size != end:
            raise self._discard("the server sent other bytes than it announced")
        return self._total in (None, self.size)

    def _place_whole(self, answer: aiohttp.ClientResponse, resumes: bool) -> int | None:
        """Get ready for an answer that holds the whole file. Returns its size, if that is known."""
        version, total = _version(answer), None if _is_encoded(answer) else answer.content_length
        if resumes and version == self._version and None not in (total, self._total) and total != self._total:
            raise self._discard("the server sent the same file with another length")
        self._cut_to(0)
        self._version, self._total = version, total
        return total

    def _place_range(self, answer: aiohttp.ClientResponse, resumes: bool) -> int:
        """Get ready for an answer that holds a range, which may not be the one that was asked for. Returns its end."""
        sent, version = byte_range(answer.headers), _version(answer)
        wrong = f"the server sent a range that does not fit ({answer.headers.get('Content-Range', 'not named')})"
        if sent is None or _is_encoded(answer):
            raise self._discard(wrong)
        if sent.start == 0:
            self._version = version
        elif not resumes or sent.start > self.size or self._total not in (None, sent.total):
            raise self._discard(wrong)
        elif version not in (None, self._version):  # it ignores If-Range
            raise self._discard("the file has changed on the server")
        self._cut_to(sent.start)
        self._total = sent.total
        return sent.end

    def _discard(self, why: str) -> _Failed:
        """Forget all bytes, so that the next request is for the whole file."""
        self._cut_to(0)
        return _Failed(why)

    def _cut_to(self, size: int) -> None:
        self._file.seek(size)
        self._file.truncate()
        self.size = size


def _check_status(answer: aiohttp.ClientResponse) -> None:
    status, said = answer.status, f"the server answers {answer.status} {answer.reason}"
    if asks_to_slow_down(status, answer.headers):
        raise _Limited(said, retry_after(answer.headers))
    if status == 404:
        raise FileNotFoundError(said)
    if status in (410, 451):
        raise Gone(said)
    if status in (401, 403):
        raise Private(said)
    if status in _TRY_AGAIN or status >= 500:
        raise _Failed(said)
    if status not in (200, 203, 206):
        raise BadAnswer(said)


def _version(answer: aiohttp.ClientResponse) -> str | None:
    if _is_encoded(answer):  # it is unpacked as it comes: what is here says nothing of how much was sent
        return None
    tag = answer.headers.get("ETag", "")
    return tag if tag.startswith('"') else answer.headers.get("Last-Modified")  # a weak tag promises no bytes


def _is_encoded(answer: aiohttp.ClientResponse) -> bool:
    return answer.headers.get("Content-Encoding", "identity") != "identity"

"""A film fetched by HTTP: however long it takes, as long as bytes come.

A download that breaks off goes on where it stopped, if the server can, and begins anew otherwise. A server that is busy
(429, 5xx) is asked again, when it says so itself (`Retry-After`) or after a pause that doubles each time.
"""

import asyncio
import time
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from typing import IO, Any

import aiohttp
from fsspec.asyn import sync
from fsspec.implementations.http import HTTPFileSystem

_TRIES = 5
"""In a row that bring nothing new."""
_PAUSE_S = 1.0
_LONGEST_PAUSE_S = 600.0
"""A server that asks for a longer one is not waited for: the same job run again will ask it."""
_CHUNK_BYTES = 1 << 20


class _Busy(Exception):
    """The server says: not now. `pause_s`: how long not, where it says so."""

    def __init__(self, answer: aiohttp.ClientResponse) -> None:
        super().__init__(f"the server answers {answer.status} {answer.reason}")
        self.pause_s = retry_after(answer.headers)


def download(fs: HTTPFileSystem, url: str, path: str) -> None:
    """Write what `url` holds to `path`.

    Raises:
        FileNotFoundError: 404 or 410.
        OSError: anything else, in words for a person.
    """
    sync(fs.loop, _download, fs, url, path)


async def _download(fs: HTTPFileSystem, url: str, path: str) -> None:
    session = await fs.set_session()
    most, tries = 0, 0
    with open(path, "wb") as file:
        part = _Part(file, dict(fs.kwargs))
        while True:
            pause_s = None
            try:
                return await part.fetch(session, fs.encode_url(url))
            except aiohttp.ClientConnectorError as error:
                if not most:  # it never answered: a wrong name, a closed port, an address that is forbidden
                    raise OSError(str(error)) from error
                said: Exception = error
            except (_Busy, aiohttp.ClientError, TimeoutError, ConnectionError) as error:
                said, pause_s = error, getattr(error, "pause_s", None)
            tries, most = (1, part.size) if part.size > most else (tries + 1, most)
            why = f"{said or type(said).__name__} (after {part.size} bytes)"
            if tries == _TRIES:
                raise OSError(f"{why}; tried {tries} times")
            if pause_s is not None and pause_s > _LONGEST_PAUSE_S:
                raise OSError(f"{why}, and wants to be left alone for {pause_s:.0f} s")
            await asyncio.sleep(_PAUSE_S * 2 ** (tries - 1) if pause_s is None else pause_s)


class _Part:
    """The beginning of a file that a server has sent so far."""

    def __init__(self, file: IO[bytes], options: dict[str, Any]) -> None:
        self.size = 0
        self._file = file
        self._headers = {**options.pop("headers", {}), "Accept-Encoding": "identity"}
        self._options = options
        self._version: str | None = None  # what the server calls the content; None: it cannot go on in the middle

    async def fetch(self, session: aiohttp.ClientSession, url: Any) -> None:
        """Ask for the rest, or for all of it where there is no telling whether it is the same file still."""
        headers = dict(self._headers)
        if self.size and self._version:
            headers |= {"Range": f"bytes={self.size}-", "If-Range": self._version}
        async with session.get(url, headers=headers, **self._options) as answer:
            if answer.status in (404, 410):
                raise FileNotFoundError(str(url))
            if answer.status == 429 or answer.status >= 500:
                raise _Busy(answer)
            if answer.status >= 400:
                raise OSError(f"the server answers {answer.status} {answer.reason}")
            if answer.status != 206 or not answer.headers.get("Content-Range", "").startswith(f"bytes {self.size}-"):
                self._begin(answer.headers)
            async for chunk in answer.content.iter_chunked(_CHUNK_BYTES):
                self._file.write(chunk)
                self.size += len(chunk)

    def _begin(self, headers: Mapping[str, str]) -> None:
        self._file.seek(0)
        self._file.truncate()
        self.size = 0
        tag = headers.get("ETag", "")
        self._version = tag if tag.startswith('"') else headers.get("Last-Modified")  # a weak tag promises no bytes
        if headers.get("Content-Encoding", "identity") != "identity":
            self._version = None  # it is unpacked as it comes: what is here says nothing of how much was sent


def retry_after(headers: Mapping[str, str]) -> float | None:
    """Seconds or a date."""
    said = headers.get("Retry-After", "").strip()
    if said.isdecimal():
        return float(said)
    try:
        return max(0.0, parsedate_to_datetime(said).timestamp() - time.time())
    except ValueError:
        return None

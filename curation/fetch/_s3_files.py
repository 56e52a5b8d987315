"""S3's file system, without the requests that s3fs makes to learn what the caller knows already."""

import os
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Any, cast

from botocore import exceptions
from fsspec.asyn import sync_wrapper
from s3fs import S3FileSystem

from curation.fetch.outages import outlasting

_SMALL_BYTES = 64 << 20  # s3fs copies a much larger object in parts
_REMEMBERED = 256
_BUSY = (429, 500, 502, 503, 504)
_WHOLE = {"max_concurrency": 1}  # else s3fs asks for the size, to fetch an object in parts


class S3Files(S3FileSystem):  # type: ignore[misc]
    """A path that ends with a slash is a folder, so no object of that name is looked for."""

    cachable = False

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._has_answered = False
        self._small: deque[str] = deque(maxlen=_REMEMBERED)  # the objects that it has just written

    @classmethod
    def like(cls, plain: S3FileSystem) -> S3Files:
        """Return the one that belongs to an instance of s3fs. It lasts as long as that one is in fsspec's cache."""
        if not hasattr(plain, "for_clipmill"):
            plain.for_clipmill = cls(**plain.storage_options)
        return cast(S3Files, plain.for_clipmill)

    @classmethod
    def clear_instance_cache(cls) -> None:
        """Make the next one read the credentials and the endpoint again."""
        S3FileSystem.clear_instance_cache()

    async def _call_s3(self, *arguments: Any, **options: Any) -> Any:
        reply = await outlasting(partial(super()._call_s3, *arguments, **options), _is_outage, self._has_answered)
        self._has_answered = True
        return reply

    call_s3 = sync_wrapper(_call_s3)

    async def _lsdir(self, *arguments: Any, **options: Any) -> Any:
        """s3fs lists through a paginator, and not through `_call_s3`."""
        entries = await outlasting(partial(super()._lsdir, *arguments, **options), _is_outage, self._has_answered)
        self._has_answered = True
        return entries

    async def _ls(self, path: str, detail: bool = False, **options: Any) -> Any:
        if options or not detail or not path.endswith("/"):
            return await super()._ls(path, detail, **options)
        return await self._lsdir(self._strip_protocol(path))

    async def _find(self, path: str, *arguments: Any, **options: Any) -> Any:
        if arguments or options or not path.endswith("/"):
            return await super()._find(path, *arguments, **options)
        return [each["name"] for each in await self._lsdir(self._strip_protocol(path), delimiter="")]

    async def _cat_file(self, path: str, *arguments: Any, **options: Any) -> Any:
        return await super()._cat_file(path, *arguments, **(_WHOLE | options))

    async def _pipe_file(self, path: str, data: bytes, **options: Any) -> None:
        await super()._pipe_file(path, data, **options)
        if len(data) <= _SMALL_BYTES:
            self._small.append(path)

    async def _put_file(self, lpath: str, rpath: str, **options: Any) -> None:
        await super()._put_file(lpath, rpath, **options)
        if os.path.getsize(lpath) <= _SMALL_BYTES:
            self._small.append(rpath)

    async def _cp_file(self, path1: str, path2: str, **options: Any) -> None:
        if path1 in self._small:
            with suppress(OSError):  # only the usual way tells a missing object from other faults on every store
                await self._copy_basic(path1, path2, **options)
                self._small.append(path2)
                return
        await super()._cp_file(path1, path2, **options)


def _is_outage(error: Exception) -> bool:
    """s3fs passes on botocore's errors, or raises an OSError from them."""
    for each in (error, error.__cause__):
        if isinstance(each, exceptions.ClientError):
            return each.response.get("ResponseMetadata", {}).get("HTTPStatusCode") in _BUSY
        if isinstance(each, exceptions.ConnectionError | exceptions.HTTPClientError | ConnectionError | TimeoutError):
            return True
    return False

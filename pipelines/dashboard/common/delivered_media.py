"""Videos of clips as they are exported, or in a codec that a browser plays, made when a page asks for them."""

import asyncio
import io
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import av
from fastapi import Request
from fastapi.concurrency import run_in_threadpool

from curation.clips.delivery import Delivery
from curation.clips.render import render
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.media import clip_media
from pipelines.catalog.words.display import for_player

_KEPT_BYTES = 128 << 20


class DeliveredVideos:
    """Renders one video at a time, and keeps the latest ones: a player asks for each in several ranges."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._kept: OrderedDict[tuple[str, str, Delivery], bytes] = OrderedDict()

    async def get(self, request: Request, dataset: Dataset, row: dict[str, Any], delivery: Delivery) -> bytes | None:
        """The mp4; None if the browser no longer waits at its turn, as when the pointer has moved to another tile.

        Raises:
            CannotDecode: the stored clip is missing or damaged.
        """
        key = dataset.storage.uri, row["clip_id"], delivery
        if key in self._kept:
            self._kept.move_to_end(key)
            return self._kept[key]
        async with self._turn:
            if key not in self._kept and not await request.is_disconnected():
                stored = await run_in_threadpool(clip_media, dataset, row)
                self._kept[key] = await run_in_threadpool(render, stored, for_player(delivery))
                while len(self._kept) > 1 and sum(map(len, self._kept.values())) > _KEPT_BYTES:
                    self._kept.popitem(last=False)
            return self._kept.get(key)


# ----------------------------------------------------------------------------------------------------------------------
# Whether a browser plays a stored clip as it is. Its row has the codec, but only its header has the pixel format.

Read = Callable[[int, int], bytes]
"""So many bytes from an offset."""

_PLAIN_PIXELS = ("yuv420p", "yuvj420p")  # with more bits or more chroma, playback depends on the viewer's hardware
_READ_AHEAD_BYTES = 256 << 10  # each read is a request to an object store


def plain_codec(size: int, read: Read) -> str | None:
    """Return the codec of an mp4 in 8-bit 4:2:0; None for any other file. Raises OSError if `read` does."""
    try:
        with av.open(io.BufferedReader(_Ranges(size, read), _READ_AHEAD_BYTES), "r", format="mp4") as container:
            if not container.streams.video:
                return None
            video = container.streams.video[0].codec_context
            return video.codec.canonical_name if video.pix_fmt in _PLAIN_PIXELS else None
    except av.FFmpegError:
        return None


class _Ranges(io.RawIOBase):
    """A file of which only the parts that are read are fetched."""

    def __init__(self, size: int, read: Read) -> None:
        self._size, self._read, self._offset = size, read, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        origin = {io.SEEK_SET: 0, io.SEEK_CUR: self._offset, io.SEEK_END: self._size}[whence]
        self._offset = max(0, origin + offset)
        return self._offset

    def readinto(self, buffer: Any) -> int:
        count = min(len(buffer), self._size - self._offset)
        data = self._read(self._offset, count) if count > 0 else b""
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)

"""Whether a browser plays a stored clip as it is. Its row has the codec, but only its header has the pixel format."""

import io
from collections.abc import Callable
from typing import Any

import av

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

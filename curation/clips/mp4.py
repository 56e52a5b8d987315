"""Check and clean the MP4 of a clip through its boxes (ISO/IEC 14496-12), so that copying one needs no decoder.

These functions read what `curation.clips.mux` writes: one video track, and no fragments.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from curation.video.bitstream import nal_units

_CODECS = {b"avc1": "h264", b"avc3": "h264", b"hvc1": "hevc", b"hev1": "hevc"}
_CONFIGURATIONS = {"h264": b"avcC", "hevc": b"hvcC"}
_MATRIX_FROM_END = 44  # of `tkhd`, which ends with the matrix, the width and the height
_UPRIGHT = (1 << 16, 0, 0, 0, 1 << 16)  # the start of the identity matrix, in fixed point
_WIDTH_IN_ENTRY, _BOXES_IN_ENTRY = 24, 78  # offsets in a VisualSampleEntry
_DISPLAY_ORIENTATION = 47  # the payload type of an SEI message
_DAMAGED = (struct.error, LookupError, ValueError)


class Mp4Box(NamedTuple):
    """A box's type, and the offsets of its header, its content and its end."""

    kind: bytes
    start: int
    content: int
    end: int


def boxes(data: bytes | bytearray, start: int, end: int) -> Iterator[Mp4Box]:
    """Yield the boxes in `data[start:end]`."""
    while start + 8 <= end:
        size, kind = struct.unpack_from(">I4s", data, start)
        content = start + 8
        if size == 1:
            (size,), content = struct.unpack_from(">Q", data, content), content + 8
        size = size or end - start
        yield Mp4Box(kind, start, content, start + size)
        start += size


def plain_copy(mp4: bytes) -> bytes | None:
    """Return a clip as an export may copy it, or None if it must be encoded. Its row does not always tell."""
    return None if has_display_transform(mp4) else without_user_data(mp4)


def has_display_transform(mp4: bytes) -> bool:
    """Return whether players rotate, flip or stretch a clip's frames. Most loaders do not."""
    with suppress(*_DAMAGED):  # whoever decodes it reports the damage
        track = _VideoTrack(mp4)
        return track.is_turned() or track.is_stretched()
    return False


def without_user_data(mp4: bytes) -> bytes:
    """Return a clip whose H.264 or HEVC stream has filler in place of user data, such as a camera's position.

    Nothing moves, so the clip keeps its size and its index.
    """
    cleaned = bytearray(mp4)
    with suppress(*_DAMAGED):
        track = _VideoTrack(mp4)
        for unit in track.sei_units():
            cleaned[unit] = nal_units.without_user_data(track.codec, mp4[unit])
    return bytes(cleaned)


class _VideoTrack:
    """The boxes that describe a clip's video. Raises one of `_DAMAGED`."""

    def __init__(self, mp4: bytes) -> None:
        self._data = mp4
        movie = self._children(0, len(mp4))[b"moov"]
        for track in boxes(mp4, movie.content, movie.end):
            if track.kind == b"trak" and b"vmhd" in self._inside(track, b"mdia", b"minf"):
                break
        else:
            raise ValueError("no video track")
        self._header = self._inside(track)[b"tkhd"]
        self._tables = self._inside(track, b"mdia", b"minf", b"stbl")
        descriptions = self._tables[b"stsd"]
        (entry,) = islice(boxes(mp4, descriptions.content + 8, descriptions.end), 1)
        self._extensions = self._children(entry.content + _BOXES_IN_ENTRY, entry.end)
        self.codec = _CODECS.get(entry.kind, "")
        (self._width,) = struct.unpack_from(">H", mp4, entry.content + _WIDTH_IN_ENTRY)

    def is_turned(self) -> bool:
        """Return whether the container or the stream asks for a rotation or a flip."""
        if struct.unpack_from(">5i", self._data, self._header.end - _MATRIX_FROM_END) != _UPRIGHT:
            return True
        units = (self._data[unit] for unit in self.sei_units(samples=1))
        return _DISPLAY_ORIENTATION in nal_units.sei_messages(self.codec, units)

    def is_stretched(self) -> bool:
        """Scaling leaves many videos with pixels such as 4096:4095, which do not change the width."""
        if b"pasp" not in self._extensions:
            return False
        across, down = struct.unpack_from(">II", self._data, self._extensions[b"pasp"].content)
        return bool(across and down) and round(self._width * across / down) != self._width

    def sei_units(self, samples: int | None = None) -> Iterator[slice]:
        """Yield where the NAL units of supplemental information are: in the header, and in so many samples or all."""
        if not self.codec:
            return
        data, configuration = self._data, self._extensions[_CONFIGURATIONS[self.codec]]
        record = data[configuration.content : configuration.end]
        for unit in nal_units.header_units(self.codec, record):
            if nal_units.is_sei(self.codec, unit):
                start = data.index(unit, configuration.content)
                yield slice(start, start + len(unit))
        length_size = nal_units.length_size(self.codec, record) or 4
        for start, end in islice(self._samples(), samples):
            while (start := start + length_size) < end:
                length = int.from_bytes(data[start - length_size : start])
                if length and nal_units.is_sei(self.codec, data[start : start + 1]):
                    yield slice(start, min(start + length, end))
                start += length

    def _samples(self) -> Iterator[tuple[int, int]]:
        """Yield the start and the end of each sample. Samples lie in chunks, and a run of chunks has the same count."""
        data, sizes_at = self._data, self._tables[b"stsz"].content
        common_size, count = struct.unpack_from(">II", data, sizes_at + 4)
        sizes = iter([common_size] * count if common_size else struct.unpack_from(f">{count}I", data, sizes_at + 12))
        runs = {first_chunk: samples for first_chunk, samples, _ in self._rows(b"stsc", ">III")}
        chunks = self._rows(b"co64", ">Q") if b"co64" in self._tables else self._rows(b"stco", ">I")
        in_chunk = 0
        for number, (start,) in enumerate(chunks, 1):
            in_chunk = runs.get(number, in_chunk)
            for size in islice(sizes, in_chunk):
                yield start, start + size
                start += size

    def _rows(self, kind: bytes, form: str) -> Iterator[tuple[int, ...]]:
        table = self._tables[kind]
        return struct.iter_unpack(form, self._data[table.content + 8 : table.end])

    def _inside(self, box: Mp4Box, *path: bytes) -> dict[bytes, Mp4Box]:
        children = self._children(box.content, box.end)
        return self._inside(children[path[0]], *path[1:]) if path else children

    def _children(self, start: int, end: int) -> dict[bytes, Mp4Box]:
        return {box.kind: box for box in boxes(self._data, start, end)}


# ----------------------------------------------------------------------------------------------------------------------
# The mark at the end of each file that `clipmill clip` writes, which tells these clips from source videos.

MARK = struct.pack(">I", 16) + b"free" + b"clipmill"
"""An empty MP4 box, which players skip."""


def has_mark(path: str | Path) -> bool:
    try:
        with open(path, "rb") as file:
            file.seek(-len(MARK), os.SEEK_END)
            return file.read() == MARK
    except OSError:
        return False

"""Decode the frames that a cut encodes again, from the packets of its one pass over the video."""

from collections import deque
from collections.abc import Iterator
from dataclasses import replace

import av
import numpy as np
from av.video.codeccontext import VideoCodecContext
from av.video.frame import VideoFrame

from curation.clips.telecined import Pictures
from curation.video.crop import Cropper
from curation.video.decode import decode_ranges
from curation.video.info import VideoInfo
from curation.video.telecine import Weaver

Frames = Iterator[tuple[int, VideoFrame]]

_SKIPPING_CODECS = ("h264", "hevc")  # whose decoders may be told by the packet what to leave out


class EdgeDecoder:
    """Takes every packet, and decodes those on which a wanted frame depends. `wanted` has a bool for each frame.

    Attributes:
        ranges: of decoding order, that are still to be decoded.
        has_met_damage: in any packet or frame so far.
    """

    def __init__(
        self, info: VideoInfo, codec: VideoCodecContext, wanted: np.ndarray, pictures: Pictures | None
    ) -> None:
        self._info, self._codec, self._pictures, self._wanted = info, codec, pictures, wanted.copy()
        self._weaver = Weaver(pictures.first) if pictures is not None and pictures.first is not None else None
        if pictures is not None:
            self._wanted[:-1] |= self._wanted[1:] & pictures.split[1:]
        # Only from a true keyframe are the frames surely exact, and one pass can afford to start there.
        self.ranges = deque(decode_ranges(replace(info, recovery_points=()), np.flatnonzero(self._wanted)))
        self._numbers = {int(at): number for number, at in enumerate(info.pts)}
        self._cropped = Cropper(info.crop)
        self._is_in_range = self._has_begun = self.has_met_damage = False

    def number_of(self, item: av.Packet | VideoFrame) -> int | None:
        """Return its frame's number; None if an edit list hides it, or if it is the second with its time."""
        at = item.pts if item.pts is not None else item.dts
        return None if at is None else self._numbers.get(at)

    def take(self, packet: av.Packet) -> Frames:
        """Yield the frames that come out after this packet, wanted or not."""
        number = self.number_of(packet)
        if number is None:  # the frames that follow may need it
            if self._is_in_range or (not self._has_begun and self.ranges and self.ranges[0][0] == 0):
                yield from self._decode(packet)
            return
        rank, self._has_begun = int(self._info.decode_rank[number]), True
        while self.ranges and rank >= self.ranges[0][1]:  # the packet that ends the range was not in the file
            yield from self.drain()
            self.ranges.popleft()
        if self.ranges and self.ranges[0][0] <= rank:
            if self._info.codec in _SKIPPING_CODECS:  # of the other frames, only those that others refer to
                self._codec.skip_frame = "DEFAULT" if self._wanted[number] else "NONREF"
            yield from self._decode(packet)
            if rank == self.ranges[0][1] - 1:
                yield from self.drain()
                self.ranges.popleft()

    def drain(self) -> Frames:
        """End a range, and yield the frames that the decoder still holds."""
        if self._is_in_range:
            yield from self._decode(None)
            self._codec.flush_buffers()
            self._is_in_range = False

    def may_hold(self, rank: int) -> bool:
        """Whether a frame up to this place in decoding order may still come out."""
        return self._is_in_range and bool(self.ranges) and self.ranges[0][0] <= rank

    def _decode(self, packet: av.Packet | None) -> Frames:
        self._is_in_range = True
        try:
            frames = self._codec.decode(packet)
        except av.error.FFmpegError:
            self.has_met_damage = True
            return  # a damaged packet: the frames that are then missing fail their clips
        self.has_met_damage |= packet is not None and packet.is_corrupt
        for frame in frames:
            self.has_met_damage |= frame.is_corrupt
            if (number := self.number_of(frame)) is not None:
                yield number, self._woven(number, self._cropped(frame))

    def _woven(self, number: int, frame: VideoFrame) -> VideoFrame:
        if self._pictures is None or self._weaver is None:
            return frame
        picture = self._weaver.push(number, frame, split=bool(self._pictures.split[number]))
        return picture if self._pictures.given[number] else frame

"""What the packets of H.264, HEVC and MPEG-4 that are flagged as keyframes really are.

With intra refresh, an encoder spreads each keyframe over a run of frames, a strip in each, and flags the first of them:
a recovery point (ITU-T H.264, D.2.8). Decoding may start there, but gives nothing until the run has ended.

Where videos were joined without re-encoding, later parts bring their own parameter sets. A decoder that starts at a
keyframe which does not repeat them would use those of the file's header.
"""

from itertools import pairwise

import av
from av.video.codeccontext import VideoCodecContext

from curation.video._headers import Counter, Headers
from curation.video.not_flat import projection_of_messages
from curation.video.packed import _INTRA, _kind
from curation.video.stereo import layout_of_messages


class Keyframes:
    """Follows the packets of one stream in decoding order.

    Attributes:
        stereo: the first stereo 3D layout that a keyframe states.
        projection: likewise, of 360° video.
    """

    def __init__(self, context: VideoCodecContext) -> None:
        self.stereo: str | None = None
        self.projection: str | None = None
        self._codec = context.codec.canonical_name
        self._headers = Headers(self._codec, context.extradata)
        self._refreshing: list[tuple[int, Counter, int]] = []  # time, frame_num, reference frames that it takes
        self._refreshed: list[tuple[int, int]] = []  # times of the first and the last frame of each run

    @property
    def recovery_points(self) -> list[tuple[int, int]]:
        """The time of each, and of the first frame that is taken as whole when decoding starts there.

        That is the end of the second run. In a pan, x264 predicts from strips that it has not yet refreshed, so smears
        outlast the first, and the decoder does not report them.
        """
        return [(start, end) for (start, _), (_, end) in pairwise(self._refreshed)]

    def see(self, packet: av.Packet, time: int) -> bool:
        """Take note of the next packet; whether it is a keyframe that decodes alone."""
        if not packet.is_keyframe and not self._refreshing:
            return False
        if self._codec == "mpeg4":  # unpacking with ffmpeg leaves the flags of empty frames on B-frames
            return _kind(packet) == _INTRA
        if packet.has_sidedata("new_extradata"):
            self._headers = Headers(self._codec, bytes(packet.get_sidedata("new_extradata")))
        header = self._headers.read(bytes(packet))
        if header is None:
            return packet.is_keyframe
        self.stereo = self.stereo or layout_of_messages(header.messages)
        self.projection = self.projection or projection_of_messages(header.messages)
        if packet.is_keyframe and header.refresh == 0:
            self._refreshing = []
            return not self._headers.needs_earlier_sets
        if header.frame_num is not None:
            if packet.is_keyframe and header.refresh:
                self._refreshing.append((time, header.frame_num, header.refresh))
            while self._refreshing and header.frame_num.since(self._refreshing[0][1]) >= self._refreshing[0][2]:
                self._refreshed.append((self._refreshing.pop(0)[0], time))
        return False

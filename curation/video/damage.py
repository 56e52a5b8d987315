"""Which frames of a video are damaged, and which others a decoder smears because they are predicted from those."""

from collections.abc import Collection

import av
import numpy as np
from av.video.frame import VideoFrame

from curation.video.bitstream import nal_units
from curation.video.info import VideoInfo

_FRAME_FOR_EACH_PACKET = ("h264", "hevc", "av1", "mpeg2video")  # MPEG-4 and VP9 have packets that show nothing
_HOLES = {"hevc": bytes(4), "vp9": bytes(256)}
"""Zeros, as a disk or a download leaves them, in codecs whose decoders take them for an image. A slice of HEVC cannot
hold three in a row."""
_LATE = 1.5  # times the step before
_SEAM_PACKETS = 2  # from a keyframe: there FFmpeg also marks whole packets, where two HLS segments meet


class DamageWatch:
    """Follows a decoder, and adds the numbers of the damaged frames to `found`.

    Args:
        wanted: numbers of the frames that the pass is for. Others may be decoded from references that it has skipped.
    """

    def __init__(self, info: VideoInfo, wanted: np.ndarray, extradata: bytes | None, found: set[int]) -> None:
        self._info, self._extradata, self._found = info, extradata, found
        self._is_wanted = np.zeros(info.frames, bool)
        self._is_wanted[wanted] = True
        self._is_anchor = np.zeros(info.frames, bool)
        self._is_anchor[info.anchors] = True
        keys = np.flatnonzero(info.keyframe).tolist()
        self._key_ranks = info.decode_rank[keys]
        self._first_whole = dict(info.recovery_points) | dict(zip(keys, keys, strict=True))
        breaks = (*info.clock_restarts, *info.dropouts)
        self._restarts = {each + int(info.decode_rank[each:].argmin()) for each in breaks}  # the first to be decoded
        self._whole_from = info.frames  # earlier frames lack references, which is no damage
        self._awaited: set[int] = set()

    def hidden_packet_sent(self) -> None:
        """An edit list hides the keyframe from which the first frames are decoded."""
        if self._info.container.startswith("mov") and not self._info.recovery_points:
            self._whole_from = 0

    def sent(self, number: int, packet: av.Packet, *, is_skipped: bool, is_refused: bool) -> None:
        """Note a frame's packet. `is_skipped`: the decoder may leave it out. `is_refused`: it has raised an error."""
        if number in self._restarts:
            self._whole_from = self._info.frames
        self._whole_from = min(self._whole_from, self._first_whole.get(number, self._whole_from))
        if number < self._whole_from:
            return
        if is_refused or self._has_hole(number, packet):
            self._note(number)
        elif not is_skipped and self._info.codec in _FRAME_FOR_EACH_PACKET:
            self._awaited.add(number)

    def decoded(self, number: int, frame: VideoFrame) -> None:
        """Note a frame that the decoder gave."""
        self._awaited.discard(number)
        if frame.is_corrupt and (self._is_wanted[number] or number >= self._whole_from):
            self._note(number)

    def flushed(self) -> None:
        """Note that the decoder has given all frames that it could, and starts anew."""
        for number in self._awaited:
            self._note(number)
        self._awaited, self._whole_from = set(), self._info.frames

    def _note(self, number: int) -> None:
        if self._is_wanted[number] or self._is_anchor[number]:
            self._found.add(number)

    def _has_hole(self, number: int, packet: av.Packet) -> bool:
        hole = _HOLES.get(self._info.codec)
        if hole is None:
            return False
        if packet.is_corrupt and (np.abs(self._key_ranks - self._info.decode_rank[number]) > _SEAM_PACKETS).all():
            return True
        data = bytes(packet)
        if hole not in data:
            return False
        if self._info.codec == "hevc":
            units = nal_units.split(data, nal_units.length_size("hevc", self._extradata))
            slices = (each for each in units if each and nal_units.nal_type("hevc", each) < nal_units.HEVC_VPS)
            return any(hole in each.rstrip(b"\0") for each in slices)
        # Zeros at the end are padding, unless they have also erased the next packet.
        steps = np.diff(self._info.pts[max(0, number - 1) : number + 2])
        return hole in data.rstrip(b"\0") or (len(steps) == 2 and steps[1] > _LATE * steps[0])


def smeared_ranges(info: VideoInfo, damaged: Collection[int]) -> list[range]:
    """Return the frames that these damaged ones spoil, in order. A range lasts until the image is whole again."""
    if not damaged:
        return []
    by_rank = np.argsort(info.decode_rank)
    first_shown = np.minimum.accumulate(by_rank[::-1])[::-1]  # of the frames that are decoded from each rank on
    keys = [(key, key) for key in np.flatnonzero(info.keyframe).tolist()]
    entries, whole = np.array(sorted([*keys, *info.recovery_points, (info.frames, info.frames)])).T
    ranges: list[range] = []
    for number in sorted(damaged):
        # Damage often begins in the packet before the one in which it is noticed.
        first = int(first_shown[max(0, info.decode_rank[number] - 1)])
        stop = int(whole[np.searchsorted(entries, number, side="right")])
        while ranges and first <= ranges[-1].stop:
            earlier = ranges.pop()
            first, stop = min(first, earlier.start), max(stop, earlier.stop)
        ranges.append(range(first, stop))
    return ranges

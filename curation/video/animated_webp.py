"""Animated WebP, which libav cannot read, as a video that it can."""

import io
import os
from fractions import Fraction
from functools import lru_cache

import av
from PIL import ImageSequence

from curation.errors import CannotDecode
from curation.images import open_image
from curation.plural import plural

_MOST_PIXELS = 10**9  # of all frames, which are held in memory: 480 frames of 1080p
_TICK_S = Fraction(1, 1000)
_IGNORED_MS, _USUAL_MS = 10, 100  # browsers show a frame that states no more than the first for the second


def as_video(path: str) -> io.BytesIO:
    """Return the animation's frames, without loss, as PNGs in a NUT container. Raises CannotDecode, OSError."""
    there = os.stat(path)
    return io.BytesIO(_converted(path, there.st_size, there.st_mtime_ns))


@lru_cache(maxsize=1)  # a video is opened once for each pass
def _converted(path: str, *version: int) -> bytes:
    video = io.BytesIO()
    with open_image(path, ["WEBP"], may_be_thin=True) as image, av.open(video, "w", format="nut") as out:
        frames = getattr(image, "n_frames", 1)
        if frames * image.width * image.height > _MOST_PIXELS:
            size = f"{plural(frames, 'frame')} of {image.width}x{image.height}"
            raise CannotDecode("too_large", f"{path}: an animated WebP of {size}; save it as MP4 or WebM")
        stream = out.add_mux_stream("png", width=image.width, height=image.height, time_base=_TICK_S)
        at_ms = 0
        for frame in ImageSequence.Iterator(image):
            frame.save(png := io.BytesIO(), "PNG", compress_level=1)
            shown_ms = frame.info["duration"] if frame.info["duration"] > _IGNORED_MS else _USUAL_MS
            packet = av.Packet(png.getvalue())
            packet.pts = packet.dts = at_ms
            packet.stream, packet.time_base, packet.duration, packet.is_keyframe = stream, _TICK_S, shown_ms, True
            out.mux(packet)
            at_ms += shown_ms
    return video.getvalue()

"""A stored clip, cropped and without its repeated frames: re-encoded unless `_header_crop` does.

SDR frames stay in YUV with their bit depth and colour tags, HDR is tone-mapped, and audio packets are copied. The
result is upright with square pixels, so that every reader sees the same rectangle.
"""

import io
import math
import tempfile
from collections.abc import Iterator
from fractions import Fraction
from itertools import pairwise
from pathlib import Path
from typing import Any

import av
import numpy as np
from av.video.frame import PictureType, VideoFrame

from curation.clips._header_crop import cropped_in_header
from curation.clips.encode import X264_OPTIONS, X264_PARAMS, _pixel_formats
from curation.clips.mux import index_first
from curation.errors import CannotDecode
from curation.video.color import BT601, Color, is_yuv, to_sdr
from curation.video.decode import decode
from curation.video.filter import Filter
from curation.video.frames import FilmFrames
from curation.video.probe import VideoInfo, open_video, probe

# One thread and mbtree=0 make the bytes reproducible (see encode.py); g: loaders seek into clips.
# With subme=1, ultrafast gives about the bytes and the PSNR of veryfast in 40 % of the time.
_OPTIONS = X264_OPTIONS | {"bf": "0", "g": "60", "threads": "1", "x264-params": f"{X264_PARAMS}:subme=1"}
_TURNS = {0: [], 90: [("transpose", "clock")], 180: [("hflip", ""), ("vflip", "")], 270: [("transpose", "cclock")]}
# Chosen on 14 web videos, by the method of tests/benchmarks/repair.py.
_TRIMMED = 0.75  # cost of a frame dropped at an end, against one inside
_CADENCE = 0.7  # weight of the other cycles in a frame's novelty
_DRIFT = 0.1  # cost of each output frame, beyond the first, that a frame is from its even place

Box = tuple[int, int, int, int]
"""Left, top, width and height in pixels of the upright frame; all even."""


def repaired(
    data: bytes,
    box: Box,
    frames: int,
    rate_fps: float,
    *,
    intermediate: bool = False,
    size: tuple[int, int] | None = None,
) -> bytes:
    """The `box` of a clip as an H.264 mp4. Where the clip has more than `frames`, its repeated frames are dropped and
    the rest play evenly at `rate_fps`; else every frame keeps its time.

    `intermediate`: it will be encoded again, so make it quickly and almost lossless, however large.
    `size`: scale the box to this (width, height), in 8-bit 4:2:0, which every reader takes.

    Raises:
        CannotDecode: the clip cannot be decoded or encoded.
    """
    options = _OPTIONS | ({"crf": "6"} if intermediate else {})
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
        path = Path(folder) / "clip.mp4"
        path.write_bytes(data)
        try:
            info = probe(path)
            only_cropped = box[:2] == (0, 0) and frames == info.frames and size is None
            lossless = cropped_in_header(data, info, box[2:], path.with_stem("cropped")) if only_cropped else None
            return lossless or _encoded(info, box, frames, Fraction(rate_fps).limit_denominator(1001), options, size)
        except av.FFmpegError as error:
            raise CannotDecode("undecodable", f"the clip cannot be cropped: {error}") from None


def _encoded(
    info: VideoInfo, box: Box, frames: int, rate: Fraction, options: dict[str, str], size: tuple[int, int] | None
) -> bytes:
    numbers = _without_repeats(info, frames)
    if len(numbers) < info.frames:
        unit, times = 1 / rate, list(range(frames + 1))
    else:
        unit, times = info.time_base, (np.append(info.pts, info.end_pts) - info.pts[0]).tolist()
    source, buffer = open_video(info.path)[0], io.BytesIO()
    with source, av.open(buffer, "w", format="mp4", options={"fflags": "+bitexact"}) as out:
        video: Any = out.add_stream("libx264", rate=rate, options=options)
        audio = out.add_stream_from_template(source.streams.audio[0], opaque=True) if info.audio else None
        context, packets = video.codec_context, []
        for frame, pts in zip(_cropped(info, numbers, box, size), times, strict=False):
            if not context.is_open:
                context.width, context.height, context.time_base = frame.width, frame.height, unit
                context.pix_fmt = frame.format.name if frame.format.name in _pixel_formats("libx264") else "yuv420p"
                Color.of(frame).over(Color(BT601)).tag(context)  # untagged SD may be as high as HD once it is upright
            frame.pts, frame.time_base, frame.pict_type = pts, unit, PictureType.NONE
            packets += video.encode(frame)
        packets += video.encode()
        if len(packets) != frames:
            raise CannotDecode("undecodable", f"only {len(packets)} of the clip's {frames} frames can be decoded")
        for packet, (start, end) in zip(packets, pairwise(times), strict=True):
            packet.duration = end - start
        if audio is not None:
            for packet in (each for each in source.demux(source.streams.audio[0]) if each.size):
                packet.stream = audio
                packets.append(packet)
        out.mux(sorted(packets, key=lambda packet: (packet.dts or 0) * packet.time_base))
    return index_first(buffer.getvalue())


def _cropped(info: VideoInfo, numbers: np.ndarray, box: Box, size: tuple[int, int] | None) -> Iterator[VideoFrame]:
    left, top, width, height = box
    steps = [("vflip", "")] * info.flipped + _TURNS[info.rotation] + [("crop", f"{width}:{height}:{left}:{top}")]
    filters: list[Filter] = []
    wanted = set(numbers.tolist())
    for number, decoded in decode(info, numbers):
        if number in wanted:
            frame = decoded.reformat(round(info.width * info.sample_aspect_ratio), info.height, interpolation="BICUBIC")
            for k, step in enumerate(steps):
                if k == len(filters):
                    filters.append(Filter(frame, *step))
                (frame,) = filters[k].push(frame)
            if Color.of(frame).tone_mapping != "none" or not is_yuv(frame.format.name):
                yield to_sdr(frame, *(size or box[2:]))
            else:
                yield frame if size is None else frame.reformat(*size, "yuv420p", interpolation="BICUBIC", threads=1)


def _without_repeats(info: VideoInfo, count: int) -> np.ndarray:
    """Numbers of the `count` frames that remain when the repeated ones are dropped."""
    if count >= info.frames:
        return np.arange(info.frames)
    change = np.zeros(info.frames)
    for (_, before), (number, image) in pairwise(FilmFrames(info).stream()):
        change[number] = np.square(image.astype(np.float32) - before).mean()
    return _most_changed(change, count)


def _novelty(level: np.ndarray, reach: int) -> np.ndarray:
    """Per frame, from 0 for a repeat to 1: its change against the largest on either side.

    Where little moves, coding noise hides the repeats. They come in a cadence, so each frame is averaged with those at
    the same place of the cycles around it.
    """
    windows = np.lib.stride_tricks.sliding_window_view
    largest = windows(np.pad(level, reach, "reflect"), reach + 1).max(1)
    own = ((level + 0.04) / (np.minimum(largest[: len(level)], largest[reach:]) + 0.1))[1:]  # still: 0.4
    cycles = range(2, min(26, len(own) // 2))
    cycle = min(cycles, key=lambda lag: np.square(own[lag:] - own[:-lag]).mean() * (1 + lag / 25), default=len(own))
    around = windows(np.pad(own, 4 * cycle, constant_values=np.nan), 8 * cycle + 1)[:, ::cycle]
    mixed = (1 - _CADENCE) * own + _CADENCE * np.nanmean(around, axis=1)
    return np.append(0, np.minimum(mixed, 2 * own))  # a clear repeat needs no cadence


def _most_changed(change: np.ndarray, count: int) -> np.ndarray:
    """The `count` frames that differ most from their predecessors, each within two output frames of its even place.

    Without that constraint a still moment would lose all its frames, and the motion around it would keep its repeats.
    A dynamic program over the novelty of the dropped frames. Those at the ends cost less, so that a surplus frame is
    trimmed there and causes no jump.
    """
    total = len(change)
    reach = math.ceil(2 * total / count)
    passed = np.cumsum(_novelty(np.sqrt(change), reach))
    centres = np.arange(count) * total // count
    options = [np.arange(max(0, at - reach), min(total, at + reach + 1)) for at in centres.tolist()]
    best, came_from = _TRIMMED * passed[options[0]], []
    for before, now in pairwise(options):
        skipped = passed[now - 1, None] - passed[before]
        sums = np.where(before < now[:, None], best + skipped, np.inf)
        came_from.append(sums.argmin(1))
        best = sums.min(1) + _DRIFT * np.maximum(0, np.abs(now * count / total - len(came_from)) - 1)
    path = [int((best - _TRIMMED * passed[options[-1]]).argmin())]
    for step in reversed(came_from):
        path.append(int(step[path[-1]]))
    return np.array([frames[k] for frames, k in zip(options, reversed(path), strict=True)])

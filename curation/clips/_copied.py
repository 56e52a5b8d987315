"""Trims and crops a stored clip without encoding it again.

A trim is a smart cut, which encodes only the frames before the first keyframe and after the last whole run of packets.
A crop changes the offsets in the headers of H.264 or HEVC, which decoders know because 1080p is coded as 1088 rows.
That is a choice: the pixels stay in the file, and GPU decoders may ignore the offsets.
"""

import io
from collections.abc import Iterator
from dataclasses import replace
from itertools import zip_longest

import av
import numpy as np

from curation.clips.clip import ClipSpan, EncodedClip, Stretch
from curation.clips.cut import _layouts, cut_clips
from curation.clips.delivery import HEADER_CODECS, Box, Delivery
from curation.clips.mux import _filtered
from curation.video.color import Color
from curation.video.info import VideoInfo
from curation.video.planes import stored_planes

_MACROBLOCK_PX = 16
# In other formats, FFmpeg fails with "Internal bug" on some offsets, and which ones depends on its build.
_WITH_LEFT_OFFSET = ("yuv420p", "yuvj420p")


def copied(data: bytes, info: VideoInfo, delivery: Delivery) -> bytes | None:
    """Return the mp4 of a delivery that `may_be_copied`, or None if this clip must be encoded after all."""
    if (info.color or Color()).tone_mapping != "none" or info.frames < delivery.stored.frames:
        return None
    # Scaling leaves many videos with pixels such as 4096:4095, which change the width by less than a pixel.
    is_upright = not (info.rotation or info.flipped) and info.display_size == (info.width, info.height)
    if delivery.is_cropped and not (is_upright and info.codec in HEADER_CODECS):
        return None
    if delivery.box.left and info.pixel_format not in _WITH_LEFT_OFFSET:
        return None
    if delivery.span:
        clip = _cut(info, delivery.span)
        if clip is None or (not delivery.is_cropped and (clip.width, clip.height) != delivery.size):
            return None
        data = clip.data
    return _cropped(data, info, delivery.box) if delivery.is_cropped else data


def _cut(info: VideoInfo, frames: Stretch) -> EncodedClip | None:
    """Return these frames as a clip, unless none of them can be copied."""
    start, end = frames.start, frames.start + frames.frames
    if end > info.frames:
        return None
    # The edges of a stored clip have headers of their own, which may spell out what the source's leave unsaid.
    shapes = {(run.width, run.height, run.pixel_format, run.sample_aspect_ratio or 1) for _, run in info.format_runs}
    if len(shapes) == 1:
        info = replace(info, format_runs=())
    edges = np.append(info.pts, info.end_pts)
    span = ClipSpan(int(edges[start]), int(edges[end]), start, end, shot=0)
    if not _layouts(info, [span], "smart")[0].copied:
        return None
    (clip,) = cut_clips(info, [span])
    return clip if isinstance(clip, EncodedClip) and clip.copied_s and clip.frames == frames.frames else None


def _cropped(data: bytes, info: VideoInfo, box: Box) -> bytes | None:
    """Return the clip with this box in its headers, if it then decodes to exactly those pixels."""
    options = f"crop_left={box.left}:crop_top={box.top}"
    if info.codec == "hevc":  # the headers of one clip can pad its frames differently, so the filter works that out
        options += f":width={box.width}:height={box.height}"
    else:
        coded_width, coded_height = (side + -side % _MACROBLOCK_PX for side in (info.width, info.height))
        options += f":crop_right={coded_width - box.left - box.width}:crop_bottom={coded_height - box.top - box.height}"
    try:
        made = _filtered(data, info.time_base, f"{info.codec}_metadata={options}", box.size)
        # A clip may have several headers, each from a keyframe on, and any of them may have offsets already.
        for whole, part in zip_longest(_keyframe_lumas(data), _keyframe_lumas(made)):
            if whole is None or not np.array_equal(box.cut(whole, (info.width, info.height)), part):
                return None
    except (av.FFmpegError, ValueError):  # the filter is stricter than a decoder
        return None
    return made


def _keyframe_lumas(data: bytes) -> Iterator[np.ndarray]:
    """Decode each keyframe alone. Raises ValueError for one that gives no frame in YUV."""
    with av.open(io.BytesIO(data), "r") as clip:
        stream = clip.streams.video[0]
        decoder = stream.codec_context
        decoder.thread_count = 1
        for packet in clip.demux(stream):
            if packet.is_keyframe:
                (frame,) = *decoder.decode(packet), *decoder.decode(None)
                decoder.flush_buffers()
                if (planes := stored_planes(frame)) is None:
                    raise ValueError(f"no planes of {frame.format.name}")
                yield planes[0][0]

"""Crop an H.264 clip at the right and the bottom without re-encoding: only the size in its headers changes.

Decoders must apply this crop, as 1080p is coded as 1088 rows. Offsets at the left and the top exist too, but
FFmpeg's libraries round the left one, and several hardware decoders ignore both.

It is an option, not the default: the pixels stay in the file, and clips get one coded size with different display
sizes, which some GPU decoders mix up.
"""

from pathlib import Path

import av

from curation.clips.delivery import Box
from curation.clips.mux import _filtered
from curation.scratch import writing_scratch
from curation.video.color import Color
from curation.video.probe import VideoInfo, probe

_MACROBLOCK_PX = 16


def cropped_in_header(clip: bytes, info: VideoInfo, box: Box) -> bytes | None:
    """The box of a clip as an mp4; None if that takes re-encoding. Writes a file beside `info.path`."""
    size, scratch = box.size, Path(info.path).with_stem("cropped")
    upright = not (info.rotation or info.flipped) and info.sample_aspect_ratio == 1
    if (box.left, box.top) != (0, 0):
        return None
    if not (upright and info.codec == "h264" and (info.color or Color()).tone_mapping == "none"):
        return None
    coded = (side + -side % _MACROBLOCK_PX for side in (info.width, info.height))
    right, bottom = (side - kept for side, kept in zip(coded, size, strict=True))
    crop = f"h264_metadata=crop_right={right}:crop_bottom={bottom}"
    try:
        with writing_scratch(scratch):
            scratch.write_bytes(data := _filtered(clip, info.time_base, crop, size))
    except av.FFmpegError:  # the filter is stricter than a decoder
        return None
    # A clip may have several headers, and any of them may code more than the usual margin.
    made = probe(scratch, stored=True)
    same = (made.frames, made.color) == (info.frames, info.color)
    return data if same and (made.width, made.height) == size and not made.format_runs else None

"""Video that a player must transform before it is a flat SDR image, in ways that Clipmill does not: 360° and other
projections, and Dolby Vision without a compatible base layer."""

import struct
from collections.abc import Mapping
from typing import Any

import numpy as np
from av.video.frame import VideoFrame

from curation.errors import CannotDecode
from curation.video.bitstream.nal_units import Bits

_FLAT = ("rectilinear",)
_SEI_PROJECTIONS = {150: "equirectangular", 151: "cubemap", 152: "fisheye"}  # payload types in H.264 and HEVC
_CANCELLED = 0x80  # of such a payload's first byte
_V360_INPUTS = {"equirectangular": "e", "half equirectangular": "hequirect", "cubemap": "c3x2", "fisheye": "fisheye"}

_IPT_PROFILES = (5, 10, 20)  # HEVC, AV1 and stereo HEVC; the last two also exist with a compatible base layer
_IPT_TAGS = ("dvh1", "dvhe", "dav1")  # sample entries that ordinary decoders are not meant to take
_RPU_HEADER = struct.Struct("4xB5xB")  # vdr_rpu_profile and bl_video_full_range_flag in libav's AVDOVIRpuDataHeader


def projection_of_messages(messages: Mapping[int, bytes]) -> str | None:
    """The projection that a frame's SEI payloads state."""
    stated = (kind for kind in _SEI_PROJECTIONS if messages.get(kind) and not messages[kind][0] & _CANCELLED)
    return next((_SEI_PROJECTIONS[kind] for kind in stated), None)


def projection_of_tags(metadata: Mapping[str, str]) -> str | None:
    """Google's first format is a piece of XML, which libav reads in MP4 but not in Matroska."""
    xml = "".join(value for key, value in metadata.items() if key.lower().replace("_", "-") == "spherical-video")
    return "equirectangular" if "Spherical>true" in "".join(xml.split()) else None


def refuse_projection(path: str, projection: str | None) -> None:
    """Raises CannotDecode unless the video is flat. No tag says where to look, so no view is picked."""
    if projection is None or projection in _FLAT:
        return
    message = f"{path}: tagged as 360° or 180° video ({projection}), so its frames are warped; render a flat view first"
    if projection in _V360_INPUTS:
        view = f"v360={_V360_INPUTS[projection]}:flat:h_fov=90:v_fov=59:w=1280:h=720,setsar=1"
        message += f", for instance: ffmpeg -i FILE -vf {view} NEW.mp4"
    raise CannotDecode("spherical", message)


def refuse_dolby_vision(path: str, record: tuple[int, int] | None, codec_tag: str, first: VideoFrame | None) -> None:
    """Raises CannotDecode if the colors are IPT, which look green and purple when they are read as YCbCr.

    `record`: as `Stated.dolby_vision`. A remux may have lost it; then the tag and the first frame's metadata decide.
    """
    if record is not None:
        profile, compatible_with = record
        is_ipt = profile == 5 or (profile in _IPT_PROFILES and not compatible_with)
    else:
        profile, is_ipt = 5, codec_tag in _IPT_TAGS or _has_ipt_metadata(first)
    if is_ipt:
        raise CannotDecode(
            "unsupported_color",
            f"{path}: Dolby Vision profile {profile} codes its colors as IPT, without an HDR10, HLG or SDR base layer; "
            "convert it first, for instance with FFmpeg's filter libplacebo",
        )


def _has_ipt_metadata(frame: VideoFrame | None) -> bool:
    data: Any = None if frame is None else frame.side_data.get("DOVI_METADATA")
    if data is None:
        return False
    (header_offset,) = struct.unpack_from("N", data)
    rpu_profile, is_full_range = _RPU_HEADER.unpack_from(data, header_offset)
    return rpu_profile == 0 and bool(is_full_range)


# ----------------------------------------------------------------------------------------------------------------------
# Stereo 3D by its tags: frames that hold the views of both eyes, which would be scored and exported as one image.

_FRAME_PACKING = 45  # SEI payload type, in H.264 and HEVC
_SEI_LAYOUTS = {0: "checkerboard", 1: "columns", 2: "rows", 3: "side by side", 4: "top and bottom", 5: "frame sequence"}
_SEI_LAYOUTS |= {7: "tiles"}  # 6 is 2D (ITU-T H.264, table D-8)
_FRAME_LAYOUTS = {1: "side by side", 2: "top and bottom", 3: "frame sequence", 4: "checkerboard", 5: "side by side"}
_FRAME_LAYOUTS |= {6: "rows", 7: "columns"}  # libav's AVStereo3DType; 0 is 2D, and 8 states no packing
_ONE_EYE = {
    "side by side": "sbs2l:ml",
    "top and bottom": "ab2l:ml",
    "frame sequence": "al:ml",
    "rows": "irl:ml",
    "columns": "icl:ml",
}
"""Arguments of ffmpeg's filter stereo3d."""


def layout_of_messages(messages: Mapping[int, bytes]) -> str | None:
    """The layout that a frame's SEI payloads state."""
    try:
        bits = Bits(messages[_FRAME_PACKING])
        bits.ue()  # frame_packing_arrangement_id
        cancelled = bits.u(1)
        return None if cancelled else _SEI_LAYOUTS.get(bits.u(7))
    except KeyError, ValueError:
        return None


def layout_of_tags(first: VideoFrame | None, metadata: Mapping[str, str]) -> str | None:
    """The layout that libav found for a stream's first frame, or else the one that its metadata names (anaglyph)."""
    data: Any = None if first is None else first.side_data.get("STEREO3D")
    if data is not None and (layout := _FRAME_LAYOUTS.get(int(np.frombuffer(bytes(data), np.int32, 1)[0]))):
        return layout
    mode = next((value for key, value in metadata.items() if key.lower() == "stereo_mode"), "mono")
    return None if mode in ("mono", "0") else mode


def refuse_stereo(path: str, layout: str | None) -> None:
    """Raises CannotDecode if there is a layout. No tag says whether an eye is squeezed, so none is picked."""
    if layout is None:
        return
    message = f"{path}: tagged as stereo 3D ({layout}), so its frames hold both eyes; convert it to one eye first"
    if layout in _ONE_EYE:
        untagged = "sidedata=delete:STEREO3D -map_metadata -1"
        message += f", for instance: ffmpeg -i FILE -vf stereo3d={_ONE_EYE[layout]},{untagged} NEW.mp4"
    raise CannotDecode("stereo_3d", message)

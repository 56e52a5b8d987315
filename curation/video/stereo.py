"""Stereo 3D by its tags: frames that hold the views of both eyes, which would be scored and exported as one image."""

from collections.abc import Mapping
from typing import Any

import numpy as np
from av.video.frame import VideoFrame

from curation.errors import CannotDecode
from curation.video.bitstream import Bits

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
    except (KeyError, ValueError):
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

"""Write color tags into the bitstream of a copied clip, without re-encoding it.

The decoders of HEVC, VP9 and AV1 ignore the container's tags. Without this, readers take BT.601 for untagged HD.
"""

from curation.clips.mux import _filtered
from curation.video.color import BT709
from curation.video.info import VideoInfo

_FILTERS = {
    "hevc": "hevc_metadata=matrix_coefficients={0}:colour_primaries={2}:transfer_characteristics={3}",
    "av1": "av1_metadata=matrix_coefficients={0}:color_primaries={2}:transfer_characteristics={3}",
    "vp9": "vp9_metadata=color_space={matrix}",
}
_VP9_MATRICES = {BT709: "bt709", 9: "bt2020"}


def retagged(data: bytes, info: VideoInfo) -> bytes:
    """A clip with packets of `info`, stating the matrix that players use where its bitstream states another or none."""
    color = info.color
    if color is None or info.codec not in _FILTERS or str(color.colorspace) == info.color_space:
        return data
    if color.colorspace not in _VP9_MATRICES:
        return data
    description = _FILTERS[info.codec].format(*color, matrix=_VP9_MATRICES[color.colorspace])
    return _filtered(data, info.time_base, description)

"""The quantizer (QP) for frames of a source that was compressed for the web.

A fine QP would spend several times such a source's bytes on its coding noise. So the source's bit rate sets the
coarsest QP, and a finer one is taken where detail or grain would fall below a PSNR. The constants were chosen on the
tuning part of tests/benchmarks/lists/speed_videos.json.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from curation.video.info import VideoInfo

_EFFICIENCY = {"hevc": 2, "vp9": 2, "av1": 2}  # how many bits of H.264 one of theirs is worth, at most
_COARSEST_QP = {0.08: 23, 0.15: 22}  # below so many bits per pixel; cameras record more: 1080p30 at 17 Mbit/s has 0.27
_CAMERA_BITS_A_SECOND = 15e6  # of H.264; larger and faster frames need fewer bits a pixel: 4K60 at 60 Mbit/s has 0.12
_SMALLEST_PX = 640 * 360  # smaller frames take few bytes, and a trainer does not scale their errors away
_BLOCK_PX = 8
_EVERY = 3  # of the blocks' rows and columns
_ROUNDS_UP = 1 / 6  # of a step: x264's dead zone in predicted frames


class Quantizers(NamedTuple):
    """The QPs that an encoder may choose from, and the luma PSNR that it should keep."""

    finest: int
    coarsest: int
    psnr_db: float

    def choose(self, luma: np.ndarray) -> int:
        """Return the coarsest QP that keeps the PSNR of frames like this 8-bit one.

        The error of quantizing its DCT predicted x264's PSNR over two seconds within 1 dB.
        """
        coefficients = np.abs(_sampled_dct(luma))
        allowed_error = 255**2 / 10 ** (self.psnr_db / 10)
        for qp in range(self.coarsest, self.finest, -1):
            step = 2 ** ((qp - 4) / 6)
            errors = coefficients - step * np.floor(coefficients / step + _ROUNDS_UP)
            if errors.size and np.square(errors).mean() <= allowed_error:
                return qp
        return self.finest


def bits_per_pixel(info: VideoInfo) -> float | None:
    """Return the mean of a whole video, in bits of H.264; None if its format changes."""
    if info.format_runs:
        return None
    bits = 8 * float(info.packet_size.mean()) * _EFFICIENCY.get(info.codec, 1)
    return round(bits / (info.width * info.height), 4)


def coarsest_qp(source_bits_per_pixel: float | None, width: int, height: int, rate_fps: float = 0.0) -> int | None:
    """Return the limit for a source; None for one that gets the fixed high quality, such as a camera's original."""
    if source_bits_per_pixel is None or width * height < _SMALLEST_PX:
        return None
    if source_bits_per_pixel * width * height * rate_fps >= _CAMERA_BITS_A_SECOND:
        return None
    for bits, qp in _COARSEST_QP.items():
        if source_bits_per_pixel < bits:
            return qp
    return None


def coarsest_qp_of(info: VideoInfo) -> int | None:
    """Return `coarsest_qp` of a source video."""
    return coarsest_qp(bits_per_pixel(info), *info.display_size, float(info.nominal_rate))


def _sampled_dct(luma: np.ndarray) -> np.ndarray:
    """Return the DCT of some blocks. They lie across the source's own, whose coefficients are quantized already."""
    windows = np.lib.stride_tricks.sliding_window_view(luma, (_BLOCK_PX, _BLOCK_PX))
    some = slice(_BLOCK_PX // 2, None, _EVERY * _BLOCK_PX)
    blocks = windows[some, some].reshape(-1, _BLOCK_PX, _BLOCK_PX).astype(np.float64)
    is_flat = np.ptp(blocks, axis=(1, 2)) == 0  # bars would hide the errors of the image between them
    places = np.arange(_BLOCK_PX)
    basis = np.cos(np.outer(places, places + 0.5) * np.pi / _BLOCK_PX)
    basis /= np.linalg.norm(basis, axis=1, keepdims=True)
    return np.asarray(basis @ blocks[~is_flat] @ basis.T)

"""Mixes of any channel layout to stereo and to mono. Samples are float, (channels, N).

FFmpeg's resampler refuses layouts without front channels, such as a recorder's 16 inputs or ambisonics.
"""

import av
import numpy as np
from numpy.typing import NDArray

_Samples = NDArray[np.float32]

_HALF_POWER = 0.5**0.5  # of the center and the surround channels (ITU-R BS.775)
_FRONT = ("FL", "FR", "FLC", "FRC", "DL", "DR")
_UNNAMED = ("NONE", "UNK", "USR")
_USUAL_LAYOUTS = {6: "5.1", 8: "7.1"}  # of so many unnamed channels: Matroska names none
_LOUDEST_MIX = 10 ** (-2 / 20)  # leaves room for an encoder's overshoot, below what the score `clipping` counts
_POLARITY_WINDOW_S = 0.25
_OPPOSED = -0.3  # correlation of two channels; that of independent sounds stays nearer to 0


def to_stereo(samples: _Samples, layout: av.AudioLayout) -> _Samples:
    """The mix may exceed full scale: see `within_full_scale`. One channel becomes two at half the power each."""
    if len(samples) == 2:
        return samples
    if len(samples) == 1:
        return np.repeat(samples * np.float32(_HALF_POWER), 2, axis=0)
    names = [each.name for each in layout.channels]
    if len(names) in _USUAL_LAYOUTS and all(name.startswith(_UNNAMED) for name in names):
        names = [each.name for each in av.AudioLayout(_USUAL_LAYOUTS[len(names)]).channels]
    gains = np.array([_gains(name, place) for place, name in enumerate(names)], np.float32)
    return np.asarray(np.einsum("cs,cn->sn", gains, samples), np.float32)  # BLAS would start threads


def _gains(channel: str, place: int) -> tuple[float, float]:
    """How much of a channel goes to the left and to the right. `channel` is FFmpeg's name for it."""
    if channel.startswith(_UNNAMED):
        return (0.0, 1.0) if place % 2 else (1.0, 0.0)
    if channel.startswith("LFE") or (channel.startswith("AMBI") and channel != "AMBI0"):  # the first hears all around
        return 0.0, 0.0
    gain = 1.0 if channel in _FRONT else _HALF_POWER
    if channel.endswith(("L", "LC")):
        return gain, 0.0
    if channel.endswith(("R", "RC")):
        return 0.0, gain
    return gain, gain


def within_full_scale(mix: _Samples) -> _Samples:
    """A downmix, turned down as a whole if it would clip. A fixed attenuation would cost every 5.1 clip 8 dB."""
    peak = float(np.abs(mix).max(initial=0))
    return mix * np.float32(_LOUDEST_MIX / peak) if peak > _LOUDEST_MIX else mix


def to_mono(samples: _Samples, layout: av.AudioLayout, rate: int) -> _Samples:
    """The mean of left and right. While they have opposite polarity and would cancel, the right is inverted first."""
    if len(samples) == 1:
        return samples
    left, right = samples if len(samples) == 2 else within_full_scale(to_stereo(samples, layout))
    starts = np.arange(0, len(left), round(_POLARITY_WINDOW_S * rate))
    together, of_left, of_right = (np.add.reduceat(each, starts) for each in (left * right, left**2, right**2))
    is_opposed = together < _OPPOSED * np.sqrt(of_left) * np.sqrt(of_right)
    if is_opposed.any():
        middles = starts + _POLARITY_WINDOW_S * rate / 2
        right = right * np.interp(np.arange(len(right)), middles, np.where(is_opposed, -1, 1))  # a jump would click
    return np.asarray((left + right)[None] / 2, np.float32)

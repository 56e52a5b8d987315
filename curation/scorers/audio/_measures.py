"""Measures of float samples, (channels, N)."""

import av
import numpy as np
from av.filter import Graph
from numpy.typing import NDArray

_WINDOW_S = 0.1
_SILENT_DBFS = -60.0  # the default of FFmpeg's silencedetect
_FULL_SCALE = 10 ** (-1 / 20)  # FFmpeg's AAC encoder lowers a clipped wave by 5 %, and leaves its top uneven

# ITU-R BS.1770-4, annex 1:
_K_WEIGHTING = (("highshelf", "f=1500:g=4:t=q:w=0.7071:a=tdii"), ("highpass", "f=38:t=q:w=0.5:a=tdii"))
_SURROUND = ("BL", "BC", "BR", "SL", "SR", "SDL", "SDR", "TBL", "TBC", "TBR")
_CHANNEL_WEIGHTS = dict.fromkeys(_SURROUND, 1.41) | {"LFE": 0.0, "LFE2": 0.0}
_BLOCK_WINDOWS = 4
_OFFSET_LU, _ABSOLUTE_GATE_LUFS, _RELATIVE_GATE_LU = -0.691, -70.0, -10.0


def loudness_lufs(samples: NDArray[np.float32], rate: int, layout: str) -> float:
    """Integrated loudness by EBU R128; the absolute gate if all is quieter.

    libavfilter's `ebur128` gives the same, but would take the audio scores past 3 % of a job's CPU time.
    """
    weights = [_CHANNEL_WEIGHTS.get(each.name, 1.0) for each in av.AudioLayout(layout).channels]
    power = np.dot(weights, [_power(_windows(_k_weighted(channel, rate), rate)) for channel in samples])
    blocks = np.lib.stride_tricks.sliding_window_view(power, min(_BLOCK_WINDOWS, len(power))).mean(axis=1)
    blocks = blocks[blocks > 10 ** ((_ABSOLUTE_GATE_LUFS - _OFFSET_LU) / 10)]
    if not len(blocks):
        return _ABSOLUTE_GATE_LUFS
    blocks = blocks[blocks > blocks.mean() * 10 ** (_RELATIVE_GATE_LU / 10)]
    return float(_OFFSET_LU + 10 * np.log10(blocks.mean()))


def silent_fraction(samples: NDArray[np.float32], rate: int, duration_s: float) -> float:
    """Of `duration_s`, the part in which no channel is audible. Where the audio ends early, the rest is silent."""
    channels = [_windows(channel, rate) for channel in samples]
    power = np.max([_power(each) - each.mean(axis=1) ** 2 for each in channels], axis=0)  # an offset is inaudible
    audible = (power > 10 ** (_SILENT_DBFS / 10)).mean()
    missing_s = duration_s - samples.shape[1] / rate
    covered = 1 - missing_s / duration_s if missing_s > _WINDOW_S else 1.0  # whole packets never fill a clip exactly
    return float(1 - audible * covered)


def clipped_fraction(samples: NDArray[np.float32]) -> float:
    """The fraction of the samples within 1 dB of full scale, in the channel that has the most."""
    return max(int(np.count_nonzero(np.abs(channel) >= _FULL_SCALE)) for channel in samples) / samples.shape[1]


def _k_weighted(channel: NDArray[np.float32], rate: int) -> NDArray[np.float32]:
    lifted = channel[None] + np.float32(1e-6)  # in digital silence, the filters would decay into slow denormal numbers
    frame = av.AudioFrame.from_ndarray(lifted, "fltp", "mono")
    frame.sample_rate = rate
    graph = Graph()
    graph.threads = 1
    source = graph.add_abuffer(sample_rate=rate, format="fltp", layout="mono")
    graph.link_nodes(source, *(graph.add(*each) for each in _K_WEIGHTING), graph.add("abuffersink")).configure()
    graph.push(frame)
    return np.asarray(graph.pull().to_ndarray()[0], np.float32)


def _windows(channel: NDArray[np.float32], rate: int) -> NDArray[np.float32]:
    window = min(len(channel), round(_WINDOW_S * rate))
    return channel[: len(channel) - len(channel) % window].reshape(-1, window)


def _power(windows: NDArray[np.float32]) -> NDArray[np.float32]:
    return np.asarray(np.vecdot(windows, windows) / windows.shape[1], np.float32)

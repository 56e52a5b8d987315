"""Decoded audio of a clip or a source video, as float samples on the video's clock."""

import io
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import av
import numpy as np
from av.audio.frame import AudioFrame
from av.audio.resampler import AudioResampler
from av.stream import Discard
from numpy.typing import NDArray

from curation.errors import NO_AUDIO, CannotDecode
from curation.video.info import VideoInfo
from curation.video.probe import open_with_audio, packets_of

_BLOCK_S = 30.0
_DRIFT_S = 0.1  # further from its timestamps, audio has a gap; those of Vorbis are off by up to 50 ms anyway
_MOST_DAMAGED = 0.05  # of a clip's packets: each is a gap, which would count as silence


@dataclass(frozen=True)
class Samples:
    """Audio without a gap.

    Attributes:
        values: (channels, N); full scale is 1.
        layout: FFmpeg's name of the channels, such as `stereo` or `5.1`.
    """

    values: NDArray[np.float32]
    rate: int
    layout: str
    start_s: float = 0.0


def clip_audio(data: bytes | memoryview, rate: int | None = None, mono: bool = False) -> Samples:
    """The audio of a clip's MP4, from its first frame on. It may end before the video does.

    Raises:
        CannotDecode: `no_audio` or `damaged_audio`.
    """
    try:
        # Without the whitelist, opening decodes a video frame, which costs more than all of the audio.
        with av.open(io.BytesIO(data), "r", container_options={"codec_whitelist": "none"}) as container:
            if not container.streams.audio:
                raise CannotDecode(NO_AUDIO, "the clip has no audio track")
            for video in container.streams.video:
                video.discard = Discard.all
            packets = [each for each in container.demux(container.streams.audio[0]) if each.size]
            damaged: list[av.Packet] = []
            blocks = list(_blocks(_decoded(packets, damaged), rate, mono))
    except av.error.FFmpegError as error:
        raise CannotDecode("damaged_audio", f"the clip's audio cannot be decoded: {error.strerror}") from error
    if not blocks or len(damaged) > _MOST_DAMAGED * len(packets) or not all(_is_finite(each) for each in blocks):
        raise CannotDecode("damaged_audio", "the clip's audio cannot be decoded")
    return _joined(blocks)


def source_audio(info: VideoInfo, rate: int) -> Iterator[Samples]:
    """The audio that a video's clips get, in mono blocks, timed as `info.pts` are. It ends where the file is damaged.

    Raises:
        CannotDecode: the file cannot be opened any more.
    """
    container, video, audio = open_with_audio(info)
    with container:
        if audio is None:
            return
        packets = packets_of(container, video, audio)  # the video's say where the clock restarts
        own = (each for each in packets if each.size and each.stream_index == audio.index)
        try:
            yield from _blocks(_decoded(own, []), rate, mono=True)
        except av.error.FFmpegError:
            return


def _decoded(packets: Iterable[av.Packet], damaged: list[av.Packet]) -> Iterator[AudioFrame]:
    for packet in packets:
        try:
            yield from packet.decode()  # type: ignore[misc]
        except av.error.FFmpegError:
            damaged.append(packet)


def _blocks(frames: Iterable[AudioFrame], rate: int | None, mono: bool) -> Iterator[Samples]:
    """Without a rate, the first frame's; and unless they are mono, its layout."""
    layout = None
    for start_s, run in _runs(frames):
        rate = rate or run.sample_rate
        layout = run.layout if mono else layout or run.layout
        resampler = AudioResampler("fltp", layout, rate, options={"rematrix_maxval": "1"})  # a downmix must not clip
        if parts := [each.to_ndarray() for frame in (run, None) for each in resampler.resample(frame)]:
            values = np.concatenate(parts, axis=1, dtype=np.float32)
            if mono:
                yield Samples(to_mono(values, layout, rate), rate, "mono", start_s)
            else:
                yield Samples(values, rate, layout.name, start_s)


def _runs(frames: Iterable[AudioFrame]) -> Iterator[tuple[float, AudioFrame]]:
    """Consecutive frames of one format as one frame, with its time: a call for each would cost more than decoding."""
    fifo, form, start_s, due_s = av.AudioFifo(), None, 0.0, 0.0
    for frame in frames:
        at_s = due_s if frame.time is None else frame.time
        own = frame.format.name, frame.layout, frame.sample_rate
        has_gap = form is None or abs(at_s - due_s) > _DRIFT_S
        if has_gap or own != form or due_s - start_s > _BLOCK_S:
            if run := fifo.read():
                yield start_s, run
            start_s = due_s = at_s if has_gap else due_s
            fifo, form = av.AudioFifo(), own
        due_s += frame.samples / frame.sample_rate
        frame.pts = None
        fifo.write(frame)
    if run := fifo.read():
        yield start_s, run


def _is_finite(block: Samples) -> bool:
    return bool(np.isfinite(block.values).all())


def _joined(blocks: list[Samples]) -> Samples:
    """From time 0, with silence in the gaps."""
    rate, layout = blocks[0].rate, blocks[0].layout
    starts = [max(0, round(each.start_s * rate)) for each in blocks]
    length = max(start + each.values.shape[1] for start, each in zip(starts, blocks, strict=True))
    values = np.zeros((len(blocks[0].values), length), np.float32)
    for start, each in zip(starts, blocks, strict=True):
        values[:, start : start + each.values.shape[1]] = each.values
    return Samples(values, rate, layout)


# ----------------------------------------------------------------------------------------------------------------------
# Mixes of any channel layout to stereo and to mono. Samples are float, (channels, N).
#
# FFmpeg's resampler refuses layouts without front channels, such as a recorder's 16 inputs or ambisonics.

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

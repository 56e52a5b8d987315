"""Consecutive stored clips as one mp4, which `render` then takes as the stored clip of a joined one.

Neighbours can differ in codec and parameter sets, so their packets cannot simply follow each other. The frames are
encoded again instead, almost without loss.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from fractions import Fraction
from itertools import accumulate

import av
import numpy as np
from av.audio.resampler import AudioResampler

from curation.clips._delivered_frames import DeliveredFrames, ToFormat
from curation.clips.clip import Stretch
from curation.clips.delivery import Box, Delivery, Stored
from curation.clips.encode import Encoded, PieceEncoder
from curation.clips.mux import encoded_track, write_mp4
from curation.clips.render import _X264, _Audio, _opened
from curation.clips.sound import Sound
from curation.video.info import VideoInfo
from curation.video.opening import open_video

_CRF = "8"  # far below what an export loses
_AAC_FRAME = 1024


def joined(clips: Sequence[bytes]) -> bytes:
    """One mp4 with every frame of these, each for as long as it was shown. Raises CannotDecode."""
    if len(clips) == 1:
        return clips[0]
    with ExitStack() as stack:
        infos = [stack.enter_context(_opened(data)) for data in clips]
        times = _frame_edges(infos)
        timing = replace(infos[0], sample_aspect_ratio=Fraction(1), interlaced=False, color=None)
        edges = [round(time / timing.time_base) for time in times]
        encoder, packets = PieceEncoder(timing, "h264", splice=False, x264_options=_X264 | {"crf": _CRF}), []
        frames = (frame for info in infos for frame in _upright_frames(info).at(np.arange(info.frames)))
        for frame, pts in zip(frames, edges[:-1], strict=True):
            frame.pts = pts
            packets += encoder.encode(frame)
        encoded: list[Encoded] = packets + encoder.flush()
        return write_mp4(encoded_track("h264", encoded, timing.time_base, 0, edges[-1]), _joined_audio(infos))


def frame_edges(clips: Sequence[bytes]) -> list[float]:
    """Seconds at which each frame of these clips, end to end, begins, and the last one ends. Raises CannotDecode."""
    with ExitStack() as stack:
        return [float(time) for time in _frame_edges([stack.enter_context(_opened(data)) for data in clips])]


def _frame_edges(infos: Sequence[VideoInfo]) -> list[Fraction]:
    edges = [Fraction(0)]
    for info in infos:
        start_s = edges.pop()
        edges += [start_s + int(pts - info.pts[0]) * info.time_base for pts in (*info.pts, info.end_pts)]
    return edges


def _duration_s(info: VideoInfo) -> Fraction:
    return int(info.end_pts - info.pts[0]) * info.time_base


def _whole(info: VideoInfo) -> Delivery:
    stored = Stored(*info.display_size, info.frames, float(info.nominal_rate), float(_duration_s(info)))
    return Delivery(stored, Box(0, 0, stored.width, stored.height), span=Stretch(0, info.frames))


def _upright_frames(info: VideoInfo) -> DeliveredFrames:
    return DeliveredFrames(info, _whole(info), ToFormat(_whole(info)))


def _joined_audio(infos: Sequence[VideoInfo]) -> Sound | None:
    """Each clip's samples begin with its first frame, so that nothing drifts; what a clip lacks is silent."""
    sounds = [_audio(info) for info in infos]
    like = next(filter(None, sounds), None)
    if like is None:
        return None
    rate = like.sample_rate
    edges = [round(time * rate) for time in accumulate(map(_duration_s, infos), initial=Fraction(0))]
    samples = np.zeros((like.frames[0].layout.nb_channels, edges[-1]), np.float32)
    for sound, start, end in zip(sounds, edges, edges[1:], strict=False):
        if sound is not None:
            resampler = AudioResampler("fltp", like.layout, rate)
            frames = [each for frame in (*sound.frames, None) for each in resampler.resample(frame)]
            some = np.concatenate([frame.to_ndarray() for frame in frames], axis=1)[:, : end - start]
            samples[:, start : start + some.shape[1]] = some
    frames = []
    for at in range(0, samples.shape[1], _AAC_FRAME):
        frame = av.AudioFrame.from_ndarray(samples[:, at : at + _AAC_FRAME].copy(), "fltp", like.layout)
        frame.sample_rate, frame.pts, frame.time_base = rate, at, Fraction(1, rate)
        frames.append(frame)
    return replace(like, frames=frames)


def _audio(info: VideoInfo) -> Sound | None:
    with open_video(info.path)[0] as container:
        return _Audio(container, info, _whole(info)).between(Fraction(0), _duration_s(info))

"""Encodes joined shots, in the codecs and with the oddities that films have."""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import Literal

import av
import numpy as np
from av.video.reformatter import VideoReformatter

from tests.media.cache import kept_film
from tests.media.joins import Join, JoinLabel, joined
from tests.media.shots import Shot

os.environ.setdefault("SVT_LOG", "1")  # SVT-AV1 writes to stderr otherwise
Codec = Literal["libx264", "libx265", "libvpx-vp9", "libsvtav1", "mpeg4"]


@dataclass(frozen=True)
class Labels:
    """The truth about a film made here."""

    path: Path
    frames: int
    joins: tuple[JoinLabel, ...]
    pts_s: tuple[float, ...]  # display time of each frame, from the first


def make_film(
    path: Path,
    shots: Sequence[Shot],
    joins: Sequence[Join] | None = None,
    *,
    codec: Codec = "libx264",
    gop: int | None = 250,
    scenecut: bool = True,
    rate: Fraction | int = 25,
    size: tuple[int, int] = (320, 180),
    vfr: bool = False,
    audio_s: float | None = None,
    rotation: int = 0,
    flipped: bool = False,
    sar: Fraction | None = None,
    open_gop: bool = False,
    bframes: int | None = None,
    ten_bit: bool = False,
    start_s: float = 0.0,
    crf: int = 23,
    preset: str = "veryfast",
) -> Labels:
    """Encode joined shots to `path` (the suffix names the container) and say where the joins are.

    Args:
        gop: largest distance of key frames; None for one key frame in the whole film.
        scenecut: whether the encoder may put key frames on cuts (x264 and x265 only).
        vfr: frames of uneven length (each lasts 1 to 3 ticks of `rate`).
        audio_s: seconds of a tone as AAC (Opus in webm); None for no sound.
        rotation: degrees clockwise that a player must turn the stored picture by.
        flipped: whether it must put the stored picture's rows in reverse order first.
        start_s: time of the first frame in the container.
    """
    shots, joins = tuple(shots), (Join(),) * (len(shots) - 1) if joins is None else tuple(joins)
    recipe = (shots, joins, codec, gop, scenecut, rate, size, vfr, audio_s, rotation, flipped, sar, open_gop, bframes)
    kept = kept_film(path.suffix, (*recipe, ten_bit, start_s, crf, preset))
    frames, labels, count = joined(shots, joins, size)
    rate = Fraction(rate)
    ticks = np.arange(count)
    if vfr:
        steps = np.random.default_rng(count).integers(1, 4, count)
        ticks = np.concatenate([[0], np.cumsum(steps)[:-1]])
    time_base = 1 / rate
    made = Labels(path, count, labels, tuple(float(t * time_base) for t in ticks))
    if kept is not None and kept.exists():
        shutil.copyfile(kept, path)
        return made
    offset = round(start_s * rate)
    with _own_priority(), av.open(str(path), "w") as out:
        stream = out.add_stream(codec, rate=rate)
        stream.width, stream.height = size
        stream.pix_fmt = "yuv420p10le" if ten_bit else "yuv420p"
        context = stream.codec_context
        context.time_base = time_base
        context.thread_count = 1
        context.options = _options(codec, gop, scenecut, open_gop, bframes, crf, preset)
        if codec in ("libvpx-vp9", "libsvtav1", "mpeg4"):
            context.gop_size = gop or 100_000
        if codec == "mpeg4":
            context.max_b_frames = bframes or 0
        if sar is not None:
            context.sample_aspect_ratio = sar
        if rotation or flipped:
            stream.set_display_matrix(_display_matrix(rotation, flipped))
        sound = _tone_stream(out, path) if audio_s is not None else None
        scaler = VideoReformatter()
        for number, image in enumerate(frames):
            frame = av.VideoFrame.from_ndarray(image, format="rgb24")
            frame = scaler.reformat(frame, format=stream.pix_fmt, threads=1)
            frame.pts = int(ticks[number]) + offset
            frame.time_base = time_base
            out.mux(stream.encode(frame))
        out.mux(stream.encode(None))
        if sound is not None and audio_s is not None:
            _write_tone(out, sound, audio_s, start_s)
    if kept is not None:
        half = shutil.copyfile(path, kept.with_suffix(f".{os.getpid()}"))
        half.replace(kept)
    return made


def _display_matrix(rotation: int, flipped: bool) -> list[int]:
    """What takes a stored place (x, y) to where it is shown, in libav's layout and fixed-point numbers."""
    turn, rows = np.deg2rad(rotation), -1 if flipped else 1
    a, b, c, d = (
        round(each * 65536) for each in (np.cos(turn), np.sin(turn), -np.sin(turn) * rows, np.cos(turn) * rows)
    )
    return [a, b, 0, c, d, 0, 0, 0, 1 << 30]


@contextmanager
def _own_priority() -> Iterator[None]:
    """Leave the thread's scheduling as it was: SVT-AV1 makes its caller a real-time thread where it may (as root).

    Whatever that thread starts inherits it, and a real-time Chromium leaves nothing to the other processes.
    """
    policy, parameters = os.sched_getscheduler(0), os.sched_getparam(0)
    try:
        yield
    finally:
        os.sched_setscheduler(0, policy, parameters)


def _options(
    codec: Codec, gop: int | None, scenecut: bool, open_gop: bool, bframes: int | None, crf: int, preset: str
) -> dict[str, str]:
    keyint = gop or 100_000
    cut = 40 if scenecut and gop is not None else 0
    if codec in ("libx264", "libx265"):
        params = f"keyint={keyint}:min-keyint={min(keyint, 12)}:scenecut={cut}:open-gop={int(open_gop)}"
        if bframes is not None:
            params += f":bframes={bframes}"
        if codec == "libx264":
            # With AVX-512, the macroblock tree reads memory that nobody wrote, so a film would differ between runs.
            params += ":cpu-independent=1"
        if codec == "libx265":
            params += ":log-level=error:pools=1:frame-threads=1"
            preset = "ultrafast" if preset == "veryfast" else preset
        return {"crf": str(crf), "preset": preset, f"{codec[3:]}-params": params}
    if codec == "libvpx-vp9":
        return {"crf": str(crf + 8), "b": "0", "deadline": "realtime", "cpu-used": "8"}
    if codec == "libsvtav1":
        return {"crf": str(crf + 10), "preset": "12", "svtav1-params": f"lp=1:keyint={keyint}:scd={int(cut > 0)}"}
    return {"qscale": "4", "flags": "+qscale", "global_quality": str(4 * 118)}


def _tone_stream(out: av.container.OutputContainer, path: Path) -> av.AudioStream:
    stream = out.add_stream("libopus" if path.suffix == ".webm" else "aac", rate=48000)
    assert isinstance(stream, av.AudioStream)
    stream.layout = "mono"
    return stream


def _write_tone(out: av.container.OutputContainer, stream: av.AudioStream, seconds: float, start_s: float) -> None:
    samples = (0.2 * np.sin(2 * np.pi * 440 * np.arange(round(seconds * 48000)) / 48000)).astype(np.float32)
    for begin in range(0, len(samples), 960):
        chunk = av.AudioFrame.from_ndarray(samples[None, begin : begin + 960], format="fltp", layout="mono")
        chunk.sample_rate = 48000
        chunk.pts = begin + round(start_s * 48000)
        chunk.time_base = Fraction(1, 48000)
        out.mux(stream.encode(chunk))
    out.mux(stream.encode(None))

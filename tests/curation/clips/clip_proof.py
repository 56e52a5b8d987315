"""Proof of clips by FFmpeg's own binary: what it shows of a clip, beside what the film shows at the same times."""

import subprocess
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path

import av
import numpy as np

from curation.clips.clip import ClipFailure, ClipSpan, EncodedClip
from curation.video.info import VideoInfo


def span(info: VideoInfo, start: int, end: int, shot: int = 0) -> ClipSpan:
    """The span of frames [start, end)."""
    edges = [*info.pts.tolist(), info.end_pts]
    return ClipSpan(edges[start], edges[end], start, end, shot)


def frames_by_pts(path: str | Path) -> dict[int, np.ndarray]:
    """Every frame of a film by pts, as stored (not rotated): all planes in one flat array."""
    with av.open(str(path)) as container:
        return {
            frame.pts if frame.pts is not None else frame.dts: frame.to_ndarray().reshape(-1)
            for frame in container.decode(video=0)
        }


@dataclass(frozen=True)
class Shown:
    """What FFmpeg made of a clip."""

    frames: np.ndarray  # (N, samples)
    times: list[Fraction]  # seconds


def shown(clip: EncodedClip, info: VideoInfo, folder: Path) -> Shown:
    """Decode with the ffmpeg binary, stopping at any error; anything on stderr is a failure."""
    return next(_all_shown([clip], info, folder))


def _all_shown(clips: Sequence[EncodedClip], info: VideoInfo, folder: Path) -> Iterator[Shown]:
    """All by one process: starting it takes longer than decoding a short clip."""
    if not clips:
        return
    inputs, outputs, bases = "", "", []
    for number, clip in enumerate(clips):
        path = folder / f"{number}.mp4"
        path.write_bytes(clip.data)
        with av.open(str(path)) as container:
            bases.append(container.streams.video[0].time_base)
        inputs += f" -threads 1 -noautorotate -i {path.name}"
        every_frame = f"-map {number}:v:0 -fps_mode passthrough -threads 1"
        outputs += f" {every_frame} -f rawvideo -y {number}.raw"
        outputs += f" {every_frame} -enc_time_base {bases[-1]} -f framecrc -y {number}.txt"
    command = f"ffmpeg -nostdin -v error -xerror -filter_threads 1{inputs}{outputs}"
    run = subprocess.run(command.split(), capture_output=True, check=False, cwd=folder)
    assert run.returncode == 0, f"ffmpeg stopped at an error: {run.stderr.decode()}"
    assert not run.stderr, f"ffmpeg complained: {run.stderr.decode()}"
    kind = np.uint8 if info.bit_depth == 8 else np.uint16
    for number, base in enumerate(bases):
        lines = (folder / f"{number}.txt").read_text().splitlines()
        assert f"#tb 0: {base}" in lines
        times = [int(line.split(",")[2]) * base for line in lines if not line.startswith("#")]
        yield Shown(np.fromfile(folder / f"{number}.raw", kind).reshape(len(times), -1), times)


def psnr(a: np.ndarray, b: np.ndarray) -> float:
    """dB between two frames of the same depth; infinite when equal."""
    if np.array_equal(a, b):
        return float("inf")
    error = float(np.mean((a.astype(np.float32) - b.astype(np.float32)) ** 2))
    peak = 255 if a.dtype == np.uint8 else 1023
    return 10 * float(np.log10(peak**2 / error))


def prove(
    clip: EncodedClip | ClipFailure, info: VideoInfo, film: dict[int, np.ndarray], folder: Path, least_db: float = 37.0
) -> int:
    """Asserts that a clip shows exactly the frames of its span at their times; gives the number of equal frames.

    Copied frames are equal to the film's; the others are as near as `least_db`. That no other frame of the film is
    nearer than the right one is what makes them this frame, and not a neighbour.
    """
    return prove_all([clip], info, film, folder, least_db)[0]


def prove_all(
    clips: Iterable[EncodedClip | ClipFailure],
    info: VideoInfo,
    film: dict[int, np.ndarray],
    folder: Path,
    least_db: float = 37.0,
) -> list[int]:
    """As `prove`, of several clips of a film."""
    whole = []
    for clip in clips:
        assert isinstance(clip, EncodedClip), clip
        whole.append(clip)
    return [_proven(*each, info, film, least_db) for each in zip(whole, _all_shown(whole, info, folder), strict=True)]


def _proven(clip: EncodedClip, got: Shown, info: VideoInfo, film: dict[int, np.ndarray], least_db: float) -> int:
    wanted = info.pts[clip.span.start_frame : clip.span.end_frame].tolist()
    exact = info.exact.pts[clip.span.start_frame : clip.span.end_frame].tolist()
    assert got.times == [(at - exact[0]) * info.exact.time_base for at in exact]
    for time, at in zip(got.times, wanted, strict=True):
        assert abs(time - (at - clip.span.start_pts) * info.time_base) <= 0.001
    assert clip.frames == len(wanted)
    equal = 0
    for number, at in enumerate(wanted):
        distance = psnr(got.frames[number], film[at])
        assert distance >= least_db, f"frame {number} of {clip.span} is {distance:.1f} dB from the film's"
        equal += distance == float("inf")
    edges = np.append(info.pts, info.end_pts)
    seconds = np.diff(edges)[clip.span.start_frame : clip.span.end_frame] * float(info.time_base)
    assert equal >= round(clip.copied_s / float(seconds.max())), "copied frames differ from the film's"
    return equal
